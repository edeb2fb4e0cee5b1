"""Entities whose documents and messages are the application's own types."""

from __future__ import annotations

import contextlib
import inspect
import typing
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from types import NoneType
from typing import Any, Generic, TypeVar, cast, overload

from msgspec import structs

from ._codec import check_message, decode, encode
from ._commit import HandlerCall
from ._documents import Origins, changed
from ._handling import HandlerEntity, HandlerMessage, LeasedMessage, Refuse
from ._json import Object, dumps, exact_dumps, loads
from ._pools import check_concurrency
from ._results import D, R
from ._schemas import fields_of_type, is_object, merged
from ._types import check_type, hints_of

Data = TypeVar("Data")


@dataclass(frozen=True)
class TypedCall(HandlerCall[R]):
    reply_type: Any = Any


@dataclass(frozen=True)
class TypedHandler(Generic[Data, R]):
    """Call it with a key and data to make a message for `invoke`, `call` or `send`."""

    service: str
    name: str
    function: Callable[..., Any]
    """The declared function, for unit tests."""
    reply_type: Any
    data_type: Any = Any

    def __call__(self, key: str, data: Data | None = None) -> HandlerCall[R]:
        if not isinstance(key, str) or not key:
            raise TypeError(f"{self.service}.{self.name} takes an entity's key and the data, not {key!r}")
        check_message(data, self.data_type, f"the data of {self.service}.{self.name}")
        return TypedCall(f"{self.service}/{key}", self.name, cast(Any, data), self.reply_type)


class _HandlerDecorator(typing.Protocol[D]):
    @overload
    def __call__(
        self, function: Callable[[HandlerEntity[D], HandlerMessage[Data]], Awaitable[R]], /
    ) -> TypedHandler[Data, R]: ...
    @overload
    def __call__(self, function: Callable[[HandlerEntity[D], HandlerMessage[Data]], R], /) -> TypedHandler[Data, R]: ...


class EntityType(Generic[D]):
    """A service that `App.entity` has declared."""

    def __init__(self, model: type[D], name: str, extra: Object) -> None:
        self.model, self.name, self._extra = model, name, extra
        check_type(model, f"the entity {name}")
        if (fields := fields_of_type(model, model.__name__, with_defaults=True)) is None:
            raise TypeError(f"{model.__name__} must be a dataclass, or a pydantic model that allows no extra fields")
        self._fields = fields
        self._handlers: Object = {}
        self._functions: dict[str, Callable[[HandlerEntity[Any], HandlerMessage[Any]], Any]] = {}
        self._concurrency: dict[str, int | None] = {}

    def parse(self, document: object) -> D:
        """Convert a document that a client has read."""
        return cast(D, decode(document, self.model))

    @overload
    def handler(
        self, function: Callable[[HandlerEntity[D], HandlerMessage[Data]], Awaitable[R]], /
    ) -> TypedHandler[Data, R]: ...
    @overload
    def handler(self, function: Callable[[HandlerEntity[D], HandlerMessage[Data]], R], /) -> TypedHandler[Data, R]: ...
    @overload
    def handler(
        self, /, *, name: str | None = None, concurrency: int | None = None, **settings: Any
    ) -> _HandlerDecorator[D]: ...
    def handler(
        self, function: Any = None, /, *, name: str | None = None, concurrency: int | None = None, **settings: Any
    ) -> Any:
        """A decorator that declares `function(entity, message)`. `settings` are those of `[handler.NAME]`.

        `concurrency` is the number of entities for which one worker runs it at once. The default is the worker's.
        """
        check_concurrency(concurrency)

        def declare(function: Callable[..., Any]) -> TypedHandler[Any, Any]:
            action, parameters = name or function.__name__, list(inspect.signature(function).parameters)
            if len(parameters) != 2:
                raise TypeError(f"{self.name}.{action} must take an entity and a message")
            if action in self._handlers:
                raise ValueError(f"{self.name}.{action} already has a function")
            hints = hints_of(function, True)
            message, reply = hints.get(parameters[1], HandlerMessage), hints.get("return", Any)
            if (typing.get_origin(message) or message) not in (HandlerMessage, Any):
                raise TypeError(f"annotate the message of {self.name}.{action} as isx.HandlerMessage[YourData]")
            data = next(iter(typing.get_args(message)), Any)
            check_type(data, f"the data of {self.name}.{action}")
            check_type(reply, f"the reply of {self.name}.{action}")
            if not any(key.startswith("on_") for key in settings) and not is_object(data, f"{self.name}.{action}"):
                raise TypeError(f"the data of {self.name}.{action} must be a model, a dict or None, not {data}")
            table = {key.removesuffix("_"): value for key, value in settings.items()}
            if not any(key.startswith("on_") for key in table):
                for key, kind in ("params", data), ("reply", reply):
                    fields = fields_of_type(kind, f"{self.name}.{action}", with_defaults=False)
                    table = table if fields is None else merged({key: fields}, table)
            self._handlers[action] = dict(sorted(table.items(), key=lambda item: item[0] in ("params", "reply")))
            self._functions[action] = self._adapt(function, data, reply)
            self._concurrency[action] = concurrency
            return TypedHandler(self.name, action, function, reply, data)

        return declare if function is None else declare(function)

    def _schema(self) -> Object:
        return merged({"service": self.name, "fields": self._fields, "handler": self._handlers}, self._extra)

    def _adapt(
        self, function: Callable[..., Any], kind: Any, reply_type: Any
    ) -> Callable[[HandlerEntity[Any], Any], Any]:
        def parsed(message: LeasedMessage) -> LeasedMessage:
            try:
                structs.force_setattr(message, "data", None if kind is NoneType else decode(message.data, kind))
            except ValueError as error:
                raise Refuse(f"the data is invalid: {error}") from None
            return message

        def checked(reply: object) -> object:
            return reply if reply_type is Any else encode(reply, reply_type, "the reply")

        def run(raw: HandlerEntity[Any], message: LeasedMessage) -> Any:
            entity = _TypedEntity(raw, self.model)
            return entity._finish(checked(function(entity, parsed(message))))

        async def run_async(raw: HandlerEntity[Any], message: LeasedMessage) -> Any:
            entity = _TypedEntity(raw, self.model)
            return entity._finish(checked(await function(entity, parsed(message))))

        return run_async if inspect.iscoroutinefunction(function) else run


