import gc
import os
import pickle
import socket
import threading
import time

import isx
import pytest
from mocks import FAULTS, TIME, WRITTEN, Node, problem, refusal, reply


def connect(*nodes, **options):
    return isx.Client([node.url for node in nodes], **options)


@pytest.mark.parametrize("fault", FAULTS)
def test_a_call_passes_a_broken_node_and_the_next_avoids_it(fault):
    refused, broken, good = Node(), Node(FAULTS[fault]), Node(reply(WRITTEN))
    service = connect(refused, broken, good, timeout=2).service("s")
    written = service.post({})
    assert [node.requests[0].headers["idempotency-key"] for node in (broken, good)] == [written.idempotency_key] * 2
    assert service.get("k").version == 1
    assert len(broken.requests) == 1
    assert connect(broken, good, timeout=2).service("s").get("k").document == WRITTEN


def test_a_call_passes_a_name_whose_lookup_hangs(monkeypatch):
    ended, look_up = threading.Event(), socket.getaddrinfo

    def hang(host, *arguments, flags=0, **options):
        if host == "localhost" and not flags:
            ended.wait()
        return look_up(host, *arguments, flags=flags, **options)

    monkeypatch.setattr(socket, "getaddrinfo", hang)
    named, good = Node(reply(WRITTEN)), Node(reply(WRITTEN))
    try:
        assert isx.Client([named.url.replace("127.0.0.1", "localhost"), good.url], timeout=2).service("s").get("k")
        assert not named.requests
    finally:
        ended.set()


def test_a_write_that_was_never_sent_is_not_applied():
    with pytest.raises(isx.Unavailable):
        connect(Node(), timeout=0.2).service("s").put("k", {})


def test_a_node_that_dies_on_a_reused_connection_leaves_the_outcome_unknown():
    node = Node(reply(WRITTEN), lambda _: node.stop() or FAULTS["closed"])
    service = connect(node, timeout=1).service("s")
    service.put("k", {})
    with pytest.raises(isx.UnknownOutcome):
        service.put("k", {})


def test_the_most_telling_error_is_kept():
    leaderless = Node(FAULTS["leaderless"])
    with pytest.raises(isx.Unavailable, match=r"has no leader \(ISX-1001\)"):
        connect(leaderless, Node(), timeout=1).service("s").get("k")
    assert [int(request.headers["isx-timeout-ms"]) < 250 for request in leaderless.requests] == [True]


@pytest.mark.parametrize(
    ("replies", "expected"),
    [
        ([refusal(403, 1401, "unknown")], isx.AccessDenied),
        ([refusal(401, 1505, "unknown")], isx.AccessDenied),
        ([FAULTS["reset"], refusal(403, 1401, "unknown")], isx.UnknownOutcome),
        ([FAULTS["reset"], refusal(412, 1201)], isx.Conflict),
    ],
)
def test_only_the_log_settles_a_lost_attempt(replies, expected):
    with pytest.raises(expected):
        connect(Node(*replies)).service("s").post({})


def test_resolve_keeps_the_key_and_stops_before_isx_forgets_it(monkeypatch):
    node = Node(FAULTS["reset"], refusal(401, 1505, "unknown"), reply(WRITTEN))
    client = connect(node, token=iter("abc").__next__)
    with pytest.raises(isx.UnknownOutcome) as caught:
        client.service("s").post({}, idempotency_key="mine")
    assert pickle.loads(pickle.dumps(caught.value)).idempotency_key == "mine"
    assert client.resolve(caught.value).version == 1
    monkeypatch.setattr(time, "time", lambda now=time.time: now() + 540)
    with pytest.raises(isx.UnknownOutcome):
        client.resolve(caught.value)
    sent = [(request.headers["idempotency-key"], request.headers["authorization"]) for request in node.requests]
    assert sent == [("mine", f"Bearer {token}") for token in "abc"]


def test_a_failed_lookup_says_nothing_about_the_write():
    with pytest.raises(isx.UnknownOutcome):
        connect(Node(refusal(403, 1401))).service("s").outcome("k", "mine")


def test_a_dry_run_never_reaches_a_node_that_would_commit_it():
    old = Node(refusal(400, 1303))
    connect(old, Node(reply(WRITTEN))).service("s").delete("k", dry_run=True)
    assert [request.path for request in old.requests] == ["/v1/_cluster"]


@pytest.mark.parametrize(
    ("order", "starts", "key"),
    [("hashed", ["", "#5b216de8", "#5b216de9"], "c-1001"), ("ordered", ["", "\uffff", "😁"], "😀")],
)
def test_it_learns_gateways_and_goes_to_the_leader(order, starts, key):
    leader = Node(reply({"nodes": []}), reply({"at": "leader"}))
    shards = [{"from": start, "leader": node} for start, node in zip(starts, ["n1", "n2", "n1"], strict=True)]
    seed = Node(lambda _: reply({"nodes": nodes, "services": {"s": {"order": order, "shards": shards}}}))
    nodes = [{"id": "n1", "url": seed.url}, {"id": "n2", "url": leader.url}]
    client = connect(seed, discover=True)
    client.cluster()
    assert client.service("s").get(key).document == {"at": "leader"}
    assert "nodes" in client.service("s").get("a").document


def test_a_batch_keeps_final_outcomes_and_resolves_the_rest():
    lost = problem(503, 1001, "unknown")
    first, last = [WRITTEN, problem(412, 1240), lost], [lost, lost, WRITTEN]
    node = Node(reply({"items": first}), refusal(403, 1401, "unknown"), reply({"items": last}))
    client = connect(node)
    outcomes = client.batch((f"s/{key}", isx.Commit().inc("n")) for key in "abc")
    assert list(map(type, outcomes)) == [isx.Written, isx.ConditionFailed, isx.UnknownOutcome]
    assert client.resolve(outcomes[2]).version == 1
    assert len({(request.body, request.headers["idempotency-key"]) for request in node.requests}) == 1


def test_a_multi_get_fetches_what_did_not_fit():
    item = {**WRITTEN, "document": {}, "updated": TIME}
    node = Node(reply({"items": [item, problem(404, 1203), problem(413, 1302)]}), reply({"items": [item]}))
    assert list(map(bool, connect(node).service("s").get_many(["a", "b", "c"]))) == [True, False, True]
    assert node.requests[1].body == '{"keys":["s/c"]}'


def test_a_client_survives_a_fork():
    client = connect(Node(reply({})))
    service = client.service("s")
    assert service.get("k")
    if (child := os.fork()) == 0:
        try:
            gc.collect()
            os._exit(service.get("k").version - 1)
        finally:
            os._exit(1)
    assert os.waitpid(child, 0)[1] == 0
    assert service.get("k")
    client.close()
    with pytest.raises(isx.ConfigurationError, match="closed"):
        service.get("k")
