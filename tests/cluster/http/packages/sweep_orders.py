"""examples/apps/orders under faults, and again from a backup. `cargo xtask sweep http` runs this file with pytest.

$ISX_ORDERS is the number of orders, and $ISX_SEED chooses them and the victims. Each fault hits while a stage of the
orders is placed. The provider delays a tenth of that stage until the fault is over, so no fault meets an idle cluster.
"""

import contextlib
import os
import random
import shutil
import signal
import subprocess
import sys
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import cluster
import isx
import pytest
from provider import CARD_LIMIT, Provider
from waiting import until

ORDERS = int(os.environ.get("ISX_ORDERS", 5000))
ROUNDS = 1 if ORDERS < 2000 else 2
ENDED = ("confirmed", "compensated")
# The scarce warehouse runs out.
STOCK = {f"w-{number:02}": 10 * ORDERS for number in range(19)} | {"w-scarce": ORDERS // 20}
# Longer than a lease and than an election timeout.
PAUSE_SECONDS = 7

draw = random.Random(int(os.environ.get("ISX_SEED", 1)))


class SlowProvider(Provider):
    """Authorizes the orders in `delayed`, but answers with an error, as if the answer were lost."""

    def __init__(self):
        super().__init__()
        self.delayed, self.requests = set(), Counter()

    def apply(self, action, key, order, amount):
        self.requests[action, order] += 1
        answer = super().apply(action, key, order, amount)
        return (503, "delayed") if order in self.delayed else answer


class Shop:
    """One cluster and its two workers."""

    def __init__(self, local, client, provider):
        self.local, self.client, self.provider = local, client, provider
        self.orders, self.plans, self.workers = client.service("shop-order"), {}, []
        self.hits = Counter()

    def start_worker(self):
        command = [
            sys.executable,
            self.local.home / "orders/orders.py",
            "--worker",
            "--provider",
            self.provider.address,
        ]
        with (self.local.home / "workers.log").open("a") as log:
            self.workers.append(subprocess.Popen(command, stderr=log))

    def stop_workers(self):
        for worker in self.workers:
            worker.terminate()
        assert [worker.wait(120) for worker in self.workers] == [0, 0]

    def open_orders(self, keys):
        """An order whose `place` is still queued does not exist."""
        found = self.orders.get_many(keys, fields=["status"])
        return [
            key for key, order in zip(keys, found, strict=True) if not order or order.document["status"] not in ENDED
        ]

    def place(self, key):
        self.orders.call(key, "place", self.plans[key], wait=0)

    def stage(self, count, fault):
        keys = [f"{draw.getrandbits(48):012x}" for _ in range(count)]
        self.plans |= {key: plan(number) for number, key in enumerate(keys)}
        delayed = keys[: count // 10 + 1]
        self.plans |= {key: delayed_plan(number) for number, key in enumerate(delayed)}
        self.provider.delayed = set(delayed)
        # A restore loses the orders that were placed after the backup, so that stage places all before it.
        early = count if fault == self.back_up else count // 2
        with ThreadPoolExecutor(8) as threads:
            list(threads.map(self.place, keys[:early]))
            running, began = len(self.open_orders(keys[len(delayed) : early])), time.monotonic()
            placing = threads.map(self.place, keys[early:])
            victim = fault()
            list(placing)
        seconds, still_open = time.monotonic() - began, len(self.open_orders(keys))
        print(f"{fault.__name__} {victim}: {seconds:.1f} s, {running} running before, {still_open} open after")
        assert still_open > 0
        self.hits[fault.__name__] += running
        # By now the delayed orders have timed out, lost their reservations, or waited through the fault.
        until(lambda: self.has_given_up(delayed[:2]))
        self.provider.delayed = set()
        until(lambda: len(self.open_orders(keys[-20:])) <= 10)

    def has_given_up(self, keys):
        return all(order and order.document["status"] == "compensating" for order in self.orders.get_many(keys))

    def shards(self):
        until(lambda: not self.local.sh("isxctl op list -o name --timeout 60s"))
        shards = self.local.json("shard list --timeout 60s")["items"]
        return sorted((shard for shard in shards if shard["service"] == "shop-order"), key=lambda s: s["start"] or "")

    def replicas(self):
        return {shard["shard"]: {replica["node"] for replica in shard["replicas"]} for shard in self.shards()}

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

    def move(self):
        shard = draw.choice(self.shards())
        nodes = [replica["node"] for replica in shard["replicas"]]
        zones = {node["name"]: node["zone"] for node in self.client.cluster()["nodes"]}
        [target] = set(zones) - set(nodes)
        # The cluster would undo a move that puts two replicas into one zone.
        source = next((node for node in nodes if zones[node] == zones[target]), nodes[0])
        self.local.sh(f"isxctl shard move {shard['shard']} --from {source} --to {target} --yes --timeout 60s")
        until(lambda: self.replicas()[shard["shard"]] == {*nodes, target} - {source})
        return shard["shard"]

    def back_up(self):
        self.local.sh('isxctl backup create --to "$BACKUPS" --timeout 60s')
        self.backed_up = dict(self.plans)
        return f"of {len(self.plans)} orders"

    def check(self):
        """Waits for all orders, and compares them with the warehouses, the payments and the provider."""
        keys = left = list(self.plans)
        while left:
            # The deadline is for progress, so it does not depend on the number of orders.
            until(lambda left=left: len(self.open_orders(left)) < len(left))
            left = self.open_orders(left)
        orders = {order.key: order.document for order in self.orders.list()}
        assert sorted(orders) == sorted(keys)
        payments = {payment.key: payment.document for payment in self.client.service("payment").list()}
        charges, sold = {}, Counter()
        for key, charge in list(self.provider.charges.items()):
            charges.setdefault(charge.order, []).append((key, charge.status, charge.amount))
        for key, order in orders.items():
            plan, is_confirmed = self.plans[key], order["status"] == "confirmed"
            line_state, status = ("taken", "captured") if is_confirmed else ("released", "voided")
            assert {line["state"] for line in order["lines"].values()} == {line_state}, key
            assert payments[key] == {"key": order["payment_key"], "status": status}, key
            assert [charge[:2] for charge in charges[key]] == [(order["payment_key"], status)], key
            if is_confirmed:
                assert charges[key][0][2] == plan["amount"] <= CARD_LIMIT, key
                sold.update(plan["units"])
        for name, total in STOCK.items():
            pool = self.client.service("warehouse").details(name).pools["units"]
            assert pool == isx.Pool(total, 0, sold[name], total - sold[name], 0) and sold[name] <= total, name
        with ThreadPoolExecutor(8) as threads:
            list(threads.map(self.check_lines, orders, orders.values()))
        outcomes = Counter(order.get("reason", order["status"]) for order in orders.values())
        print(f"{len(orders)} orders: {dict(outcomes)}; {sold.total()} units sold")
        assert {"confirmed", "timed out", "card declined", "reservation declined", "reservation expired"} <= set(
            outcomes
        )

    def check_lines(self, key, order):
        """The sums alone could hide two errors that cancel out."""
        items = self.orders.reservations(key).items
        taken = {item.holder: (item.confirmed or 0) - (item.refunded or 0) for item in items}
        is_confirmed = order["status"] == "confirmed"
        assert taken == {f"warehouse/{name}": units * is_confirmed for name, units in self.plans[key]["units"].items()}
        assert len(items) == 3 and self.orders.timers(key) == [], key


def usual_plan():
    units = {name: draw.randint(1, 3) for name in draw.sample(sorted(STOCK), 3)}
    return {"amount": draw.randint(1, CARD_LIMIT), "units": units, "timeout_seconds": 900, "hold_seconds": 900}


def plan(number):
    """The short times end at any step of the workflow."""
    special = {
        3: {"amount": CARD_LIMIT + 1},
        5: {"timeout_seconds": draw.randint(0, 4)},
        7: {"hold_seconds": draw.randint(1, 4)},
    }
    return usual_plan() | special.get(number % 10, {})


def delayed_plan(number):
    units = {"units": dict.fromkeys(draw.sample(sorted(STOCK)[:-1], 3), 1)}
    return usual_plan() | units | [{"timeout_seconds": 2}, {"hold_seconds": 2}, {}][number % 3]


def process_state(pid):
    with open(f"/proc/{pid}/stat") as stat:
        return stat.read().rpartition(")")[2].split()[0]


@contextlib.contextmanager
def open_shop(provider, backups, nodes, prepare):
    with cluster.running(nodes, BACKUPS=str(backups)) as local, pytest.MonkeyPatch.context() as patch:
        patch.setenv("ISX_CONFIG", str(local.home / ".config/isx/contexts.toml"))
        patch.delenv("ISX_CONTEXT", raising=False)
        shutil.copytree(
            cluster.REPO / "examples/apps/orders", local.home / "orders", ignore=shutil.ignore_patterns(".*")
        )
        local.sh(f"cd orders; {prepare}; isxctl client generate --lang python --package > schema.py")
        with isx.Client(timeout=90) as client:
            shop = Shop(local, client, provider)
            try:
                yield shop
            except BaseException:
                print(local.sh("tail -5 workers.log; isxctl handler list; isxctl op list --all; isxctl health || true"))
                raise
            finally:
                for worker in shop.workers:
                    worker.kill()
                    worker.wait()


def test_orders_end_confirmed_or_compensated(tmp_path):
    create = """isxctl cluster set --auto-split false --auto-rebalance false --disk-limit 99 --yes
        isxctl service create warehouse --cuts w-10
        isxctl service create payment --cuts 8
        isxctl service create shop-order --cuts 5,a
        isxctl schema apply -f warehouse.toml -f payment.toml -f order.toml"""
    with SlowProvider() as provider:
        with open_shop(provider, tmp_path, 4, create) as shop:
            for name, units in STOCK.items():
                shop.client.service("warehouse").put(name, {"units": units})
            shop.start_worker()
            shop.start_worker()
            # A merge gives up if a shard is slow to answer, so it does not follow the fault of a node.
            kinds = [shop.split, shop.kill_worker, shop.merge, shop.kill_node]
            kinds += [shop.pause_worker, shop.move, shop.pause_node]
            faults = kinds * ROUNDS
            faults.insert((len(faults) + 1) // 2, shop.back_up)
            for number, fault in enumerate(faults):
                shop.stage(len(range(number, ORDERS, len(faults))), fault)
            assert len(shop.plans) == ORDERS and all(shop.hits.values()), shop.hits
            shop.check()
            shop.stop_workers()
        print(f"the provider got {provider.requests.total() - len(provider.requests)} repeated requests")

        # The provider is not restored: it has captured and voided payments that the backup shows as open.
        restore = 'isxctl restore run --from "$BACKUPS" --yes --timeout 60s'
        with open_shop(provider, tmp_path, 3, restore) as restored:
            restored.plans = shop.backed_up
            unfinished = restored.open_orders(list(restored.plans))
            print(f"restored {len(restored.plans)} orders, {len(unfinished)} of them open")
            assert unfinished
            restored.start_worker()
            restored.start_worker()
            restored.check()
            restored.stop_workers()
