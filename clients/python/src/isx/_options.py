"""Keyword arguments that the sync and async clients share."""

from collections.abc import Callable, Mapping, Sequence
from datetime import timedelta
from os import PathLike
from typing import Literal, TypedDict

from ._commit import Condition
from ._errors import IsxError


class ClientOptions(TypedDict, total=False):
    context: str
    """An isxctl context. Without addresses, the default is $ISX_CONTEXT or the current context."""
    ca: str | PathLike[str]
    certificate: str | PathLike[str]
    key: str | PathLike[str]
    token: str | Callable[[], str]
    """A function is called before each attempt, and must not block."""
    server_name: str
    """The name in the server's certificate. Default: isx.internal with `ca`, otherwise the address's host."""
    timeout: float
    """Seconds for all attempts of a call. Default: 10."""
    discover: bool
    """False restricts the client to the given addresses."""
    decimals: bool
    """Read every fraction as a Decimal. By default only those that a float would round are."""


class RequestOptions(TypedDict, total=False):
    idempotency_key: str | None
    """For a day, the same write under the same key takes effect once. Default: a random key."""
    wait: int | None
    """Wait up to this many seconds (1 to 60) for the outcome of messages and reservations."""
    dry_run: bool
    traceparent: str | None
    """A W3C trace context. A malformed one is dropped."""


class SubmitOptions(TypedDict, total=False):
    idempotency_key: str | None
    """For a day, the same call under the same key is queued once. Default: a random key."""
    deadline: float | timedelta | None
    """The cluster refuses the call if it has no outcome after this many seconds."""
    traceparent: str | None
    """A W3C trace context. A malformed one is dropped."""


class WriteOptions(RequestOptions, total=False):
    if_version: int | None


class PutOptions(WriteOptions, total=False):
    if_absent: bool
    ttl_seconds: int | None


class Selection(TypedDict, total=False):
    where: Mapping[str, object] | Sequence[Condition]
    """As in `Query`, but no field needs an index."""
    prefix: str


class JobOptions(Selection, total=False):
    all: bool
    """Selects every entity of the service. A job needs this, `where` or `prefix`."""
    rate: int
    """Entities per second. Default: 10,000."""
    idempotency_key: str | None
    """The same job under the same key starts once. Default: a random key."""


class Query(TypedDict, total=False):
    where: Mapping[str, object] | Sequence[Condition]
    """`{"status": "active"}` for equality, or `[("spend", ">=", 5)]`."""
    sort: str | Sequence[str]
    """Field names. A leading `-` sorts in descending order."""
    prefix: str
    from_key: str
    to_key: str
    fields: Sequence[str]
    index_only: bool
    """Answer from the fields that an index includes. They may lag, and the documents have no other fields."""
    limit: int | None
    cursor: str | None


class WatchOptions(TypedDict, total=False):
    key: str
    prefix: str
    begin: Literal["now", "start"]
    cursor: str | None
    latest: bool
    """Skip superseded changes, so that every change but a delete has its document."""
    on_stall: Callable[[IsxError], None]
    """Called before each reconnection. It must not block. If it raises an error, the watch ends."""
    idle_timeout: float
    """Seconds of silence after which a node counts as broken. Default: 25."""


class VersionWatchOptions(TypedDict, total=False):
    """As in `WatchOptions`."""

    key: str
    prefix: str
    begin: Literal["now", "start"]
    cursor: str | None
    on_stall: Callable[[IsxError], None]
    idle_timeout: float


class TimelineQuery(TypedDict, total=False):
    documents: bool
    """Add `old` and `document` to each entry that made a version."""
    diff: bool
    """Add the `changes` between these documents."""
    limit: int | None
    cursor: str | None
    """The cursor of a page, or the id of an entry. Only older entries follow."""


def check_names(options: Mapping[str, object], kind: type) -> None:
    """Python does not check unpacked keywords, and a misspelt condition must not be ignored."""
    for name in options:
        if name not in kind.__annotations__:
            raise TypeError(f"unknown option {name!r}; the options are {', '.join(kind.__annotations__)}")
