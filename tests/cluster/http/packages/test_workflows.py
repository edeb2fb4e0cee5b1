"""Workflows in Python, on the package's own test cluster."""

import asyncio
import contextlib
import json
import subprocess
import sys
import threading
from collections import Counter
from dataclasses import dataclass
from datetime import timedelta

import isx
import pydantic
import pytest
from waiting import until

app, calls, started, broken = isx.App(), [], threading.Event(), set()


@dataclass
class Stock:
    units: int = 0


@dataclass
class Amount:
    amount: int


stocks = app.entity(
    Stock,
    pool={"units": {}},
    accept=[{"call": "empty", "from": "caller", "set": {"units": 0}}],
)


@stocks.handler(create=True)
def restock(stock: isx.HandlerEntity[Stock], message: isx.HandlerMessage[Amount]) -> Amount:
    if message.data.amount < 0:
        raise isx.Refuse("negative")
    stock.state.units += message.data.amount
    return Amount(stock.state.units)


@stocks.handler(create=True)
def notify(stock: isx.HandlerEntity[Stock], message: isx.HandlerMessage[Amount]) -> None:
    stock.send("saga", stock.key, "start", {"input": "from a handler"})
    stock.send("saga", stock.key, "signal", {"name": "approve", "value": message.data.amount})


def do(what: str) -> str:
    calls.append((what, isx.current_step().key))
    if what in broken:
        raise ConnectionError(f"{what} is down")
    if "refuse" in what:
        raise isx.Refuse("no")
    return what


def done(prefix):
    return [what.removeprefix(prefix) for what, _ in calls if what.startswith(prefix)]


@app.workflow(signals=["approve"], keep=timedelta(days=30))
async def saga(flow: isx.Flow, last: str):
    for part in "a", last:
        flow.compensate(flow.step(do, f"{flow.key} undo {part.replace('refuse', 'b')}", retry=isx.Retry(attempts=2)))
        await flow.step(do, f"{flow.key} {part}", retry=isx.Retry(attempts=3, backoff=60))
    return await flow.signal("approve", timeout=timedelta(days=2))


@app.workflow
async def booking(flow: isx.Flow):
    async def book(part):
        flow.compensate(flow.step(do, f"{flow.key} undo {part}"))
        await flow.step(do, f"{flow.key} {part}", retry=isx.Retry(attempts=1))

    await flow.gather(book("in a branch"))
    for part in "abc":
        await book(part)


@app.workflow
async def caller(flow: isx.Flow):
    seen = [(await flow.call(restock(flow.key, Amount(5)))).amount]
    for action, data in ("restock", {"amount": -1}), ("restock", {"amount": "x"}), ("misspelt", {}), ("empty", {}):
        try:
            seen.append(await flow.call("stock", flow.key, action, data))
        except isx.CallFailed as error:
            seen.append(error.reason)
    await flow.send(restock(flow.key, Amount(2)))
    return seen


@app.workflow
async def reuser(flow: isx.Flow):
    data = Amount(0)
    for data.amount in 1, 10:
        flow.compensate(flow.call(restock(flow.key, data)))
        flow.compensate(flow.send(restock(flow.key, data)))
    raise isx.Refuse("no")


@app.workflow
async def buyer(flow: isx.Flow, holder: str):
    taken = await flow.confirm(await flow.reserve(holder, "units", 5), 4)
    refunded = await flow.refund(taken, 1)
    late, errors = await flow.reserve(holder, "units", 1, ttl=60), []
    await flow.sleep(120)
    for operation in flow.confirm(late), flow.reserve(holder, "units", 99):
        try:
            await operation
        except isx.CallFailed as error:
            errors.append(error.reason)
    await flow.reserve(holder, "units", 2, ttl=86_400)
    return [taken.confirmed, refunded.refunded, errors]


@app.workflow
async def parent(flow: isx.Flow, lasts: list[str]):
    return await flow.map(lambda last: flow.child(saga, last, key=f"{flow.key}-{last}"), lasts)


async def block_async():
    started.set()
    await asyncio.Event().wait()


