"""Converts between JSON and the application's types. A value arrives as it was sent, or is refused."""

import contextlib
import dataclasses
import functools
import reprlib
from collections.abc import Callable, Mapping
from decimal import Decimal
from typing import Annotated, Any, get_args, get_origin

import msgspec

from ._errors import InvalidDocument
from ._json import dumps, exact_dumps, exact_fraction, loads, to_json
from ._numbers import with_texts
from ._types import bare, is_native, is_pydantic, is_record, is_union, members_of

_UNENCODABLE = (TypeError, ValueError, RecursionError)


class InvalidValue(InvalidDocument, ValueError, TypeError):
    """JSON cannot hold the value, it does not fit its type, or it would arrive changed."""


def encode(value: object, kind: Any, what: str, *, keeps_none: bool = False) -> Any:
    """The value's JSON, from which `decode` makes the same value again. Raises `InvalidValue` if it would not.

    Without `keeps_none`, a model's fields that are None are left out if they come back, because schemas refuse null.
    """
    try:
        tree = loads(to_json(value, keeps_none).encode(), is_exact=True)
    except _UNENCODABLE as error:
        raise InvalidValue(f"{what} cannot be written as JSON: {error}") from None
    try:
        if kind is not Any:
            _compare(value, typed(tree, kind, what), what)
    except InvalidValue:
        if keeps_none:
            raise
        return encode(value, kind, what, keeps_none=True)
    return tree


def check_message(data: object, kind: Any, what: str) -> None:
    """Refuses data that would arrive changed. Data that does not fit the type is left for its receiver to refuse."""
    if kind is not Any and _fields(data) is not None:
        with contextlib.suppress(msgspec.ValidationError):
            _compare(data, _reader(kind, False)(loads(exact_dumps(data).encode(), is_exact=True)), what)


def decode(tree: object, kind: Any, decimals: bool = False) -> Any:
    """Raises `ValueError` if the JSON does not fit the type. `decimals` applies where the type has no say."""
    try:
        return tree if kind is Any else _reader(kind, decimals)(tree)
    except msgspec.ValidationError as error:
        raise ValueError(str(error)) from None


def typed(tree: object, kind: Any, what: str, decimals: bool = False) -> Any:
    try:
        return decode(tree, kind, decimals)
    except ValueError as error:
        raise InvalidValue(f"{what} does not fit its type: {error}") from None


@functools.lru_cache(1024)
def _reader(kind: Any, decimals: bool) -> Callable[[Any], Any]:
    if not is_native(kind):
        return functools.partial(_read_parts, kind, decimals)
    decoder = msgspec.json.Decoder(kind, dec_hook=_read_custom, float_hook=Decimal if decimals else exact_fraction)
    return lambda tree: decoder.decode(exact_dumps(tree))


def _read_parts(kind: Any, decimals: bool, tree: Any) -> Any:
    """Reads a type that contains a union of several objects or lists."""

    def read(part: Any, item: Any) -> Any:
        return _reader(part, decimals)(item)

    bounds, kind = getattr(kind, "__metadata__", ()), bare(kind)
    origin, parts = get_origin(kind), get_args(kind)
    if is_union(kind):
        return _read_union(parts, decimals, tree)
    if is_record(kind):
        given = msgspec.convert(tree, dict)
        members = {name: read(part, given[name]) for name, part in members_of(kind).items() if name in given}
        if missing := sorted(set(getattr(kind, "__required_keys__", ())) - set(members)):
            raise msgspec.ValidationError(f"Object missing required field `{missing[0]}`")
        try:
            return kind(**members)
        except (TypeError, ValueError) as error:
            raise msgspec.ValidationError(str(error)) from None
    if origin is None:
        raise TypeError(f"JSON cannot become a value of type {kind}")
    if issubclass(origin, Mapping):
        keys = read(dict[parts[0], Any], tree)  # type: ignore[valid-type]
        return {name: read(parts[1], item) for name, item in keys.items()}
    items = msgspec.convert(tree, _annotated(list, bounds))
    if origin is tuple and parts[-1] is not ...:
        return tuple(map(read, parts, msgspec.convert(items, tuple[(Any,) * len(parts)])))  # type: ignore[misc]
    return (origin if origin in (tuple, set, frozenset) else list)(read(parts[0], item) for item in items)


