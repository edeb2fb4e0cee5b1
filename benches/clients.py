#!/usr/bin/env python3
"""Measures the CPU time that a get and a put cost the Python and TypeScript packages, beside PostgreSQL's drivers.

    .ci/clients build
    target/clients/bin/pip install asyncpg 'psycopg[binary]'
    npm install --no-save --prefix clients/typescript pg
    ISX_BIN=target/release POSTGRES=/usr/lib/postgresql/15/bin/postgres target/clients/bin/python benches/clients.py

isx uses TLS, and PostgreSQL does not. Run this in a network namespace, as peers.py explains.
"""

import asyncio
import importlib
import json
import os
import statistics
import subprocess
import time
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path
from typing import Any

import isx
from growth import running
from peer_postgres import PORT, postgres_system

KEYS = 1_000
OPERATIONS = 3_200
ROUNDS = 3
DOCUMENT = {"index": 1, "count": 2, "fill": "x" * 269}
POSTGRES = f"postgresql://bench@127.0.0.1:{PORT}/postgres"
GET = "SELECT document FROM item WHERE key = $1"
PUT = "INSERT INTO item VALUES ($1, $2) ON CONFLICT (key) DO UPDATE SET document = excluded.document"


def cost(run: Callable[[], object]) -> float:
    """The median after a warm-up, in us for each operation."""
    times = []
    for _ in range(1 + ROUNDS):
        began = time.process_time()
        run()
        times.append(time.process_time() - began)
    return statistics.median(times[1:]) / OPERATIONS * 1e6


def in_sequence(operation: Callable[[str], object]) -> None:
    for number in range(OPERATIONS):
        operation(str(number % KEYS))


async def concurrently(operation: Callable[[str], Awaitable[object]], tasks: int) -> None:
    async def work(first: int) -> None:
        for number in range(first, OPERATIONS, tasks):
            await operation(str(number % KEYS))

    await asyncio.gather(*map(work, range(tasks)))


def report(title: str, own: float, peer: float) -> None:
    print(f"| {title} | {own:.0f} | {peer:.0f} | {own / peer:.2f} |", flush=True)


def blocking() -> None:
    psycopg = importlib.import_module("psycopg")
    get, put = (statement.replace("$1", "%s").replace("$2", "%s") for statement in (GET, PUT))
    with isx.Client() as client, psycopg.connect(POSTGRES, autocommit=True) as peer:
        service = client.service("item")
        operations: dict[str, list[Callable[[str], object]]] = {
            "put": [lambda key: service.put(key, DOCUMENT), lambda key: peer.execute(put, (key, json.dumps(DOCUMENT)))],
            "get": [service.get, lambda key: peer.execute(get, (key,)).fetchone()],
        }
        for name, pair in operations.items():
            report(f"Python, blocking {name}; psycopg", *(cost(partial(in_sequence, one)) for one in pair))


def with_asyncio(runner: asyncio.Runner) -> None:
    async def connect() -> object:
        return await importlib.import_module("asyncpg").create_pool(POSTGRES, min_size=16, max_size=16)

    async def read(key: str) -> object:
        return json.loads(await pool.fetchval(GET, key))

    def run(operation: Callable[[str], Awaitable[object]], tasks: int) -> float:
        return cost(lambda: runner.run(concurrently(operation, tasks)))

    client = isx.AsyncClient()
    service = client.service("item")
    pool: Any = runner.run(connect())
    operations: dict[str, list[Callable[[str], Awaitable[object]]]] = {
        "put": [lambda key: service.put(key, DOCUMENT), lambda key: pool.execute(PUT, key, json.dumps(DOCUMENT))],
        "get": [service.get, read],
    }
    for tasks in (1, 16):
        for name, pair in operations.items():
            report(f"Python, {name}, {tasks} at once; asyncpg", *(run(one, tasks) for one in pair))
    runner.run(client.close())
    runner.run(pool.close())


def main() -> None:
    with running(nodes=1) as cluster, postgres_system("put", KEYS):
        cluster.run("service create item --replicas 1")
        os.environ["ISX_CONFIG"] = f"{cluster.home}/.config/isx/contexts.toml"
        print("| operation; the peer's driver | isx, us | peer, us | ratio |\n|---|---|---|---|", flush=True)
        blocking()
        with asyncio.Runner() as runner:
            with_asyncio(runner)
        given = {"postgres": POSTGRES, "get": GET, "put": PUT, "document": DOCUMENT, "operations": OPERATIONS}
        subprocess.run(["node", Path(__file__).with_suffix(".mjs"), json.dumps(given | {"keys": KEYS})], check=True)


if __name__ == "__main__":
    main()
