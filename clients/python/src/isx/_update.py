"""The decisions of a read-modify-write loop, shared by both clients."""

import copy
import random
import time
from collections.abc import Mapping
from typing import Generic

from ._commit import Commit
from ._errors import NO_ENTITY, NotApplied, from_problem
from ._json import dumps, fields_of
from ._results import D, Entity


class Update(Generic[D]):
    def __init__(self, name: str, initial: D | None, timeout: float) -> None:
        self._name, self._initial = name, initial
        self._deadline = time.monotonic() + timeout
        self._pause = 0.005
        self._before: dict[str, str] = {}

    def document(self, entity: Entity[D] | None) -> D:
        if entity:
            self._before = {name: dumps(value) for name, value in _fields(entity.document).items()}
            return entity.document
        if self._initial is None:
            raise from_problem({"code": NO_ENTITY, "status": 404, "detail": f"{self._name} does not exist"})
        return copy.deepcopy(self._initial)

    def commit(self, entity: Entity[D] | None, document: object) -> Commit:
        fields, commit = _fields(document), Commit().returning()
        if not entity:
            return commit.if_absent().put(fields)
        # A put would remove the time to live, and a merge patch cannot store null.
        commit.if_version(entity.version).patch({name: None for name in self._before if name not in fields})
        for name, value in fields.items():
            if dumps(value) != self._before.get(name):
                commit.set(f"[{dumps(name)}]", value)
        return commit

    def pause_after(self, conflict: NotApplied) -> float:
        if time.monotonic() >= self._deadline:
            raise conflict
        self._pause = min(2 * self._pause, 0.25)
        return random.uniform(0, self._pause)


def _fields(document: object) -> Mapping[str, object]:
    if (fields := fields_of(document)) is None:
        raise TypeError(f"the function must return a document or None, not {type(document).__name__}")
    return fields
