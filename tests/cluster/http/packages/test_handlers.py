import asyncio

import isx
import pytest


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
    queued = [await tallies.call("py", "add", {"by": by}, wait=0) for by in (1, 0, 2, -9, 4)]
    assert {call.state for call in queued} == {"queued"}
    serving = asyncio.create_task(worker.serve())
    try:
        assert (await tallies.call_result("py", queued[4].request, wait=50)).reply == {"n": 7}
        with pytest.raises(isx.Refused, match="zero"):
            await tallies.call_result("py", queued[1].request)
        [parked] = (await tallies.inbox("py"))["messages"]
        assert (parked["data"], parked["parked"]) == ({"by": -9}, True) and parked["error"]
        assert await tallies.call_result("py", "unknown") is None
        entity = await tallies.get("py")
        assert entity.expires and entity.document == {"n": 7, "note": {"from": None, "timer": None}}

        # More waiting calls than the client runs at once.
        calls = await asyncio.gather(*(tallies.call("hot", "add", {"by": 1}, wait=50) for _ in range(100)))
        assert sorted(call.reply["n"] for call in calls) == list(range(1, 101))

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
