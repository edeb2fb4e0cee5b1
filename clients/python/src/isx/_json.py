"""JSON that never rounds a number."""

import dataclasses
import json
import re
import secrets
import sys
from collections.abc import Iterable, Mapping
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from functools import cache
from typing import Any, TypeAlias
from uuid import UUID

import msgspec

from ._numbers import DecimalFloat, with_texts

Number: TypeAlias = int | float | Decimal
Object: TypeAlias = dict[str, Any]

# `json` cannot emit a Decimal as a number, so it passes through as a string with this unguessable prefix.
_MARK = secrets.token_hex(16)
_MARKED = re.compile(f'"{_MARK}([^"]*)"')
# The lowest limit that an interpreter can put on int(str).
_INT_DIGITS = 640


def dumps(value: object) -> str:
    """Encode JSON, including decimals, aware datetimes, dates, UUIDs, enums, dataclasses and pydantic models.

    NaN and infinity raise `ValueError`.
    """
    text = _ENCODER.encode(value)
    return _MARKED.sub(r"\1", text) if _MARK in text else text


def exact_dumps(value: object) -> str:
    """Like `dumps`, but a fraction that was read with `is_exact` keeps its text."""
    return dumps(with_texts(value))


def to_json(value: object, keeps_none: bool) -> str:
    """Like `exact_dumps`, for a receiver that has a type, and so can also read sets, bytes and durations."""
    return dumps(spelled(_plain(value, keeps_none)))


def loads(text: bytes, decimals: bool = False, *, is_exact: bool = False) -> Any:
    return _decoder(decimals, is_exact).decode(text.decode(errors="surrogatepass"))


@cache
def _decoder(decimals: bool, is_exact: bool) -> json.JSONDecoder:
    fraction = Decimal if decimals else exact_fraction if is_exact else _fraction
    return json.JSONDecoder(parse_float=fraction, parse_int=_integer)


def exact_fraction(text: str) -> float | Decimal:
    return DecimalFloat(text) if isinstance(number := _fraction(text), float) else number


def fields_of(value: object) -> Mapping[str, object] | None:
    """The members of a mapping or a model. A model's fields that are None are left out, as schemas refuse null."""
    if isinstance(value, Mapping):
        return value
    if isinstance(value, type):
        return None
    if dataclasses.is_dataclass(value):
        pairs = ((field.name, getattr(value, field.name)) for field in dataclasses.fields(value))
        return {name: spelled(member) for name, member in pairs if member is not None}
    if dump := getattr(value, "model_dump", None):
        # pydantic's JSON mode would turn a Decimal into a string, so it gets only the values that are unknown here.
        members = _fall_back(dump(by_alias=True, exclude_none=True))
        return members if isinstance(members, Mapping) else None
    return None


def spelled(value: object) -> object:
    """A model's member, with the types that only its annotation can bring back in the form that msgspec reads."""
    if isinstance(value, dict):
        return {_name(name): spelled(item) for name, item in value.items()}
    if isinstance(value, list | tuple):
        return [spelled(item) for item in value]
    if isinstance(value, set | frozenset):
        return in_order(map(spelled, value))
    return msgspec.to_builtins(value) if isinstance(value, bytes | time | timedelta) else with_texts(value)


def in_order(items: Iterable[object]) -> list[object]:
    """A set has another order in each process, and equal values must have equal JSON."""
    return sorted(items, key=dumps)


def _plain(value: object, keeps_none: bool) -> object:
    if value is None or isinstance(value, str | int | float):
        return value
    if isinstance(value, set | frozenset):
        return in_order(spelled(_plain(item, keeps_none)) for item in value)
    if isinstance(value, list | tuple):
        return [_plain(item, keeps_none) for item in value]
    if isinstance(value, Mapping):
        return {name: _plain(item, keeps_none) for name, item in value.items()}
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        pairs = ((field.name, getattr(value, field.name)) for field in dataclasses.fields(value))
        return {name: _plain(item, keeps_none) for name, item in pairs if keeps_none or item is not None}
    if dump := getattr(value, "model_dump", None):
        return _fall_back(dump(by_alias=True, exclude_none=not keeps_none))
    return value


def _name(name: object) -> object:
    return msgspec.to_builtins(name) if isinstance(name, Enum | UUID | date) else name


def _fall_back(value: object) -> object:
    if isinstance(value, set | frozenset):
        return in_order(map(_fall_back, value))
    if isinstance(value, dict):
        return {_pydantic_json(name): _fall_back(item) for name, item in value.items()}
    if isinstance(value, list | tuple):
        return [_fall_back(item) for item in value]
    return value if isinstance(value, str | int | float | Decimal | datetime | None) else _pydantic_json(value)


def _pydantic_json(value: object) -> Any:
    if hasattr(value, "get_secret_value"):
        raise TypeError(f"JSON cannot hold a {type(value).__name__}, because pydantic writes asterisks in its place")
    return sys.modules["pydantic_core"].to_jsonable_python(value)


def _encode(value: object) -> object:
    if isinstance(value, Decimal):
        if not value.is_finite():
            raise ValueError(f"JSON cannot hold {value}")
        return f"{_MARK}{value}"
    if isinstance(value, datetime):
        if value.utcoffset() is None:
            raise ValueError(f"the timestamp {value} needs a time zone")
        return value.isoformat()
    if isinstance(value, date | UUID):
        return str(value)
    if isinstance(value, Enum):
        return value.value
    if (fields := fields_of(value)) is not None:
        return dict(fields)
    raise TypeError(f"JSON cannot hold a value of type {type(value).__name__}")


_ENCODER = json.JSONEncoder(default=_encode, allow_nan=False, ensure_ascii=False, separators=(",", ":"))


def _fraction(text: str) -> float | Decimal:
    near = float(text)
    return near if repr(near) == text or Decimal(repr(near)) == Decimal(text) else Decimal(text)


def _integer(text: str) -> int | Decimal:
    return int(text) if len(text) <= _INT_DIGITS else Decimal(text)
