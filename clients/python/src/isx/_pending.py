"""The operations that a workflow's function has begun."""

from __future__ import annotations

from collections.abc import Callable
from contextvars import Context
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import Any

from ._arguments import Arguments
from ._branches import Branch
from ._json import Object
from ._outcomes import Retry


@dataclass(eq=False)
class Pending:
    """An operation that its branch waits for."""

    id: str
    kind: str
    name: str
    branch: Branch
    to: str | None = None
    members: Object = field(default_factory=dict)
    """The further members of the entry that begins it."""
    arguments: Arguments | None = None
    duration: int | None = None
    """Its time limit, which counts from the moment at which it is recorded. Unit: ms."""
    until: int | None = None
    postponed: int | None = None
    """The part of the run's postponement that `until` includes. It is None if a restore does not move `until`."""
    outcome: Object = field(default_factory=dict)
    """The entry that has ended it. It is empty after a timeout."""
    withdrawal: str | None = None
    """Why the run no longer wants this call."""
    refunded_before: int = 0
    result_type: Any = Any
    misfit: str = ""
    """Why it has skipped a signal."""

    def __str__(self) -> str:
        return " ".join(filter(None, ["signal" if self.kind == "wait" else self.kind, self.to, self.name]))

    def describe(self) -> str:
        text = str(self)
        if self.until is not None:
            text += f" until {datetime.fromtimestamp(self.until // 1000, UTC):%Y-%m-%dT%H:%M:%SZ}"
        return text + (f" (ignored one that does not fit: {self.misfit})" if self.misfit else "")


@dataclass(eq=False, kw_only=True)
class Step(Pending):
    key: str
    function: Callable[..., Any]
    arguments: Arguments
    context: Context
    retry: Retry
    failures: int = 0
    error: str = ""
    is_cancelled: bool = False

    def describe(self) -> str:
        return super().describe() + (f" (attempt {self.failures} failed: {self.error[:200]})" if self.failures else "")
