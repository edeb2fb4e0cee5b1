"""Runs the client's coroutines without an event loop. Each wait blocks the caller's thread."""

import asyncio
import time
from collections.abc import Coroutine
from contextvars import ContextVar
from typing import Any, TypeVar, cast

T = TypeVar("T")

is_blocking = ContextVar("is_blocking", default=False)


def run(coroutine: Coroutine[Any, Any, T]) -> T:
    token = is_blocking.set(True)
    try:
        coroutine.send(None)
    except StopIteration as end:
        return cast(T, end.value)
    finally:
        is_blocking.reset(token)
    coroutine.close()
    raise RuntimeError("a blocking call has tried to wait in an event loop")


async def sleep(seconds: float) -> None:
    if is_blocking.get():
        time.sleep(seconds)  # noqa: ASYNC251
    else:
        await asyncio.sleep(seconds)
