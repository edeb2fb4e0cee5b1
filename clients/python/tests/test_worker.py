import asyncio
import json
import queue
import signal
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from decimal import Decimal

import isx
import pytest
from mocks import FAULTS, TIME, WRITTEN, Node, problem, refusal, reply

REPLIED = {"request": "r-1", "state": "replied", "version": 2, "reply": {"n": 1}}


def task(*data, key="k", state="{}", lease=5, timeout=30):
    messages = [
        {"id": f"m{at}", "handler": "h", "data": each, "attempt": 1, "queuedAt": TIME, "from": None, "timer": None}
        for at, each in enumerate(data)
    ]
    members = {"entity": f"s/{key}", "version": 3, "leaseSeconds": lease, "timeoutSeconds": timeout}
    return json.dumps(members | {"messages": messages})[:-1] + f', "state": {state}}}'


class Work:
    """Hands out its tasks, and collects what the worker sends."""

    def __init__(self, *tasks, receipts=(), before_pull=lambda: None):
        self.tasks, self.receipts, self.before_pull = list(tasks), list(receipts), before_pull
        self.results, self.extensions, self.pulls = queue.Queue(), queue.Queue(), []

    def __call__(self, request):
        body = json.loads(request.body, parse_float=Decimal)
        if "handlers" in body:
            self.pulls.append(body)
            self.before_pull()
            tasks, self.tasks = self.tasks[: body["maxTasks"]], self.tasks[body["maxTasks"] :]
            return reply(f'{{"tasks": [{",".join(tasks)}]}}')
        receipts = [self.receipts.pop(0) if self.receipts else {"committed": 1} for _ in body.get("results", [])]
        for member, items in ("results", self.results), ("extend", self.extensions):
            for item in body.get(member, []):
                items.put(item)
        return reply({"receipts": receipts, "extended": [True for _ in body.get("extend", [])]})

    def outcomes(self):
        messages = self.results.get(timeout=30)["messages"]
        assert [(each.pop("id"), each.pop("attempt")) for each in messages] == [
            (f"m{at}", 1) for at in range(len(messages))
        ]
        return messages


def worker_for(function, *replies, **options):
    worker = isx.Worker(isx.Client(Node(*replies).url, decimals=True), **options)
    worker.handler("s", "h")(function)
    return worker


def serving(function, *replies, **options):
    return running(worker_for(function, *replies, **options))


@contextmanager
def running(worker):
    with ThreadPoolExecutor(1) as thread:
        served = thread.submit(worker.run)
        try:
            yield
        finally:
            worker.stop()
            served.result(30)


def outcomes_of(function, *data, **options):
    with serving(function, work := Work(task(*data, **options))):
        return work.outcomes()


def add(entity, message):
    entity.state["n"] += message["by"]
    entity.send("log", "k", "note", entity.state)
    if message["by"] < 0:
        raise isx.Refuse("negative")
    return 6 // message["by"]


def test_a_refusal_and_an_error_discard_only_their_own_changes():
    def done(n, answer):
        return {"commit": {"send": [{"to": "log/k", "action": "note", "data": {"n": n}}], "patch": {"n": n}}} | answer

    *outcomes, failure = outcomes_of(add, *({"by": by} for by in (1, -5, 2, 0, 3)), state='{"n": 0}')
    assert outcomes == [done(1, {"reply": 6}), {"refuse": "negative"}, done(3, {"reply": 3})]
    assert failure["error"].startswith("ZeroDivisionError")


@pytest.mark.parametrize(
    ("before", "after", "commit"),
    [
        ('{"a": 1, "b": {"c": null}}', {"b": {"c": None}, "a": 1}, None),
        ('{"a": 1, "b": 2}', {"a": True}, {"patch": {"a": True, "b": None}}),
        ('{"a": {"b": 1, "c": 2, "d": 3}}', {"a": {"b": 1, "c": {}}}, {"patch": {"a": {"c": {}, "d": None}}}),
        ("{}", {"a.b": {"c": None}}, {"ops": [{"op": "set", "path": '["a.b"]', "value": {"c": None}}]}),
        ("null", {}, {"put": {}}),
    ],
)
def test_a_change_is_exact_and_keeps_the_time_to_live(before, after, commit):
    [outcome] = outcomes_of(lambda entity, _: setattr(entity, "state", after), {}, state=before)
    assert outcome.get("commit") == commit


