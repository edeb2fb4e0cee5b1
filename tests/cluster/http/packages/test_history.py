import asyncio
import itertools
from datetime import timedelta

import isx
import pytest

TRACE = "4bf92f3577b34da6a3ce929d0e0e4736"


def test_earlier_versions(client):
    tallies, key = client.service("tally"), "past/ +%ü?#😀"
    with tallies.watch_versions(key=key) as changes:
        for n in 1, 2:
            tallies.put(key, {"n": n})
        now = tallies.get(key)
        assert tallies.get_at(key, now.updated) == tallies.get_at(key, timedelta(0)) == now
        tallies.delete(key)
        seen = [(change.previous_version, change.old, change.document) for change in itertools.islice(changes, 3)]
    assert seen == [(0, None, {"n": 1}), (1, {"n": 1}, {"n": 2}), (2, {"n": 2}, None)]
    assert (tallies.get_version(key, 2), tallies.get_version(key, 3)) == (now, None)
    first = tallies.timeline_page(key, limit=1)
    assert (first.version, first.items[0].deleted) == (3, True)
    second, _ = tallies.timeline(key, cursor=first.cursor, documents=True, diff=True)
    assert (second.old, second.changes) == ({"n": 1}, [isx.FieldChange("n", "changed", 1, 2)])
    assert tallies.erase_history(key) == 3
    for read in (
        lambda: tallies.get_version(key, 1),
        lambda: tallies.get_at(key, "2d"),
        lambda: client.service("free").get_at(key, "1h"),
    ):
        with pytest.raises(isx.NotRetained):
            read()


def test_a_handler_passes_its_trace_on(local):
    async def main():
        async with isx.AsyncClient(timeout=60) as client:
            tallies, worker = client.service("tally"), isx.Worker(client)

            @worker.handler("tally", "add")
            async def add(tally, message):
                if tally.key == "traced":
                    await tallies.put("traced-too", {}, traceparent=message.traceparent)
                    await tallies.patch("traced-too", {"note": {"text": "x" * 2000}})
                    tally.send("tally", "traced-too", "add", {"by": 2})
                tally.state["n"] = message["by"]
                return {"n": 1}

            serving = asyncio.create_task(worker.serve())
            try:
                async with asyncio.timeout(120), tallies.watch_versions(key="traced-too") as changes:
                    await tallies.invoke("traced", "add", {"by": 1}, wait=60, traceparent=f"00-{TRACE}-{'1' * 16}-01")
                    async for change in changes:
                        if change.document["n"] == 2:
                            break
            finally:
                worker.stop()
                await serving
            return [[entry async for entry in tallies.timeline(key)] for key in ("traced", "traced-too")]

    [handled], [received, patched, written] = asyncio.run(main())
    assert (handled.kind, handled.data, handled.reply) == ("handler", {"by": 1}, {"n": 1})
    assert (received.sender, received.message) == ("tally/traced", handled.sent[0].message)
    assert patched.data_excerpt.bytes > 2000 and patched.trace_id is None
    assert {entry.trace_id for entry in (handled, received, written)} == {TRACE}
