"""Runs an `AsyncClient` on a thread of its own.

Blocking sockets limit each read, not the whole exchange, so a node that trickles bytes could hold a call for ever.
"""

import asyncio
import os
import selectors
import threading
from collections.abc import AsyncIterator, Coroutine, Iterator
from typing import Any, TypeVar

from ._async import AsyncClient
from ._errors import ConfigurationError

T = TypeVar("T")


class Runner:
    def __init__(self, client: AsyncClient) -> None:
        self.client = client
        self._pid = os.getpid()
        self._lock = threading.RLock()
        self._is_closed = False
        # Unlike epoll, poll has no kernel state that a forked child would share.
        self._loop = asyncio.SelectorEventLoop(getattr(selectors, "PollSelector", selectors.SelectSelector)())
        self._thread = threading.Thread(target=self._serve, name="isx", daemon=True)
        self._thread.start()

    def run(self, call: Coroutine[Any, Any, T]) -> T:
        if threading.current_thread() is self._thread or os.getpid() != self._pid:
            call.close()
            raise RuntimeError("cannot call the client from its own callback, or continue an iteration after a fork")
        with self._lock:
            if self._is_closed:
                call.close()
                raise ConfigurationError("the client is closed")
            future = asyncio.run_coroutine_threadsafe(call, self._loop)
        try:
            return future.result()
        finally:
            # After KeyboardInterrupt, the call must not keep retrying.
            future.cancel()

    def next(self, items: AsyncIterator[T]) -> T | None:
        async def step() -> T | None:
            return await anext(items, None)

        return self.run(step())

    def iterate(self, items: AsyncIterator[T]) -> Iterator[T]:
        while (item := self.next(items)) is not None:
            yield item

    def close(self) -> None:
        if os.getpid() != self._pid:
            return
        with self._lock:
            if not self._is_closed:
                self._is_closed = True
                self._loop.call_soon_threadsafe(self._loop.stop)
        if threading.current_thread() is not self._thread:
            self._thread.join()

    def _serve(self) -> None:
        self._loop.run_forever()
        self._loop.run_until_complete(self._drain())
        self._loop.close()

    async def _drain(self) -> None:
        """Calls in progress fail with their true outcome once the connections are closed."""
        await self.client.close()
        await asyncio.gather(*asyncio.all_tasks() - {asyncio.current_task()}, return_exceptions=True)
        await self._loop.shutdown_asyncgens()
