"""Runs an `AsyncClient` for blocking callers: calls on the caller's thread, and watches on a thread of its own."""

import asyncio
import contextlib
import os
import threading
from collections.abc import AsyncIterator, Coroutine, Iterator
from typing import Any, Generic, TypeVar

from . import _blocking
from ._async import AsyncClient
from ._errors import ConfigurationError
from ._threads import Latch, native_event_loop, start_native_thread

T = TypeVar("T")


async def next_of(items: AsyncIterator[T]) -> T | None:
    return await anext(items, None)


class _Call(Generic[T]):
    """`start` and `cancel` run on the event loop, in that order."""

    task: asyncio.Task[T]

    def __init__(self, coroutine: Coroutine[Any, Any, T]) -> None:
        self._coroutine, self.ended = coroutine, Latch()

    def start(self) -> None:
        self.task = asyncio.create_task(self._coroutine)
        self.task.add_done_callback(self._end)

    def cancel(self) -> None:
        self.task.cancel()

    def _end(self, task: asyncio.Task[T]) -> None:
        # Otherwise asyncio logs the error of a call whose caller was interrupted.
        if not task.cancelled():
            task.exception()
        self.ended.open()


class Runner:
    def __init__(self, client: AsyncClient) -> None:
        self.client = client
        self._pid = os.getpid()
        self._lock = threading.RLock()
        self._is_closed = self._is_stopping = self._has_stopped = False
        self._closers: list[Latch] = []
        self._loop = client._transport.background = native_event_loop()
        start_native_thread(self._serve)

    def run(self, coroutine: Coroutine[Any, Any, T]) -> T:
        if os.getpid() != self._pid:
            coroutine.close()
            raise RuntimeError("cannot continue an iteration after a fork")
        if self._is_closed:
            coroutine.close()
            raise ConfigurationError("the client is closed")
        return _blocking.run(coroutine)

    def run_on_loop(self, coroutine: Coroutine[Any, Any, T]) -> T:
        if self._is_own_thread() or os.getpid() != self._pid:
            coroutine.close()
            raise RuntimeError("cannot call the client from its own callback, or continue an iteration after a fork")
        with self._lock:
            if self._is_closed:
                coroutine.close()
                raise ConfigurationError("the client is closed")
            call = _Call(coroutine)
            self._loop.call_soon_threadsafe(call.start)
        try:
            call.ended.wait()
        except BaseException:
            # After KeyboardInterrupt, the call must not keep retrying. The loop may be closed by now.
            with contextlib.suppress(RuntimeError):
                self._loop.call_soon_threadsafe(call.cancel)
            raise
        return call.task.result()

    def iterate(self, items: AsyncIterator[T]) -> Iterator[T]:
        while (item := self.run(next_of(items))) is not None:
            yield item

    def close(self) -> None:
        if os.getpid() != self._pid:
            return
        self.client._transport.connections.close_blocking()
        with self._lock:
            self._is_closed = True
            # An earlier call may have closed the loop.
            with contextlib.suppress(RuntimeError):
                self._loop.call_soon_threadsafe(self._stop)
        if not self._is_own_thread():
            self._closers.append(stopped := Latch())
            if self._has_stopped:
                self._wake_closers()
            stopped.wait()

    def _stop(self) -> None:
        """A second stop would interrupt `_drain`."""
        if not self._is_stopping:
            self._is_stopping = True
            self._loop.stop()

    def _wake_closers(self) -> None:
        """Several threads may run this at once. `pop` is atomic, so each latch opens once."""
        with contextlib.suppress(IndexError):
            while True:
                self._closers.pop().open()

    def _is_own_thread(self) -> bool:
        try:
            return asyncio.get_running_loop() is self._loop
        except RuntimeError:
            return False

    def _serve(self) -> None:
        try:
            while not self._run_until_stopped():
                pass
            self._loop.run_until_complete(self._drain())
            self._loop.close()
        finally:
            self._has_stopped = True
            self._wake_closers()

    def _run_until_stopped(self) -> bool:
        """A callback of the application can raise these two. Its call gets the error, and the others continue."""
        try:
            self._loop.run_forever()
        except (SystemExit, KeyboardInterrupt):
            return False
        return True

    async def _drain(self) -> None:
        """Calls in progress fail with their true outcome once the connections are closed."""
        await self.client.close()
        await asyncio.gather(*asyncio.all_tasks() - {asyncio.current_task()}, return_exceptions=True)
        await self._loop.shutdown_asyncgens()
