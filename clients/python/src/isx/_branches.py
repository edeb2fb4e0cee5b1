"""Runs the coroutines of one workflow run in a fixed order. It has no clock and does no I/O.

A branch is a coroutine that waits for one thing at a time. Its operations are numbered below its own path, so their
ids do not depend on the order in which branches proceed.
"""

from __future__ import annotations

import asyncio
import contextlib
import decimal
import inspect
from collections import deque
from collections.abc import Awaitable, Callable, Generator
from contextvars import Context, copy_context
from dataclasses import dataclass, field
from typing import Any, NoReturn, TypeAlias, TypeVar, cast

from ._handling import Refuse
from ._outcomes import Bug, Cancelled, CancelledRefusal, TimedOut

T = TypeVar("T")
Waiting: TypeAlias = Generator[object, Any, T]

_SUSPEND = object()
_FOREIGN = (
    "a workflow can await only the operations of its flow: put I/O into flow.step, "
    "and use flow.sleep, flow.gather, flow.race and timeout= in place of asyncio's"
)


class _NoLoop:
    """Stands for the event loop while the function runs, so that asyncio cannot reach the worker's own tasks."""

    def __getattr__(self, _: str) -> NoReturn:
        raise Bug(_FOREIGN)


def own_context(parent: Context | None = None) -> Context:
    """A copy of the context variables. It also copies the context of `decimal`, which is changed in place."""
    context = copy_context() if parent is None else parent.copy()
    context.run(lambda: decimal.setcontext(decimal.getcontext().copy()))
    return context


@dataclass
class Deeds:
    """What one branch of a race has done, with its descendants."""

    has_acted: bool = False
    """It has begun an operation other than a wait."""
    has_effect: bool = False
    """A call, a child or a reservation has succeeded."""
    put_back: list[Callable[[], None]] = field(default_factory=list)
    """Returns the signals that it has taken."""


class Restart(BaseException):
    """Carries the input of `continue_as_new` out of the function."""


class Branch:
    def __init__(
        self, scheduler: Scheduler, path: str, awaitable: Awaitable[Any], parent: Branch | None, context: Context
    ) -> None:
        self.scheduler, self.path, self.parent, self.awaitable = scheduler, path, parent, awaitable
        self.context = context
        self.races: tuple[Deeds, ...] = parent.races if parent else ()
        """One item for each race around it. The innermost is last."""
        self.coroutine = self._run()
        self.children: dict[Branch, None] = {}
        self.operations = 0
        self.steps: dict[str, int] = {}
        """How many steps of each name it has begun."""
        self.compensations = 0
        self.is_shielded = False
        self.is_compensation: bool = parent is not None and parent.is_compensation
        self.cancellation: str | None = None
        """The reason of a cancellation that has not been raised in it yet."""
        self.was_cancelled = False
        self.interrupt: Callable[[], None] | None = None
        """Hurries what it waits for."""
        self.withdraw: Callable[[], None] | None = None
        """Takes back the call that it waits for."""
        self.has_seen_cancellation = False
        self.on_end: Callable[[], None] = lambda: None
        self.has_returned = False
        self.value: Any = None
        self.error: BaseException | None = None

    def next_id(self) -> str:
        self.operations += 1
        return f"{self.path}{self.operations}"

    def next_compensation_id(self) -> str:
        """It follows from where the compensation is registered, so its steps' keys do not depend on the later ones."""
        self.compensations += 1
        return f"c{self.path.replace('.', 'x')}{self.compensations}"

    def raise_if_cancelled(self) -> None:
        if (reason := self.cancellation) is not None:
            self.cancellation, self.has_seen_cancellation = None, True
            raise (Cancelled if self.scheduler.has_current_rules() else CancelledRefusal)(reason)

    def withdraw_calls(self) -> None:
        if self.withdraw:
            self.withdraw()
        for child in self.children:
            if not child.is_shielded:
                child.withdraw_calls()

    def is_shielded_from_cancellation(self) -> bool:
        """Whether a shield around this branch holds back a cancellation."""
        if self.parent is None:
            return False
        is_held_here = self.is_shielded and self.parent.cancellation is not None
        return is_held_here or self.parent.is_shielded_from_cancellation()

    def cancel(self, reason: str, ended: Branch | None = None) -> None:
        """`ended` is the branch whose end causes this. If both were cancelled, this one's cleanup continues."""
        if self.was_cancelled and ended and ended.was_cancelled:
            return
        self.was_cancelled = True
        if self.cancellation is None:
            self.cancellation = reason
        if interrupt := self.interrupt:
            self.interrupt = None
            interrupt()
        self.cancel_children(reason)

    def cancel_children(self, reason: str, ended: Branch | None = None) -> None:
        for child in [child for child in self.children if not child.is_shielded]:
            child.cancel(reason, ended)

    def suspend(self) -> Waiting[None]:
        yield _SUSPEND

    def resume(self) -> None:
        self.interrupt = self.withdraw = None
        self.scheduler.ready.append(self)

    def close(self) -> None:
        for child in self.children:
            child.close()
        # The function's own `finally` blocks run now, and may raise anything.
        with contextlib.suppress(Exception, Restart, Cancelled, Bug):
            self.context.run(self.coroutine.close)
            discard(self.awaitable)

    def _run(self) -> Waiting[Any]:
        if not hasattr(self.awaitable, "__await__"):
            raise TypeError(f"expected an operation of the flow or a coroutine, not {type(self.awaitable).__name__}")
        return (yield from self.awaitable.__await__())

    def _end_if_alone(self) -> None:
        """A branch ends after its children, so that nothing of it runs beside what follows."""
        if self.has_returned and not self.children:
            if self.parent:
                del self.parent.children[self]
            self.on_end()
            if self.parent:
                self.parent._end_if_alone()