def _annotated(kind: Any, notes: tuple[object, ...]) -> Any:
    return Annotated[kind, *notes] if notes else kind


def _read_union(options: tuple[Any, ...], decimals: bool, tree: Any) -> Any:
    """Of the options that fit, the one that has the most of the JSON's members wins."""
    fitting, errors = [], []
    for option in options:
        try:
            fitting.append(_reader(option, decimals)(tree))
        except msgspec.ValidationError as error:
            errors.append(f"{getattr(option, '__name__', option)}: {error}")
    if not fitting:
        raise msgspec.ValidationError("; ".join(errors))
    if len(fitting) == 1 or not isinstance(tree, dict):
        return fitting[0]

    def distance(value: object) -> tuple[int, int]:
        names = loads(to_json(value, True).encode()).keys()
        return len(tree.keys() - names), len(names - tree.keys())

    return min(fitting, key=distance)


def _read_custom(kind: Any, tree: object) -> object:
    if not is_pydantic(kind):
        if not isinstance(tree, get_origin(kind) or kind):
            raise TypeError(f"JSON cannot become a value of type {kind.__name__}")
        return tree
    # pydantic reads each fraction in JSON as a float, which would round these or change their text.
    if _has_decimal(exact := with_texts(tree)):
        return kind.model_validate(exact, strict=False)
    return kind.model_validate_json(dumps(tree))


def _has_decimal(value: object) -> bool:
    if isinstance(value, dict | list):
        return any(map(_has_decimal, value.values() if isinstance(value, dict) else value))
    return isinstance(value, Decimal)


def _fields(value: Any) -> dict[str, Any] | None:
    if is_pydantic(type(value)):
        return {name: getattr(value, name) for name in type(value).model_fields} | (value.model_extra or {})
    if dataclasses.is_dataclass(type(value)):
        return {field.name: getattr(value, field.name) for field in dataclasses.fields(value)}
    return None


def _compare(sent: Any, received: Any, what: str, path: str = "") -> None:
    """A model may stand for the dict that was sent, and a place without a type has plain JSON."""

    def refuse(change: str) -> InvalidValue:
        return InvalidValue(f"{what} would not arrive as it is: {path.lstrip('.') or 'it'} {change}")

    if sent is received or (type(sent) is type(received) and isinstance(sent, str | int | float) and sent == received):
        return
    own, other = _fields(sent), _fields(received)
    if own is not None and other is not None:
        if not isinstance(sent, type(received)) and type(sent).__name__ != type(received).__name__:
            raise refuse(f"is a {type(sent).__name__}, and would become a {type(received).__name__}")
        if lost := own.keys() - other.keys():
            raise refuse(f"would lose {min(lost)}, which a {type(received).__name__} lacks")
        for name, member in own.items():
            _compare(member, other[name], what, f"{path}.{name}")
    elif own is not None or other is not None:
        return
    elif isinstance(sent, Mapping) and isinstance(received, Mapping):
        for name, member in sent.items():
            if name in received:
                _compare(member, received[name], what, f"{path}[{name!r}]")
            elif isinstance(name, int | float) and str(name) in received:
                raise refuse(f"has the key {name!r}, which would become a text: give the keys a type")
    elif isinstance(sent, list | tuple) and isinstance(received, list | tuple) and len(sent) == len(received):
        for index, (item, arrived) in enumerate(zip(sent, received, strict=True)):
            _compare(item, arrived, what, f"{path}[{index}]")
    elif sent != received and _as_json(sent, received) != _as_json(received, sent):
        raise refuse(f"is {reprlib.repr(sent)}, and would become {reprlib.repr(received)}")


def _as_json(value: object, other: object) -> Any:
    tree = loads(to_json(value, True).encode(), decimals=True)
    has_no_order = isinstance(tree, list) and any(isinstance(side, set | frozenset) for side in (value, other))
    return sorted(map(dumps, tree)) if has_no_order else tree
