"""Derives a service's schema from Python types, and writes it as TOML."""

import dataclasses
import functools
import importlib
import json
import re
from collections.abc import Mapping
from datetime import timedelta
from typing import Any, get_args, get_origin

from msgspec import NODEFAULT
from msgspec import inspect as types

from ._json import Object, dumps, loads, spelled
from ._types import bare, is_native, is_record, is_union, members_of

_NESTING_MAX = 7
_BOUNDS = {
    "string": {"minLength": "min_length", "maxLength": "max_length"},
    "integer": {"minimum": "min", "maximum": "max"},
    "number": {"minimum": "min", "maximum": "max"},
    "list": {"minItems": "min_length", "maxItems": "max_length"},
    "map": {"maxProperties": "max_length"},
}
_SCALARS: dict[type, Object] = {
    types.NoneType: {"type": "null"},
    types.BoolType: {"type": "boolean"},
    types.IntType: {"type": "integer"},
    types.FloatType: {"type": "number"},
    types.DecimalType: {"type": "number"},
    types.DateTimeType: {"type": "string", "format": "date-time"},
    **{
        kind: {"type": "string"}
        for kind in (types.DateType, types.TimeType, types.TimeDeltaType, types.UUIDType, types.BytesType)
    },
}
_LIMITS = {"ge": "minimum", "le": "maximum", "gt": "exclusiveMinimum", "lt": "exclusiveMaximum"}


def type_of(kind: Any, place: str, with_defaults: bool = False) -> Object:
    """The type in a schema's terms. What those cannot express is `json`, which only the code checks."""
    try:
        schema = _json_schema(_type_info(kind, ()), ())
    except TypeError as error:
        raise TypeError(f"{place}: {error}") from None
    return _convert(schema, {}, place, 0, with_defaults)


def fields_of_type(kind: Any, place: str, *, with_defaults: bool) -> Object | None:
    """None unless the type is an object with named members."""
    fields: Object | None = type_of(kind, place, with_defaults).get("fields")
    return fields


def is_object(kind: Any, place: str) -> bool:
    """Whether it can be a message's data, which is always an object."""
    return type_of(kind, place)["type"] in ("object", "map", "json")


def merged(base: Mapping[str, Any], extra: Mapping[str, Any]) -> Object:
    both = {name for name in extra if isinstance(extra[name], Mapping) and isinstance(base.get(name), Mapping)}
    return {**base, **{name: merged(base[name], value) if name in both else value for name, value in extra.items()}}


def to_toml(schema: Mapping[str, Any]) -> str:
    def table(header: str, members: Mapping[str, Any]) -> str:
        lines = []
        for name, value in members.items():
            if name in ("params", "reply") and isinstance(value, Mapping) and value:
                lines += [f"{name}.{_key(member)} = {_value(item)}\n" for member, item in value.items()]
            else:
                lines.append(f"{_key(name)} = {_value(value)}\n")
        return header + "".join(lines)

    plain, tables = {}, []
    for name, value in schema.items():
        if name in ("handler", "timer"):
            tables += [table(f"\n[{name}.{_key(inner)}]\n", members) for inner, members in value.items()]
        elif isinstance(value, Mapping):
            tables.append(f"\n[{_key(name)}]\n" + "".join(f"{_key(k)} = {_value(v)}\n" for k, v in value.items()))
        elif isinstance(value, list) and value and all(isinstance(item, Mapping) for item in value):
            tables += [table(f"\n[[{_key(name)}]]\n", item) for item in value]
        else:
            plain[name] = value
    return table("", plain) + "".join(tables)


def _key(name: str) -> str:
    return name if re.fullmatch("[A-Za-z0-9_-]+", name) else _value(name)


def _value(value: object) -> str:
    if isinstance(value, Mapping):
        members = ", ".join(f"{_key(name)} = {_value(item)}" for name, item in value.items() if item is not None)
        return f"{{ {members} }}" if members else "{}"
    if isinstance(value, list | tuple):
        return f"[{', '.join(map(_value, value))}]"
    if isinstance(value, timedelta):
        ms = value // timedelta(milliseconds=1)
        unit, size = next(unit for unit in (("d", 86_400_000), ("s", 1000), ("ms", 1)) if ms % unit[1] == 0)
        return f'"{ms // size}{unit}"'
    if value is None:
        raise TypeError("a schema cannot hold None")
    return json.dumps(value, ensure_ascii=False).replace("\x7f", "\\u007f") if isinstance(value, str) else dumps(value)


def _type_info(kind: Any, outer: tuple[Any, ...]) -> types.Type:
    """msgspec's description of a type, also if the type contains a union that msgspec does not read."""
    if is_native(kind):
        return types.type_info(kind)
    kind = bare(kind)
    origin, parts = get_origin(kind), [_type_info(part, outer) for part in get_args(kind) if part is not ...]
    if is_union(kind):
        return types.UnionType(tuple(parts))
    if is_record(kind) and kind not in outer:
        known = {field.name: field for field in dataclasses.fields(kind)} if dataclasses.is_dataclass(kind) else {}
        fields = []
        for name, member in members_of(kind).items():
            default, make = (known[name].default, known[name].default_factory) if known else (None, None)
            is_required = default is make if known else name in kind.__required_keys__
            default = NODEFAULT if default is dataclasses.MISSING else default
            fields.append(types.Field(name, name, _type_info(member, (*outer, kind)), is_required, default))
        return types.DataclassType(kind, tuple(fields))
    if origin is not None and issubclass(origin, Mapping):
        return types.DictType(*parts[:2])  # type: ignore[arg-type]
    return types.ListType(parts[0]) if len(parts) == 1 else types.AnyType()