def block_plain():
    started.set()
    until(lambda: isx.current_step().cancelled)
    raise InterruptedError


@app.workflow
async def blocked(flow: isx.Flow, kind: str):
    flow.compensate(flow.step(do, f"{flow.key} undo"))
    await flow.step(block_async if kind == "async" else block_plain)


@app.workflow
async def racer(flow: isx.Flow):
    first = await flow.race(flow.step(block_async), flow.signal("yes"), flow.signal("no"))
    return [first, await flow.signal("yes")]


@app.workflow
async def counter(flow: isx.Flow, total: int):
    amount = await flow.signal("add", int)
    if amount == 0:
        return total
    await flow.step(do, f"{flow.key} add")
    flow.continue_as_new(total + amount)


def outlast_a_cancellation():
    started.set()
    until(lambda: "restarting" in broken)


@app.workflow
async def restarting(flow: isx.Flow, place: str):
    async def again():
        flow.continue_as_new(place)

    async def step_and_again():
        await flow.step(outlast_a_cancellation)
        await flow.step(do, "a turn whose receipt brings the cancellation")
        await again()

    flow.compensate(flow.step(do, f"{flow.key} undo"))
    if place == "branch":
        await flow.gather(flow.shield(flow.step(outlast_a_cancellation)), again())
    elif place == "shield":
        await flow.shield(step_and_again())
    elif place == "both":
        await flow.gather(flow.shield(step_and_again()), again())
    elif place == "turn":
        await flow.signal("go")
        await again()
    flow.compensate(again())
    raise isx.Refuse("no")


@app.workflow
async def tidy(flow: isx.Flow):
    async def part(name):
        try:
            await flow.signal("never")
        except isx.Cancelled:
            for step in range(1 if name == "a" else 2):
                await flow.step(do, f"{flow.key} {name}{step}")
            raise

    async def stream():
        async for _ in flow.map(lambda name: part(name) if name else flow.step(do, ""), ["", "d"]):
            await flow.signal("never")

    racing = flow.race(flow.shield(flow.signal("late")), part("e"))
    await flow.gather(part("a"), part("b"), flow.sleep(9000), flow.map(part, "c"), stream(), racing)


@app.workflow
async def chatty(flow: isx.Flow, is_first: bool):
    if not is_first:
        return await flow.signal("go", timeout=60)
    await flow.step(outlast_a_cancellation)
    # These fill more than one turn.
    for _ in range(1_001):
        await flow.send("stock", "chatty", "merge", {})
    flow.continue_as_new(False)


@app.workflow
async def composed(flow: isx.Flow, is_first: bool):
    async def each(*operations):
        for operation in operations:
            await operation
        return len(parts)

    def undo(name):
        return flow.step(do, f"{flow.key} {name}")

    parts = [undo("a"), flow.shield(undo("b")), each(flow.race(undo("c")))]
    flow.compensate(flow.gather(*parts))
    if flow.key == "composed-fails":
        raise isx.Refuse("no")
    if flow.key == "composed-restarts" and is_first:
        flow.continue_as_new(False)


@app.workflow
async def impatient(flow: isx.Flow):
    return await flow.race(flow.step(block_async), flow.signal("go", timeout=2))


def square(number: int) -> int:
    return number * number


@app.workflow
async def squares(flow: isx.Flow, count: int):
    total = 0
    async for one in flow.map(lambda number: flow.step(square, number), range(count), limit=200):
        total += one
    await flow.signal("go")
    return total


class Login(pydantic.BaseModel):
    password: pydantic.SecretStr


def nested(depth):
    return json.loads("[" * depth + "]" * depth)


BAD_VALUES = {"object": object(), "surrogate": "\ud800", "deep": nested(61), "secret": Login(password="p"), "type": 7}


def produce(key: str) -> list:
    calls.append((key, isx.current_step().key))
    return BAD_VALUES[key.split()[1]] if key in broken else nested(60)


@app.workflow
async def valued(flow: isx.Flow, place: str) -> list:
    value = await flow.step(produce, flow.key if place == "step" else "")
    if flow.key in broken:
        value = BAD_VALUES[flow.key.split()[1]]
        if place == "data":
            await flow.send("stock", "values", "restock", {"amount": value})
    return value


