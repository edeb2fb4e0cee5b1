"""Python workers under faults and planned changes. `cargo xtask sweep http` runs this file with pytest."""

import contextlib
import os
import random
import subprocess
import sys
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import cluster
import isx
import pytest
from manual import blocks
from waiting import until

draw = random.Random(int(os.environ.get("ISX_SEED", 1)))

JOB = """service = "job"
handler.run = { create = true, timeout = "5m" }
handler.crash = { create = true, attempts = 3 }
"""
JOB_WORKER = """
import os, time, isx

worker = isx.Worker(isx.Client(), concurrency=50)

@worker.handler("job", "run")
def run(job, message):
    with open("starts", "a") as starts:
        starts.write(job.key + "\\n")
    time.sleep(8)
    return message.attempt

@worker.handler("job", "crash")
def crash(job, message):
    time.sleep(0.2)
    if job.key == "poison":
        os._exit(9)
    time.sleep(0.8)

worker.run()
"""


class App:
    def __init__(self, local, client, name, program):
        self.local, self.name, self.program, self.workers = local, name, program, []
        self.service = client.service(name)

    def start_worker(self):
        self.workers.append(subprocess.Popen([sys.executable, "-c", self.program], cwd=self.local.home))

    def isxctl(self, command):
        return self.local.sh(f"isxctl {command} --timeout 60s")

    def shards(self):
        until(lambda: not self.isxctl("op list -o name"))
        shards = self.local.json("shard list --timeout 60s")["items"]
        return sorted((shard for shard in shards if shard["service"] == self.name), key=lambda s: s["start"] or "")

    def split(self):
        cut = f"{draw.getrandbits(32):08x}"
        self.isxctl(f"shard split {self.isxctl(f'shard find {self.name} {cut}').split()[0]} --at {cut} --yes")

    def split_twice(self):
        self.split()
        self.split()

    def merge(self):
        for _ in range(2):
            left, right = self.shards()[:2]
            self.isxctl(f"shard merge {left['shard']} {right['shard']} --yes")

    def move_leaders(self):
        for shard in self.shards():
            target = next(replica["node"] for replica in shard["replicas"] if replica["node"] != shard["leader"])
            self.isxctl(f"shard lead {shard['shard']} --on {target} --yes")

    def drain(self):
        drain = f"node drain {self.shards()[0]['leader']}"
        # After one slow sync on a busy machine, a node may not lead for a while.
        until(lambda: self.local.sh(f"isxctl {drain} --dry-run > /dev/null && echo ready || true"))
        self.isxctl(f"{drain} --yes")

    def kill_node(self):
        until(lambda: all(shard["leader"] for shard in self.shards()))
        victim = draw.choice(self.shards())["leader"]
        self.local.sh(f"isxctl dev kill {victim}; isxctl dev start {victim} --timeout 60s")

    def kill_worker(self):
        self.workers[-2].kill()
        self.start_worker()


@contextlib.contextmanager
def running(name, schema, program, nodes=3):
    with cluster.running(nodes) as local, pytest.MonkeyPatch.context() as patch:
        patch.setenv("ISX_CONFIG", str(local.home / ".config/isx/contexts.toml"))
        patch.delenv("ISX_CONTEXT", raising=False)
        (local.home / "schema.toml").write_text(schema)
        local.sh(f"""isxctl cluster set --auto-split false --auto-rebalance false --disk-limit 99 --yes
            isxctl service create {name} --cuts 8 --schema schema.toml --timeout 60s""")
        with isx.Client(timeout=90) as client:
            app = App(local, client, name, program)
            try:
                yield app
            finally:
                for worker in app.workers:
                    worker.kill()
                    worker.wait()


def new_keys(count):
    return [f"{draw.getrandbits(48):012x}" for _ in range(count)]


def test_the_readme_keeps_the_total_under_kills_and_splits():
    [schema, _], [program] = blocks("README.md", "toml"), blocks("README.md", "python")
    with running("account", schema, program) as app, ThreadPoolExecutor(16) as threads:
        keys, missing, accounts = new_keys(200), new_keys(20), app.service
        list(threads.map(lambda key: accounts.put(key, {"balance": 1000}), keys))
        app.start_worker()
        app.start_worker()
        expected, outcomes = dict.fromkeys(keys, 1000), Counter()

        def transfer(plan):
            with contextlib.suppress(isx.Refused):
                return accounts.invoke(plan[0], "transfer", {"to": plan[1], "amount": plan[2]}, wait=120)

        for fault in [app.kill_node, app.split, app.kill_worker, app.split, app.kill_node] * 2:
            plans = [(draw.choice(keys), draw.choice(keys + missing), draw.randint(1, 300)) for _ in range(1000)]
            replies = threads.map(transfer, plans)
            first = [next(replies) for _ in range(100)]
            fault()
            for (source, target, amount), reply in zip(plans, [*first, *replies], strict=True):
                outcome = "refused" if not reply else "paid" if target in expected else "refunded"
                outcomes[outcome] += 1
                if outcome == "paid":
                    expected[source] -= amount
                    expected[target] += amount
        until(lambda: {entity.key: entity.document["balance"] for entity in accounts.list()} == expected)
        print(f"{outcomes.total()} transfers: {dict(outcomes)}; total {sum(expected.values())}")
        assert len(outcomes) == 3 and not app.isxctl("activity list --parked -o name")


def test_no_long_handler_starts_twice_through_planned_changes():
    with running("job", JOB, JOB_WORKER, nodes=4) as app:
        starts, keys = app.local.home / "starts", []
        starts.touch()
        # One worker's slots are always free, so it would get any message that lost its lease.
        app.start_worker()
        app.start_worker()
        for change in app.move_leaders, app.split_twice, app.move_leaders, app.merge, app.drain:
            keys += (wave := new_keys(40))
            handles = [app.service.submit(key, "run") for key in wave]
            until(lambda wave=wave: set(starts.read_text().split()) >= set(wave))
            change()
            unfinished = sum(app.service.inbox(each.key)["waiting"] for each in handles)
            print(f"{change.__name__}: {unfinished} of 40 handlers ran throughout")
            assert [handle.result(wait=120) for handle in handles] == [1] * 40
        assert sorted(starts.read_text().split()) == sorted(keys)


def test_only_the_message_that_crashes_its_worker_is_parked():
    with running("job", JOB, JOB_WORKER) as app:
        *others, poison = [app.service.submit(key, "crash") for key in [*"abcdefgh", "poison"]]
        app.start_worker()

        def is_parked():
            if app.workers[-1].poll() is not None:
                app.start_worker()
            return app.service.inbox(poison.key)["parked"]

        until(is_parked)
        assert [handle.result(wait=120) for handle in others] == [None] * 8
