"""Runs the coroutines of one workflow run in a fixed order. It has no clock and does no I/O.

A branch is a coroutine that waits for one thing at a time. Its operations are numbered below its own path, so their
ids do not depend on the order in which branches proceed.
"""

from __future__ import annotations

import contextlib
import inspect
from collections import deque
from collections.abc import Awaitable, Callable, Generator
from typing import Any, TypeAlias, TypeVar

from ._handling import Refuse
from ._outcomes import Cancelled

T = TypeVar("T")
Waiting: TypeAlias = Generator[object, Any, T]

_SUSPEND = object()


class Restart(BaseException):
    """Carries the input of `continue_as_new` out of the function."""


class Branch:
    def __init__(self, scheduler: Scheduler, path: str, awaitable: Awaitable[Any], parent: Branch | None) -> None:
        self.scheduler, self.path, self.parent, self.awaitable = scheduler, path, parent, awaitable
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
            self.cancellation = None
            raise Cancelled(reason)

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
        self.interrupt = None
        self.scheduler.ready.append(self)

    def close(self) -> None:
        for child in self.children:
            child.close()
        # The function's own `finally` blocks run now, and may raise anything.
        with contextlib.suppress(Exception, Restart):
            self.coroutine.close()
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
    def __init__(self) -> None:
        self.ready: deque[Branch] = deque()
        self.current: Branch | None = None

    def spawn(self, path: str, awaitable: Awaitable[Any], parent: Branch | None) -> Branch:
        branch = Branch(self, path, awaitable, parent)
        if parent:
            parent.children[branch] = None
        self.ready.append(branch)
        return branch

    def run(self) -> None:
        """Runs all branches until they wait. An exception other than `Refuse` is a bug, and stops them all."""
        while self.ready:
            branch = self.current = self.ready.popleft()
            try:
                if branch.coroutine.send(None) is _SUSPEND:
                    continue
                raise TypeError(
                    "a workflow can await only the operations of its flow: put I/O into flow.step, "
                    "and use flow.sleep and flow.gather in place of asyncio's"
                )
            except StopIteration as stop:
                branch.value = stop.value
            except (Refuse, Restart) as error:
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

    def spawn(self, index: int, awaitable: Awaitable[Any]) -> Branch:
        branch = self.parent.scheduler.spawn(f"{self._id}.{index}.", awaitable, self.parent)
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
                self.parent.cancellation = None
            raise self.error

    def _ended(self, index: int, branch: Branch) -> None:
        del self.running[branch]
        branch.on_end = lambda: None
        if not self.is_decided:
            if branch.error is None:
                self.results[index] = branch.value
            if branch.error is not None or self._is_race:
                self.error, self.is_decided = branch.error, True
                for other in list(self.running):
                    other.cancel("another branch has ended first", branch)
        if self._is_awaited:
            self._is_awaited = False
            self.parent.resume()
