#!/usr/bin/env python3
"""Measures the servers' CPU time per operation at two sizes, and prints the ratios.

    ISX_BIN=target/release benches/growth.py [CASE...]

The cases are deleted, requests, shards, watchers, index, nodes, drop, mesh, shardmap, lanes, costly, follow, history
and jobs. Each starts its own clusters. With ISX_OLD_BIN set to the programs of another build, the case builds compares
the two.
"""

import contextlib
import http.client
import json
import os
import re
import ssl
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

ISXCTL = Path(os.environ.get("ISX_BIN", "target/release")).resolve() / "isxctl"
ENTITIES = 40_000


class Cluster:
    def __init__(self, home: Path, isxctl: Path) -> None:
        self.home, self.isxctl = home, isxctl

    def run(self, line: str, text: str = "") -> str:
        env = {"HOME": str(self.home), "ISX_DEV_DIR": f"{self.home}/dev"}
        command = [str(self.isxctl), "--timeout", "60s", *line.split()]
        done = subprocess.run(command, env=env, input=text, capture_output=True, text=True, check=False)
        if done.returncode:
            sys.exit(f"isxctl {line}: {done.stderr}")
        return done.stdout

    def pids(self) -> list[int]:
        return [int(path.read_text().split()[0]) for path in sorted(self.home.glob("dev/n*/*pid"))]

    def cpu(self) -> float:
        # Linux derives the id of a process's CPU clock from its pid.
        return sum(time.clock_gettime(~pid << 3 | 2) for pid in self.pids())

    def threads(self, name: str) -> list[float]:
        threads = [thread for pid in self.pids() for thread in Path(f"/proc/{pid}/task").iterdir()]
        named = [thread for thread in threads if re.match(name, (thread / "comm").read_text())]
        return [int((thread / "schedstat").read_text().split()[0]) / 1e9 for thread in named]

    def core_threads(self) -> list[float]:
        return self.threads(r"isx-(n|lane-)\d")

    def outside_lanes(self) -> float:
        """The CPU time of all threads but those that each lane has for itself."""
        return self.cpu() - sum(self.threads(r"isx-(n\d|lane-|log|checkpoint)"))

    def cost(self, work: Callable[[], object], times: int = 1) -> float:
        before = self.cpu()
        for _ in range(times):
            work()
        return (self.cpu() - before) / times

    def idle(self, seconds: float) -> float:
        return self.cost(partial(time.sleep, seconds)) / seconds

    def settle(self) -> None:
        for _ in range(60):
            if self.idle(0.5) < 0.1:
                return

    def fill_lanes(self, lanes: int) -> None:
        self.run("rebalance auto off --yes")
        while len(set(self.run("shard list --service campaign -o plain --columns LANES").split())) < lanes:
            self.run("shard scatter --service campaign --goal load --yes")

    def create(self, service: str, indexed: bool = False) -> None:
        schema = f'service = "{service}"\nfields.text.type = "string"\nfields.state.type = "string"\n'
        self.run(f"service create {service} --schema -", schema + f"fields.state.index = {json.dumps(indexed)}\n")

    def fill(self, service: str, prefix: str, count: int, state: str, size: int = 280) -> None:
        # Not `import`, which also reads the history of each entity that exists.
        put = {"op": "put", "service": service, "document": {"state": state, "text": "x" * size}}
        rows = (put | {"key": f"{prefix}{n:06}"} for n in range(count))
        self.run("batch -f - --parallel 64", "\n".join(map(json.dumps, rows)))
        self.settle()

    def bench(self, workload: str, clients: int = 64, keys: int = 30_000) -> int:
        flags = f"--service campaign --keys {keys} --warmup 0 --duration 3 --clients {clients} --workload {workload}"
        return sum(kind["count"] for kind in json.loads(self.run(f"bench -o json {flags}"))["kinds"].values())

    def per_request(self, workload: str, rounds: int = 3) -> float:
        def once() -> float:
            before, count = self.cpu(), self.bench(workload)
            return (self.cpu() - before) / count

        return statistics.median(once() for _ in range(rounds))

    def connect(self) -> http.client.HTTPSConnection:
        tls = ssl.create_default_context(cafile=self.home / "dev/ca.pem")
        tls.load_cert_chain(self.home / "dev/admin.pem", self.home / "dev/admin.key")
        [port] = re.findall(r'\[http]\nlisten = ".*:(\d+)"', (self.home / "dev/n1/isxd.toml").read_text())
        connection = http.client.HTTPSConnection("127.0.0.1", int(port), context=tls)
        connection.connect()
        return connection

    def listing(self, path: str) -> float:
        connection = self.connect()

        def first_items() -> None:
            page = json.loads(ask(connection, "GET", path))
            while not page["items"]:
                page = json.loads(ask(connection, "GET", f"{path}&continue={page['continue']}"))

        return self.cost(first_items, 50)


