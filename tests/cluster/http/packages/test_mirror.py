import contextlib
import itertools
import json
import sqlite3
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

from waiting import until


class Mirror:
    """Runs the example, and reads its tables."""

    def __init__(self, local, service):
        self.command = [sys.executable, local.home / "mirror/mirror.py", service, local.home / f"{service}.db"]
        self.env, self.errors = local.env, local.home / f"{service}.log"

    @contextlib.contextmanager
    def running(self):
        with self.errors.open("a") as errors, subprocess.Popen(self.command, env=self.env, stderr=errors) as process:
            self.process = process
            try:
                yield
            finally:
                process.kill()

    def rows(self, query):
        assert self.process.poll() in (None, -9), self.errors.read_text()
        with contextlib.closing(sqlite3.connect(self.command[-1], timeout=60)) as db:
            is_created = db.execute("SELECT * FROM sqlite_master WHERE name = 'position'").fetchall()
            return db.execute(query).fetchall() if is_created else []

    def documents(self):
        rows = self.rows("SELECT key, document FROM entities WHERE document IS NOT NULL")
        return {key: json.loads(document) for key, document in rows}


def test_the_mirror_sees_every_version_despite_kills(local, client):
    local.sh(
        "isxctl service create mirrored --timeout 60s; isxctl service set mirrored --keep-history 1d --timeout 60s"
    )
    service, mirror = client.service("mirrored"), Mirror(local, "mirrored")
    keys, written, stop = ["a", "m/ü", "z'); DROP TABLE entities; --"], [], threading.Event()

    def write():
        for n, key in enumerate(itertools.cycle(keys)):
            if stop.is_set():
                return
            result = service.delete(key) if n % 7 == 6 else service.put(key, {"n": n, "key": key})
            written.append((key, result.version, None if n % 7 == 6 else n))

    def await_more(count):
        goal = count() + 30
        until(lambda: count() >= goal or (writer.done() and writer.result()))

    log = "SELECT key, version, json_extract(new, '$.n') FROM changes ORDER BY key, rowid"
    with ThreadPoolExecutor(1) as threads:
        writer = threads.submit(write)
        try:
            for _ in range(3):
                await_more(lambda: len(written))
                with mirror.running():
                    await_more(lambda: len(mirror.rows(log)))
        finally:
            stop.set()
    writer.result()
    with mirror.running():
        until(lambda: set(mirror.rows(log)) >= set(written))
    assert mirror.rows(log) == sorted(written)
    assert mirror.documents() == {entity.key: entity.document for entity in service.list()}
    chain = mirror.rows("SELECT old, lag(new) OVER (PARTITION BY key ORDER BY version) FROM changes")
    assert all(old == previous for old, previous in chain)
    assert mirror.errors.read_text() == ""


def test_the_mirror_reports_gaps_and_starts_again(local, client):
    local.sh("isxctl service create forgetful --timeout 60s")
    service, mirror = client.service("forgetful"), Mirror(local, "forgetful")
    for n in 1, 2:
        service.put("old", {"n": n})
    with mirror.running():
        until(lambda: mirror.documents() == {"old": {"n": 2}})
    assert mirror.errors.read_text() == "gap: versions of 'old' before 2 may be missing\n"
    local.sh("""isxctl service drop forgetful --with-data --confirm forgetful --timeout 60s
                isxctl service create forgetful --timeout 60s""")
    service.put("new", {})
    with mirror.running():
        until(lambda: mirror.documents() == {"new": {}})
    assert "the position has expired" in mirror.errors.read_text()
    assert mirror.rows("SELECT key, after_gap FROM changes ORDER BY rowid") == [("old", 1), (None, 1), ("new", 0)]