def passed_to(awaitable: object) -> list[Awaitable[Any]]:
    """The awaitables among the arguments of a coroutine that has not begun."""
    if not inspect.iscoroutine(awaitable) or inspect.getcoroutinestate(awaitable) != inspect.CORO_CREATED:
        return []
    captured = awaitable.cr_code.co_freevars
    return [
        item
        for name, value in inspect.getcoroutinelocals(awaitable).items()
        if name not in captured
        for item in (value if isinstance(value, list | tuple) else [value])
        if inspect.isawaitable(item)
    ]


def discard(awaitable: object) -> None:
    """Drops a coroutine or an operation that will never be awaited, and those that were passed to it."""
    arguments = passed_to(awaitable)
    if close := getattr(awaitable, "close", None):
        close()
    for argument in arguments:
        discard(argument)


class Scheduler:
    def __init__(self, has_current_rules: Callable[[], bool]) -> None:
        self.has_current_rules = has_current_rules
        self.ready: deque[Branch] = deque()
        self.current: Branch | None = None

    def spawn(self, path: str, awaitable: Awaitable[Any], parent: Branch | None, context: Context | None) -> Branch:
        branch = Branch(self, path, awaitable, parent, own_context() if context is None else context)
        if parent:
            parent.children[branch] = None
        self.ready.append(branch)
        return branch

    def run(self) -> None:
        """Runs all branches until they wait. An exception other than `Refuse` is a bug, and stops them all."""
        loop = asyncio._get_running_loop()
        asyncio._set_running_loop(cast(Any, _NoLoop()))
        try:
            self._run()
        finally:
            asyncio._set_running_loop(loop)

    def _run(self) -> None:
        while self.ready:
            branch = self.current = self.ready.popleft()
            try:
                if branch.context.run(branch.coroutine.send, None) is _SUSPEND:
                    continue
                raise Bug(_FOREIGN)
            except StopIteration as stop:
                branch.value = stop.value
            except (Refuse, Cancelled, Restart) as error:
                branch.error = error
            finally:
                self.current = None
            branch.has_returned = True
            branch.cancel_children("its branch has ended", branch)
            branch._end_if_alone()


class Group:
    """The branches of one `gather`, `race`, `map` or `shield`. The first failure cancels the others."""

    def __init__(self, parent: Branch, *, is_race: bool = False, id: str | None = None) -> None:
        self.parent, self._id, self._is_race = parent, id or parent.next_id(), is_race
        self.running: dict[Branch, None] = {}
        self.results: dict[int, Any] = {}
        self.error: BaseException | None = None
        self.is_decided = False
        self._is_awaited = False
        self._idle_winner: Deeds | None = None
        """Those of the winner of a race, if it has only waited."""

    def spawn(self, index: int, awaitable: Awaitable[Any], context: Context | None = None) -> Branch:
        branch = self.parent.scheduler.spawn(f"{self._id}.{index}.", awaitable, self.parent, context)
        if self._is_race:
            branch.races += (Deeds(),)
        branch.on_end = lambda: self._ended(index, branch)
        self.running[branch] = None
        return branch

    def wait(self) -> Waiting[None]:
        """Waits until one more branch has ended."""
        self._is_awaited = True
        yield from self.parent.suspend()

    def join(self) -> Waiting[None]:
        while self.running:
            yield from self.wait()
        if self.error is not None:
            if isinstance(self.error, Cancelled):
                self.parent.cancellation, self.parent.has_seen_cancellation = None, True
            raise self.error

    def _ended(self, index: int, branch: Branch) -> None:
        del self.running[branch]
        branch.on_end = lambda: None
        if not self.is_decided:
            if branch.error is None:
                self.results[index] = branch.value
            if branch.error is not None or self._is_race:
                self._decide(branch)
        elif self._idle_winner and self._has_taken_effect(branch):
            for put_back in reversed(self._idle_winner.put_back):
                put_back()
            self.results, self.error, self._idle_winner = {index: branch.value}, None, None
        if self._is_awaited:
            self._is_awaited = False
            self.parent.resume()

    def _decide(self, first: Branch) -> None:
        self.error, self.is_decided = first.error, True
        if self._is_race and not first.races[-1].has_acted and isinstance(first.error, TimedOut | Cancelled | None):
            self._idle_winner = first.races[-1]
        for other in list(self.running):
            if self._is_race and not (other.was_cancelled and first.was_cancelled):
                other.withdraw_calls()
            other.cancel("another branch has ended first", first)

    def _has_taken_effect(self, loser: Branch) -> bool:
        """Whether its cancellation came too late. The race must then not report that it has only waited."""
        is_complete = loser.error is None and not loser.has_seen_cancellation
        return is_complete and loser.races[-1].has_effect and loser.scheduler.has_current_rules()
