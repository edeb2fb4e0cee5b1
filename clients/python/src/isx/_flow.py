"""The operations that a workflow's function awaits."""

from __future__ import annotations

import hashlib
import inspect
import itertools
import re
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextvars import Context
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import Any, Generic, NoReturn, TypeAlias, TypeVar, TypeVarTuple, cast, overload

from msgspec import convert

from . import _arguments
from ._branches import Branch, Group, Restart, Waiting, discard, own_context, passed_to
from ._codec import decode
from ._commit import HandlerCall, Message
from ._execution import Execution
from ._json import Object
from ._outcomes import STEP, Bug, CallFailed, Cancelled, Duration, Retry, StepFailed, TimedOut, milliseconds
from ._pending import Pending, Step
from ._results import R, Reservation
from ._types import check_type, hints_of, type_of_value
from ._workflow import Workflow

T = TypeVar("T")
Input = TypeVar("Input")
Arguments = TypeVarTuple("Arguments")

Limit: TypeAlias = Duration | datetime | None

_DEFAULT_RETRY = Retry()
_BRANCHES_MAX = 1000
_EPOCH = datetime.fromtimestamp(0, UTC)


class Operation(Generic[T]):
    """It begins when it is awaited, and can be awaited once."""

    def __init__(self, flow: Flow, label: str, body: Callable[[Branch], Waiting[T]], *parts: Awaitable[Any]) -> None:
        self._flow, self._body, self._parts = flow, body, parts
        flow._unawaited[self] = label

    def __await__(self) -> Waiting[T]:
        branch = self._flow._branch()
        if self._flow._unawaited.pop(self, None) is None:
            raise RuntimeError("an operation can be awaited only once")
        return self._body(branch)

    def close(self) -> None:
        if self._flow._unawaited.pop(self, None) is not None:
            for part in self._parts:
                discard(part)


class Map(Generic[T]):
    """Await it for a list of all results, or use `async for` to keep only `limit` of them in memory."""

    def __init__(self, flow: Flow, function: Callable[[Any], Awaitable[T]], items: Iterable[Any], limit: int) -> None:
        self._flow, self._function, self._limit = flow, function, limit
        self._items: Iterator[tuple[int, Any]] = enumerate(items)
        self._group: Group | None = None
        self._taken = 0
        flow._unawaited[self] = "map"

    def __await__(self) -> Waiting[list[T]]:
        if self._group:
            raise RuntimeError("an operation can be awaited only once")
        group = self._begin()
        while (yield from self._fill(group, len(group.running))):
            yield from group.wait()
        return [group.results.pop(index) for index in range(len(group.results))]

    def __aiter__(self) -> Map[T]:
        return self

    async def __anext__(self) -> T:
        group = self._group or self._begin()
        if not await Operation(self._flow, "map", lambda _: self._wait_for_next(group)):
            raise StopAsyncIteration
        self._taken += 1
        return cast(T, group.results.pop(self._taken - 1))

    def close(self) -> None:
        self._flow._unawaited.pop(self, None)

    def _begin(self) -> Group:
        self.close()
        self._group = Group(self._flow._branch())
        return self._group

    def _wait_for_next(self, group: Group) -> Waiting[bool]:
        while (yield from self._fill(group, len(group.running) + len(group.results))):
            if self._taken in group.results:
                return True
            yield from group.wait()
        return self._taken in group.results

    def _fill(self, group: Group, used: int) -> Waiting[bool]:
        """Starts more items, and returns whether any is running."""
        if group.is_decided or group.parent.cancellation is not None:
            yield from group.join()
            group.parent.raise_if_cancelled()
        for index, item in itertools.islice(self._items, self._limit - used):
            context = own_context()
            group.spawn(index, context.run(self._function, item), context)
        return bool(group.running)