class _TypedEntity(HandlerEntity[Any]):
    """Its state is converted when it is first read, because a new entity may lack required fields."""

    def __init__(self, raw: HandlerEntity[Any], model: Any) -> None:
        self.service, self.key, self.exists, self.deleted, self.body = raw.service, raw.key, raw.exists, False, raw.body
        self._raw, self._model = raw, model
        self._read: tuple[object, Any] | None = None
        """The state as it was read, and its JSON at that time."""
        self._origins = Origins()

    def __getattr__(self, name: str) -> Any:
        if name != "state":
            raise AttributeError(name)
        try:
            self.state = decode(self._raw.state, self._model)
        except ValueError as error:
            advice = "" if self.exists else "; assign the state of a new entity before you read it"
            raise ValueError(f"{self.service}/{self.key} is no {self._model.__name__}: {error}{advice}") from None
        self._read = (self.state, _copy(self.state))
        self._origins.record(self.state, self._raw.state, self._read[1])
        return self.state

    def delete(self) -> None:
        # Reading the state later must not look like a change.
        with contextlib.suppress(ValueError):
            _ = self.state
        super().delete()

    def _finish(self, reply: object) -> object:
        self._check_delete()
        raw, state = self._raw, vars(self).get("state")
        raw.deleted = self.deleted
        if self.deleted or "state" not in vars(self):
            return reply
        after = _copy(state)
        # Python takes True and 1 as equal, so this compares the JSON.
        is_unchanged = self._read and self._read[0] is state and dumps(self._read[1]) == dumps(after)
        if is_unchanged:
            # Items that look equal to this model may have changed places.
            raw.state = self._origins.follow(state, raw.state, after)
            return reply
        if not isinstance(after, dict):
            raise TypeError(f"state must be a {self._model.__name__}, not {type(state).__name__}")
        after = encode(state, self._model, f"the new state of {self.service}/{self.key}")
        try:
            before = self._read[1] if self._read else _copy(decode(raw.state, self._model))
        except ValueError:
            before = None
        if before is not None and self.exists:
            after = self._origins.follow(state, changed(raw.state, before, after), after)
        raw.state = after
        return reply


def _copy(value: object) -> Any:
    return loads(exact_dumps(value).encode(), is_exact=True)
