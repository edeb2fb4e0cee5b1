"""Retained history: the entries of a timeline, and the spelling of a point in time."""

from datetime import UTC, datetime, timedelta
from typing import Any, Generic, Literal

from msgspec import Struct, convert, field

from ._handling import TimerTick
from ._http import Answer
from ._json import Object
from ._results import D


class Excerpt(Struct, frozen=True):
    """The start of a JSON text that was too long to retain. `bytes` is its full length."""

    text: str
    bytes: int


class SentMessage(Struct, frozen=True, rename="camel"):
    """The receiver's timeline has an entry with the same `message`."""

    to: str
    message: str
    action: str
    data: Any = None
    data_excerpt: Excerpt | None = None


class TimerChange(Struct, frozen=True):
    """`schedule` says when the timer fires, such as `after 5m`. It is None if the timer was cancelled."""

    name: str
    schedule: str | None


class FieldChange(Struct, frozen=True):
    """`kind` distinguishes a missing field from one that is null."""

    path: str
    kind: Literal["added", "removed", "changed"]
    old: Any = None
    new: Any = None


class TimelineEntry(Struct, Generic[D], frozen=True, kw_only=True, rename="camel"):
    id: str
    time: datetime
    kind: str
    """One of write, handler, message, timer and expiry."""
    action: str
    outcome: str
    """One of applied, refused, failed and parked. `error` has the reason."""
    version: int
    previous_version: int | None = None
    """None if the event made no version. Then `version` is the one that it found."""
    deleted: bool = False
    error: str | None = None
    user: str | None = None
    request: str | None = None
    sender: str | None = field(name="from", default=None)
    message: str | None = None
    timer: TimerTick | None = None
    queued_at: datetime | None = None
    failures: int = 0
    last_error: str | None = None
    trace_id: str | None = None
    sent: list[SentMessage] = field(default_factory=list)
    """The first 16 of `sent_total` messages."""
    sent_total: int = 0
    timers: list[TimerChange] = field(default_factory=list)
    expires: datetime | None = None
    data: Any = None
    data_excerpt: Excerpt | None = None
    reply: Any = None
    reply_excerpt: Excerpt | None = None
    old: D | None = None
    """Needs the option `documents`, like `document`."""
    document: D | None = None
    changes: list[FieldChange] | None = None
    """Needs the option `diff`."""


class TimelinePage(Struct, Generic[D], frozen=True, rename="camel"):
    """Only the last page has no `cursor`; any page may be empty. `version` is the entity's current one, or 0."""

    items: list[TimelineEntry[D]]
    version: int
    reaches_back_to: datetime
    cursor: str | None = field(name="continue")


def decode_timeline(answer: Answer) -> TimelinePage[Any]:
    for entry in convert(answer.body["items"], list[Object]):
        for change in entry.get("changes", ()):
            change["kind"] = "added" if "old" not in change else "changed" if "new" in change else "removed"
    return convert(answer.body, TimelinePage)


def time_text(time: datetime | timedelta | str) -> str:
    if isinstance(time, datetime):
        if time.utcoffset() is None:
            raise ValueError(f"the timestamp {time} needs a time zone")
        return time.astimezone(UTC).isoformat()
    if isinstance(time, timedelta):
        if time < timedelta(0):
            raise ValueError(f"an age must not be negative, but it is {time.total_seconds()} seconds")
        return f"{time // timedelta(milliseconds=1)}ms"
    if not isinstance(time, str):
        raise TypeError(f"time must be a datetime, a timedelta or a string such as '2h', not {time!r}")
    return time


def version_text(version: int) -> str:
    if isinstance(version, bool) or not isinstance(version, int) or version < 0:
        raise ValueError(f"version must be a whole number, not {version!r}")
    return f"{version:d}"
