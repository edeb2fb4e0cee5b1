"""Exact sums while nodes are killed. `cargo xtask sweep http` runs this file with pytest.

$ISX_SEED chooses the transfers.
"""

import os
import random
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import isx
from waiting import until

WRITES = 10_000
KILLS = 10


def under_kills(local, service, write, split=None):
    """Runs `write` in 16 threads. Writes are released in stages, so that each kill hits a leader under load."""
    permits, results, stage = threading.Semaphore(0), [], WRITES // KILLS

    def run(number):
        permits.acquire()
        try:
            return write(number)
        finally:
            results.append(number)

    def leaders():
        return [shard["leader"] for shard in local.json("shard list")["items"] if shard["service"] == service]

    with ThreadPoolExecutor(16) as threads:
        outcomes, hits = threads.map(run, range(WRITES)), 0
        try:
            for turn in range(KILLS):
                until(lambda: all(leaders()))
                [(victim, _)] = Counter(filter(None, leaders())).most_common(1)
                permits.release(stage)
                if split:
                    split(turn)
                until(lambda turn=turn: len(results) > turn * stage + stage // 10)
                local.sh(f"isxctl dev kill {victim}")
                hits += len(results) < (turn + 1) * stage
                until(lambda turn=turn: len(results) > turn * stage + stage // 2)
                local.sh(f"isxctl dev start {victim}")
        finally:
            permits.release(WRITES)
        print(f"{service}: {WRITES} writes, {KILLS} kills, {hits} of them under load, {len(leaders())} shards")
        assert hits > 0
        return list(outcomes)


def test_increments_are_exact_and_never_conflict(local, client):
    free, increment = client.service("free"), isx.Commit().initial({"n": 0}).inc("n").returning()
    with ThreadPoolExecutor(1) as reader, free.watch(key="counter", latest=True) as changes:
        watched = reader.submit(any, (change.document["n"] == WRITES for change in changes))
        written = under_kills(local, "free", lambda _: free.commit("counter", increment))
        assert sorted(each.document["n"] for each in written) == list(range(1, WRITES + 1))
        assert free.get("counter").document == {"n": WRITES}
        assert watched.result(120)
    print(f"{sum(each.repeated for each in written)} answers were lost and fetched again")


def test_transfers_keep_the_total(local, client):
    # Without the schema's bound, only the commit's condition keeps a balance from going negative.
    local.sh(
        "sed 's/min = 0, //' bank/account.toml > account.toml; isxctl service create account --schema account.toml"
    )
    accounts, keys = client.service("account"), [f"a-{n:02}" for n in range(100)]
    for key in keys:
        accounts.put(key, {"balance": 100})
    draw = random.Random(int(os.environ.get("ISX_SEED", 1)))
    pairs = (draw.sample(keys, 2) for _ in range(WRITES))
    plan = [(source, target + "-missing" * (draw.random() < 0.1), draw.randint(1, 60)) for source, target in pairs]
    cuts = draw.sample(keys[1:], KILLS)

    def transfer(number):
        source, target, amount = plan[number]
        commit = isx.Commit().require("balance", ">=", amount).dec("balance", amount).returning()
        try:
            written = accounts.commit(source, commit.send(f"account/{target}", "deposit", {"amount": amount}))
        except isx.ConditionFailed:
            return "declined"
        assert written.document["balance"] >= 0
        return "paid" if target in keys else "refunded"

    def await_shards(count):
        until(lambda: len(client.cluster()["services"]["account"]["shards"]) >= count)

    def split(turn):
        await_shards(turn + 1)
        until(lambda: not local.sh("isxctl op list -o name"))
        shard = local.sh(f"isxctl shard find account {cuts[turn]}").split()[0]
        local.sh(f"isxctl shard split {shard} --at {cuts[turn]} --sticky 1h --no-wait --yes --timeout 60s")

    local.sh("isxctl rebalance auto off --yes")
    outcomes = under_kills(local, "account", transfer, split)
    await_shards(KILLS + 1)
    expected = dict.fromkeys(keys, 100)
    for (source, target, amount), outcome in zip(plan, outcomes, strict=True):
        if outcome == "paid":
            expected[source] -= amount
            expected[target] += amount
    # Deposits drain first, and then the refusals that they caused.
    for senders in keys, {target for _, target, _ in plan}:
        until(lambda senders=senders: not any(accounts.messages(key)["pending"] for key in senders))
    balances = {account.key: account.document["balance"] for account in accounts.list()}
    print(f"{dict(Counter(outcomes))}, total {sum(balances.values())}, lowest balance {min(balances.values())}")
    assert balances == expected
    assert min(balances.values()) >= 0 and "refunded" in outcomes