def ask(connection: http.client.HTTPSConnection, method: str, path: str, body: bytes | None = None) -> bytes:
    connection.request(method, f"/v1/{path}", body, {"content-type": "application/json"})
    answer = connection.getresponse()
    if answer.status >= 300:
        sys.exit(f"{method} {path}: {answer.read()!r}")
    return answer.read()


@contextlib.contextmanager
def running(shards: int = 3, nodes: int = 3, lanes: int = 1, isxctl: Path = ISXCTL) -> Iterator[Cluster]:
    with tempfile.TemporaryDirectory() as home:
        cluster = Cluster(Path(home), isxctl)
        try:
            cluster.run(f"dev up --presplit {shards} --nodes {nodes}" + (f" --lanes {lanes}" if lanes > 1 else ""))
            cluster.run("cluster set --auto-split false --yes")
            if lanes > 1:
                cluster.fill_lanes(lanes)
            cluster.settle()
            yield cluster
        finally:
            cluster.run("dev down")


def report(title: str, base: float, other: float) -> None:
    print(f"{title}: {other * 1e6:.1f} against {base * 1e6:.1f} us, ratio {other / base:.2f}", flush=True)


def deleted() -> None:
    with running() as cluster:
        cluster.create("q", indexed=True)
        cluster.fill("q", "z", 1, "new")
        before = {path: cluster.listing(path) for path in ["q?limit=1", "q?limit=1&where=state=new"]}
        cluster.fill("q", "k", ENTITIES, "new")
        cluster.run("entity q delete --prefix k --yes")
        cluster.settle()
        # A look-up still follows index entries for two seconds after their delete.
        time.sleep(3)
        for path, base in before.items():
            report(f"{path} behind {ENTITIES} deleted, against none", base, cluster.listing(path))


def requests() -> None:
    with running() as cluster:
        cluster.fill("campaign", "k", 100, "new")
        base, connection = cluster.listing("campaign?limit=100"), cluster.connect()
        for n in range(40_000):
            ask(connection, "PUT", f"campaign/k{n % 100:06}", json.dumps({"state": "new", "text": "x" * 280}).encode())
        cluster.settle()
        report("list after 400 HTTP puts to each entity, against none", base, cluster.listing("campaign?limit=100"))


def shards() -> None:
    costs: dict[str, list[float]] = {"put": [], "get": []}
    for count in (30, 3_000):
        with running(count) as cluster:
            cluster.bench("put --preload")
            for workload, found in costs.items():
                found.append(cluster.per_request(workload))
    for workload, found in costs.items():
        report(f"{workload} at 3,000 busy shards, against 30", *found)


def watchers() -> None:
    with running(300) as cluster:
        base, connection = cluster.idle(10), cluster.connect()
        connection.request("GET", "/v1/campaign", headers={"accept": "text/event-stream"})
        with connection.getresponse():
            cluster.settle()
            report("an idle second of 300 shards with one watcher, against none", base, cluster.idle(32))


def index() -> None:
    with running() as cluster:
        costs: dict[str, list[float]] = {"plain": [], "indexed": []}
        for service in costs:
            cluster.create(service, indexed=service == "indexed")
        for state in "abcd":
            for service, found in costs.items():
                found.append(cluster.cost(partial(cluster.fill, service, "k", ENTITIES, state)) / ENTITIES)
        medians = [statistics.median(found[1:]) for found in costs.values()]
        report("put that changes an indexed field, against a plain put", *medians)