class Flow:
    """The first argument of a workflow. A replay runs the function again, so it must await only these operations."""

    def __init__(self, execution: Execution, key: str, workflow: Workflow[Any, Any]) -> None:
        self._execution, self._workflow = execution, workflow
        self.key = key
        self.id = execution.run
        """Tells this run from others of the same key."""
        self._unawaited: dict[object, str] = {}
        """Operations that have not begun, with their labels. The label is empty if the operation need not run."""
        self._compensations: list[tuple[str, Awaitable[Any], Context]] = []

    def now(self) -> datetime:
        """The cluster's time when the last operation ended. A replay gets the same."""
        return _EPOCH + timedelta(milliseconds=self._execution.clock)

    def patched(self, name: str) -> bool:
        """False in a run that passed a place with this name before the code had it, and true in all other runs."""
        self._branch()
        return self._execution.patched(_check_name(name, "a patch"))

    def publish(self, **fields: object) -> None:
        """Set declared fields of the run's document, by which queries find it. None removes a field."""
        self._branch()
        for name, value in fields.items():
            if name not in self._workflow.fields:
                raise Bug(f"the workflow has no field {name}: it declares fields={list(self._workflow.fields)}")
            kind = Any if value is None else self._workflow.fields[name]
            self._execution.published[name] = self._execution.recordable(value, kind, f"the field {name}")

    @overload
    def step(
        self,
        function: Callable[[*Arguments], Awaitable[T]],
        /,
        *arguments: *Arguments,
        retry: Retry = ...,
        name: str | None = ...,
    ) -> Operation[T]: ...
    @overload
    def step(
        self, function: Callable[[*Arguments], T], /, *arguments: *Arguments, retry: Retry = ..., name: str | None = ...
    ) -> Operation[T]: ...
    # mypy cannot match a variadic overload with keywords to any implementation.
    def step(  # type: ignore[misc]
        self, function: Any, /, *arguments: Any, retry: Retry = _DEFAULT_RETRY, name: str | None = None
    ) -> Operation[Any]:
        """Call a function until it succeeds, and record its result. The result has the annotated return type.

        Each attempt gets a copy of the arguments as they are now.
        """
        if not callable(function):
            discard(function)
            raise TypeError("flow.step takes a function and its arguments, not the result of a call")
        if not isinstance(retry, Retry):
            raise TypeError(f"retry must be an isx.Retry, not {retry!r}")
        label = name or getattr(function, "__name__", "<lambda>")
        if label == "<lambda>":
            raise TypeError("this function has no name: pass name= to flow.step")
        copied = _arguments.Arguments(arguments, inspect.unwrap(self._workflow.function))

        def run(branch: Branch) -> Waiting[Any]:
            branch.raise_if_cancelled()
            kind = hints_of(function).get("return", Any)
            if self._execution.is_live:
                _check_type(kind, f"the result of step {label}")
            count = branch.steps[label] = branch.steps.get(label, 0) + 1
            key = hashlib.sha256(f"{self.id}/{branch.path}/{label}/{count}".encode()).hexdigest()[:32]
            parts: Object = {"function": function, "arguments": copied, "context": own_context(), "retry": retry}
            step = Step(branch.next_id(), "step", label, branch, None, {"kind": "begin"}, key=key, **parts)
            step.result_type = kind
            self._record(step)
            self._execution.runnable[step.id] = step

            def interrupt() -> None:
                step.is_cancelled = True
                if step.id not in self._execution.runnable:
                    self._execution.resolve(step, {"cancelled": True})

            outcome = yield from self._wait(step, interrupt)
            if outcome.get("cancelled"):
                branch.raise_if_cancelled()
                raise Cancelled("the step was cancelled")
            if "error" in outcome:
                raise StepFailed(label, outcome["error"], outcome.get("causes", ()))
            return self._typed(outcome.get("value"), kind, f"the result of step {label}")

        return Operation(self, f"step {label}", run)

    def sleep(self, duration: Duration | datetime) -> Operation[None]:
        """Wait for a duration, or until a time. No worker is needed meanwhile."""

        def run(branch: Branch) -> Waiting[None]:
            pending = self._begin(branch, "sleep", "", {}, limit=duration)
            if (yield from self._wait(pending, lambda: self._execution.resolve(pending, {"cancelled": True}))):
                branch.raise_if_cancelled()

        return Operation(self, "sleep", run)

    @overload
    def signal(self, name: str, *, timeout: Duration | datetime | None = None) -> Operation[Any]: ...
    @overload
    def signal(self, name: str, kind: type[T], *, timeout: Duration | datetime | None = None) -> Operation[T]: ...
    def signal(self, name: str, kind: Any = Any, *, timeout: Duration | datetime | None = None) -> Operation[Any]:
        """Take the oldest signal of this name, and return its value. The default type is the declared one."""
        _check_name(name, "a signal")
        if (declared := self._workflow.signals) is not None and name not in declared:
            raise Bug(f"the workflow has no signal {name}: it declares signals={list(declared)}")
        kind = self._workflow.signal_types.get(name, Any) if kind is Any else kind
        _check_type(kind, f"the signal {name}")

        def run(branch: Branch) -> Waiting[Any]:
            execution = self._execution
            pending, skipped = self._begin(branch, "wait", name, {}, limit=timeout), execution.signals.skipped[name]
            pending.result_type = kind
            outcome = execution.signals.take(pending)
            execution.report_skipped(name, skipped)
            if outcome is None:
                outcome = yield from self._wait(pending, lambda: execution.resolve(pending, {"cancelled": True}))
            if outcome.get("cancelled"):
                branch.raise_if_cancelled()
            if "value" not in outcome:
                misfit = f"; it ignored one that does not fit: {pending.misfit}" if pending.misfit else ""
                raise TimedOut(f"the signal {name} did not arrive in time{misfit}")
            for deeds in branch.races:
                deeds.put_back.append(partial(execution.receive_signal, name, outcome["json"], is_oldest=True))
            return outcome["value"]

        return Operation(self, f"signal {name}", run)

    @overload
    def call(self, service: HandlerCall[R], /, *, deadline: Limit = None) -> Operation[R]: ...
    @overload
    def call(self, service: Message, /, *, deadline: Limit = None) -> Operation[Any]: ...
    @overload
    def call(
        self, service: str, key: str, action: str, data: object = None, *, deadline: Limit = None
    ) -> Operation[Any]: ...
    def call(
        self, service: Message | str, key: str = "", action: str = "", data: Any = None, *, deadline: Limit = None
    ) -> Operation[Any]:
        """Send a message exactly once, and return its reply.

        Raises `CallFailed` if the entity refuses it, or has not handled it by the deadline. It then has had no effect.
        """
        message = _message(service, key, action, data)
        label = f"call {message.to} {message.action}"
        members = self._data(message.data, label)

        def run(branch: Branch) -> Waiting[Any]:
            execution = self._execution
            if deadline is not None and execution.is_live and not execution.can_withdraw:
                raise Bug(f"{label} has a deadline, which needs the cluster's upgrade to 0.4.0 to be finalized")
            pending = self._begin(branch, "call", message.action, members, str(message.to), deadline)
            branch.withdraw = partial(execution.withdraw, pending, "it has lost a race")
            outcome = yield from self._wait(pending, None)
            if "error" in outcome and pending.withdrawal and branch.scheduler.has_current_rules():
                branch.raise_if_cancelled()
            reply = _answer(pending, outcome)
            return self._typed(reply, getattr(message, "reply_type", Any), f"the reply of {message.to}")

        return Operation(self, label, run)

    @overload
    def send(self, service: Message, /) -> Operation[None]: ...
    @overload
    def send(self, service: str, key: str, action: str, data: object = None) -> Operation[None]: ...
    def send(self, service: Message | str, key: str = "", action: str = "", data: Any = None) -> Operation[None]:
        """Send a message exactly once, without waiting for it. If it is refused, it is parked at the run."""
        message = _message(service, key, action, data)
        label = f"send {message.to} {message.action}"
        members = self._data(message.data, label)

        def run(branch: Branch) -> Waiting[None]:
            self._begin(branch, "send", message.action, members, str(message.to))
            yield from ()

        return Operation(self, label, run)

    @overload
    def child(self, workflow: Workflow[Input, R], input: Input = ..., *, key: str | None = None) -> Operation[R]: ...
    @overload
    def child(self, workflow: str, input: object = None, *, key: str | None = None) -> Operation[Any]: ...
    def child(self, workflow: Workflow[Any, Any] | str, input: Any = None, *, key: str | None = None) -> Operation[Any]:
        """Start another run, and return its result. Raises `CallFailed` if it fails. A cancellation is passed on."""
        name, kind = (workflow, Any) if isinstance(workflow, str) else (workflow.name, workflow.result_type)
        taken = type_of_value(input) if isinstance(workflow, str) else workflow.input_type
        members = {"data": {"input": self._execution.recordable(input, taken, f"the input of child {name}")}}

        def run(branch: Branch) -> Waiting[Any]:
            start = self.key.encode()[:280].decode(errors="ignore")
            own = f"{start}.{self.id[:16]}.{branch.path}{branch.operations + 1}"
            pending = self._begin(branch, "child", "", members, f"{name}/{key or own}")

            def interrupt() -> None:
                reason = {"data": {"reason": branch.cancellation}}
                self._execution.record(Pending(f"{pending.id}.c", "send", "cancel", branch, pending.to, reason))

            if "error" in (outcome := (yield from self._wait(pending, interrupt))):
                branch.raise_if_cancelled()
            return self._typed(_answer(pending, outcome), kind, f"the result of {pending.to}")

        return Operation(self, f"child {name}", run)

    def reserve(self, holder: str, resource: str, amount: int, *, ttl: Duration = 600) -> Operation[Reservation]:
        """Set an amount of a pool aside. It is released at the run's end unless it is confirmed."""
        members = {"amount": _amount(amount), "ttlSeconds": -(-milliseconds(ttl, "ttl") // 1000)}
        return self._reservation("reserve", holder, resource, members, "tentative")

    def confirm(self, reservation: Reservation, amount: int | None = None) -> Operation[Reservation]:
        """Take the reserved amount, or a part of it. Raises `CallFailed` if the reservation has expired."""
        return self._decision("confirm", reservation, amount, "confirmed")

    def release(self, reservation: Reservation) -> Operation[Reservation]:
        """Give back a reservation that is not confirmed."""
        return self._decision("release", reservation, None, None)

    def refund(self, reservation: Reservation, amount: int | None = None) -> Operation[Reservation]:
        """Give back the confirmed amount, or a part of it."""
        return self._decision("refund", reservation, amount, "confirmed")

    def gather(self, *branches: Awaitable[T]) -> Operation[list[T]]:
        """Run operations or coroutines at once, and return their results in order. A failure cancels the others."""

        def run(parent: Branch) -> Waiting[list[T]]:
            group = yield from _run_all(parent, branches, is_race=False)
            return [group.results[index] for index in range(len(branches))]

        return Operation(self, "gather", run, *branches)

    def race(self, first: Awaitable[T], *others: Awaitable[T]) -> Operation[tuple[int, T]]:
        """Return the index and the result of the branch that ends first, once the others have been cancelled.

        A losing call is withdrawn. If it is too late for that, the call wins over a sleep or a signal.
        """

        def run(parent: Branch) -> Waiting[tuple[int, T]]:
            return (yield from _run_all(parent, (first, *others), is_race=True)).results.popitem()

        return Operation(self, "race", run, first, *others)

    def map(self, function: Callable[[Input], Awaitable[T]], items: Iterable[Input], *, limit: int = 32) -> Map[T]:
        """Run `function(item)` as a branch for each item, `limit` at a time. The results are in the items' order."""
        if not isinstance(limit, int) or not 1 <= limit <= _BRANCHES_MAX:
            raise ValueError(f"limit must be a whole number from 1 to {_BRANCHES_MAX}, not {limit!r}")
        if isinstance(items, set | frozenset):
            raise TypeError("a set has another order in each process: pass sorted(items)")
        return Map(self, function, items, limit)

    def shield(self, branch: Awaitable[T]) -> Operation[T]:
        """Run an operation or a coroutine to its end. A cancellation is raised by the next operation instead."""
        return Operation(self, "shield", lambda parent: shielded(parent, branch), branch)

    def compensate(self, undo: Awaitable[Any]) -> None:
        """Keep an operation or a coroutine, to run if the run fails or is cancelled. The last one runs first."""
        branch = self._branch()
        if not inspect.isawaitable(undo):
            raise TypeError("flow.compensate takes an operation that is not awaited, such as flow.step(undo, key)")
        self._compensations.append((branch.next_compensation_id(), undo, own_context()))
        self._mark_optional(undo)

    def continue_as_new(self, input: object = None) -> NoReturn:
        """Start the function again with this input and an empty journal. Signals that were not taken are kept."""
        branch = self._branch()
        if branch.is_compensation:
            raise TypeError("a compensation cannot call flow.continue_as_new")
        branch.raise_if_cancelled()
        if not branch.is_shielded_from_cancellation():
            self._execution.cancellation = None
        raise Restart(self._execution.recordable(input, self._workflow.input_type, "the new input"))

    def _branch(self) -> Branch:
        if self._execution.is_closed:
            raise GeneratorExit
        if (branch := self._execution.scheduler.current) is None or STEP.get(None) is not None:
            raise RuntimeError("the flow can be used only by the workflow's function, and not in a step or a task")
        return branch

    def _mark_optional(self, awaitable: Awaitable[Any]) -> None:
        if isinstance(awaitable, Operation | Map) and awaitable in self._unawaited:
            self._unawaited[awaitable] = ""
        for part in awaitable._parts if isinstance(awaitable, Operation) else passed_to(awaitable):
            self._mark_optional(part)

    def _check_all_awaited(self) -> None:
        if label := next(filter(None, self._unawaited.values()), None):
            raise RuntimeError(f"{label} was never awaited")

    def _begin(
        self, branch: Branch, kind: str, name: str, members: Object, to: str | None = None, limit: Limit = None
    ) -> Pending:
        branch.raise_if_cancelled()
        pending = Pending(branch.next_id(), kind, name, branch, to, members)
        if isinstance(limit, datetime):
            if limit.utcoffset() is None:
                raise ValueError(f"the time {limit} needs a time zone")
            until = self._execution.clock + max(1, milliseconds(limit - self.now(), "a wait"))
            pending.members = {**members, "until": until}
        elif limit is not None:
            pending.duration = max(1, milliseconds(limit, "a wait"))
        if to is not None:
            pending.arguments = _arguments.Arguments((members.get("data") or members.get("amount"),))
        self._record(pending)
        return pending

    def _record(self, pending: Pending) -> None:
        for deeds in pending.branch.races:
            deeds.has_acted |= pending.kind not in ("sleep", "wait")
        self._execution.record(pending)

    def _wait(self, pending: Pending, interrupt: Callable[[], None] | None) -> Waiting[Object]:
        self._execution.pending[pending.id], pending.branch.interrupt = pending, interrupt
        yield from pending.branch.suspend()
        return pending.outcome

    def _data(self, data: object, label: str) -> Object:
        """A copy, because the entry may be written after the function has changed the data."""
        return {"data": self._execution.recordable(data or {}, Any, f"the data of {label}")}

    def _typed(self, value: object, kind: Any, what: str) -> Any:
        try:
            return decode(value, kind, self._execution.decimals)
        except ValueError as error:
            raise Bug(f"{what} does not fit its type: {error}") from None

    def _decision(self, kind: str, held: Reservation, amount: int | None, wanted: str | None) -> Operation[Reservation]:
        members = {"reservation": held.reservation, "amount": None if amount is None else _amount(amount)}
        return self._reservation(kind, str(held.holder), "", members, wanted)

    def _reservation(
        self, kind: str, to: str, name: str, members: Object, wanted: str | None
    ) -> Operation[Reservation]:
        def run(branch: Branch) -> Waiting[Reservation]:
            pending = self._begin(branch, kind, name, members, to)
            known = convert(_answer(pending, (yield from self._wait(pending, None))), Reservation)
            if wanted and known.state != wanted:
                raise CallFailed(
                    to, f"the reservation is {known.state}" + (f": {known.reason}" if known.reason else "")
                )
            if kind == "refund" and known.refunded == pending.refunded_before:
                raise CallFailed(to, "the refund was declined, because the pool has been reset")
            return known

        return Operation(self, f"{kind} {to}", run)


def _run_all(parent: Branch, branches: tuple[Awaitable[Any], ...], is_race: bool) -> Waiting[Group]:
    if parent.cancellation is not None:
        for branch in branches:
            discard(branch)
        parent.raise_if_cancelled()
    if len(branches) > _BRANCHES_MAX:
        raise ValueError(f"at most {_BRANCHES_MAX} branches can run at once: use flow.map")
    group = Group(parent, is_race=is_race)
    for index, branch in enumerate(branches):
        group.spawn(index, branch)
    yield from group.join()
    return group


def shielded(
    parent: Branch, awaitable: Awaitable[T], compensation_id: str | None = None, context: Context | None = None
) -> Waiting[T]:
    group = Group(parent, id=compensation_id)
    branch = group.spawn(0, awaitable, context)
    branch.is_shielded = True
    branch.is_compensation |= compensation_id is not None
    try:
        yield from group.join()
    except Restart:
        parent.raise_if_cancelled()
        raise
    return cast(T, group.results[0])


def _message(service: Message | str, key: str, action: str, data: Any) -> Message:
    if isinstance(service, Message) and isinstance(service.to, str):
        return service
    if not all(isinstance(part, str) and part for part in (service, key, action)):
        raise TypeError("pass a service, a key, an action and optionally data; none of them may be empty")
    return Message(f"{service}/{key}", action, data)


def _answer(pending: Pending, outcome: Object) -> Any:
    if "error" in outcome:
        raise CallFailed(str(pending.to), outcome["error"])
    for deeds in pending.branch.races:
        deeds.has_effect = True
    return outcome["value"]


def _check_type(kind: Any, what: str) -> None:
    try:
        check_type(kind, what)
    except TypeError as error:
        raise Bug(str(error)) from None


def _amount(amount: int) -> int:
    if isinstance(amount, bool) or not isinstance(amount, int) or amount < 1:
        raise ValueError(f"an amount must be a whole number above 0, not {amount!r}")
    return amount


def _check_name(name: str, what: str) -> str:
    if not isinstance(name, str) or not re.fullmatch("[A-Za-z0-9_-]{1,64}", name):
        raise ValueError(f"the name of {what} has 1 to 64 letters, digits, _ and -, and is not {name!r}")
    return name
