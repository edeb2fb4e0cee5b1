"""What a handler gets, and how its changes become a commit. It does no I/O."""

import secrets
from collections.abc import Mapping
from datetime import UTC, datetime
from typing import Any, Generic, Self, TypeVar, cast, overload

from msgspec import Struct, field

from ._commit import Effects, Message
from ._json import Object, dumps
from ._results import D

Data = TypeVar("Data")


class Refuse(Exception):
    """Raise it in a handler to consume the message without a change. The sender or caller gets the text."""


class TimerTick(Struct, frozen=True):
    name: str
    due: datetime


class HandlerMessage(Struct, Generic[Data], frozen=True, rename="camel"):
    """`message["name"]`, `"name" in message` and `message.get("name")` read `data`. The defaults are for unit tests."""

    data: Data
    id: str = field(default_factory=lambda: secrets.token_hex(16))
    """The same on every run, so it can be the idempotency key of an outside call."""
    handler: str = ""
    attempt: int = 1
    queued_at: datetime = field(default_factory=lambda: datetime.now(UTC))
    sender: str | None = field(name="from", default=None)
    """`SERVICE/KEY`, or None for a call or a timer."""
    timer: TimerTick | None = None
    traceparent: str | None = None

    def __getitem__(self, name: str) -> Any:
        return cast(Object, self.data)[name]

    def __contains__(self, name: object) -> bool:
        return name in cast(Object, self.data)

    def get(self, name: str, default: Any = None) -> Any:
        return cast(Object, self.data).get(name, default)

    @property
    def cancelled(self) -> bool:
        """The call was cancelled, its deadline or timeout has passed, or the lease is lost. The handler may stop."""
        return False


class LeasedMessage(HandlerMessage[Any], frozen=True, dict=True):
    """The flag is not a field, so that a message is encoded and compared without it."""

    @property
    def cancelled(self) -> bool:
        return "is_cancelled" in vars(self)

    def _cancel(self) -> None:
        vars(self)["is_cancelled"] = True


class HandlerEntity(Effects, Generic[D]):
    """Change or replace `state`. That and everything requested here is committed when the handler returns.

    If the entity does not exist, `state` starts with the schema's defaults, and any change or request creates it.
    """

    _last_state: tuple[object, str] | None = None

    def __init__(self, name: str, state: D | None = None) -> None:
        super().__init__()
        self.service, _, self.key = name.partition("/")
        self.exists = state is not None
        self.deleted = False
        self.state = self._given = cast(D, {} if state is None else state)

    @overload
    def send(self, service: Message, /) -> Self: ...
    @overload
    def send(self, service: str, key: str, action: str, data: Mapping[str, object] | None = None) -> Self: ...
    def send(
        self, service: Message | str, key: str = "", action: str = "", data: Mapping[str, object] | None = None
    ) -> Self:
        """Send a message exactly once. `action` is a handler, a call, put, merge or delete."""
        if not isinstance(service, Message) and not (key and isinstance(action, str) and action):
            raise TypeError("send takes a service, a key, an action and optionally data; none of them may be empty")
        message = service if isinstance(service, Message) else Message(f"{service}/{key}", action, data)
        return self._item("send", to=message.to, action=message.action, data=message.data)

    def delete(self) -> None:
        """Delete the entity and cancel its timers."""
        self.deleted, self._last_state = True, self._state_mark()

    def _state_mark(self) -> tuple[object, str]:
        return (state := vars(self).get("state")), repr(state)

    def _check_delete(self) -> None:
        before, after = self._last_state, self._state_mark()
        if self.deleted and before and (before[0] is not after[0] or before[1] != after[1]):
            raise ValueError("the handler changes the state after delete(), so that change would be lost")


def commit_of(
    entity: HandlerEntity[Any], before: Object | None, after: object, defaults: Object | None = None
) -> Object:
    """`before`, `after` and `defaults` are parsed JSON, which the handler cannot reach."""
    entity._check_delete()
    if entity.deleted:
        return entity.body | ({} if before is None else {"delete": True})
    if not isinstance(after, dict):
        raise TypeError(f"state must be a dict, not {type(after).__name__}")
    if before is None:
        is_created = dumps(after) != dumps(defaults or {}) or entity.body or entity.state is not entity._given
        return entity.body | {"put": after} if is_created else {}
    # A put would remove the time to live, and a merge patch cannot store null.
    patch = _merge_patch(before, after)
    inexact = [name for name in patch if name in after and _has_null(after[name])]
    ops = [{"op": "set", "path": f"[{dumps(name)}]", "value": after[name]} for name in inexact]
    change = {"patch": {name: value for name, value in patch.items() if name not in inexact}, "ops": ops}
    return entity.body | {member: value for member, value in change.items() if value}


def _merge_patch(before: Object, after: Object) -> Object:
    patch: Object = {name: None for name in before if name not in after}
    for name, value in after.items():
        if isinstance(value, dict) and isinstance(before.get(name), dict):
            if inner := _merge_patch(before[name], value):
                patch[name] = inner
        # Python takes True and 1 as equal.
        elif name not in before or dumps(value) != dumps(before[name]):
            patch[name] = value
    return patch


def _has_null(value: object) -> bool:
    return value is None or (isinstance(value, dict) and any(map(_has_null, value.values())))
