"""JSON that never rounds a number."""

import json
import re
import secrets
from collections.abc import Mapping
from datetime import datetime
from decimal import Decimal
from typing import Any, TypeAlias

Number: TypeAlias = int | float | Decimal
Object: TypeAlias = dict[str, Any]

# `json` cannot emit a Decimal as a number, so it passes through as a string with this unguessable prefix.
_MARK = secrets.token_hex(16)
_MARKED = re.compile(f'"{_MARK}([^"]*)"')
# The lowest limit that an interpreter can put on int(str).
_INT_DIGITS = 640


def dumps(value: object) -> str:
    """Encode JSON, including `Decimal` and aware `datetime` values. NaN and infinity raise `ValueError`."""
    text = json.dumps(value, default=_encode, allow_nan=False, ensure_ascii=False, separators=(",", ":"))
    return _MARKED.sub(r"\1", text)


def loads(text: bytes, decimals: bool = False) -> Any:
    return json.loads(text, parse_float=Decimal if decimals else _fraction, parse_int=_integer)


def _encode(value: object) -> object:
    if isinstance(value, Decimal):
        if not value.is_finite():
            raise ValueError(f"JSON cannot hold {value}")
        return f"{_MARK}{value}"
    if isinstance(value, datetime):
        if value.utcoffset() is None:
            raise ValueError(f"the timestamp {value} needs a time zone")
        return value.isoformat()
    if isinstance(value, Mapping):
        return dict(value)
    raise TypeError(f"JSON cannot hold a value of type {type(value).__name__}")


def _fraction(text: str) -> float | Decimal:
    near = float(text)
    return near if repr(near) == text or Decimal(repr(near)) == Decimal(text) else Decimal(text)


def _integer(text: str) -> int | Decimal:
    return int(text) if len(text) <= _INT_DIGITS else Decimal(text)