@stocks.handler(create=True, attempts=1)
def misreply(stock: isx.HandlerEntity[Stock], message: isx.HandlerMessage[None]) -> int:
    stock.state.units += 1
    return BAD_VALUES[stock.key]


@app.workflow(keep=86_400)
async def payment(flow: isx.Flow):
    return [await flow.signal("paid", int, timeout=3600), await flow.signal("paid", int)]


@app.workflow(signals=["approve"])
async def mistaken(flow: isx.Flow, mistake: str):
    flow.compensate(flow.step(do, f"{flow.key} undo"))
    await flow.step(do, f"{flow.key} first")

    async def branch():
        return {}["key"]

    match mistake if mistake in broken else None:
        case "bug":
            await flow.gather(flow.sleep(5), branch())
        case "asyncio":
            await asyncio.sleep(0)
        case "timeout":
            with contextlib.suppress(Exception):
                async with asyncio.timeout(1):
                    await flow.step(do, f"{flow.key} limited")
        case "service":
            await flow.call("nowhere", "k", "add")
        case "signal":
            await flow.signal("aprove")
        case "await":
            flow.step(do, "forgotten")
        case "restart":
            flow.step(do, "forgotten")
            flow.continue_as_new("none")
    return "mended"


@pytest.fixture(scope="module")
def test():
    with isx.testing.cluster(app) as test:
        yield test


def test_a_key_is_started_once_and_keeps_early_signals(test):
    run = test.client.run(saga, "once")
    for value in "first", "second":
        run.signal("approve", value, early=True, idempotency_key=value)
    run.signal("approve", "first", early=True, idempotency_key="first")
    assert (run.status().state, run.status().entries) == ("pending", 2)
    with pytest.raises(isx.NotApplied, match="no signal `aprove`"):
        run.signal("aprove", early=True)
    with pytest.raises(isx.InvalidDocument, match="input"):
        test.client.start(saga, "once", 7)
    assert [test.client.start(saga, "once", "b").is_new for _ in range(2)] == [True, False]
    assert (run.result(), done("once ")) == ("first", ["a", "b"])
    with pytest.raises(isx.Conflict, match="another input"):
        test.client.start(saga, "once", "c")
    with pytest.raises(isx.NotApplied, match="has ended"):
        run.signal("approve")
    assert run.cancel() is False
    test.settle()
    assert "once" in [status.key for status in test.client.runs(saga, "completed")]

    test.advance(days=31)
    with pytest.raises(isx.NotFound):
        run.status()
    test.client.start(saga, "once", "b").signal("approve", "again")
    assert run.result() == "again"
    assert len({key for what, key in calls if what.startswith("once ")}) == 4


def test_failures_timeouts_and_cancellations_compensate(test):
    broken.add("down b")
    runs = {key: test.client.start(saga, key, last) for key, last in [("down", "b"), ("no", "refuse"), ("late", "b")]}
    cancelled = test.client.start(saga, "stop", "b")
    test.settle()
    assert "attempt 1 failed: ConnectionError: down b is down" in test.isxctl("why", "saga/down")
    assert cancelled.cancel("a test")
    with pytest.raises(isx.RunCancelled, match="a test"):
        cancelled.result()
    test.advance(days=1.9)
    assert runs["late"].status().state == "running"
    test.advance(days=0.2)
    for key, error in ("down", "down b is down"), ("no", "step do failed: no"), ("late", "did not arrive"):
        with pytest.raises(isx.RunFailed, match=error):
            runs[key].result()
    assert done("down ") == ["a", "b", "b", "b", "undo b", "undo a"]
    assert done("no ") == ["a", "refuse", "undo b", "undo a"]
    assert done("late ") == done("stop ") == ["a", "b", "undo b", "undo a"]
    assert len({key for what, key in calls if what == "down b"}) == 1


