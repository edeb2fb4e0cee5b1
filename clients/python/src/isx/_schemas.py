"""Derives a service's schema from Python types, and writes it as TOML."""

import json
import re
from collections.abc import Mapping
from datetime import timedelta
from typing import Any

import msgspec

from ._json import Object, dumps, loads

_NESTING_MAX = 7
_BOUNDS = {
    "string": {"minLength": "min_length", "maxLength": "max_length"},
    "integer": {"minimum": "min", "maximum": "max"},
    "number": {"minimum": "min", "maximum": "max"},
    "list": {"minItems": "min_length", "maxItems": "max_length"},
    "map": {"maxProperties": "max_length"},
}


def type_of(kind: Any, place: str, with_defaults: bool = False) -> Object:
    """The type in a schema's terms. What those cannot express is `json`, which only the code checks."""
    try:
        schema = msgspec.json.schema(kind, schema_hook=_model_schema)
    except TypeError as error:
        raise TypeError(f"{place}: {error}") from None
    return _convert(schema, {}, place, 0, with_defaults)


def fields_of_type(kind: Any, place: str, *, with_defaults: bool) -> Object | None:
    """None unless the type is an object with named members."""
    fields: Object | None = type_of(kind, place, with_defaults).get("fields")
    return fields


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


def _model_schema(kind: Any) -> Object:
    if not hasattr(kind, "model_json_schema"):
        raise NotImplementedError
    schema: Object = kind.model_json_schema()
    return schema


def _convert(schema: Object, definitions: Object, place: str, depth: int, with_defaults: bool) -> Object:
    definitions = definitions | schema.get("$defs", {})
    if "$ref" in schema:
        rest = {name: value for name, value in schema.items() if name != "$ref"}
        return _convert(definitions[schema["$ref"].rpartition("/")[2]] | rest, definitions, place, depth, with_defaults)
    kinds = [option.get("type") for option in schema.get("anyOf", [])]
    # These are the two spellings of a Decimal.
    if schema.get("format") == "decimal" or (kinds == ["number", "string"] and "pattern" in schema["anyOf"][1]):
        return {"type": "number"}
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
            is_decimal = field["type"] == "number" and isinstance(default, str)
            field["default"] = loads(default.encode(), decimals=True) if is_decimal else default
        fields[name] = field
    return fields
