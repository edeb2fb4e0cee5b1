"""What the operations of a workflow raise and take."""

import contextlib
import itertools
import math
import sys
from collections.abc import Sequence
from contextvars import ContextVar
from dataclasses import dataclass
from datetime import timedelta
from typing import Any, TypeAlias, cast

from ._handling import Refuse
from ._json import Object

Duration: TypeAlias = float | timedelta

_CAUSES_MAX = 5
_ATTEMPTS = 20


class Bug(BaseException):
    """A mistake in a workflow's code. It parks the run, so `except Exception` must not catch it."""


class StepFailed(Refuse):
    """A step has used up its `attempts`, or raised `Refuse`.

    `type` names the class of the step's error. `__cause__` is an instance of that class, with its text and its causes.
    """

    def __init__(self, step: str, reason: str, causes: Sequence[Object] = ()) -> None:
        super().__init__(step, reason)
        self.step, self.reason = step, reason
        errors = [_rebuilt(cause["type"], cause["message"]) for cause in causes]
        for outer, inner in itertools.pairwise([self, *errors]):
            outer.__cause__ = inner
        self.type = type(errors[0]).__name__ if errors else None
        is_named = self.type in (None, "Refuse", "Error") or reason.startswith(f"{self.type}:")
        texts = [f"; caused by {type(error).__name__}: {error}" for error in errors[1:]]
        self._details = ("" if is_named else f" ({self.type})") + "".join(text for text in texts if text not in reason)

    def __str__(self) -> str:
        return f"step {self.step} failed: {self.reason}{self._details}"


def causes_of(error: BaseException | None) -> list[Object]:
    """An error and its causes, as the journal has them."""
    causes: list[Object] = []
    while error is not None and len(causes) < _CAUSES_MAX:
        causes.append(
            {"type": f"{type(error).__module__}:{type(error).__qualname__}", "message": shortened(str(error))}
        )
        error = error.__cause__ or (None if error.__suppress_context__ else error.__context__)
    return causes


def shortened(text: str) -> str:
    return text[:1000].encode(errors="replace").decode()


def _rebuilt(name: str, message: str) -> BaseException:
    """Runs no constructor, and imports nothing: a class that the workflow can name is loaded already."""
    module, _, path = name.rpartition(":")
    found: Any = sys.modules.get(module)
    for part in path.split("."):
        found = getattr(found, part, None)
    members = {"__str__": lambda _: message, "__init__": Exception.__init__}
    with contextlib.suppress(Exception):
        if issubclass(found, Exception):
            return cast(Exception, type(found.__name__, (found,), members)(message))
    return cast(Exception, type(path.rpartition(".")[2], (Exception,), members)(message))


class CallFailed(Refuse):
    """An entity refused a call, a child run failed or was cancelled, or a holder declined a reservation."""

    def __init__(self, entity: str, reason: str) -> None:
        super().__init__(entity, reason)
        self.entity, self.reason = entity, reason

    def __str__(self) -> str:
        return f"{self.entity}: {self.reason}"


class TimedOut(Refuse):
    """A signal did not arrive in time."""


class Cancelled(BaseException):
    """The run was cancelled, or another branch of `gather`, `race` or `map` has ended this one.

    Like the cancellation of asyncio, it passes `except Exception`.
    """


class CancelledRefusal(Cancelled, Refuse):
    """A cancellation that a worker of 0.3.0 has raised. Its journal may show that the function has swallowed it."""


def milliseconds(duration: Duration, what: str) -> int:
    seconds = duration.total_seconds() if isinstance(duration, timedelta) else duration
    if isinstance(seconds, bool) or not isinstance(seconds, int | float) or not abs(seconds) < 1e10:
        raise ValueError(f"{what} must be a timedelta or a number of seconds, of at most 300 years, not {duration!r}")
    return math.ceil(seconds * 1000)


@dataclass(frozen=True, kw_only=True)
class Retry:
    """How a step is retried. The wait doubles after each failure. Durations are seconds or timedeltas."""

    attempts: int | None = None
    """The step fails after so many attempts. By default it never fails: 20 attempts park the run."""
    backoff: Duration = 0.1
    max_backoff: Duration = 60
    timeout: Duration = 600
    """An attempt fails after this time."""
    park: bool = False
    """After the last attempt, park the run instead of raising `StepFailed`."""

    def __post_init__(self) -> None:
        if self.attempts is not None and (not isinstance(self.attempts, int) or self.attempts < 1):
            raise ValueError(f"attempts must be a whole number above 0, not {self.attempts!r}")
        for name in "backoff", "max_backoff", "timeout":
            if milliseconds(getattr(self, name), name) < (name == "timeout"):
                raise ValueError(f"{name} is too short: {getattr(self, name)!r}")

    @property
    def _limit(self) -> int:
        return self.attempts or _ATTEMPTS

    def _wait_after(self, failures: int) -> int:
        first = milliseconds(self.backoff, "backoff")
        return min(first << min(failures - 1, 40), max(first, milliseconds(self.max_backoff, "max_backoff")))


@dataclass
class StepContext:
    """The attempt of a step that is running."""

    key: str
    """The same in every attempt, also after a restore. Pass it to other systems as the idempotency key."""
    name: str
    attempt: int
    """The number of recorded failures plus one."""
    traceparent: str | None = None
    cancelled: bool = False
    """The run was cancelled, the attempt has timed out, or another worker has taken over. The step may stop."""


STEP: ContextVar[StepContext] = ContextVar("isx.step")


def current_step() -> StepContext:
    """The step that is calling. Raises `RuntimeError` elsewhere."""
    if (step := STEP.get(None)) is None:
        raise RuntimeError("current_step() works only in a function that flow.step runs")
    return step