def test_a_compensation_that_fails_parks_the_run(test):
    broken.add("stuck undo b")
    run = test.client.start(saga, "stuck", "refuse")
    with pytest.raises(isx.RunPending, match="is parked: step do failed: ConnectionError"):
        run.result()
    broken.clear()
    test.isxctl("handler", "retry", "saga", "--key", "stuck")
    with pytest.raises(isx.RunFailed):
        run.result()
    assert done("stuck ") == ["a", "refuse", "undo b", "undo b", "undo b", "undo a"]


def test_each_call_has_one_answer(test):
    five, negative, invalid, misspelt, accepted = test.client.start(caller, "c").result()
    assert (five, negative, accepted) == (5, "negative", None)
    assert "data.amount" in invalid and "no call `misspelt`" in misspelt
    test.settle()
    assert test.client.read(stocks, "c") == Stock(2)
    test.client.invoke(notify("by-message", Amount(3)))
    test.settle()
    assert test.client.run(saga, "by-message").result() == 3


def test_an_operation_copies_its_data_when_it_is_created(test):
    assert test.client.start(reuser, "reused").status(wait=20).state == "failed"
    test.settle()
    assert test.client.read(stocks, "reused") == Stock(22)


def test_reservations_settle_and_are_released_at_the_end(test):
    test.client.invoke(restock("pool", Amount(10)))
    run = test.client.start(buyer, "b", "stock/pool")
    test.advance(minutes=3)
    confirmed, refunded, (expired, declined) = run.result()
    assert (confirmed, refunded) == (4, 1) and "expired" in expired and "declined" in declined
    pool = test.client.service("stock").details("pool").pools["units"]
    assert (pool.reserved, pool.confirmed) == (0, 3)


def test_children_end_with_their_parents(test):
    runs = {key: test.client.start(parent, key, ["x", "y"]) for key in ("p1", "p2", "p3")}
    test.settle()
    for last in "y", "x":
        test.client.run(saga, f"p1-{last}").signal("approve", last)
    assert runs["p1"].result() == ["x", "y"]
    runs["p2"].cancel()
    with pytest.raises(isx.RunCancelled):
        runs["p2"].result()
    assert done("p2-y ") == ["a", "y", "undo y", "undo a"]
    test.client.service("saga").delete("p3-x")
    with pytest.raises(isx.RunFailed, match="saga/p3-x: the run was deleted"):
        runs["p3"].result()
    states = [test.client.run(saga, key).status() for key in ("p2-x", "p2-y", "p3-y")]
    assert [(one.state, one.parent[:7]) for one in states] == [("cancelled", "parent/")] * 3


@pytest.mark.parametrize("kind", ["async", "plain"])
def test_a_long_step_is_cancelled(test, kind):
    started.clear()
    run = test.client.start(blocked, kind, kind)
    assert started.wait(20)
    until(lambda: run.status().waiting == f"step block_{kind}")
    run.cancel()
    with pytest.raises(isx.RunCancelled):
        run.result()
    assert done(f"{kind} ") == ["undo"]


def test_the_loser_of_a_race_takes_no_signal(test):
    run = test.client.start(racer, "r")
    run.signal("no", 1)
    run.signal("yes", 2)
    assert run.result() == [[2, 1], 2]


def test_a_restart_keeps_signals_and_changes_keys(test):
    run = test.client.start(counter, "n", 0)
    for amount in *range(1, 21), 0:
        run.signal("add", amount)
    assert run.result() == 210
    assert len({key for what, key in calls if what == "n add"}) == 20 and run.status().entries <= 3


def test_a_restart_loses_no_cancellation_and_ends_no_compensation(test):
    for place in "branch", "shield", "both", "turn":
        started.clear()
        broken.discard("restarting")
        run = test.client.run(restarting, f"restart-{place}")
        if place == "turn":
            # The worker gets all three events at once, so the function has ended before it sees the cancellation.
            sends = [("start", {"input": place}), ("signal", {"name": "go"}), ("cancel", {"reason": "stop"})]
            commit = {"put": {}, "send": [{"to": f"restarting/{run.key}", "action": a, "data": d} for a, d in sends]}
            test.isxctl("entity", "stock", "commit", "sender", "--data", json.dumps(commit))
            test.settle()
        else:
            test.client.start(restarting, run.key, place)
            assert started.wait(20) and run.cancel("stop")
            broken.add("restarting")
        with pytest.raises(isx.RunCancelled, match="stop"):
            run.result()
        assert done(f"{run.key} ") == ["undo"]
    with pytest.raises(isx.RunPending, match="a compensation cannot call"):
        test.client.start(restarting, "c", "compensation").result()