def nodes() -> None:
    busiest = []
    for count in (9, 3):
        with running(4 * count, count) as cluster:
            cluster.bench("put --preload")
            before, puts = cluster.core_threads(), sum(cluster.bench("put", 64 * count // 3) for _ in range(3))
            busiest.append(max(end - start for start, end in zip(before, cluster.core_threads(), strict=True)) / puts)
    report("busiest core thread per put with 3 nodes, against 9", *busiest)


def loopback_packets() -> int:
    [line] = [line for line in Path("/proc/net/dev").read_text().splitlines() if line.split()[0] == "lo:"]
    return int(line.split()[2])


def mesh() -> None:
    """Counts all packets on the loopback device, so nothing else may use it."""
    rates = []
    for count in (9, 24):
        with running(count, count) as cluster:
            cluster.run("rebalance auto off --yes")
            # Connections that were made on demand close within this time.
            time.sleep(45)
            before = loopback_packets()
            time.sleep(10)
            rates.append((loopback_packets() - before) / 10 / count)
    print(f"idle packets per node and second, 24 nodes against 9: {rates[1]:.0f}, {rates[0]:.0f}", flush=True)


def shardmap() -> None:
    def held(cluster: Cluster) -> int:
        return len(json.loads(cluster.run("node show n4 -o json"))["replicas"])

    for count in (300, 16_000):
        with running(count // 2) as cluster:
            before = sum(os.times()[2:4])
            for _ in range(10):
                cluster.run("status")
            status_ms = (sum(os.times()[2:4]) - before) * 100
            cluster.run("dev add")
            while not held(cluster):
                time.sleep(0.05)
            first, began = held(cluster), time.monotonic()
            # The new node shares a zone with another one, so it gets half of the shards.
            while (last := held(cluster)) < count * 0.45 and time.monotonic() < began + 20:
                time.sleep(0.1 if count < 1_000 else 5)
            rate = (last - first) / (time.monotonic() - began)
            print(f"{count} shards: status takes {status_ms:.0f} ms of CPU, a new node gets {rate:.0f} replicas/s")


def load_all(clusters: list[Cluster], workload: str, keys: int) -> tuple[float, int]:
    """Runs 256 clients for each item at once. Returns the servers' CPU time and the count of requests."""
    servers = set(clusters)
    before = sum(cluster.cpu() for cluster in servers)
    with ThreadPoolExecutor(len(clusters)) as pool:
        count = sum(pool.map(lambda cluster: cluster.bench(workload, 256, keys), clusters))
    return sum(cluster.cpu() for cluster in servers) - before, count


def lanes() -> None:
    """Compares one node with several lanes to a control: as many independent nodes, which share nothing."""
    for count in (2, 8, 16):
        with contextlib.ExitStack() as stack:
            host = stack.enter_context(running(count, 1, count))
            control = [stack.enter_context(running(1, 1)) for _ in range(count)]
            # Each lane gets as many keys as a node of the control.
            sides = [([host] * count, 2_000 * count), (control, 2_000)]
            for clusters, keys in sides:
                load_all(list(set(clusters)), "put --preload", keys)
            for workload in ["put", "get"]:
                threads, cpu, outside = host.core_threads(), host.cpu(), host.outside_lanes()
                runs = [[load_all(side, workload, keys) for side, keys in sides] for _ in range(3)]
                busiest = max(end - start for start, end in zip(threads, host.core_threads(), strict=True))
                own, base = (statistics.median(cpu / done for cpu, done in side) for side in zip(*runs, strict=True))
                report(f"{workload} with {count} lanes, against the control", base, own)
                cpu, outside = host.cpu() - cpu, host.outside_lanes() - outside
                print(f"  busiest thread {busiest / cpu:.0%}, threads of no lane {outside / cpu:.1%}", flush=True)


def costly() -> None:
    """Increments in documents of 4 KiB cost a node far more than its clients, so a second core can show."""
    with running(2, 1) as one, running(2, 1, 2) as two, running(1, 1) as left, running(1, 1) as right:
        sides = [([one] * 2, 1_000), ([two] * 2, 1_000), ([left, right], 500)]
        for clusters, keys in sides:
            load_all(list(set(clusters)), "increment --preload --value-size 4KiB", keys)
        runs = [[load_all(side, "increment", keys)[1] for side, keys in sides] for _ in range(5)]
        base, own, control = (statistics.median(side) for side in zip(*runs, strict=True))
        print(f"rate of increments against one lane: two lanes {own / base:.2f}, the control {control / base:.2f}")


def builds() -> None:
    """Both clusters get their load from the same isxctl, in turns."""
    with running(isxctl=Path(os.environ["ISX_OLD_BIN"]).resolve() / "isxctl") as old, running() as new:
        old.isxctl = new.isxctl
        for cluster in (old, new):
            cluster.bench("put --preload")
        for workload in ["put", "get"]:
            runs = [[cluster.per_request(workload, 1) for cluster in (old, new)] for _ in range(7)]
            report(f"{workload}, against the other build", *map(statistics.median, zip(*runs, strict=True)))


def drop() -> None:
    with running() as cluster:
        cluster.create("q")
        cluster.fill("q", "k", 100_000, "new", 4_000)
        state = cluster.home / "dev/n1/data/state.redb"
        before = state.stat().st_blocks
        cluster.run("service drop q --with-data --confirm q")
        time.sleep(120)
        after = state.stat().st_blocks
        print(f"state file two minutes after a drop: {after >> 11} of {before >> 11} MiB, {after / before:.1%}")


@contextlib.contextmanager
def collecting(cluster: Cluster) -> Iterator[None]:
    destination = f"{cluster.home}/backups"
    cluster.run(f"backup follow --to {destination} --once")
    command = [str(cluster.isxctl), "backup", "follow", "-q", "--to", destination]
    with subprocess.Popen(command, env={"HOME": str(cluster.home)}, stdout=subprocess.DEVNULL) as collector:
        try:
            cluster.settle()
            yield
        finally:
            collector.terminate()
    if collector.returncode:
        sys.exit("the collector has failed")


def follow() -> None:
    with running() as plain, running() as followed, collecting(followed):
        rounds = [[cluster.per_request("put", rounds=1) for cluster in (plain, followed)] for _ in range(5)]
        base, other = map(statistics.median, zip(*rounds, strict=True))
        report("put with a collector, against none", base, other)
    with running(shards=1_500) as cluster:
        base = cluster.idle(20)
        with collecting(cluster):
            report("an idle second of 3,000 shards with a collector, against none", base, cluster.idle(20))


def history() -> None:
    for retention in ("30d", "5s"):
        with running() as plain, running() as retaining:
            retaining.run(f"service set campaign --keep-history {retention}")

            def put_cost(cluster: Cluster) -> float:
                """Includes the checkpoints and trims that the puts cause later."""
                before, count = cluster.cpu(), sum(cluster.bench("put") for _ in range(3))
                time.sleep(6)
                cluster.settle()
                return (cluster.cpu() - before) / count

            rounds = [[put_cost(cluster) for cluster in (plain, retaining)] for _ in range(4)]
            base, other = map(statistics.median, zip(*rounds[1:], strict=True))
            report(f"put with {retention} of history, against none", base, other)
    with running() as plain, running() as retaining:
        retaining.run("service set campaign --keep-history 30d")
        for cluster in (plain, retaining):
            done = 0
            while done < 200 * 1_000:
                done += cluster.bench("put", keys=200)
            cluster.settle()

        def get_cost(cluster: Cluster) -> float:
            before, count = cluster.cpu(), cluster.bench("get", keys=200)
            return (cluster.cpu() - before) / count

        for name, cost in [("get", get_cost), ("list", lambda cluster: cluster.listing("campaign?limit=200"))]:
            rounds = [[cost(cluster) for cluster in (plain, retaining)] for _ in range(5)]
            base, other = map(statistics.median, zip(*rounds, strict=True))
            report(f"{name} behind 1,000 retained versions per entity, against none", base, other)


def jobs() -> None:
    def cost(cluster: Cluster, line: str) -> float:
        before = cluster.cpu()
        cluster.run(line)
        cluster.settle()
        return cluster.cpu() - before

    def p99(cluster: Cluster) -> float:
        flags = "--service campaign --keys 30000 --warmup 0 --duration 3 --clients 16 --workload put"
        [kind] = json.loads(cluster.run(f"bench -o json {flags}"))["kinds"].values()
        return float(kind["p99Us"]) / 1e6

    for count in (20_000, 200_000):
        with running() as cluster:
            cluster.create("q")
            cluster.fill("q", "k", count, "new")
            cluster.bench("put --preload")
            patches = [cost(cluster, f"entity q patch --all --set state={state} --yes") for state in "abc"]
            put, patch = cluster.per_request("put"), statistics.median(patches) / count
            report(f"bulk patch of {count}, for each entity, against a put", put, patch)
            if count > 100_000:
                base, job = p99(cluster), cluster.run("entity q patch --all --set state=d --yes --no-wait -o name")
                report("p99 of puts during a bulk patch, against none", base, p99(cluster))
                cluster.run(f"op watch {job}")
            created = cost(cluster, "index create q state --yes") / count
            report(f"creating an index of {count}, for each entity, against a put", put, created)


if __name__ == "__main__":
    sizes = (deleted, requests, shards, watchers, index, nodes, drop, mesh, shardmap)
    functions = (*sizes, lanes, costly, follow, history, jobs)
    cases = {case.__name__: case for case in functions}
    if "ISX_OLD_BIN" in os.environ:
        cases["builds"] = builds
    if not set(sys.argv[1:]) <= set(cases):
        sys.exit(__doc__)
    for name in sys.argv[1:] or cases:
        cases[name]()
