import asyncio
import json

import isx
import pytest
from mocks import TIME, Node, refusal

HEAD = "HTTP/1.1 200 OK\r\nisx-request-id: r-1\r\ncontent-type: text/event-stream\r\n\r\n"
STALLED = 'event: stalled\ndata: {"code":"ISX-1001","detail":"no leader"}\n\n'


def change(version, cursor=None):
    data = json.dumps({"key": "a\u2028b", "version": version, "deleted": False, "updated": TIME}, ensure_ascii=False)
    return f"event: change\ndata: {data}\n" + (f"id: {cursor}\n\n" if cursor else "\n")


@pytest.mark.parametrize(
    ("tail", "then"),
    [("event: cha", "close"), ("", "hang"), ("", "trickle"), ("garbage\n\n", "hang"), (STALLED, "hang")],
)
def test_a_watch_resumes_without_loss_or_duplicate(tail, then):
    first = Node((HEAD + "id: a\n\n:\n\n" + change(1, "b") + change(2) + tail, then))
    second, stalls = Node((HEAD + change(2) + change(3, "c"), "hang")), []
    with isx.Client([first.url, second.url]).service("s").watch(idle_timeout=0.5, on_stall=stalls.append) as watch:
        changes = [next(watch) for _ in range(3)]
    assert [(change.version, change.cursor) for change in changes] == [(1, "b"), (2, "b"), (3, "c")]
    assert second.requests[0].headers["last-event-id"] == "b"
    assert [stall.code for stall in stalls] == ["ISX-1001" if tail == STALLED else None]


@pytest.mark.parametrize("tail", ["", 'event: error\ndata: {"code":"ISX-1304","detail":"dropped"}\n\n'])
def test_a_dropped_service_ends_the_watch(tail):
    node = Node((HEAD + "id: a\n\n" + tail, "close"), refusal(410, 1304))
    with isx.Client(node.url).service("s").watch() as watch, pytest.raises(isx.NotFound):
        next(watch)


def test_close_ends_a_waiting_iteration():
    async def main():
        node = Node((HEAD + "id: a\n\n", "hang"))
        async with isx.AsyncClient(node.url) as client, client.service("s").watch() as watch:
            assert await asyncio.gather(anext(watch, "end"), watch.close()) == ["end", None]

    asyncio.run(main())