def test_a_cancellation_interrupts_no_cleanup_of_a_branch(test):
    run = test.client.start(tidy, "tidy")
    test.settle()
    sends = [{"to": "tidy/tidy", "action": "cancel"}, {"to": "tidy/tidy", "action": "signal", "data": {"name": "late"}}]
    test.isxctl("entity", "stock", "commit", "sender", "--data", json.dumps({"put": {}, "send": sends}))
    with pytest.raises(isx.RunCancelled):
        run.result()
    assert sorted(done("tidy ")) == ["a0", "b0", "b1", "c0", "c1", "d0", "d1", "e0", "e1"]


def test_a_restart_in_several_turns_keeps_a_signal(test, monkeypatch):
    monkeypatch.setattr("isx._driver._POLL_SECONDS", (600, 600))
    started.clear()
    broken.discard("restarting")
    run = test.client.start(chatty, "chatty", True)
    assert started.wait(20)
    run.signal("go", 7)
    broken.add("restarting")
    assert run.result() == 7


def test_a_compensation_can_be_composed_of_operations(test):
    for key in "composed-ends", "composed-restarts":
        test.client.start(composed, key, True).result()
        assert done(f"{key} ") == []
    with pytest.raises(isx.RunFailed):
        test.client.start(composed, "composed-fails", True).result()
    assert sorted(done("composed-fails ")) == ["a", "b", "c"]


def test_a_signal_between_the_last_poll_and_its_timeout_is_in_time(test, monkeypatch):
    monkeypatch.setattr("isx._driver._POLL_SECONDS", (600, 600))
    started.clear()
    run = test.client.start(impatient, "impatient")
    assert started.wait(20)
    with contextlib.suppress(isx.IsxError):
        run.signal("go", 7)
    until(lambda: run.status().state != "running")
    entries = {entry["kind"]: entry for entry in run.journal()}
    if "signal" not in entries or entries["signal"]["at"] >= entries["wait"]["until"] - 500:
        pytest.skip("the machine is so slow that the signal really was late")
    assert run.result() == [1, 7]


def test_a_long_journal_is_replayed_and_removed(test):
    run = test.client.start(squares, "s", 4500)
    test.settle(timeout=120)
    test.deploy(app)
    run.signal("go")
    assert run.result(wait=120) == sum(number * number for number in range(4500))
    kinds = Counter(entry["kind"] for entry in run.journal())
    assert kinds == {"start": 1, "begin": 4500, "step": 4500, "wait": 1, "signal": 1}
    test.client.service("squares").delete("s")
    test.client.start(squares, "s", 3).signal("go")
    assert run.result() == 5


@pytest.mark.parametrize(
    "mistake, error",
    [
        ("bug", "KeyError: 'key'"),
        ("asyncio", "only the operations of its flow"),
        ("timeout", "timeout= in place of asyncio's"),
        ("service", "no service `nowhere`"),
        ("signal", "has no signal aprove"),
        ("await", "step do was never awaited"),
        ("restart", "step do was never awaited"),
    ],
)
def test_a_mistake_parks_the_run_until_it_is_mended(test, mistake, error):
    broken.add(mistake)
    run = test.client.start(mistaken, mistake, mistake)
    with pytest.raises(isx.RunPending, match=error):
        run.result()
    broken.clear()
    test.isxctl("handler", "retry", "mistaken", "--key", mistake)
    assert (run.result(), done(f"{mistake} ")) == ("mended", ["first"])


