"""What the operations of a workflow raise and take."""

import math
from contextvars import ContextVar
from dataclasses import dataclass
from datetime import timedelta
from typing import TypeAlias

from ._handling import Refuse

Duration: TypeAlias = float | timedelta


class StepFailed(Refuse):
    """A step has used up its attempts, or raised `Refuse`."""

    def __init__(self, step: str, reason: str) -> None:
        super().__init__(step, reason)
        self.step, self.reason = step, reason

    def __str__(self) -> str:
        return f"step {self.step} failed: {self.reason}"


class CallFailed(Refuse):
    """An entity refused a call, a child run failed or was cancelled, or a holder declined a reservation."""

    def __init__(self, entity: str, reason: str) -> None:
        super().__init__(entity, reason)
        self.entity, self.reason = entity, reason

    def __str__(self) -> str:
        return f"{self.entity}: {self.reason}"


class TimedOut(Refuse):
    """A signal did not arrive in time."""


class Cancelled(Refuse):
    """The run was cancelled, or another branch of `gather`, `race` or `map` has ended this one."""


def milliseconds(duration: Duration, what: str) -> int:
    seconds = duration.total_seconds() if isinstance(duration, timedelta) else duration
    if isinstance(seconds, bool) or not isinstance(seconds, int | float) or not abs(seconds) < 1e10:
        raise ValueError(f"{what} must be a timedelta or a number of seconds, of at most 300 years, not {duration!r}")
    return math.ceil(seconds * 1000)


@dataclass(frozen=True, kw_only=True)
class Retry:
    """How a step is retried. The wait doubles after each failure. Durations are seconds or timedeltas."""

    attempts: int = 20
    backoff: Duration = 0.1
    max_backoff: Duration = 60
    timeout: Duration = 600
    """An attempt fails after this time."""
    park: bool = False
    """After the last attempt, park the run instead of raising `StepFailed`."""

    def __post_init__(self) -> None:
        if not isinstance(self.attempts, int) or self.attempts < 1:
            raise ValueError(f"attempts must be a whole number above 0, not {self.attempts!r}")
        for name in "backoff", "max_backoff", "timeout":
            if milliseconds(getattr(self, name), name) < (name == "timeout"):
                raise ValueError(f"{name} is too short: {getattr(self, name)!r}")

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
