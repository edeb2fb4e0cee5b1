import asyncio
import itertools
import json
from datetime import datetime

import isx
import pytest
from mocks import TIME, Node, refusal

HEAD = "HTTP/1.1 200 OK\r\nisx-request-id: r-1\r\ncontent-type: text/event-stream\r\n\r\n"
STALLED = 'event: stalled\ndata: {"code":"ISX-1001","detail":"no leader"}\n\n'


def change(version, cursor=None, **members):
    data = json.dumps(
        {"key": "a\u2028b", "version": version, "deleted": False, "updated": TIME, **members}, ensure_ascii=False
    )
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


def test_gaps_and_old_documents_survive_a_reconnection():
    batch = change(2, afterGap=True) + change(3, "b", previousVersion=2, old=None)
    broken = change(2, afterGap=True)
    node = Node((HEAD + broken, "close"), (HEAD + batch + change(4, "c", previousVersion=3, old={}), "hang"))
    service = isx.Client(node.url).service("s")
    with service.watch_versions(begin="start") as watch:
        seen = [(change.after_gap, change.previous_version, change.old) for change in itertools.islice(watch, 3)]
    assert seen == [(True, None, None), (False, 2, None), (False, 3, {})]
    assert [request.path for request in node.requests] == ["/v1/s?begin=start&document=both"] * 2
    with service.watch(begin="start") as watch:
        assert next(watch) == isx.Change("a\u2028b", 2, False, datetime.fromisoformat(TIME), True)
    with pytest.raises(TypeError, match="latest"):
        service.watch_versions(latest=True)


@pytest.mark.parametrize("start", ["", STALLED + "id: partial\n\n", change(1, "partial")])
def test_a_watch_from_now_opens_only_with_a_complete_position(start):
    node = Node((HEAD + start, "close"), (HEAD + "id: a\n\n", "close"), (HEAD + change(2, "b"), "hang"))
    with isx.Client(node.url).service("s").watch() as watch:
        assert (len(node.requests), next(watch).version) == (2, 2)
    assert [request.headers["last-event-id"] for request in node.requests] == [None, None, "a"]


def test_close_ends_a_waiting_iteration():
    async def main():
        node = Node((HEAD + "id: a\n\n", "hang"))
        async with isx.AsyncClient(node.url) as client, client.service("s").watch() as watch:
            assert await asyncio.gather(anext(watch, "end"), watch.close()) == ["end", None]

    asyncio.run(main())
