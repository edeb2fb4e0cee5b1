"""Workflows and applications in TypeScript: the Node.js tests in `typescript/`, and the manual's code."""

import hashlib
import subprocess
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from datetime import timedelta

import isx
import node_project
import pytest

SUITES = ["workflows", "promises", "applications", "trip"]


@pytest.fixture(scope="module")
def suites(project):
    """They run at once, each with a cluster of its own."""
    with ThreadPoolExecutor(len(SUITES)) as threads:
        yield {name: threads.submit(node_project.node, project, f"{name}.test.js") for name in SUITES}


app, results = isx.App(), []


@dataclass
class Store:
    units: int


app.entity(Store, pool={"units": {}})


def note(what: str):
    return ["python", what, isx.current_step().key]


@app.workflow
async def leaf(flow: isx.Flow, number: int):
    return 2 * number


async def leg(flow, name):
    seen = [await flow.step(note, name)]
    if flow.patched("both"):
        seen.append(await flow.gather(flow.sleep(1), flow.child(leaf, 1)))
    seen.append([*await flow.race(flow.signal("never"), flow.shield(flow.child(leaf, 2)))])
    seen.append(await flow.map(lambda number: flow.child(leaf, number), [1, 2, 3], limit=2))
    seen += [one async for one in flow.map(lambda number: flow.child(leaf, number), [1, 2, 3], limit=2)]
    await flow.release(await flow.reserve("store/s", "units", 1))
    return [*seen, await flow.signal(name, timeout=timedelta(days=1))]


@app.workflow
async def relay(flow: isx.Flow):
    async def legs():
        await flow.step(results.extend, [await leg(flow, name) for name in ("first", "second", "third")])

    async def register():
        flow.compensate(legs())

    # As a compensation of a branch, so that the ids of both are compared too.
    await flow.shield(register())
    raise isx.Refuse("undo")


@pytest.mark.usefixtures("suites")
def test_a_run_moves_from_python_to_typescript_and_back(project):
    with isx.testing.cluster(app) as test:
        test.client.service("store").put("s", {"units": 1})
        run = test.client.start(relay, "r")
        test.advance(minutes=1)
        idle = isx.App()
        idle.entity(Store, pool={"units": {}})
        test.deploy(idle)
        with subprocess.Popen(["node", "relay.js"], cwd=project, env=test.environment) as worker:
            try:
                run.signal("first", 1)
                test.advance(minutes=1)
            finally:
                worker.terminate()
        test.deploy(app)
        run.signal("second", 2)
        run.signal("third", 3)
        test.advance(minutes=1)
        status = run.status()
    assert (status.state, status.error) == ("failed", "undo")
    for number, (language, name) in enumerate([("python", "first"), ("typescript", "second"), ("python", "third")], 1):
        key = hashlib.sha256(f"{status.run}/c1x0x1.0./note/{number}".encode()).hexdigest()[:32]
        assert results[number - 1] == [[language, name, key], [None, 2], [1, 4], [2, 4, 6], 2, 4, 6, number]


@pytest.mark.parametrize("name", SUITES)
def test_the_node_tests_pass(suites, name):
    suites[name].result()
