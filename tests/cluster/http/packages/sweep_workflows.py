"""A large fan-out on three nodes. `cargo xtask sweep http` runs this file with pytest."""

import re
import subprocess
import sys
import time
from collections import Counter
from pathlib import Path

import cluster
import isx
import pytest
from waiting import until

ITEMS = 100_000
ENTRIES = 2 * ITEMS
# To keep 60 bytes for each further item would take more.
GROWTH_MIB = 5
PROGRAM = [sys.executable, "-c", "import fan_out; fan_out.app.main()"]
FOLDER = cluster.REPO / "examples/apps/patterns"


@pytest.fixture(scope="module")
def client():
    with cluster.running() as local, pytest.MonkeyPatch.context() as patch:
        patch.setenv("ISX_CONFIG", str(local.home / ".config/isx/contexts.toml"))
        patch.delenv("ISX_CONTEXT", raising=False)
        subprocess.run([*PROGRAM, "apply"], cwd=FOLDER, check=True, stdout=subprocess.DEVNULL)
        with isx.Client(timeout=90) as client:
            yield client


@pytest.fixture
def start_worker():
    workers = []

    def start_worker():
        workers.append(subprocess.Popen([*PROGRAM, "work"], cwd=FOLDER))
        return workers[-1]

    yield start_worker
    for worker in workers:
        worker.kill()
        worker.wait()


def memory_mib(process, name):
    return int(re.search(rf"{name}:\s+(\d+) kB", Path(f"/proc/{process.pid}/status").read_text())[1]) / 1024


@pytest.mark.parametrize("key", ["undisturbed", "killed"])
def test_a_fan_out_has_bounded_memory(client, start_worker, key):
    worker, began = start_worker(), time.monotonic()
    run = client.start("word-count", key, ITEMS)
    until(lambda: run.status().entries > ENTRIES // 10)
    early, early_entries = memory_mib(worker, "VmRSS"), run.status().entries
    assert early_entries < ENTRIES // 5
    if key == "killed":
        until(lambda: run.status().entries > ENTRIES // 2)
        worker.kill()
        worker.wait()
        assert run.status().state == "running"
        print(f"killed the worker after {run.status().entries} entries")
        worker = start_worker()
    assert run.result(wait=600) == sum(page % 7 for page in range(ITEMS))

    seconds, end, peak = time.monotonic() - began, memory_mib(worker, "VmRSS"), memory_mib(worker, "VmHWM")
    print(f"{ITEMS} items in {seconds:.1f} s; the worker had {early:.1f} MiB after {early_entries} entries,", end=" ")
    print(f"{end:.1f} MiB at the end and {peak:.1f} MiB at most")
    assert peak <= early + GROWTH_MIB
    steps = Counter(entry["id"] for entry in run.journal() if entry["kind"] == "step")
    assert len(steps) == steps.total() == ITEMS