@pytest.mark.parametrize("place", ["step", "result", "data"])
def test_a_bad_value_parks_the_run_and_is_not_recorded(test, place):
    errors = {"object": "type object", "surrogate": "surrogates", "deep": "levels deep", "secret": "SecretStr"}
    for kind, error in (errors | ({} if place == "data" else {"type": "does not fit its type"})).items():
        broken.add(key := f"{place} {kind}")
        run = test.client.start(valued, key, place)
        with pytest.raises(isx.RunPending, match=f"is parked: .*{error}"):
            run.result()
        assert len(done(key)) == (place == "step")
        broken.clear()
        test.isxctl("handler", "retry", "valued", "--key", key)
        assert run.result() == nested(60)


@pytest.mark.parametrize("key, error", [("surrogate", "surrogates"), ("deep", "does not fit"), ("secret", "SecretStr")])
def test_a_bad_reply_commits_nothing(test, key, error):
    test.client.service("stock").put(key, {"units": 0})
    with pytest.raises(isx.IsxError):
        test.client.invoke(misreply(key), wait=1)
    test.settle()
    assert error in test.isxctl("why", f"stock/{key}")
    assert test.client.read(stocks, key) == Stock(0)


def test_a_signal_that_does_not_fit_is_ignored(test, caplog):
    run = test.client.run(payment, "p")
    run.signal("paid", "early", early=True)
    test.client.start(payment, "p")
    test.settle()
    waiting = run.status().waiting
    assert waiting.endswith("(ignored one that does not fit: Expected `int`, got `str`)")
    assert "payment/p has ignored a signal paid" in caplog.text
    run.signal("paid", [])
    test.settle()
    assert run.status().waiting == waiting.replace("`str`", "`array`")
    run.signal("paid", 1)
    test.settle()
    assert run.status().waiting == "signal paid"
    test.deploy(app)
    run.signal("paid", 2)
    assert run.result() == [1, 2]


def test_a_deployment_forgets_the_error_of_the_last_worker(test, monkeypatch):
    async def fail(worker):
        raise ConnectionError

    with monkeypatch.context() as patch, pytest.raises(ConnectionError):
        patch.setattr(isx.Worker, "serve", fail)
        test.deploy(app)
        until(test.settle)
    test.deploy(app)
    test.settle()


def test_a_turn_that_is_refused_for_good_parks_the_run(test, monkeypatch):
    monkeypatch.setattr("isx._execution.VALUE_BYTES_MAX", 10**7)
    monkeypatch.setitem(BAD_VALUES, "large", ["x" * 3_000_000])
    broken.add("data large")
    with pytest.raises(isx.RunPending, match="is parked: the cluster has refused a turn"):
        (run := test.client.start(valued, "data large", "data")).result()
    broken.clear()
    assert [entry["kind"] for entry in run.journal()] == ["start", "begin", "step"]


def test_a_replay_that_differs_fails_the_test():
    changing = isx.App()

    @changing.workflow
    async def counting(flow: isx.Flow):
        calls.append(("counted", ""))
        await flow.step(do, str(len(calls)))

    with pytest.raises(isx.testing.NotDeterministic, match="argument 1"), isx.testing.cluster(changing) as test:
        test.client.start(counting, "c").status(wait=20)


def test_a_restore_postpones_a_timeout(tmp_path):
    with isx.testing.cluster(app) as source:
        source.client.start(saga, "restored", "b")
        source.settle()
        source.isxctl("backup", "create", "--to", str(tmp_path))
    with isx.testing.cluster() as target:
        target.advance(days=3)
        target.isxctl("restore", "run", "--from", str(tmp_path), "--yes")
        target.deploy(app)
        target.advance(days=1.9)
        (run := target.client.run(saga, "restored")).signal("approve", "Ada")
        assert (run.result(), done("restored ")) == ("Ada", ["a", "b"])


def version(*names, patch=None):
    changed = isx.App()

    @changed.workflow
    async def changing(flow: isx.Flow):
        for name in names:
            if name != patch or flow.patched(name):
                await (flow.signal(name) if name.startswith("wait") else flow.step(do, f"{flow.key} {name}", name=name))

    return changed


