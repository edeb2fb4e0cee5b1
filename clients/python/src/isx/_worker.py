"""Registers handlers, and pulls tasks for them."""

import asyncio
import random
from collections.abc import Awaitable, Callable
from typing import Any, TypeVar, overload

from ._async import AsyncClient
from ._commit import Handler, Parameters
from ._errors import Unavailable
from ._flow import Workflow
from ._handling import HandlerEntity, HandlerMessage
from ._results import D, R
from ._signals import catch_once
from ._sync import Client
from ._tasks import Function, TaskRunner, log
from ._transport import Transport
from ._work import pull

F = TypeVar("F", bound=Function)
Typed = Callable[[HandlerEntity[D], HandlerMessage[Parameters]], R | Awaitable[R]]

_OVERDUE_THREADS_MAX = 1000


class Worker:
    """Runs handlers for `concurrency` entities at once, and up to `batch` messages of an entity per write.

    Plain functions run on threads, and async functions on the worker's event loop.
    """

    def __init__(self, client: Client | AsyncClient, *, concurrency: int = 16, batch: int = 32) -> None:
        for name, value, most in ("concurrency", concurrency, 1000), ("batch", batch, 256):
            if not isinstance(value, int) or not 1 <= value <= most:
                raise ValueError(f"{name} must be a whole number from 1 to {most}, not {value!r}")
        self._settings = (client._runner.client if isinstance(client, Client) else client)._transport.settings
        self._concurrency, self._batch = concurrency, batch
        self._functions: dict[str, Function] = {}
        self._workflows: dict[str, Workflow[Any, Any]] = {}
        self._is_stopping = False

    @overload
    def handler(
        self, service: Handler[D, Parameters, R], /
    ) -> Callable[[Typed[D, Parameters, R]], Typed[D, Parameters, R]]: ...
    @overload
    def handler(self, service: str, name: str) -> Callable[[F], F]: ...
    def handler(self, service: Handler[Any, Any, Any] | str, name: str = "") -> Callable[[Any], Any]:
        """A decorator that registers `function(entity, message)` and returns it unchanged."""
        if isinstance(service, Handler):
            name, service = service.action, service.service
        if not isinstance(service, str) or not name:
            raise TypeError("handler takes a service and a name")

        def register(function: Function) -> Function:
            if self._functions.setdefault(f"{service}.{name}", function) is not function:
                raise ValueError(f"{service}.{name} already has a function")
            return function

        return register

    def run(self) -> None:
        """Serve until `stop`, or in the main thread until SIGINT or SIGTERM. A second signal is not caught."""
        with catch_once(self.stop):
            asyncio.run(self.serve())

    def stop(self) -> None:
        """Make `run` or `serve` return once the running messages are committed. Any thread may call it."""
        self._is_stopping = True

    async def serve(self) -> None:
        """`run` for an event loop of your own. It catches no signals."""
        if not self._functions and not self._workflows:
            raise ValueError("the worker has no handlers")
        # Its own connections, so that it never queues behind calls that wait for its replies.
        transport = Transport(self._settings)
        runner = TaskRunner(transport, self._functions, self._workflows, lambda: self._is_stopping)
        running: set[asyncio.Task[None]] = set()
        try:
            await self._pull(transport, runner, running)
        finally:
            self.stop()
            try:
                await asyncio.gather(*running)
            finally:
                await runner.close()
                await transport.close()

    async def _pull(self, transport: Transport, runner: TaskRunner, running: set[asyncio.Task[None]]) -> None:
        pause, names = 0.05, [*self._functions, *(f"{name}.run" for name in self._workflows)]
        while not self._is_stopping:
            if len(runner.overdue) >= _OVERDUE_THREADS_MAX:
                raise RuntimeError(
                    f"{len(runner.overdue)} handlers are past their timeout, and their threads still run"
                )
            if (free := self._concurrency - len(running)) <= 0:
                await asyncio.wait(running, timeout=1, return_when=asyncio.FIRST_COMPLETED)
                continue
            try:
                tasks, pause = await pull(transport, names, free, self._batch), 0.05
            except Unavailable as error:
                log.warning("cannot pull tasks, and will try again: %s", error)
                await asyncio.sleep(random.uniform(0, pause := min(2 * pause, 2)))
                continue
            for task in sorted(tasks, key=lambda task: task.alone):
                running.add(handling := asyncio.create_task(runner.run(task, set(running) if task.alone else set())))
                handling.add_done_callback(running.discard)
                if task.alone:
                    # It may crash this process, so no other task is pulled meanwhile.
                    await asyncio.wait([handling])
            if not tasks:
                await asyncio.sleep(0.01)
