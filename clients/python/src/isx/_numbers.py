"""The fractions that handlers and workflows get: floats that add like the decimal numbers they were written as."""

from __future__ import annotations

import math
import operator
from collections.abc import Callable
from decimal import Context, Decimal
from typing import Any

_CONTEXT = Context(prec=100)
_TEXT_MAX = 40


def _is_finite(value: object) -> bool:
    return isinstance(value, int) or (isinstance(value, float) and math.isfinite(value))


def _exactly(of_decimals: Callable[[Decimal, Decimal], Decimal], of_floats: Callable[[Any, Any], Any]) -> Any:
    def apply(left: Any, right: Any) -> Any:
        if isinstance(left, Decimal) or isinstance(right, Decimal):
            return of_floats(_decimal(left), _decimal(right))
        if not (_is_finite(left) and _is_finite(right)):
            return of_floats(*(float(side) if isinstance(side, DecimalFloat) else side for side in (left, right)))
        near = float(result := of_decimals(_decimal(left), _decimal(right)))
        is_exact = Decimal(repr(near)) == result and len(str(result)) <= _TEXT_MAX
        return DecimalFloat(str(result) if is_exact else repr(near)) if math.isfinite(near) else near

    return apply, lambda right, left: apply(left, right)


class DecimalFloat(float):
    """A JSON fraction with its text. `0.1 + 0.2` is `0.3`, and a result is rounded only if no float can hold it."""

    __slots__ = ("text",)

    def __init__(self, text: str) -> None:
        self.text = text

    def __reduce__(self) -> tuple[Any, ...]:
        return DecimalFloat, (self.text,)

    def __neg__(self) -> Any:
        return 0 - self

    def __abs__(self) -> Any:
        return self if self >= 0 else -self

    __add__, __radd__ = _exactly(_CONTEXT.add, operator.add)
    __sub__, __rsub__ = _exactly(_CONTEXT.subtract, operator.sub)
    __mul__, __rmul__ = _exactly(_CONTEXT.multiply, operator.mul)


def _decimal(number: Any) -> Decimal:
    if isinstance(number, float):
        return Decimal(number.text if isinstance(number, DecimalFloat) else float.__repr__(number))
    return Decimal(number)


def with_texts(value: Any) -> Any:
    """Puts a `Decimal` in the place of each fraction whose text a float would change, such as 19.90."""
    if isinstance(value, dict):
        return {name: with_texts(item) for name, item in value.items()}
    if isinstance(value, list):
        return [with_texts(item) for item in value]
    return Decimal(value.text) if isinstance(value, DecimalFloat) and value.text != repr(value) else value
