"""Threads that behave with gevent, and that do not keep a process alive."""

import _socket
import asyncio
import contextlib
import queue
import selectors
import socket
import sys
import threading
from collections.abc import Callable
from concurrent.futures import Future
from types import ModuleType
from typing import Any


def _gevent_patcher() -> ModuleType | None:
    """The module `gevent.monkey`, if it has turned threads into greenlets."""
    monkey = sys.modules.get("gevent.monkey")
    return monkey if monkey and monkey.is_module_patched("threading") else None


def start_native_thread(function: Callable[[], None]) -> None:
    """An event loop in a greenlet would count as running for all other code of its thread."""
    if monkey := _gevent_patcher():
        monkey.get_original("_thread", "start_new_thread")(function, ())
    else:
        threading.Thread(target=function, name="isx", daemon=True).start()


def native_event_loop() -> asyncio.AbstractEventLoop:
    """A loop for a native thread. Unlike epoll, poll has no kernel state that a forked child would share."""
    selector = getattr(selectors, "PollSelector", selectors.SelectSelector)
    if monkey := _gevent_patcher():
        unpatched = type("PollSelector", (selector,), {"_selector_cls": monkey.get_original("select", "poll")})
        return _LoopWithoutGreenlets(unpatched())
    return asyncio.SelectorEventLoop(selector())


class _LoopWithoutGreenlets(asyncio.SelectorEventLoop):
    """The default executor would look up host names in greenlets, which never run in this loop's thread."""

    def close(self) -> None:
        super().close()
        # Patched sockets have given this thread a hub, which has open files.
        sys.modules["gevent"].get_hub().destroy(destroy_loop=True)

    async def getaddrinfo(
        self, host: Any, port: Any, *, family: int = 0, type: int = 0, proto: int = 0, flags: int = 0
    ) -> list[Any]:
        outcomes: asyncio.Queue[list[Any] | Exception] = asyncio.Queue()

        def look_up() -> None:
            outcome: list[Any] | Exception
            try:
                outcome = _socket.getaddrinfo(host, port, family, type, proto, flags)
            except Exception as error:
                outcome = error
            with contextlib.suppress(RuntimeError):
                self.call_soon_threadsafe(outcomes.put_nowait, outcome)

        start_native_thread(look_up)
        if isinstance(outcome := await outcomes.get(), Exception):
            raise outcome
        return outcome


class Latch:
    """One thread or greenlet creates it and waits, and a native thread opens it once."""

    def __init__(self) -> None:
        self._reader: socket.socket | None = None
        if _gevent_patcher():
            # A native lock would block all greenlets, and a patched one is not woken reliably from another thread.
            reader, self._writer = _socket.socketpair()
            self._reader = socket.socket(fileno=reader.detach())
            self._reader.settimeout(None)
        else:
            self._lock = threading.Lock()
            self._lock.acquire()

    def open(self) -> None:
        if self._reader is None:
            return self._lock.release()
        with contextlib.suppress(OSError):
            self._writer.send(b".")
        self._writer.close()

    def wait(self) -> None:
        if self._reader is None:
            self._lock.acquire()
            return
        with self._reader:
            self._reader.recv(1)


class HandlerThreads:
    """Starts a thread whenever none is idle, so a function that hangs delays no other, and not the process's exit."""

    def __init__(self) -> None:
        self._jobs: queue.SimpleQueue[tuple[Future[Any], Callable[[], Any]] | None] = queue.SimpleQueue()
        self._idle = threading.Semaphore(0)

    def submit(self, function: Callable[[], Any]) -> Future[Any]:
        if not self._idle.acquire(blocking=False):
            threading.Thread(target=self._serve, name="isx-handler", daemon=True).start()
        future: Future[Any] = Future()
        future.set_running_or_notify_cancel()
        self._jobs.put((future, function))
        return future

    def close(self) -> None:
        self._jobs.put(None)

    def _serve(self) -> None:
        # A thread that a handler starts inherits this flag, and the process must still wait for that one.
        vars(threading.current_thread())["_daemonic"] = False
        while job := self._jobs.get():
            self._run(*job)
        self._jobs.put(None)

    def _run(self, future: Future[Any], function: Callable[[], Any]) -> None:
        try:
            result = function()
        except BaseException as error:
            self._idle.release()
            future.set_exception(error)
        else:
            self._idle.release()
            future.set_result(result)
