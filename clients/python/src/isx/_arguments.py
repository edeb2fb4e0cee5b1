"""The arguments of a workflow's operations: a copy for each attempt, and a fingerprint for the journal."""

import contextlib
import copy
import dataclasses
import hashlib
import json
from collections import deque
from collections.abc import Callable
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from pathlib import PurePath
from types import SimpleNamespace
from typing import Any
from uuid import UUID

from ._types import is_pydantic

_SCALARS = (str, int, float, Decimal, bytes, date, time, timedelta, UUID, Enum, PurePath, range, type(None))
_COLUMNS_MAX = 32
_HASH_DIGITS = 6


class Arguments:
    """Data is copied. Resources, such as a connection pool, and the global variables of `function` are not."""

    def __init__(self, values: tuple[Any, ...], function: Callable[..., Any] | None = None) -> None:
        self._function = function
        self._shared: set[int] | None = None
        self._kept: dict[int, object] = {}
        self._open: set[int] = set()
        self._leaves: list[tuple[str, object]] = []
        for number, value in enumerate(values, 1):
            self._visit(value, str(number))
        self._hashes = _hashes(self._leaves)
        self._leaves.clear()
        self._is_constant = function is None or all(isinstance(value, _SCALARS) for value in values)
        self._values = values
        self._values = self.copy()

    @property
    def fingerprint(self) -> str:
        """docs/build/worker-protocol.md defines it."""
        return "".join(self._hashes)

    def copy(self) -> tuple[Any, ...]:
        return self._values if self._is_constant else copy.deepcopy(self._values, dict(self._kept))

    def difference(self, recorded: str) -> str | None:
        """The place of a value that has changed. Places may have been added, or removed."""
        known = {recorded[at : at + _HASH_DIGITS] for at in range(0, len(recorded), _HASH_DIGITS)}
        if known <= self._hashes.keys():
            return None
        return next((path for digest, path in self._hashes.items() if digest not in known), None)

    def _visit(self, value: Any, path: str) -> bool:
        """Returns whether the value is free of resources."""
        if isinstance(value, _SCALARS):
            if value is not None:
                self._leaves.append((path, value))
            return True
        if id(value) in self._open:
            return True
        if self._is_shared(value):
            self._kept[id(value)] = value
            return True
        self._open.add(id(value))
        before, is_data = len(self._leaves), False
        if isinstance(value, dict):
            is_data = all([self._visit(item, f"{path}.{_leaf(name)}") for name, item in value.items()])
        elif isinstance(value, list | tuple | deque | set | frozenset):
            self._leaves.append((f"{path}#", len(value)))
            is_data = all([self._visit(item, f"{path}[]") for item in value])
            if isinstance(value, set | frozenset):
                self._leaves[before:] = sorted(self._leaves[before:], key=repr)
        elif isinstance(value, bytearray):
            is_data = self._visit(bytes(value), path)
        else:
            members = self._members(value)
            is_data = members is not None and all(self._visit(item, f"{path}.{name}") for name, item in members.items())
            if not is_data:
                self._kept[id(value)] = value
                del self._leaves[before:]
        self._open.remove(id(value))
        return is_data

    def _members(self, value: Any) -> dict[str, Any] | None:
        """Those of a model, or of an instance of one of the application's plain classes."""
        kind = type(value)
        if is_pydantic(kind):
            return dict(vars(value) | (value.model_extra or {}) | (value.__pydantic_private__ or {}))
        if dataclasses.is_dataclass(kind):
            return {field.name: getattr(value, field.name, None) for field in dataclasses.fields(value)}
        package = getattr(self._function, "__module__", "").partition(".")[0]
        is_own = all(base.__module__.partition(".")[0] == package for base in kind.__mro__[:-1])
        is_plain = (is_own or kind is SimpleNamespace) and not callable(value)
        return getattr(value, "__dict__", None) if is_plain else None

    def _is_shared(self, value: object) -> bool:
        if self._shared is None:
            variables = list(getattr(self._function, "__globals__", {}).values())
            for cell in getattr(self._function, "__closure__", None) or ():
                with contextlib.suppress(ValueError):
                    variables.append(cell.cell_contents)
            self._shared = set(map(id, variables))
        return id(value) in self._shared and not isinstance(value, tuple | frozenset)


def _leaf(value: Any) -> Any:
    if isinstance(value, Enum):
        return _leaf(value.value)
    if isinstance(value, datetime) and value.tzinfo:
        return round(value.timestamp() * 1000)
    if isinstance(value, float | Decimal):
        return int(value) if float(value).is_integer() else float(value)
    return value if isinstance(value, str | int) else value.hex() if isinstance(value, bytes) else str(value)


def _hashes(leaves: list[tuple[str, object]]) -> dict[str, str]:
    columns: dict[str, list[object]] = {}
    for path, value in leaves:
        columns.setdefault(path, []).append(_leaf(value))
    texts = {
        path: path + json.dumps(columns[path], ensure_ascii=False, separators=(",", ":")) for path in sorted(columns)
    }
    if len(texts) > _COLUMNS_MAX:
        texts = {"": "".join(texts.values())}
    return {
        hashlib.sha256(text.encode(errors="replace")).hexdigest()[:_HASH_DIGITS]: path for path, text in texts.items()
    }
