"""Converts between JSON and the application's types: dataclasses, pydantic models, and containers of them."""

import dataclasses
import inspect
import typing
import weakref
from collections.abc import Callable, Mapping
from decimal import Decimal
from typing import Any

import msgspec

from ._json import _fall_back, dumps, in_order, spelled

_hints: weakref.WeakKeyDictionary[object, dict[str, Any]] = weakref.WeakKeyDictionary()


def to_json(value: object) -> str:
    """Like `dumps`, but it keeps a model's fields that are None, so the value comes back as it was."""
    refuse_secrets(value)
    return dumps(spelled(_plain(value)))


def from_json(value: object, kind: Any) -> Any:
    """Raises `ValueError` if the value does not fit the type."""
    if kind is Any:
        return value
    try:
        return msgspec.convert(value, kind, dec_hook=_to_model, str_keys=True)
    except (msgspec.ValidationError, TypeError, NotImplementedError) as error:
        raise ValueError(str(error)) from None


def typed(value: object, kind: Any, what: str) -> Any:
    try:
        return from_json(value, kind)
    except ValueError as error:
        raise ValueError(f"{what} does not fit its type: {error}") from None


def refuse_secrets(value: object) -> None:
    """pydantic would write asterisks in their place."""
    if hasattr(value, "get_secret_value"):
        raise TypeError(f"JSON cannot hold a {type(value).__name__}")
    if isinstance(value, str | int | float | type | None):
        return
    if dump := getattr(value, "model_dump", None):
        value = [dump()]
    elif dataclasses.is_dataclass(value):
        value = [getattr(value, field.name) for field in dataclasses.fields(value)]
    elif isinstance(value, Mapping):
        value = list(value.values())
    if isinstance(value, list | tuple | set | frozenset):
        for item in value:
            refuse_secrets(item)


def hints_of(function: Callable[..., Any], is_strict: bool = False) -> dict[str, Any]:
    """The function's annotations. One that cannot be evaluated counts as missing, unless `is_strict` is set."""
    function = inspect.unwrap(getattr(function, "__func__", function))
    if not inspect.isfunction(function):
        return {}
    if is_strict or (hints := _hints.get(function)) is None:
        hints = {}
        for name, annotation in function.__annotations__.items():
            holder = type("Holder", (), {"__annotations__": {name: annotation}})
            try:
                hints |= typing.get_type_hints(holder, function.__globals__, {}, include_extras=True)
            except (NameError, TypeError, AttributeError) as error:
                if is_strict:
                    text = f"cannot evaluate the annotation {annotation!r} of {function.__name__}: {error}"
                    raise TypeError(
                        f"{text}; define the type at the top level of the module, before the function"
                    ) from None
        _hints[function] = hints
    return hints


def _has_decimal(value: object) -> bool:
    if isinstance(value, dict | list):
        return any(map(_has_decimal, value.values() if isinstance(value, dict) else value))
    return isinstance(value, Decimal)


def _to_model(kind: Any, value: object) -> object:
    if hasattr(kind, "model_validate_json"):
        # pydantic reads each fraction in JSON as a float, which would round this one.
        if _has_decimal(value):
            return kind.model_validate(value, strict=False)
        return kind.model_validate_json(dumps(value))
    if isinstance(value, kind):
        return value
    raise NotImplementedError(f"JSON cannot become a value of type {kind.__name__}")


def _plain(value: object) -> object:
    if value is None or isinstance(value, str | int | float):
        return value
    if isinstance(value, set | frozenset):
        return in_order(spelled(_plain(item)) for item in value)
    if isinstance(value, list | tuple):
        return [_plain(item) for item in value]
    if isinstance(value, Mapping):
        return {name: _plain(item) for name, item in value.items()}
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        return {field.name: _plain(getattr(value, field.name)) for field in dataclasses.fields(value)}
    if dump := getattr(value, "model_dump", None):
        return _fall_back(dump(by_alias=True))
    return value
