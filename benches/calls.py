#!/usr/bin/env python3
"""Measures calls to a Rust worker by 64 HTTP callers on three nodes, and the CPU time of idle workers.

    cargo build --release --bins --example calls_worker --example calls_load
    ISX_BIN=target/release benches/calls.py [SECONDS [ENTITIES]]

ISX_WORKER and ISX_LOAD name the two examples if they are not in $ISX_BIN/examples.
"""

import contextlib
import json
import os
import re
import statistics
import subprocess
import sys
import time
from collections.abc import Iterator

from growth import ISXCTL, Cluster, running

WORKER = os.environ.get("ISX_WORKER", f"{ISXCTL.parent}/examples/calls_worker")
LOAD = os.environ.get("ISX_LOAD", f"{ISXCTL.parent}/examples/calls_load")
SCHEMA = 'service = "item"\nfields.text.type = "string"\nhandler.store.create = true\n'
CALLERS = 64
IDLE_WORKERS = 3
ROUNDS = 3


def prepare(cluster: Cluster) -> dict[str, str]:
    """Creates the service, and returns the settings that point the callers at it."""
    cluster.run("service create item --schema - --key-order hashed --presplit 3", SCHEMA)
    cluster.run(f"token create --http --role writer --ttl 8h --out {cluster.home}/token")
    cluster.settle()
    configs = [path.read_text() for path in sorted(cluster.home.glob("dev/n*/isxd.toml"))]
    ports = re.findall(r'\[http]\nlisten = ".*:(\d+)"', "".join(configs))
    return {
        "LOAD_ADDRESSES": ",".join(f"127.0.0.1:{port}" for port in ports),
        "LOAD_PATH": "/v1/item/{key}/call/store",
        "LOAD_CA": f"{cluster.home}/dev/ca.pem",
        "LOAD_TOKEN": (cluster.home / "token").read_text().strip(),
    }


@contextlib.contextmanager
def worker(cluster: Cluster) -> Iterator[int]:
    env = {"HOME": str(cluster.home), "ISX_DEV_DIR": f"{cluster.home}/dev"}
    with subprocess.Popen([WORKER], env=env) as process:
        try:
            yield process.pid
            if process.poll() is not None:
                sys.exit(f"the worker exited with {process.returncode}")
        finally:
            process.terminate()


def cpu(pids: list[int]) -> float:
    return sum(time.clock_gettime(~pid << 3 | 2) for pid in pids)


def load(target: dict[str, str], keys: int, seconds: float) -> dict[str, float]:
    """Calls random keys for `seconds`, or each key once if that is 0."""
    env = target | {"LOAD_KEYS": str(keys), "LOAD_CALLERS": str(CALLERS), "LOAD_SECONDS": str(seconds)}
    found: dict[str, float] = json.loads(subprocess.run([LOAD], env=env, stdout=subprocess.PIPE, check=True).stdout)
    return found | {"rate": found["calls"] / found["seconds"]}


def measure(
    title: str, target: dict[str, str], keys: int, seconds: float, pids: tuple[list[int], list[int]]
) -> dict[str, float]:
    """`pids` are the servers and the workers."""
    load(target, keys, min(seconds / 4, 2))
    before = [cpu(group) for group in pids]
    found = load(target, keys, seconds)
    servers, workers = ((cpu(group) - start) / found["calls"] * 1e6 for group, start in zip(pids, before, strict=True))
    print(
        f"{title}: {found['rate']:.0f} calls/s, p50 {found['p50Ms']:.1f} ms, p99 {found['p99Ms']:.1f} ms, "
        f"{found['errors']} errors; CPU per call: servers {servers:.0f} us, worker {workers:.0f} us",
        flush=True,
    )
    return found


def idle(cluster: Cluster, seconds: float) -> None:
    without = cluster.idle(seconds)
    with contextlib.ExitStack() as stack:
        pids = [stack.enter_context(worker(cluster)) for _ in range(IDLE_WORKERS)]
        time.sleep(2)
        before, servers = cpu(pids), cluster.idle(seconds)
        each = (cpu(pids) - before) / seconds / IDLE_WORKERS
    print(
        f"idle servers: {without:.2%} of a core, and {servers:.2%} with {IDLE_WORKERS} idle workers, "
        f"ratio {servers / without:.2f}; each worker {each:.2%}",
        flush=True,
    )


def main(seconds: float, entities: int) -> None:
    with running() as cluster:
        target = prepare(cluster)
        # Shards fall asleep only after some seconds without requests.
        time.sleep(seconds)
        idle(cluster, seconds)
        with worker(cluster) as pid:
            load(target, entities, 0)
            rates: dict[int, list[float]] = {entities: [], 1: []}
            for _ in range(ROUNDS):
                for keys, found in rates.items():
                    title = f"{keys} entities" if keys > 1 else "one entity"
                    found.append(measure(title, target, keys, seconds, (cluster.pids(), [pid]))["rate"])
        many, hot = statistics.median(rates[entities]), statistics.median(rates[1])
        print(f"medians: {many:.0f} calls/s to many entities, {hot:.0f} to one, ratio {hot / many:.2f}")


if __name__ == "__main__":
    if len(sys.argv) > 3 or not all(argument.isdigit() and int(argument) > 0 for argument in sys.argv[1:]):
        sys.exit(__doc__)
    given = [int(argument) for argument in sys.argv[1:]]
    main(*(given + [10, 20_000][len(given) :]))
