from datetime import datetime, timedelta, timezone
from urllib.parse import unquote

import isx
import pytest
from mocks import TIME, Node, refusal, reply


def page(cursor, *versions, **members):
    entry = {"time": TIME, "kind": "write", "action": "put", "outcome": "applied", **members}
    items = [{"id": str(version), "version": version, **entry} for version in versions]
    return reply({"version": 9, "reachesBackTo": TIME, "continue": cursor, "items": items})


def test_times_and_versions_are_checked_and_encoded():
    node = Node(reply({"key": "k", "version": 1, "updated": TIME, "document": {}}))
    service = isx.Client(node.url).service("s")
    for time in datetime(2026, 1, 1, 1, tzinfo=timezone(timedelta(hours=1))), timedelta(minutes=1), "2h/?":
        assert service.get_at("k", time).version == 1
    for time in datetime(2026, 1, 1), timedelta(seconds=-1), 7, "":
        with pytest.raises((ValueError, TypeError)):
            service.get_at("k", time)
    for version in -1, 1.5, True, "1":
        with pytest.raises(ValueError, match="whole number"):
            service.get_version("k", version)
    times = [unquote(request.path.split("/")[-1]) for request in node.requests]
    assert times == ["2026-01-01T00:00:00+00:00", "60000ms", "2h/?"]


def test_missing_history_is_not_a_missing_entity():
    service = isx.Client(Node(refusal(404, 1203), refusal(404, 1203), refusal(410, 1210)).url).service("s")
    assert (service.get_at("k", "1h"), service.get_version("k", 1)) == (None, None)
    for read in lambda: service.get_at("k", "1h"), lambda: service.get_version("k", 1):
        with pytest.raises(isx.NotRetained) as raised:
            read()
        assert not isinstance(raised.value, isx.NotFound)


def test_a_timeline_continues_after_an_empty_page():
    node = Node(page("8", 9), page("7"), page("5", 6, 5))
    assert [entry.version for entry in isx.Client(node.url).service("s").timeline("k", limit=3)] == [9, 6, 5]
    queries = [request.path.partition("?")[2] for request in node.requests]
    assert queries == ["limit=3", "limit=2&continue=8", "limit=2&continue=7"]


def test_a_diff_distinguishes_null_from_a_missing_field():
    changes = [{"path": "a", "new": None}, {"path": "b", "old": None}, {"path": "c", "old": None, "new": 1}]
    [entry] = isx.Client(Node(page(None, 1, changes=changes)).url).service("s").timeline("k", diff=True)
    assert [change.kind for change in entry.changes] == ["added", "removed", "changed"]


def test_an_erase_stays_unknown_if_only_its_retry_is_refused():
    lost, refused = ("", "close"), refusal(409, 1209)
    assert isx.Client(Node(lost, reply({"erased": 2})).url).service("s").erase_history("k") == 2
    with pytest.raises(isx.NotApplied):
        isx.Client(Node(refused).url).service("s").erase_history("k")
    with pytest.raises(isx.UnknownOutcome):
        isx.Client(Node(lost, refused).url).service("s").erase_history("k")
