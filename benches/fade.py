#!/usr/bin/env python3
"""Measures puts on a large and ageing cluster against puts on 100,000 fresh keys, on a machine whose speed drifts.

    ISX_BIN=target/release benches/fade.py KEYS ROWS [--hold] [--memory SETTING]

A shared machine's speed changes by a third within seconds, which hides the effect that is measured here. So two clusters take turns every
tenth of a second. The one that waits is stopped together with its load, and gains no time for merges. Each row is 10 s of running for both
and has a new small cluster. The large one stays under load between the rows. Latencies are left to size.sh: the stops would distort them.

Some virtual machines drop the page cache although memory is free. The last column shows that. With `--hold` this script maps
the large cluster's state files, which keeps them in the page cache as on other machines. `--memory` sets `runtime.memory` of both clusters.
"""
import argparse
import contextlib
import mmap
import os
import pathlib
import signal
import statistics
import subprocess
import sys
import threading
import time

sys.dont_write_bytecode = True
sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1] / "tests/cluster/http/outside"))
import cluster

FRESH_KEYS = 100_000
ROW_SECONDS = 10
# Shorter than a leader's lease.
TURN_SECONDS = 0.1
HELD_BYTES = 32 << 20


class Side:
    """A cluster under load."""

    def __init__(self, local, load):
        self.load, self.rates, self.nodes = load, [], [int(file.read_text()) for file in local.home.glob("dev/n?/pid")]
        threading.Thread(target=self.read, daemon=True).start()

    def read(self):
        for line in self.load.stdout:
            if line.split()[1:2] == ["s"]:
                self.rates.append(int(line.split()[2]))

    def send(self, what):
        for pid in [*self.nodes, self.load.pid]:
            os.kill(pid, what)

    def counts(self):
        """The seconds that the load has reported, and the nodes' CPU time in seconds."""
        stats = (pathlib.Path(f"/proc/{pid}/stat").read_text().split()[13:15] for pid in self.nodes)
        return len(self.rates), sum(int(ticks) for stat in stats for ticks in stat) / os.sysconf("SC_CLK_TCK")

    def disk_bytes(self):
        """What the nodes have read from the device."""
        return sum(int(pathlib.Path(f"/proc/{pid}/io").read_text().split("read_bytes:")[1].split()[0]) for pid in self.nodes)

    def since(self, before, seconds):
        """Puts per second of running, and CPU us per put."""
        first, cpu = before
        assert self.load.poll() is None, f"{self.load.args} has ended with {self.load.returncode}"
        rate = 2 * statistics.mean(self.rates[first + 1:])
        return rate, (self.counts()[1] - cpu) * 1e6 / (rate * seconds)


def hold(home):
    """Maps what is written of the state files, for as long as they are there."""
    held = {}
    with contextlib.suppress(FileNotFoundError):
        while home.exists():
            for path in home.glob("dev/n?/data/state.redb"):
                with open(path, "rb") as file:
                    for at in range(0, path.stat().st_size - HELD_BYTES, HELD_BYTES):
                        if (path, at) not in held and os.lseek(file.fileno(), at, os.SEEK_HOLE) > at:
                            held[path, at] = mmap.mmap(file.fileno(), HELD_BYTES, mmap.MAP_SHARED | mmap.MAP_POPULATE, mmap.PROT_READ, offset=at)
            time.sleep(3)


@contextlib.contextmanager
def preloaded(keys, memory, is_held=False):
    with cluster.running(ISX_RUNTIME_MEMORY=memory) as local:
        if is_held:
            threading.Thread(target=hold, args=[local.home], daemon=True).start()
        bench = f"isxctl bench --service campaign --keys {keys} --warmup 0"
        local.sh(f"{bench} --preload --workload get --duration 1")
        yield local, bench


@contextlib.contextmanager
def loaded(local, bench):
    command = f"{bench} --clients 64 --duration 80000 --every 1".split()
    with subprocess.Popen(command, env=local.env, stdout=subprocess.PIPE, text=True) as load:
        side = Side(local, load)
        try:
            yield side
        finally:
            side.send(signal.SIGCONT)
            load.kill()


def take_turns(*sides):
    before = [side.counts() for side in sides]
    for turn in range(round(2 * (ROW_SECONDS + 0.5) / TURN_SECONDS)):
        sides[turn % 2].send(signal.SIGSTOP)
        sides[1 - turn % 2].send(signal.SIGCONT)
        time.sleep(TURN_SECONDS)
    for side in sides:
        side.send(signal.SIGCONT)
    return [side.since(counts, ROW_SECONDS + 0.5) for side, counts in zip(sides, before)]


def main(keys, rows, memory, is_held):
    ratios = []
    with preloaded(keys, memory, is_held) as large, loaded(*large) as large:
        print("million puts  large/s  fresh/s  ratio  cpu us: large  fresh  read from disk, bytes/put", flush=True)
        for _ in range(rows):
            with preloaded(FRESH_KEYS, memory) as fresh, loaded(*fresh) as fresh:
                read = large.disk_bytes()
                (rate, cpu), (fresh_rate, fresh_cpu) = take_turns(large, fresh)
                read = (large.disk_bytes() - read) / (rate * ROW_SECONDS)
            ratios.append(rate / fresh_rate)
            print(f"{sum(large.rates) / 1e6:12.1f} {rate:8.0f} {fresh_rate:8.0f} {ratios[-1]:6.2f} {cpu:14.0f} {fresh_cpu:6.0f} {read:26.0f}", flush=True)
    print(f"ratio: least {min(ratios):.2f}, median {statistics.median(ratios):.2f}, greatest {max(ratios):.2f}")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("keys", type=int)
    parser.add_argument("rows", type=int)
    parser.add_argument("--hold", action="store_true")
    parser.add_argument("--memory", default="auto")
    given = parser.parse_args()
    main(given.keys, given.rows, given.memory, given.hold)
