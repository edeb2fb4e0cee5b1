"""What calls return. msgspec checks each answer against these types."""

from datetime import datetime
from typing import Any, Generic, Literal, TypeVar

from msgspec import Struct, field

D = TypeVar("D")
R = TypeVar("R")


class Entity(Struct, Generic[D], frozen=True):
    key: str
    version: int
    document: D
    updated: datetime
    expires: datetime | None = None


class Page(Struct, Generic[D], frozen=True):
    """Pass `cursor` to the same query for the next page. Only the last page has none; any page may be short."""

    items: list[Entity[D]]
    cursor: str | None = field(name="continue")


class Delivery(Struct, frozen=True):
    """`state` is applied, rejected, cancelled, pending, or delivered (arrived, but the outcome is no longer known)."""

    to: str
    action: str
    state: str
    reason: str | None = None


class Reservation(Struct, frozen=True):
    """`state` is asked, tentative (granted), declined, confirming, confirmed, cancelling, cancelled or expired.

    In the answer to a write it is unknown if the reservation could not be read.
    """

    reservation: int
    state: str
    holder: str | None = None
    resource: str | None = None
    amount: int | None = None
    until: datetime | None = None
    reason: str | None = None
    confirmed: int | None = None
    refunded: int | None = None


class Reservations(Struct, frozen=True):
    """`forgotten` counts the finished reservations that are no longer listed."""

    items: list[Reservation]
    forgotten: int = 0


class Written(Struct, Generic[D], frozen=True, rename="camel"):
    """A committed write. `deliveries` needs the option `wait`, and `document` needs `Commit.returning`."""

    key: str
    version: int
    repeated: bool
    """An earlier attempt took effect, and this is its answer."""
    idempotency_key: str
    committed: datetime | None = None
    request_id: str | None = None
    messages: int = 0
    document: D | None = None
    deliveries: list[Delivery] = field(default_factory=list)
    reservations: list[Reservation] = field(default_factory=list)
    dry_run: bool = False
    would_send: list[dict[str, str]] = field(default_factory=list)


class CallState(Struct, frozen=True):
    """The cluster's answer about a call."""

    request: str
    state: Literal["replied", "queued"]
    reply: Any = None
    cause: str | None = None
    """Why it is still queued, if the cluster has said so."""
    parked: bool = False


class Timer(Struct, frozen=True, rename="camel"):
    """It has one of `after_seconds`, `at` and `cron`. `declared` means that the schema has set it."""

    name: str
    action: str
    data: dict[str, Any]
    next: datetime | None
    declared: bool
    after_seconds: float | None = None
    at: datetime | None = None
    cron: str | None = None
    zone: str | None = None
    missed: str | None = None


class Pool(Struct, frozen=True):
    """`total` and `available` are None while the document lacks the field."""

    total: int | None
    reserved: int
    confirmed: int
    available: int | None
    open: int


class LedgerItem(Struct, frozen=True):
    """An open reservation, as its holder stores it."""

    requester: str
    reservation: int
    resource: str
    amount: int
    since: datetime
    until: datetime


class Details(Entity[D], frozen=True, kw_only=True, rename="camel"):
    """While `rebuilding` is true, the aggregates may be incomplete."""

    aggregates: dict[str, int]
    pools: dict[str, Pool]
    schema_version: int | None = None
    rebuilding: bool = False


class Child(Struct, frozen=True):
    """While `rebuilding` is true, the list of children may be incomplete."""

    service: str
    key: str
    attached: bool
    rebuilding: bool = False


class Change(Struct, Generic[D], frozen=True, rename="camel"):
    key: str
    version: int
    deleted: bool
    updated: datetime
    after_gap: bool = False
    """Earlier changes of this entity may be missing."""
    cause: str | None = None
    document: D | None = None
    cursor: str | None = None
    """Store it after you have handled this change. A watch that starts there misses no later change."""


class VersionChange(Change[D], frozen=True, rename="camel"):
    """Every change but a delete has its `document`."""

    previous_version: int | None = None
    """None if the replaced version is not retained, and `old` is therefore unknown."""
    old: D | None = None
    """With a `previous_version`, None means that the entity did not exist."""
    user: str | None = None
