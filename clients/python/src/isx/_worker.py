"""Registers handlers, and pulls tasks for them."""

import asyncio
import random
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, TypeVar, overload

from ._async import AsyncClient
from ._commit import Handler, Parameters
from ._errors import Unavailable
from ._handling import HandlerEntity, HandlerMessage
from ._pools import Pool, check_concurrency, groups_to_pull
from ._results import D, R
from ._signals import catch_once
from ._sync import Client
from ._tasks import Function, TaskRunner, log
from ._transport import Transport
from ._work import pull
from ._workflow import Workflow

F = TypeVar("F", bound=Function)
Typed = Callable[[HandlerEntity[D], HandlerMessage[Parameters]], R | Awaitable[R]]

_OVERDUE_THREADS_MAX = 1000
# Well below the requests that a client makes at once, so that pulls never hold up results.
_PULLS_MAX = 32


class Worker:
    """Runs handlers for `concurrency` entities at once, and up to `batch` messages of an entity per write.

    A handler with its own `concurrency` has slots of its own instead.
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
        self._limits: dict[str, int | None] = {}
        """The concurrency of each name that it pulls for."""
        self._on_difference: Callable[[str], None] | None = None
        self._is_stopping = False

    @overload
    def handler(
        self, service: Handler[D, Parameters, R], /, *, concurrency: int | None = None
    ) -> Callable[[Typed[D, Parameters, R]], Typed[D, Parameters, R]]: ...
    @overload
    def handler(self, service: str, name: str, *, concurrency: int | None = None) -> Callable[[F], F]: ...
    def handler(
        self, service: Handler[Any, Any, Any] | str, name: str = "", *, concurrency: int | None = None
    ) -> Callable[[Any], Any]:
        """A decorator that registers `function(entity, message)` and returns it unchanged."""
        if isinstance(service, Handler):
            name, service = service.action, service.service
        if not isinstance(service, str) or not name:
            raise TypeError("handler takes a service and a name")

        def register(function: Function) -> Function:
            if self._functions.setdefault(f"{service}.{name}", function) is not function:
                raise ValueError(f"{service}.{name} already has a function")
            self._limits[f"{service}.{name}"] = check_concurrency(concurrency)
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
        shared, pools = Pool(self._concurrency), {}
        for name, limit in self._limits.items():
            pools[name] = shared if limit is None else Pool(limit)
            pools[name].names.append(name)

        def is_stopping() -> bool:
            return self._is_stopping

        runner = TaskRunner(transport, self._functions, self._workflows, pools, is_stopping, self._on_difference)
        puller = _Puller(transport, runner, pools, self._batch)
        try:
            await puller.run(is_stopping)
        finally:
            self.stop()
            try:
                await puller.finish()
            finally:
                await runner.close()
                await transport.close()


class _Puller:
    """Keeps a pull open for each pool that has free slots, and starts the tasks."""

    def __init__(self, transport: Transport, runner: TaskRunner, pools: dict[str, Pool], batch: int) -> None:
        self._transport, self._runner, self._pools, self._batch = transport, runner, pools, batch
        self._distinct = list(dict.fromkeys(pools.values()))
        self._pulls: set[asyncio.Task[bool]] = set()
        self._running: set[asyncio.Task[None]] = set()
        self._alone: set[asyncio.Task[None]] = set()
        """Tasks that may crash this process, so nothing is pulled or started while they run."""
        self._has_news = asyncio.Event()
        self._pause = 0.05

    async def run(self, is_stopping: Callable[[], bool]) -> None:
        try:
            while not is_stopping():
                if (count := len(self._runner.overdue)) >= _OVERDUE_THREADS_MAX:
                    raise RuntimeError(f"{count} handlers are past their timeout, and their threads still run")
                self._has_news.clear()
                for group in [] if self._alone else groups_to_pull(self._distinct)[: _PULLS_MAX - len(self._pulls)]:
                    for pool in group:
                        pool.is_pulling = True
                    self._pulls.add(pulling := asyncio.create_task(self._pull(group)))
                    pulling.add_done_callback(lambda _: self._has_news.set())
                timer = asyncio.get_running_loop().call_later(1, self._has_news.set)
                await self._has_news.wait()
                timer.cancel()
                found = [pulling.result() for pulling in self._pulls if pulling.done()]
                self._pulls = {pulling for pulling in self._pulls if not pulling.done()}
                if found and not any(found):
                    await asyncio.sleep(0.01)
        except BaseException:
            for pulling in self._pulls:
                pulling.cancel()
            raise

    async def finish(self) -> None:
        await asyncio.gather(*self._pulls, return_exceptions=True)
        await asyncio.gather(*self._running)

    async def _pull(self, group: list[Pool]) -> bool:
        """Returns whether it has found tasks."""
        names, free = [name for pool in group for name in pool.names], min(pool.free for pool in group)
        try:
            tasks, self._pause = await pull(self._transport, names, free, self._batch, len(self._distinct) > 1), 0.05
        except Unavailable as error:
            log.warning("cannot pull tasks, and will try again: %s", error)
            tasks, self._pause = [], min(2 * self._pause, 2)
            await asyncio.sleep(random.uniform(0, self._pause))
        for task in sorted(tasks, key=lambda task: task.alone):
            pool = self._pools.get(f"{task.entity.partition('/')[0]}.{task.messages[0].handler}", group[0])
            pool.free -= 1
            handling = asyncio.create_task(self._runner.run(task, set(self._running if task.alone else self._alone)))
            handling.add_done_callback(partial(self._on_done, pool))
            self._running.add(handling)
            if task.alone:
                self._alone.add(handling)
        for pool in group:
            pool.is_pulling = False
        return bool(tasks)

    def _on_done(self, pool: Pool, handling: asyncio.Task[None]) -> None:
        pool.free += 1
        self._running.discard(handling)
        self._alone.discard(handling)
        self._has_news.set()
