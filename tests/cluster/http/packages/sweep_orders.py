"""examples/apps/orders under faults, and again after a restore. `cargo xtask sweep http` runs this file with pytest.

$ISX_SEED chooses the orders and the victims. Each fault hits while a stage of the orders is placed.
The provider delays a tenth of that stage until the fault is over, so no fault meets an idle cluster.
"""

import contextlib
import hashlib
import os
import random
import re
import signal
import subprocess
import sys
import time
from collections import Counter, defaultdict
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from datetime import UTC, datetime

import baskets
import cluster
import isx
import pytest
from provider import CARD_LIMIT, Charge, Provider
from shop import APPROVAL_LIMIT, Order, shop_order
from waiting import until

ORDERS = 5000
ROUNDS = 2
ENDED = ("completed", "failed", "cancelled")
# The scarce warehouse runs out.
STOCK = {f"w-{number:02}": 10 * ORDERS for number in range(19)} | {"w-scarce": ORDERS // 20}
# Longer than a lease and than an election timeout.
PAUSE_SECONDS = 7
ERRORS = {
    "timed out": "the signal approve did not arrive in time",
    "card declined": "step authorize failed: card declined",
    "no stock": "warehouse/w-scarce: the reservation is declined.*",
    "expired": r"warehouse/\S+: (the reservation|reservation \d+) is expired.*",
    "cancelled": "by the customer|another branch has ended first",
    "voided": r"step \w+ failed: payment voided",
}

draw = random.Random(int(os.environ.get("ISX_SEED", 1)))


@dataclass
class Plan:
    order: Order
    outcomes: set[str]
    """How it may end, if the warehouses have its units."""
    approval: str | None = None
    """The signal comes `before` the start, right `after` it, or `late`, after the stage's fault."""
    is_cancelled: bool = False


class SlowProvider(Provider):
    """Applies the requests of the orders in `delayed`, but answers with an error, as if the answer were lost."""

    def __init__(self):
        super().__init__()
        self.delayed, self.requests, self.keys_by_step = set(), 0, defaultdict(set)

    def apply(self, action, key, payment, amount):
        self.requests += 1
        self.keys_by_step[payment, action].add(key)
        answer = super().apply(action, key, payment, amount)
        return (503, "delayed") if payment in self.delayed else answer


class Shop:
    """One cluster and its two workers."""

    def __init__(self, local, client, provider):
        self.local, self.client, self.provider = local, client, provider
        self.plans, self.workers, self.hits = {}, [], Counter()
        self.restored = {}
        """The runs as the restore has left them, by service and key."""
        self.voided = set()
        """The orders whose payments the lost cluster has voided."""
        self.purchases = []
        """The keys of the orders that are placed together. Two are the children of a basket with the first key."""

    def start_worker(self):
        variables = os.environ | {"PROVIDER": self.provider.address}
        variables["PYTHONPATH"] = os.pathsep.join(sys.path)
        with (self.local.home / "workers.log").open("a") as log:
            self.workers.append(subprocess.Popen([sys.executable, baskets.__file__, "work"], env=variables, stderr=log))

    def stop_workers(self):
        for worker in self.workers:
            worker.terminate()
        assert [worker.wait(120) for worker in self.workers] == [0, 0]

    def open_runs(self, keys, service="shop-order"):
        """It includes those that do not exist."""
        found = self.client.service(service).get_many(keys, fields=["state"])
        assert not [run.key for run in found if run and run.document["state"] == "parked"]
        return [key for key, run in zip(keys, found, strict=True) if not run or run.document["state"] not in ENDED]

    def approve(self, keys, when):
        for key in keys:
            if self.plans[key].approval == when:
                run = self.client.run(shop_order, key)
                try:
                    run.signal("approve", f"approver of {key}")
                except isx.NotApplied:
                    assert run.status().ended

    def place(self, keys):
        self.approve(keys, "before")
        if len(keys) == 1:
            self.client.start(shop_order, keys[0], self.plans[keys[0]].order)
        else:
            self.client.start(baskets.basket, keys[0], {key: self.plans[key].order for key in keys})
        self.approve(keys, "after")

    def follow_up(self, keys):
        self.approve(keys, "late")
        if self.plans[keys[0]].is_cancelled:
            self.client.run(shop_order if len(keys) == 1 else baskets.basket, keys[0]).cancel("by the customer")

    def add_purchases(self, count):
        purchases = []
        while count:
            plans = purchase(len(self.purchases) + len(purchases)) if count > 1 else purchase(0)
            purchases.append([f"{draw.getrandbits(48):012x}" for _ in plans])
            self.plans |= zip(purchases[-1], plans, strict=True)
            count -= len(plans)
        self.purchases += purchases
        return purchases

    def stage(self, purchases, fault):
        keys, early = [key for keys in purchases for key in keys], len(purchases) // 2
        delayed = len(keys) // 10 + 1
        self.provider.delayed = set(keys[:delayed])
        with ThreadPoolExecutor(8) as threads:
            list(threads.map(self.place, purchases[:early]))
            running, began = len(self.open_runs(keys[delayed:early])), time.monotonic()
            placing = threads.map(self.place, purchases[early:])
            victim = fault()
            list(placing)
            seconds, still_open = time.monotonic() - began, len(self.open_runs(keys))
            print(f"{fault.__name__} {victim}: {seconds:.1f} s, {running} running before, {still_open} open after")
            assert still_open > 0
            self.hits[fault.__name__] += running
            list(threads.map(self.follow_up, purchases))
        self.provider.delayed = set()
        until(lambda: len(self.open_runs(keys[-20:])) <= 10)

    def shards(self):
        until(lambda: not self.local.sh("isxctl op list -o name --timeout 60s"))
        shards = self.local.json("shard list --timeout 60s")["items"]
        return sorted((shard for shard in shards if shard["service"] == "shop-order"), key=lambda s: s["start"] or "")

    def busiest_node(self):
        until(lambda: all(shard["leader"] for shard in self.client.cluster()["services"]["shop-order"]["shards"]))
        view = self.client.cluster()
        [(leader, _)] = Counter(shard["leader"] for shard in view["services"]["shop-order"]["shards"]).most_common(1)
        return next(node["name"] for node in view["nodes"] if node["id"] == leader)

    def pause(self, pid):
        os.kill(pid, signal.SIGSTOP)
        try:
            until(lambda: process_state(pid) == "T")
            # This is the length of the fault, and not a wait for a state.
            time.sleep(PAUSE_SECONDS)
        finally:
            os.kill(pid, signal.SIGCONT)

    def kill_worker(self):
        victim = self.workers.pop(0)
        victim.kill()
        assert victim.wait() == -signal.SIGKILL
        self.start_worker()
        return victim.pid

    def pause_worker(self):
        self.pause(self.workers[0].pid)
        return self.workers[0].pid

    def kill_node(self):
        victim = self.busiest_node()
        before = self.pid_of(victim)
        self.local.sh(f"isxctl dev kill {victim}")
        until(lambda: self.busiest_node() != victim)
        self.local.sh(f"isxctl dev start {victim} --timeout 60s")
        assert self.pid_of(victim) not in (before, None)
        return victim

    def pause_node(self):
        victim = self.busiest_node()
        self.pause(self.pid_of(victim))
        return victim

    def pid_of(self, name):
        return next(node["pid"] for node in self.local.json("dev status")["items"] if node["node"] == name)

    def split(self):
        before, cut = len(self.shards()), f"{draw.getrandbits(32):08x}"
        shard = self.local.sh(f"isxctl shard find shop-order {cut}").split()[0]
        self.local.sh(f"isxctl shard split {shard} --at {cut} --yes --timeout 60s")
        until(lambda: len(self.shards()) == before + 1)
        return shard

    def merge(self):
        shards = [shard["shard"] for shard in self.shards()]
        left = draw.randrange(len(shards) - 1)
        self.local.sh(f"isxctl shard merge {shards[left]} {shards[left + 1]} --yes --timeout 60s")
        until(lambda: len(self.shards()) == len(shards) - 1)
        return shards[left]

    def move_leaders(self):
        until(lambda: all(shard["leader"] for shard in self.shards()))
        for shard in self.shards():
            target = next(replica["node"] for replica in shard["replicas"] if replica["node"] != shard["leader"])
            self.local.sh(f"isxctl shard lead {shard['shard']} --on {target} --yes --timeout 60s")
        return "of all shards"

    def note_the_time(self):
        """It names the next second, so that the orders that are running now are not over by then."""
        self.middle = f"{datetime.fromtimestamp(int(time.time()) + 1, UTC):%Y-%m-%dT%H:%M:%SZ}"
        return self.middle

    def await_runs(self, service, keys):
        left = keys
        while left:
            # The deadline is for progress, so it does not depend on the number of orders.
            until(lambda left=left: len(self.open_runs(left, service)) < len(left))
            left = self.open_runs(left, service)
        runs = {run.key: run for run in self.client.runs(service)}
        assert sorted(runs) == sorted(keys)
        self.check_endings(service)
        return runs

    def check_endings(self, service):
        """Of all versions that a run has had, only the last one has ended."""
        runs, seen, ended = self.client.service(service), set(), set()
        last, restored = {run.key: run.version for run in runs.list()}, self.restored.get(service, {})
        assert all(last[key] == run.version for key, run in restored.items() if run.document["state"] in ENDED)
        with runs.watch_versions(begin="start") as changes:
            for change in changes:
                # A backup has no history, so the stream of a restored run begins with a gap.
                assert not change.after_gap or (change.key in restored and change.key not in seen), change
                seen.add(change.key)
                assert (change.document["state"] in ENDED) == (change.version == last[change.key]), change
                ended |= {change.key} if change.version == last[change.key] else set()
                if len(ended) == len(last):
                    break

    def check(self):
        """Waits for all runs, and compares them with their plans, their journals, the warehouses and the provider."""
        children = {keys[0]: keys for keys in self.purchases if len(keys) > 1}
        orders, parents = self.await_runs("shop-order", list(self.plans)), self.await_runs("basket", list(children))
        sold, outcomes, warehouses = Counter(), Counter(), self.client.service("warehouse")
        for key, run in orders.items():
            plan, outcome = self.plans[key], outcome_of(run)
            outcomes[outcome] += 1
            assert outcome in {*plan.outcomes, "no stock"} or (outcome == "voided" and key in self.voided), (run, plan)
            if outcome == "paid":
                approver = f"approver of {key}" if plan.approval else None
                assert run.result == {"amount": plan.order.amount, "approver": approver}, run
                sold.update(plan.order.units)
            paid = Charge("captured", plan.order.amount, plan.order.amount)
            assert self.provider.charges[key] == (paid if outcome == "paid" else Charge("voided")), run
        for key, run in parents.items():
            own = [orders[child] for child in sorted(children[key])]
            assert [child.parent for child in own] == [f"basket/{key}"] * 2, run
            is_paid = all(child.state == "completed" for child in own)
            assert run.result == ([child.result for child in own] if is_paid else None), run

        # A run releases its reservations with its last write, so the warehouses learn of that after its end.
        until(lambda: not any(warehouses.details(name).pools["units"].open for name in STOCK))
        for name, total in STOCK.items():
            pool = warehouses.details(name).pools["units"]
            assert pool == isx.Pool(total, 0, sold[name], total - sold[name], 0) and sold[name] <= total, name
        with ThreadPoolExecutor(8) as threads:
            entries = sum(threads.map(self.check_order, orders.values()), Counter())
            list(threads.map(self.check_basket, parents))

        keys = self.provider.keys_by_step
        assert {step: found for step, found in keys.items() if len(found) != 1} == {}
        assert len(set().union(*keys.values())) == len(keys)
        print(f"{len(orders)} orders: {dict(outcomes)}; {sold.total()} units sold")
        print(f"{len(parents)} baskets: {dict(Counter(run.state for run in parents.values()))}")
        print(f"entries of the orders: {dict(entries)}")
        print(f"the provider has had {self.provider.requests} requests for {len(keys)} steps, each with one key")
        assert {"paid", *ERRORS} - {"voided"} <= set(outcomes) and entries["early signal"]
        assert {run.state for run in parents.values()} == set(ENDED)

    def check_order(self, run):
        """The sums alone could hide two errors that cancel out."""
        journal = list(self.client.run(shop_order, run.key).journal())
        kinds, is_paid = Counter(entry["kind"] for entry in journal), run.state == "completed"
        assert (len(journal), kinds["start"]) == (run.entries, 1), journal
        steps = [entry for entry in journal if entry["kind"] == "step"]
        names = [step["name"] for step in steps]
        possible = [["void"], ["authorize", "void"], ["authorize", "capture", "void"]]
        assert names == ["authorize", "capture"] if is_paid else names in possible, journal
        for step in steps:
            branch = step["id"].rstrip("0123456789")
            key = hashlib.sha256(f"{run.run}/{branch}/{step['name']}/1".encode()).hexdigest()[:32]
            seen = self.provider.keys_by_step.get((run.key, step["name"]))
            assert seen == {key} or (seen is None and step.get("cancelled")), journal

        items, units = self.client.service("shop-order").reservations(run.key).items, self.plans[run.key].order.units
        taken = Counter({item.holder: (item.confirmed or 0) - (item.refunded or 0) for item in items})
        assert taken == Counter({f"warehouse/{name}": count * is_paid for name, count in units.items()}), items
        assert len(items) == kinds["reserve"] == len(units), items
        return kinds + Counter({"early signal": int(journal[0]["kind"] == "signal")})

    def check_basket(self, key):
        kinds = Counter(entry["kind"] for entry in self.client.run(baskets.basket, key).journal())
        assert (kinds["start"], kinds["child"], kinds["reply"]) == (1, 2, 2), key


def outcome_of(run):
    if run.state == "completed":
        return "paid"
    return next((name for name, error in ERRORS.items() if re.fullmatch(error, run.error)), run.error)


def purchase(number):
    """The plan of an order, or those of a basket. The short times end at any place of the workflow."""

    def small():
        units = {name: draw.randint(1, 3) for name in draw.sample(sorted(STOCK), 3)}
        return Order(draw.randint(1, APPROVAL_LIMIT), units)

    def large(**times):
        return replace(small(), amount=draw.randint(APPROVAL_LIMIT + 1, CARD_LIMIT), **times)

    def declined():
        return replace(small(), amount=CARD_LIMIT + 1)

    match number % 17:
        case 1 | 9:
            return [Plan(large(), {"paid"}, "before")]
        case 2:
            return [Plan(large(), {"paid"}, "after")]
        case 3:
            return [Plan(declined(), {"card declined"})]
        case 4:
            return [Plan(large(approval_seconds=draw.randint(0, 4)), {"timed out"})]
        case 5:
            return [Plan(large(approval_seconds=draw.randint(0, 4)), {"paid", "timed out"}, "late")]
        case 6:
            return [Plan(large(hold_seconds=draw.randint(1, 4)), {"paid", "expired"}, "late")]
        case 7:
            return [Plan(large(), {"paid", "cancelled"}, "late", is_cancelled=True)]
        case 10:
            return [Plan(small(), {"paid", "cancelled"}), Plan(large(), {"paid", "cancelled"}, "before")]
        case 12:
            return [Plan(declined(), {"card declined", "cancelled"}), Plan(large(), {"cancelled"})]
        case 14:
            return [Plan(large(), {"cancelled"}, is_cancelled=True), Plan(small(), {"paid", "cancelled"})]
    return [Plan(small(), {"paid"})]


def process_state(pid):
    with open(f"/proc/{pid}/stat") as stat:
        return stat.read().rpartition(")")[2].split()[0]


@contextlib.contextmanager
def open_shop(provider, backups):
    with cluster.running(BACKUPS=str(backups)) as local, pytest.MonkeyPatch.context() as patch:
        patch.setenv("ISX_CONFIG", str(local.home / ".config/isx/contexts.toml"))
        patch.delenv("ISX_CONTEXT", raising=False)
        with isx.Client(timeout=90) as client:
            shop = Shop(local, client, provider)
            try:
                yield shop
            except BaseException:
                print(local.sh("tail -n 5 *.log; isxctl handler list; isxctl op list --all; isxctl health || true"))
                raise
            finally:
                for worker in shop.workers:
                    worker.kill()
                    worker.wait()


@contextlib.contextmanager
def continuous_backup(local):
    command = ["isxctl", "backup", "follow", "--to", local.env["BACKUPS"]]
    with (local.home / "collector.log").open("w") as log:
        collector = subprocess.Popen(command, env=local.env, stdout=log, stderr=log)
    try:
        until(lambda: "following" in (local.home / "collector.log").read_text())
        yield
        assert collector.poll() is None
    finally:
        collector.terminate()
        collector.wait()
    local.sh('isxctl backup follow --to "$BACKUPS" --once')


def test_orders_end_once_paid_or_compensated(tmp_path):
    with SlowProvider() as provider:
        with open_shop(provider, tmp_path) as shop:
            shop.local.sh("""isxctl cluster set --auto-split false --auto-rebalance false --disk-limit 99 --yes
                isxctl service create warehouse --cuts w-10
                isxctl service create basket --cuts 8
                isxctl service create shop-order --cuts 5,a""")
            baskets.app.apply()
            for service in "basket", "shop-order":
                shop.local.sh(f"isxctl service set {service} --keep-history 1d --timeout 60s")
            for name, units in STOCK.items():
                shop.client.service("warehouse").put(name, {"units": units})
            shop.start_worker()
            shop.start_worker()
            # A merge gives up if a shard is slow to answer, so it does not follow the fault of a node.
            kinds = [shop.split, shop.kill_worker, shop.merge, shop.kill_node]
            kinds += [shop.pause_worker, shop.move_leaders, shop.pause_node]
            faults = kinds * ROUNDS
            faults.insert((len(faults) + 1) // 2, shop.note_the_time)
            with continuous_backup(shop.local):
                for number, fault in enumerate(faults):
                    shop.stage(shop.add_purchases(len(range(number, ORDERS, len(faults)))), fault)
            assert len(shop.plans) == ORDERS and all(shop.hits.values()), shop.hits
            shop.check()
            shop.stop_workers()

        # The provider is not restored: it has captured and voided payments that the journals do not show.
        with open_shop(provider, tmp_path) as restored:
            restored.local.sh(f'isxctl restore run --from "$BACKUPS" --at {shop.middle} --yes --timeout 60s')
            restored.plans, restored.purchases = shop.plans, shop.purchases
            restored.voided = {key for key, charge in provider.charges.items() if charge.status == "voided"}
            for service in "basket", "shop-order":
                restored.restored[service] = {run.key: run for run in restored.client.service(service).list()}
            states = Counter(run.document["state"] for run in restored.restored["shop-order"].values())
            print(f"restored to {shop.middle}: {dict(states)}; {ORDERS - states.total()} orders are lost")
            assert states["running"] and states["completed"] and states.total() < ORDERS
            restored.start_worker()
            restored.start_worker()
            unfinished = set(restored.open_runs(list(shop.plans)))
            again = [keys for keys in shop.purchases if unfinished.intersection(keys)]
            faults = [restored.split, restored.kill_worker, restored.kill_node]
            for number, fault in enumerate(faults):
                restored.stage(again[number :: len(faults)], fault)
            restored.check()
            restored.stop_workers()
