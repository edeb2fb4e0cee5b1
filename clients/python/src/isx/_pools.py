"""A worker's slots. Each pool limits some handlers or one workflow, so a slow one delays no other."""

import asyncio
from collections.abc import Iterable

# Pools with so many free slots share a pull.
_ROOMY = 16


class Pool:
    def __init__(self, size: int) -> None:
        self.size = size
        self.names: list[str] = []
        self.free = size
        """The number of further tasks that it admits."""
        self.is_pulling = False
        self.slots = asyncio.Semaphore(size)
        """Held while a handler runs. A task can have messages for the handlers of several pools."""


def groups_to_pull(pools: Iterable[Pool]) -> list[list[Pool]]:
    """A pull asks for as many tasks as its fullest pool admits, so only similar pools share one."""
    groups: dict[int, list[Pool]] = {}
    for pool in pools:
        if pool.free > 0 and not pool.is_pulling:
            groups.setdefault(min(pool.free, _ROOMY), []).append(pool)
    return [groups[free] for free in sorted(groups, reverse=True)]


def check_concurrency(concurrency: int | None) -> int | None:
    if concurrency is not None and (type(concurrency) is not int or not 1 <= concurrency <= 1000):
        raise ValueError(f"concurrency must be a whole number from 1 to 1000, not {concurrency!r}")
    return concurrency