def test_untouched_numbers_keep_their_value():
    number = "0.12345678901234567890123"
    [outcome] = outcomes_of(lambda entity, _: entity.state["a"].append(1), {}, state=f'{{"a": [{number}]}}', lease=4.5)
    assert outcome == {"commit": {"patch": {"a": [Decimal(number), 1]}}}


def test_a_batch_ends_when_a_field_is_removed():
    outcomes = outcomes_of(lambda entity, _: entity.state.pop("n"), {}, {}, state='{"n": 5}')
    assert outcomes == [{"commit": {"patch": {"n": None}}, "reply": 5}]


def test_a_batch_ends_when_the_entity_is_created_or_deleted():
    assert outcomes_of(lambda entity, _: entity.delete(), {}, {}) == [{"commit": {"delete": True}}]
    outcomes = outcomes_of(lambda entity, message: entity.state.update(message.data), {}, {"a": 1}, {}, state="null")
    assert outcomes == [{}, {"commit": {"put": {"a": 1}}}]


@pytest.mark.parametrize(
    ("function", "reason"),
    [
        (lambda *_: {1}, "JSON cannot hold"),
        (lambda *_: "\ud800", "surrogates"),
        (lambda *_: "x" * 2**21, "the limit is"),
        (lambda *_: next(iter([])), "StopIteration"),
        (lambda entity, _: setattr(entity, "state", None), "must be a dict"),
        (lambda entity, _: entity.send("s/k", "h", {}), "a service, a key"),
    ],
)
def test_an_unusable_result_is_a_failed_attempt(function, reason):
    [outcome] = outcomes_of(function, {}, {})
    assert reason in outcome["error"]


def test_results_that_do_not_fit_one_write_are_left_for_the_next_task():
    assert len(outcomes_of(lambda entity, message: entity.state.update(a=message.id * 200_000), {}, {}, {}, {})) == 2


def test_a_lease_is_renewed_while_the_handler_runs():
    work = Work(task({}, lease=0.1))
    with serving(lambda *_: [work.extensions.get(timeout=30) for _ in range(3)], work):
        assert work.outcomes() == [{"reply": [{"entity": "s/k", "id": "m0", "seconds": Decimal("0.1")}] * 3}]


def test_a_timeout_keeps_the_earlier_results_and_cancels_the_handler():
    cancelled = threading.Event()

    async def hang(_, message):
        try:
            await asyncio.sleep(message["seconds"])
        except asyncio.CancelledError:
            cancelled.set()
            raise

    with serving(hang, work := Work(task({"seconds": 0}, {"seconds": 99}, timeout=0.5))):
        assert work.outcomes() == [{}, {"error": "TimeoutError: the handler ran for more than 0.5 s"}]
        assert cancelled.wait(30)


def test_it_runs_entities_concurrently_and_pulls_only_for_free_slots():
    together, work = threading.Barrier(3, timeout=30), Work(*(task({}, key=key) for key in "abcdef"))
    with serving(lambda *_: together.wait() >= 0, work, concurrency=3, batch=7):
        assert [work.outcomes() for _ in range(6)] == [[{"reply": True}]] * 6
    limits = {"maxTasks": 3, "maxMessages": 7, "leaseSeconds": 5, "waitSeconds": 2}
    assert work.pulls[0] == {"handlers": ["s.h"], **limits}
    assert all(1 <= pull["maxTasks"] <= 3 for pull in work.pulls)


def test_a_message_that_is_handed_out_again_while_it_runs_is_not_started_twice():
    started, has_all_tasks = [], threading.Event()

    def handle(_, message):
        started.append((message.id, message.attempt))
        assert has_all_tasks.wait(30)

    retry = task({}).replace('"attempt": 1', '"attempt": 2')
    work = Work(task({}), task({}), retry, retry.replace("m0", "m1"))
    work.before_pull = lambda: len(work.pulls) > 1 and has_all_tasks.set()
    with serving(handle, work):
        assert [work.results.get(timeout=30)["messages"][0]["id"] for _ in range(2)] == ["m0", "m1"]
    assert started == [("m0", 1), ("m1", 2)]


def test_a_message_runs_again_after_a_conflict():
    work = Work(task({}), task({}).replace('"version": 3', '"version": 4'), receipts=[{"committed": 0}])
    with serving(lambda *_: None, work):
        assert [work.results.get(timeout=30)["version"] for _ in range(2)] == [3, 4]


