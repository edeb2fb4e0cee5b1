#!/usr/bin/env python3
"""Measures what metrics, sampling, open consoles and HTTP cost, in pairs that take turns.

    ISX_BIN=target/release benches/reach.py metrics|sampling|console|http [PAIRS [SECONDS]]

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
sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1] / "tests/cluster/http/outside"))
import cluster

what, pairs, seconds = sys.argv[1:] + ["9", "3"][len(sys.argv) - 2:]
KEYS = 10_000
SWITCHES = {"metrics": "ISX_TELEMETRY_REQUEST_METRICS", "sampling": "ISX_TELEMETRY_SAMPLING"}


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


def switch(local, setting):
    """Two nodes of one cluster take turns at leading all shards, and one of them has the setting off. Halfway they change roles.

    A machine's speed drifts within seconds, so the two sides of a pair must lie closer together than a restart allows.
    """
    local.sh("isxctl cluster set --auto-split false --auto-rebalance false --yes")
    bench(local, "put", "--preload")
    rows = {"get": [], "put": []}
    for off, on in (("n1", "n2"), ("n2", "n1")):
        for node, value in ((off, "false"), (on, "true")):
            local.sh(f"isxctl dev kill {node}; {setting}={value} isxctl dev start {node}")
        for workload, found in rows.items():
            def led_by(node):
                lead_all(local, node)
                return cpu(local, workload)

            led_by(off), led_by(on)
            for turn in range(int(pairs) // 2):
                found.append((led_by(off), led_by(on)) if turn % 2 else (led_by(on), led_by(off))[::-1])
    for workload, found in rows.items():
        report(f"CPU us per {workload}, {setting} false -> true", found)


def lead_all(local, node="n1"):
    """Who leads changes the cost more than what is measured here."""
    local.sh(f"for shard in $(isxctl shard list --service campaign -o name); do isxctl shard lead $shard --on {node} --pin 1h; done")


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
    if what in SWITCHES:
        switch(started, SWITCHES[what])
    else:
        {"console": console, "http": over_http}[what](started)