def _json_schema(info: types.Type, outer: tuple[type, ...]) -> Object:
    """As much of a JSON Schema as `_convert` reads. msgspec's own does not tell a datetime from a string."""

    def limits(**names: str) -> Object:
        return {to: limit for name, to in names.items() if (limit := getattr(info, name, None)) is not None}

    lengths = limits(min_length="minItems", max_length="maxItems")
    match info:
        case types.Metadata():
            return _json_schema(info.type, outer)
        case types.UnionType():
            return {"anyOf": [_json_schema(option, outer) for option in info.types]}
        case types.LiteralType():
            return {"enum": list(info.values)}
        case types.EnumType():
            return {"enum": [member.value for member in info.cls]}
        case types.CollectionType():
            return {"type": "array", "items": _json_schema(info.item_type, outer)} | lengths
        case types.TupleType():
            return {"type": "array", "minItems": len(info.item_types), "maxItems": len(info.item_types)}
        case types.DictType():
            items = _json_schema(info.value_type, outer)
            return {"type": "object", "additionalProperties": items} | limits(max_length="maxProperties")
        case types.DataclassType() | types.TypedDictType() if info.cls not in outer:
            members = {
                field.name: _json_schema(field.type, (*outer, info.cls))
                | ({} if field.default is NODEFAULT else {"default": _default(field.default)})
                for field in info.fields
            }
            return {"type": "object", "properties": members, "required": [f.name for f in info.fields if f.required]}
        case types.CustomType(cls=model) if hasattr(model, "model_json_schema"):
            return dict(model.model_json_schema(schema_generator=_pydantic_generator()))
        case types.CustomType() | types.StructType() if info.cls is not object:
            raise TypeError(f"JSON cannot hold a value of type {info.cls.__name__}")
        case types.StrType():
            return {"type": "string"} | limits(min_length="minLength", max_length="maxLength")
    return _SCALARS.get(type(info), {}) | limits(**_LIMITS)


def _default(value: object) -> Any:
    return loads(dumps(spelled(value)).encode(), decimals=True)


@functools.cache
def _pydantic_generator() -> Any:
    """Describes a model as `dumps` writes it: a Decimal is a number, and computed fields are included."""
    base: Any = importlib.import_module("pydantic.json_schema").GenerateJsonSchema

    class Generator(base):  # type: ignore[misc]
        def decimal_schema(self, schema: Object) -> Object:
            return {"type": "number"} | {to: schema[name] for name, to in _LIMITS.items() if name in schema}

        def model_fields_schema(self, schema: Object) -> Any:
            written = {
                name: field | {"validation_alias": field.get("serialization_alias", name)}
                for name, field in schema["fields"].items()
            }
            result = super().model_fields_schema(schema | {"fields": written})
            for field in schema.get("computed_fields", []):
                name = field.get("alias", field["property_name"])
                result["properties"][name] = self.generate_inner(field["return_schema"])
            return result

        def encode_default(self, default: object) -> Any:
            try:
                return _default(default)
            except TypeError:
                return super().encode_default(default)

    return Generator


def _convert(schema: Object, definitions: Object, place: str, depth: int, with_defaults: bool) -> Object:
    definitions = definitions | schema.get("$defs", {})
    if "$ref" in schema:
        name, rest = schema["$ref"].rpartition("/")[2], {k: v for k, v in schema.items() if k not in ("$ref", "$defs")}
        # A type that contains itself is `json` there.
        return _convert(definitions[name] | rest, definitions | {name: {}}, place, depth, with_defaults)
    values = [schema["const"]] if "const" in schema else schema.get("enum")
    if values and all(isinstance(value, str) for value in values):
        return {"type": "enum", "values": values}
    result: Object = {"type": "json"}
    match schema.get("type"):
        case "string" if schema.get("format") == "date-time":
            result = {"type": "timestamp"}
        case "string" | "integer" | "number" | "boolean" as name:
            result = {"type": name}
        case "array" if depth < _NESTING_MAX:
            items = schema.get("items") if "prefixItems" not in schema else None
            result = {"type": "list", "items": _convert(items or {}, definitions, place, depth + 1, False)}
        case "object" if depth < _NESTING_MAX and "properties" in schema and not schema.get("additionalProperties"):
            result = {"type": "object", "fields": _members(schema, definitions, place, depth, with_defaults)}
        case "object" if depth < _NESTING_MAX:
            items = schema.get("additionalProperties") if "properties" not in schema else None
            items = items if isinstance(items, dict) else {}
            result = {"type": "map", "items": _convert(items, definitions, place, depth + 1, False)}
    if result["type"] == "integer":
        for name, bound, step in ("exclusiveMinimum", "min", 1), ("exclusiveMaximum", "max", -1):
            result |= {bound: int(schema[name]) + step} if name in schema else {}
    return result | {to: schema[name] for name, to in _BOUNDS.get(result["type"], {}).items() if name in schema}


def _members(schema: Object, definitions: Object, place: str, depth: int, with_defaults: bool) -> Object:
    fields = {}
    for name, member in schema["properties"].items():
        options = [option for option in member.get("anyOf", []) if option.get("type") != "null"]
        is_required, default = name in schema.get("required", []), member.get("default")
        if len(options) < len(member.get("anyOf", [])):
            if is_required or default is not None:
                raise TypeError(
                    f"{place}.{name} can be None, which isx stores as a missing field: make None its default"
                )
            member = options[0] if len(options) == 1 else {"anyOf": options}
        field = _convert(member, definitions, f"{place}.{name}", depth + 1, False)
        if is_required:
            field["required"] = True
        elif with_defaults and default is not None:
            field["default"] = default
        fields[name] = field
    return fields