def test_handlers_that_hang_take_no_slot_from_other_entities():
    release = threading.Event()
    work = Work(*(task({"hangs": True}, key=key, timeout=0.01) for key in "abcd"), task({}))
    with serving(lambda _, message: "hangs" in message and release.wait(), work, concurrency=1):
        assert all("TimeoutError" in work.outcomes()[0]["error"] for _ in range(4))
        assert work.outcomes() == [{"reply": False}]
    release.set()


def test_it_outlasts_faults_and_resends_results():
    work = Work(task({}), receipts=[{"problem": problem(503, 1001, "unknown")}])
    with serving(lambda *_: 1, FAULTS["reset"], FAULTS["wrong members"], work):
        assert work.outcomes() == work.outcomes() == [{"reply": 1}]


def test_a_result_that_the_cluster_rejects_becomes_a_failed_attempt():
    with serving(lambda *_: 1, work := Work(task({}), receipts=[{"problem": problem(413, 1302)}])):
        assert work.outcomes() == [{"reply": 1}]
        assert "ISX-1302" in work.outcomes()[0]["error"]


def test_a_permanent_error_ends_the_worker():
    with pytest.raises(isx.AccessDenied):
        worker_for(add, refusal(403, 1502)).run()


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_a_signal_lets_the_running_message_commit_and_returns_the_other_tasks(number):
    started, before = threading.Event(), signal.getsignal(number)

    def before_pull():
        if len(work.pulls) == 2 and started.wait(30):
            # Python may run the signal's handler only when the reply to this pull wakes the event loop.
            signal.pthread_kill(threading.main_thread().ident, number)
            work.tasks.append(task({}, key="late"))

    def handle(*_):
        started.set()
        returned = work.extensions.get(timeout=30)
        assert signal.getsignal(number) is before, "a second signal is not caught"
        return returned

    work = Work(task({}, {}, lease=600), before_pull=before_pull)
    worker_for(handle, work).run()
    assert work.outcomes() == [{"reply": {"entity": "s/late", "id": "m0", "seconds": 0}}]
    assert len(work.pulls) == 2 and work.results.empty() and signal.getsignal(number) is before


def test_a_call_is_retried_under_one_key():
    node = Node(FAULTS["reset"], reply(REPLIED))
    assert isx.Client(node.url).service("s").invoke(isx.Handler("s", "h")("a/b", {"x": 1})) == {"n": 1}
    [(path, _, wait, body)] = {
        (r.path, r.headers["idempotency-key"], r.headers["prefer"], r.body) for r in node.requests
    }
    assert (path, wait, body, len(node.requests)) == ("/v1/s/a%2Fb/call/h", "wait=1", '{"x":1}', 2)


def test_a_reply_or_a_refusal_is_fetched_later():
    refused = reply(problem(409, 1205, "unknown") | {"state": "refused", "reason": "why"}, 409)
    queued = reply({"request": "r-1", "state": "queued"}, 202)
    node = Node(queued, reply(REPLIED), refusal(404, 1203), FAULTS["reset"], refused)
    service = isx.Client(node.url).service("s")
    assert service.submit("k", "h").request == "r-1"
    assert node.requests[0].headers["prefer"] == "wait=0"
    assert service.call_handle("k", "r-1").result(wait=5) == {"n": 1}
    with pytest.raises(isx.UnknownOutcome):
        service.call_handle("k", "r-2").result()
    with pytest.raises(isx.Refused) as caught:
        service.invoke("k", "h")
    assert caught.value.reason == "why"


def test_the_last_call_for_a_timer_wins():
    node = Node(reply(WRITTEN))
    commit = isx.Commit().set_timer("a", after=1).cancel_timer("a").cancel_timer("b").set_timer("b", cron="@daily")
    isx.Client(node.url).service("s").commit("k", commit)
    assert json.loads(node.requests[0].body) == {
        "cancelTimers": ["a", "b"],
        "timers": [{"name": "b", "cron": "@daily"}],
    }


def test_a_message_reads_like_its_data():
    message = isx.HandlerMessage({"a": 1})
    assert ("a" in message, "b" in message, message.get("a"), message.get("b", 2)) == (True, False, 1, 2)


def test_a_fake_entity_shows_what_a_handler_did():
    entity = isx.FakeEntity("s/k", {"n": 1})
    assert add(entity, isx.HandlerMessage({"by": 2})) == 3
    assert (entity.key, entity.state, entity.sent) == ("k", {"n": 3}, [isx.Message("log/k", "note", {"n": 3})])