def test_changed_code_parks_a_run_and_a_patch_does_not(test):
    def retry_with(*names, **options):
        test.deploy(version(*names, **options))
        test.isxctl("handler", "retry", "changing")
        test.settle()
        return old.status()

    test.deploy(version("a", "b", "wait1", "wait2"))
    old = test.client.start("changing", "old")
    test.settle()
    test.deploy(version("a", "new", "b", "wait1", "wait2"))
    old.signal("wait1")
    with pytest.raises(isx.RunPending, match=r"has step b \(operation 2\), but the code has step new"):
        old.result()
    assert "parked" in test.isxctl("why", "changing/old") and not old.status().waiting
    assert "has step b (operation 2), but the code has signal wait1" in retry_with("a", "wait1").error
    assert "but the code has ended" in retry_with("a").error
    assert retry_with("a", "new", "b", "wait1", "wait2", patch="new").waiting == "signal wait2"
    new = test.client.start("changing", "new")
    test.settle()
    test.deploy(version("a", "new", "b", "wait1", "wait2", patch="new"))
    for run in old, new:
        run.signal("wait1")
        run.signal("wait2")
        run.result()
    assert (done("old "), done("new ")) == (["a", "b"], ["a", "new", "b"])
    test.deploy(app)


DIES_IN_A_STEP = """
import os, isx

app = isx.App()

def charge():
    print(isx.current_step().key, flush=True)
    os._exit(0)

@app.workflow
async def changing(flow):
    await flow.step(charge)

app.main(["work"])
"""


def test_a_change_is_noticed_in_a_step_that_has_not_ended():
    with isx.testing.cluster() as test:
        version("charge")._apply([], test.environment)
        run = test.client.start("changing", "killed")
        command = [sys.executable, "-c", DIES_IN_A_STEP]
        key = subprocess.check_output(command, env=test.environment, text=True, timeout=60).strip()
        test.deploy(version("renamed"))
        with pytest.raises(isx.RunPending, match=r"has step charge \(operation 1\), but the code has step renamed"):
            run.result(wait=60)
        test.deploy(version("check", "charge", patch="check"))
        test.isxctl("handler", "retry", "changing")
        run.result()
        assert [call for call in calls if call[0].startswith("killed ")] == [("killed charge", key)]
        assert [entry["kind"] for entry in run.journal()] == ["start", "begin", "step"]


def test_the_timeline_and_the_commands_explain_a_run(test):
    test.isxctl("service", "set", "saga", "--keep-history", "1d")
    test.isxctl("workflow", "start", "saga", "told", "--data", '"b"')
    test.settle()
    assert "waits for signal approve until" in test.isxctl("why", "saga/told")
    test.isxctl("workflow", "signal", "saga", "told", "approve", "--data", "1.10")
    assert test.isxctl("workflow", "result", "saga", "told").strip() == "1.10"
    actions = [entry.action for entry in test.client.service("saga").timeline("told")]
    assert actions[::-1] == ["start", "begin do", "step do, begin do", "step do, wait approve", "signal", "complete"]
    shown = json.loads(test.isxctl("workflow", "show", "saga", "told", "--last", "2", "-o", "json"))
    assert (shown["from"], [entry["kind"] for entry in shown["entries"]]) == (5, ["wait", "signal"])
    with pytest.raises(isx.NotApplied, match="is a workflow"):
        test.client.service("saga").put("told", {"state": "running"})
    with pytest.raises(isx.NotApplied, match="not a workflow"):
        test.client.start("stock", "s")


def test_the_key_of_a_compensation_does_not_depend_on_later_ones(test):
    """After a restore, a run can fail at another place than it did in the lost cluster."""
    keys = []
    for fails_at in "b", "c":
        calls.clear()
        broken.clear()
        broken.add(f"keys {fails_at}")
        with isx.testing.cluster(app) as restored:
            assert restored.client.start(booking, "keys").status(wait=20).state == "failed"
        keys.append(dict(calls))
    broken.clear()
    assert keys[0].items() < keys[1].items() and len(set(keys[1].values())) == len(keys[1]) == 8
