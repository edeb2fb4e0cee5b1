#!/usr/bin/env python3
"""Measures the servers' CPU time per increment, transfer, indexed put and get over HTTPS, on three nodes.

    benches/messages.py BIN_DIR...

Each folder has the programs of one build, which gets its own cluster. The clusters take turns.
The figures include the delivery of messages and the closing of their sessions.
"""

import contextlib
import json
import random
import statistics
import sys
import time
from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path

from growth import Cluster, ask, running

ENTITIES = 20_000
GETS = 3_000
ROUNDS = 3
SESSION_SECONDS = 6
FIELDS = 'fields.text.type = "string"\nfields.state.type = "string"\nfields.balance.type = "integer"\n'
SCHEMAS = {
    "account": """[[accept]]
call = "deposit"
from = "account"
ops = [{ op = "inc", path = "balance", param = "amount" }]
""",
    "indexed": "fields.state.index = true\n",
}
WITHDRAWAL = {"if": ["balance >= 1"], "ops": [{"op": "dec", "path": "balance", "value": 1}]}

Commit = Mapping[str, object]


def put() -> Commit:
    return {"put": {"balance": 1_000, "state": f"s{random.randrange(10**6)}", "text": "x" * 256}}


def transfer() -> Commit:
    deposit = {"to": f"account/k{random.randrange(ENTITIES)}", "action": "deposit", "data": {"amount": 1}}
    return {**WITHDRAWAL, "send": [deposit]}


def commit_to_all(service: str, commit: Callable[[], Commit], cluster: Cluster) -> int:
    keys = random.sample(range(ENTITIES), ENTITIES)
    rows = ({"op": "commit", "service": service, "key": f"k{key}", "commit": commit()} for key in keys)
    cluster.run("batch -f - --parallel 64", "\n".join(map(json.dumps, rows)))
    time.sleep(SESSION_SECONDS)
    cluster.settle()
    return ENTITIES


def get_from_one_node(cluster: Cluster) -> int:
    with contextlib.closing(cluster.connect()) as connection:
        for key in range(GETS):
            ask(connection, "GET", f"account/k{key}")
    return GETS


def cost(work: Callable[[Cluster], int], cluster: Cluster) -> float:
    before, count = cluster.cpu(), work(cluster)
    return (cluster.cpu() - before) / count


def main(folders: list[Path]) -> None:
    workloads: dict[str, Callable[[Cluster], int]] = {
        "increment": partial(commit_to_all, "account", lambda: WITHDRAWAL),
        "transfer": partial(commit_to_all, "account", transfer),
        "indexed put": partial(commit_to_all, "indexed", put),
        "get at any node, one client": get_from_one_node,
    }
    with contextlib.ExitStack() as stack:
        clusters = [stack.enter_context(running(isxctl=folder.resolve() / "isxctl")) for folder in folders]
        for cluster in clusters:
            for service, rules in SCHEMAS.items():
                schema = f'service = "{service}"\n{FIELDS}{rules}'
                cluster.run(f"service create {service} --schema - --key-order hashed --presplit 3", schema)
                commit_to_all(service, put, cluster)
        for name, work in workloads.items():
            runs = [[cost(work, cluster) for cluster in clusters] for _ in range(ROUNDS)]
            medians = (statistics.median(costs) for costs in zip(*runs, strict=True))
            print(f"{name}: " + ", ".join(f"{median * 1e6:.0f} us" for median in medians), flush=True)


if __name__ == "__main__":
    if len(sys.argv) < 2 or not all(Path(folder, "isxctl").is_file() for folder in sys.argv[1:]):
        sys.exit(__doc__)
    main([Path(folder) for folder in sys.argv[1:]])
