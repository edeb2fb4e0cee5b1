"""Runs `scenarios.py` on a real cluster, once with a worker in each language."""

import contextlib
import json
import os
import re
import statistics
import subprocess
import sys
import time
from pathlib import Path

import interpreter
import isx
import pytest
from scenarios import SCENARIOS
from waiting import until

KEYS = {name: f"s-{number}" for number, name in enumerate(SCENARIOS)}


class Deployment:
    def __init__(self, test, command, effects):
        self.test, self.command, self.effects = test, command, effects

    def run(self, *arguments):
        environment = self.test.environment | {"CODE": "new"}
        return subprocess.run([*self.command, *arguments], env=environment, capture_output=True, text=True)

    @contextlib.contextmanager
    def worker(self, code, replay="on"):
        variables = {"CODE": code, "REPLAY": replay, "EFFECTS": str(self.effects)}
        with subprocess.Popen(self.command, env=self.test.environment | variables) as process:
            try:
                yield process
            finally:
                process.terminate()

    def request(self, phase):
        for name, scenario in SCENARIOS.items():
            run = self.test.client.run("script", KEYS[name])
            if phase == "early":
                self.test.client.start("script", run.key, scenario["program"])
            for method, *arguments in scenario.get(phase, []):
                if method == "refused":
                    with pytest.raises(isx.NotApplied):
                        getattr(run, arguments[0])(*arguments[1:])
                else:
                    getattr(self.test if method == "settle" else run, method)(*arguments)
        self.test.advance(days=1, timeout=120)

    def effects_of(self, key):
        return [effect[1:] for line in self.effects.read_text().splitlines() if (effect := json.loads(line))[0] == key]


@pytest.fixture(scope="module", params=["python", "typescript"])
def deployment(request, project, tmp_path_factory):
    commands = {"python": [sys.executable, interpreter.__file__], "typescript": ["node", project / "interpreter.js"]}
    with isx.testing.cluster() as test:
        deployment = Deployment(test, commands[request.param], Path(tmp_path_factory.mktemp("run"), "effects"))
        applied = deployment.run("apply")
        assert applied.returncode == 0, applied.stderr
        test.isxctl("service", "set", "script", "--keep-history", "30d")
        with deployment.worker("old"):
            deployment.request("early")
        deployment.check = deployment.run("check")
        with deployment.worker("new"):
            deployment.request("late")
        yield deployment


@pytest.mark.parametrize("name", SCENARIOS)
def test_a_scenario_has_its_result(deployment, name):
    scenario, status = SCENARIOS[name], deployment.test.client.run("script", KEYS[name]).status()
    effects = deployment.effects_of(status.key)
    found = {
        **vars(status),
        "effects": [what for what, *_ in effects],
        "tenants": sorted(tenant for _, tenant, *_ in effects),
        "totals": [total for *_, total, _ in effects],
        "keys": len({key for *_, key in effects}),
    }
    expected = {"state": "completed", "untaken": {}} | {part: scenario[part] for part in found.keys() & scenario.keys()}
    assert re.search(expected.pop("error", ""), status.error or ""), status
    assert {part: found[part] for part in expected} == expected, status
    checked = re.search(f"^script/{status.key}: (.*)", deployment.check.stdout, re.MULTILINE)
    assert re.search(scenario["check"], checked[1]) if checked else "check" not in scenario
    assert deployment.check.returncode == 1


def test_a_published_field_finds_its_run(deployment):
    test, key = deployment.test, KEYS["a run keeps what it has published"]
    assert [run.key for run in test.client.runs("script", "running", where={"stage": "review"})] == [key]
    assert test.isxctl("workflow", "list", "script", "--where", "stage = review", "-o", "name").split() == [key]
    shown = test.isxctl("workflow", "show", "script", KEYS["an ended run reports its signals"])
    assert "untaken  2 signals b" in shown


def test_a_late_signal_does_not_reach_the_next_run(deployment):
    with pytest.raises(isx.NotFound, match="has not been started"):
        deployment.test.client.run("script", "misspelt").signal("a")


def test_an_undo_skips_runs(deployment):
    test, user = deployment.test, deployment.test.client.service("script").timeline("s-0").__next__().user
    before = list(test.client.runs("script"))
    with pytest.raises(isx.ConfigurationError, match="exited with 10"):
        test.isxctl("undo", "--by", user or "operator", "--since", "9d", "--service", "script", "--yes")
    assert list(test.client.runs("script")) == before


def test_a_forced_cancellation_can_include_the_children(deployment):
    test = deployment.test
    with deployment.worker("new"):
        run = test.client.start("script", "top", ["child", "middle", ["child", "bottom", ["signal", "a", None]]])
        test.settle()
    run.cancel(force=True, children=True)
    test.settle()
    assert [test.client.run("script", key).status().state for key in ("middle", "bottom")] == ["cancelled"] * 2


def test_slow_runs_delay_no_call(deployment):
    """With ISX_RUNS=400 and `-s`, it prints the time of a call beside so many slow runs."""
    client, count = deployment.test.client, int(os.environ.get("ISX_RUNS", 110))

    def seconds_of_a_call():
        times = []
        for _ in range(count // 2 - 50):
            began = time.monotonic()
            client.invoke(interpreter.add("timed"), wait=60)
            times.append(time.monotonic() - began)
        return statistics.median(times)

    def executing(workflow):
        return sum(run.waiting == "step hang" for run in client.runs(workflow))

    with deployment.worker("new", replay="off") as process:
        idle = seconds_of_a_call()
        for workflow, number in [("script", number) for number in range(count)] + [("narrow", n) for n in range(9)]:
            client.start(workflow, f"slow-{number}", ["hang"])
        until(lambda: executing("script") >= 100 and executing("narrow") >= 5)
        print(f"a call takes {seconds_of_a_call() * 1000:.2f} ms, and {idle * 1000:.2f} ms without the runs")
        assert (executing("script"), executing("narrow")) == (100, 5)
        process.kill()
