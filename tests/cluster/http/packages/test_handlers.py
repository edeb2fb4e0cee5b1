import asyncio
import contextlib
import queue
import threading
from concurrent.futures import ThreadPoolExecutor

import isx
import pytest
from waiting import until


async def add(tally, message):
    if message["by"] == 0:
        raise isx.Refuse("zero")
    tally.state["n"] = tally.state.get("n", 0) + message["by"]
    tally.state["note"] = {"from": message.sender, "timer": message.timer and message.timer.name}
    return {"n": tally.state["n"]}


async def use_a_worker(client):
    tallies, worker = client.service("tally"), isx.Worker(client)
    worker.handler("tally", "add")(add)
    await tallies.put("py", {}, ttl_seconds=600)
    # One batch, with a refusal and a result that the schema rejects.
    queued = [await tallies.submit("py", "add", {"by": by}) for by in (1, 0, 2, -9, 4)]
    serving = asyncio.create_task(worker.serve())
    try:
        assert await queued[4].result(wait=50) == {"n": 7}
        with pytest.raises(isx.Refused, match="zero"):
            await queued[1].result()
        [parked] = (await tallies.inbox("py"))["messages"]
        assert (parked["data"], parked["parked"]) == ({"by": -9}, True) and parked["error"]
        with pytest.raises(isx.UnknownOutcome):
            await tallies.call_handle("py", "unknown").result()
        entity = await tallies.get("py")
        assert entity.expires and entity.document == {"n": 7, "note": {"from": None, "timer": None}}

        # More waiting calls than the client runs at once.
        calls = await asyncio.gather(*(tallies.invoke("hot", "add", {"by": 1}, wait=50) for _ in range(100)))
        assert sorted(call["n"] for call in calls) == list(range(1, 101))

        timers = isx.Commit().set_timer("far", after=3600.5, action="add", data={"by": 1})
        async with tallies.watch(key="py", latest=True) as changes:
            await tallies.commit("py", timers.set_timer("add", after=0.1, data={"by": 3}))
            while (await anext(changes)).document != {"n": 10, "note": {"from": None, "timer": "add"}}:
                pass
        assert [(timer.name, timer.after_seconds) for timer in await tallies.timers("py")] == [("far", 3600.5)]
        await tallies.commit("py", isx.Commit().cancel_timer("far"))
        assert await tallies.timers("py") == []
    finally:
        worker.stop()
        await serving


def test_calls_batches_and_timers(local):
    async def main():
        async with isx.AsyncClient(timeout=60, decimals=True) as client:
            await use_a_worker(client)

    asyncio.run(main())


def test_a_worker_for_an_unknown_service_ends(client):
    worker = isx.Worker(client)
    worker.handler("absent", "add")(add)
    with pytest.raises(isx.NotFound, match="absent"):
        worker.run()


@contextlib.contextmanager
def serving(client, **functions):
    worker = isx.Worker(client)
    for name, function in functions.items():
        worker.handler("tally", name)(function)
    with ThreadPoolExecutor(1) as thread:
        running = thread.submit(worker.run)
        try:
            yield client.service("tally")
        finally:
            worker.stop()
            running.result(60)


def test_a_call_without_a_reply_raises_with_its_cause(client):
    with pytest.raises(isx.CallPending, match="no worker") as unserved:
        client.service("tally").invoke("cause", "broken", wait=1)
    with serving(client, broken=lambda *_: 1 / 0), pytest.raises(isx.CallPending, match="ZeroDivision") as failed:
        unserved.value.handle.result(wait=60)
    assert failed.value.parked and failed.value.handle.cancel()
    with pytest.raises(isx.Refused, match="cancelled"):
        failed.value.handle.result()


def test_a_running_handler_learns_of_a_cancel_and_a_deadline(client):
    started, stopped = queue.Queue(), queue.Queue()

    def slow(tally, message):
        started.put(tally.key)
        until(lambda: message.cancelled)
        tally.state["n"] = 1
        stopped.put(tally.key)

    with serving(client, slow=slow) as tallies:
        handle = tallies.submit("cancelled", "slow")
        assert started.get(timeout=60) == "cancelled" and handle.cancel() and stopped.get(timeout=60)
        with pytest.raises(isx.Refused, match="deadline"):
            tallies.invoke("late", "slow", deadline=1, wait=60)
    assert tallies.get_many(["cancelled", "late"]) == [None, None]


def test_a_quick_result_does_not_wait_for_a_slow_one(client):
    tallies, release, runs = client.service("tally"), threading.Event(), []

    def slow(tally, message):
        runs.append(message.id)
        assert not message["waits"] or release.wait(120)
        tally.state["n"] += 1
        return tally.state["n"]

    tallies.put("early", {})
    quick, late = [tallies.submit("early", "slow", {"waits": waits}) for waits in (False, True)]
    with serving(client, slow=slow):
        assert quick.result(wait=60) == 1
        release.set()
        assert late.result(wait=60) == 2 and not late.cancel()
    assert len(runs) == 2


def test_a_stateless_handler_stores_nothing_and_a_new_entity_has_its_defaults(client):
    def forward(tally, _):
        tally.send("tally", "target", "slow", {})

    with serving(client, forward=forward, slow=lambda tally, _: tally.state.update(note=tally.state["n"])) as tallies:
        tallies.invoke("relay", "forward", wait=60)
        until(lambda: tallies.get("target"))
    assert (tallies.get("relay"), tallies.get("target").document) == (None, {"n": 0, "note": 0})
