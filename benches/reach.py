#!/usr/bin/env python3
"""Measures what metrics, sampling, open consoles and HTTP cost, in pairs that take turns.

    ISX_BIN=target/release benches/reach.py switches|console|http [PAIRS [SECONDS]]

`http` needs wrk. Each line has the medians of both sides, and the median and quartiles of the pairs' ratios.
"""
import http.client
import pathlib
import re
import ssl
import statistics
import sys
import threading
import time

sys.dont_write_bytecode = True
sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1] / "tests/http/outside"))
import cluster

what, pairs, seconds = sys.argv[1:] + ["9", "3"][len(sys.argv) - 2:]
KEYS = 10_000


def compare(title, base, other):
    report(title, [(base(), other()) if turn % 2 else (other(), base())[::-1] for turn in range(int(pairs))])


def report(title, rows):
    low, ratio, high = statistics.quantiles(after / before for before, after in rows)
    before, after = map(statistics.median, zip(*rows))
    print(f"{title}: {before:.2f} -> {after:.2f}, ratio {ratio:.3f} ({low:.3f} to {high:.3f})", flush=True)


def bench(local, workload, more=""):
    return local.json(f"bench --service campaign --workload {workload} --keys {KEYS} --warmup 0 --duration {seconds} {more}")


def cpu(local, workload):
    return bench(local, workload)["cpuUsPerRequest"]["servers"]


def switches(local):
    """One cluster, restarted for each run: two clusters side by side have differed by half without a reason in isx."""
    local.sh("isxctl cluster set --auto-split false --auto-rebalance false --yes")
    bench(local, "put", "--preload")
    settings = {"all on": "", "metrics": "ISX_TELEMETRY_REQUEST_METRICS=false", "sampling": "ISX_TELEMETRY_SAMPLING=false"}
    runs = {}
    for turn in range(int(pairs)):
        for name in (list(settings) * 2)[turn % 3:][:3]:
            local.sh(f"isxctl dev down; {settings[name]} isxctl dev up")
            lead_all(local)
            for workload in ("put", "get"):
                runs.setdefault((name, workload), []).append(cpu(local, workload))
    for (name, workload), off in runs.items():
        if settings[name]:
            report(f"CPU us per {workload}, {name} off -> on", list(zip(off, runs["all on", workload])))


def lead_all(local):
    """Who leads changes the cost more than what is measured here."""
    local.sh("for shard in $(isxctl shard list --service campaign -o name); do isxctl shard lead $shard --on n1 --pin 1h; done")


def console(local):
    """Twenty connections ask what an open page asks. Twenty browsers would take this machine's processors."""
    context, token = local.json("context show"), local.sh("isxctl token create --http --role viewer")
    is_open, statuses = threading.Event(), set()

    def page(delay):
        connection = http.client.HTTPSConnection(context["http"].split("//")[1], context=ssl.create_default_context(cafile=context["ca"]))
        time.sleep(delay)
        while True:
            if is_open.is_set():
                connection.request("GET", "/console/overview", headers={"authorization": f"Bearer {token}"})
                with connection.getresponse() as answer:
                    statuses.add(answer.status)
                    answer.read()
            time.sleep(2)

    def p99(switch):
        switch()
        return bench(local, "put")["kinds"]["put"]["p99Us"] / 1000

    pages = [threading.Thread(target=page, args=[number / 10], daemon=True) for number in range(20)]
    for thread in pages:
        thread.start()
    p99(is_open.set)
    compare("p99 of puts in ms, no -> 20 consoles", lambda: p99(is_open.clear), lambda: p99(is_open.set))
    is_open.clear()
    assert statuses == {200} and all(thread.is_alive() for thread in pages)


def over_http(local):
    lead_all(local)
    bench(local, "put", "--preload")
    url, token = local.json("context show")["http"], local.sh("isxctl token create --http --role writer")

    def used_us():
        pids = [path.read_text().strip() for path in local.home.glob("dev/n?/pid")]
        return sum(int(ticks) for pid in pids for ticks in pathlib.Path(f"/proc/{pid}/stat").read_text().split()[13:15]) * 10_000

    def wrk(method):
        body = """'{"text":"' .. string.rep("x", 289) .. '"}'""" if method == "PUT" else "nil"
        script = f'function request() return wrk.format("{method}", "/v1/campaign/" .. math.random({KEYS}), nil, {body}) end'
        (local.home / "load.lua").write_text(script)
        before = used_us()
        told = local.sh(f"wrk -t1 -c64 -d{seconds} -s load.lua -H 'authorization: Bearer {token}' -H 'content-type: application/json' {url}")
        requests, failed = (sum(map(int, re.findall(pattern, told))) for pattern in (r"(\d+) requests in", r"3xx responses: (\d+)"))
        assert failed < requests / 20, told
        return (used_us() - before) / requests

    for workload in ("put", "get"):
        compare(f"CPU us per {workload}, QUIC -> HTTPS", lambda: cpu(local, workload), lambda: wrk(workload.upper()))


with cluster.running() as started:
    {"switches": switches, "console": console, "http": over_http}[what](started)
