"""Takes the application's types apart, and rejects those whose values cannot come back from JSON."""

import dataclasses
import datetime
import functools
import inspect
import itertools
import typing
import weakref
from collections.abc import Awaitable, Callable, Coroutine
from types import UnionType
from typing import Annotated, Any, Never, NoReturn, Union, get_args, get_origin

import msgspec
from msgspec import inspect as types

_hints: weakref.WeakKeyDictionary[object, dict[str, Any]] = weakref.WeakKeyDictionary()
_JSON_TYPES = (dict, list, str, int, float)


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
        if get_origin(hints.get("return")) in (Awaitable, Coroutine):
            hints["return"] = get_args(hints["return"])[-1]
        if hints.get("return") in (NoReturn, Never):
            del hints["return"]
        _hints[function] = hints
    return hints


def is_pydantic(kind: Any) -> bool:
    return isinstance(kind, type) and hasattr(kind, "model_validate_json")


def is_union(kind: Any) -> bool:
    return get_origin(kind) in (Union, UnionType)


def is_record(kind: Any) -> bool:
    """Whether it is a dataclass or a `TypedDict`."""
    return isinstance(kind, type) and (dataclasses.is_dataclass(kind) or typing.is_typeddict(kind))


@functools.lru_cache(1024)
def is_native(kind: Any) -> bool:
    """Whether msgspec reads the type. It does not if the type contains a union of several objects or lists."""
    try:
        msgspec.json.Decoder(kind)
    except TypeError:
        return False
    return True


def bare(kind: Any) -> Any:
    """The type without its annotations and aliases."""
    if get_origin(kind) in (Annotated, typing.Required, typing.NotRequired):
        return bare(get_args(kind)[0])
    return bare(kind.__value__) if hasattr(kind, "__value__") else kind


@functools.lru_cache(1024)
def members_of(record: Any) -> dict[str, Any]:
    hints = typing.get_type_hints(record, include_extras=True)
    if dataclasses.is_dataclass(record):
        return {field.name: hints[field.name] for field in dataclasses.fields(record)}
    optional = (typing.Required, typing.NotRequired)
    return {name: get_args(hint)[0] if get_origin(hint) in optional else hint for name, hint in hints.items()}


def type_of_value(value: object) -> Any:
    """The type by which to check a value whose receiver is not known: its own, if it is a model."""
    kind: Any = type(value)
    try:
        return kind if is_pydantic(kind) or (is_record(kind) and members_of(kind)) else Any
    except NameError:
        return Any


def generated_fields(kind: Any) -> set[str]:
    """The JSON names of a model's fields whose default is a time, or differs each time."""
    factories: dict[str, Any] = {}
    if is_pydantic(kind := bare(kind)):
        fields = kind.model_fields.items()
        factories = {field.alias or name: field.default_factory for name, field in fields}
    elif dataclasses.is_dataclass(kind):
        factories = {field.name: field.default_factory for field in dataclasses.fields(kind)}
    return {name for name, make in factories.items() if _is_generating(make)}


def _is_generating(make: Any) -> bool:
    try:
        return isinstance(first := make(), datetime.date) or bool(first != make())
    except TypeError:
        # The field has no factory, or one that takes the other fields.
        return False


def check_type(kind: Any, what: str) -> None:
    """Raises `TypeError` if the type shows that its values would change on their way."""
    if problem := _problem(kind):
        raise TypeError(f"{what}: {problem}")


@functools.lru_cache(1024)
def _problem(kind: Any) -> str | None:
    try:
        _check(kind, set(), False)
    except (TypeError, NameError) as error:
        return str(error)
    return None


def _check(kind: Any, seen: set[Any], is_in_pydantic: bool) -> None:
    kind = bare(kind)
    if getattr(kind, "__name__", "") in ("FutureDate", "FutureDatetime"):
        raise TypeError(f"a {kind.__name__} cannot be read again once its time has passed: check that in code")
    if hasattr(get_origin(kind) or kind, "get_secret_value"):
        raise TypeError(f"JSON cannot hold a {kind.__name__}, because pydantic writes asterisks in its place")
    if is_pydantic(kind) or is_record(kind):
        if kind not in seen:
            seen.add(kind)
            for name, member in (_pydantic_members(kind) if is_pydantic(kind) else members_of(kind)).items():
                try:
                    _check(member, seen, is_in_pydantic or is_pydantic(kind))
                except TypeError as error:
                    raise TypeError(f"{kind.__name__}.{name}: {error}") from None
        return
    parts = [] if get_origin(kind) is typing.Literal else [part for part in get_args(kind) if part is not ...]
    for part in parts:
        _check(part, seen, is_in_pydantic)
    if is_union(kind):
        _check_union([bare(part) for part in parts], is_in_pydantic)
    elif not is_in_pydantic:
        # The parts are checked, so this judges only the container.
        outer = kind if is_native(kind) or not parts or is_record(get_origin(kind)) else get_origin(kind)
        info = types.type_info(outer)
        is_custom = isinstance(info, types.CustomType | types.StructType)
        if is_custom and not any(issubclass(plain, get_origin(outer) or outer) for plain in _JSON_TYPES):
            raise TypeError(f"JSON cannot hold a value of type {outer.__name__}")


def _check_union(options: list[Any], is_in_pydantic: bool) -> None:
    models = [option for option in options if is_pydantic(option) or dataclasses.is_dataclass(option)]
    for first, second in itertools.combinations(models, 2):
        if _members(first) == _members(second):
            names = f"{first.__name__} and {second.__name__}"
            raise TypeError(f'{names} have the same JSON: give each a field such as kind: Literal["..."]')
    scalars = [option for option in options if option not in models and not get_args(option) and not is_record(option)]
    if scalars and not is_in_pydantic:
        types.type_info(Union[*scalars])


def _members(model: Any) -> dict[str, Any]:
    return _pydantic_members(model) if is_pydantic(model) else members_of(model)


def _pydantic_members(model: Any) -> dict[str, Any]:
    settings = model.model_config
    if settings.get("extra") == "forbid" and model.model_computed_fields:
        name = f"{model.__name__}.{next(iter(model.model_computed_fields))}"
        raise TypeError(f'{name} is computed, so it is written, and extra="forbid" then refuses it')
    for name, field in model.model_fields.items():
        if field.exclude:
            raise TypeError(f"{model.__name__}.{name} has exclude=True, so its value would be lost")
        read = getattr(field.validation_alias, "choices", [field.validation_alias or name])
        by_name = [name] if settings.get("populate_by_name") or settings.get("validate_by_name") else []
        if (written := field.serialization_alias or name) not in [*read, *by_name]:
            raise TypeError(f"{model.__name__}.{name} is written as {written}, and read under another name: use alias=")
    return {name: field.annotation for name, field in model.model_fields.items()}
