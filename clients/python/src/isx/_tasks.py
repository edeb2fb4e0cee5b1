"""Runs a task: one entity's messages in order, under a lease, and then one write with their results."""

import asyncio
import contextlib
import inspect
import logging
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any

from ._errors import InvalidRequest, IsxError, Unavailable, from_problem
from ._handling import HandlerEntity, HandlerMessage, Refuse, commit_of
from ._json import Object, dumps, loads
from ._requests import MAX_BODY_BYTES
from ._threads import HandlerThreads
from ._transport import Transport
from ._work import Batcher, Task

Function = Callable[[HandlerEntity[Any], HandlerMessage[Any]], Any]

log = logging.getLogger("isx.worker")

# A document of the largest size, and a reply.
_RESULTS_BYTES = MAX_BODY_BYTES + (64 << 10)
# No further message of a task starts after this time, so that the earlier results do not wait.
_BATCH_SECONDS = 1


@dataclass(frozen=True)
class _Settled:
    """A task whose results the cluster has answered."""

    task: Task
    committed: int

    def covers(self, other: Task) -> bool:
        """Whether `other` was handed out before these results arrived. They have then ended its lease too."""
        ours, its = self.task.messages[0], other.messages[0]
        is_same_run = (ours.id, ours.attempt, self.task.version) == (its.id, its.attempt, other.version)
        return is_same_run or any(message.id == its.id for message in self.task.messages[: self.committed])


class TaskRunner:
    def __init__(
        self, transport: Transport, functions: Mapping[str, Function], is_stopping: Callable[[], bool]
    ) -> None:
        self._settings, self._functions, self._is_stopping = transport.settings, functions, is_stopping
        self._threads = HandlerThreads()
        self._latest: dict[str, asyncio.Future[_Settled | None]] = {}
        """The outcome of the last task that has begun, for each entity that has one running."""
        self._results = Batcher(transport, "results", "receipts", list[Object])
        self._leases = Batcher(transport, "extend", "extended", list[bool])
        self.overdue: set[asyncio.Future[Any]] = set()
        """Handlers that are past their timeout and still occupy a thread."""

    async def close(self) -> None:
        self._threads.close()
        await self._results.close()
        await self._leases.close()

    async def run(self, task: Task) -> None:
        """Waits for the entity's running task: a cluster that has lost a lease hands its messages out again."""
        earlier, settled = self._latest.get(task.entity), None
        own = self._latest[task.entity] = asyncio.get_running_loop().create_future()
        renewal = asyncio.create_task(self._renew(task))
        try:
            settled = await asyncio.shield(earlier) if earlier else None
            if settled and settled.covers(task):
                return
            if results := await self._handle_all(task):
                settled = _Settled(task, await self._commit(task, results))
            else:
                renewal.cancel()
                await self._extend(task, 0)
        except IsxError as error:
            log.warning("%s: the results may not be committed, so the messages may run again: %s", task.entity, error)
        finally:
            renewal.cancel()
            own.set_result(settled)
            if self._latest.get(task.entity) is own:
                del self._latest[task.entity]

    async def _renew(self, task: Task) -> None:
        """A renewal can fail although the lease is held, so it continues. A late result is harmless."""
        while True:
            await asyncio.sleep(task.lease_seconds / 4)
            with contextlib.suppress(IsxError):
                await self._extend(task, task.lease_seconds)

    async def _extend(self, task: Task, seconds: float) -> None:
        await self._leases.send(dumps({"entity": task.entity, "id": task.messages[0].id, "seconds": seconds}).encode())

    async def _handle_all(self, task: Task) -> list[bytes]:
        results: list[bytes] = []
        state, size, deadline = task.state, 0, time.monotonic() + _BATCH_SECONDS
        for message in task.messages:
            name = f"{task.entity.partition('/')[0]}.{message.handler}"
            if self._is_stopping() or time.monotonic() > deadline or name not in self._functions:
                break
            try:
                result, state, is_last = await self._handle(self._functions[name], task, state, message)
                if len(result) > _RESULTS_BYTES:
                    raise ValueError(f"the result has {len(result)} bytes; the limit is {_RESULTS_BYTES}")
            except Exception as error:
                log.exception("%s failed for %s, attempt %d", name, task.entity, message.attempt)
                result, is_last = _failure(message, error), True
            if (size := size + len(result)) > _RESULTS_BYTES:
                break
            results.append(result)
            if is_last:
                break
        return results

    async def _handle(
        self, function: Function, task: Task, before: Object | None, message: HandlerMessage[Any]
    ) -> tuple[bytes, Object | None, bool]:
        """Returns the result, the new state, and whether the batch ends here."""
        entity = HandlerEntity(task.entity, self._copy(before))
        try:
            reply = await self._invoke(function, entity, message, task.timeout_seconds)
        except Refuse as refusal:
            return _result(message, refuse=_text(str(refusal))), before, False
        after = None if entity.deleted else self._copy(entity.state)
        commit = commit_of(entity, before, after)
        result = _result(message, commit=commit or None, reply=reply)
        # The cluster adds defaults to a new document, and the next message must see them.
        return result, None if before is None else after, entity.deleted or "put" in commit

    async def _invoke(
        self, function: Function, entity: HandlerEntity[Any], message: HandlerMessage[Any], timeout_seconds: float
    ) -> object:
        async def run() -> object:
            if inspect.iscoroutinefunction(function):
                return await function(entity, message)
            thread = asyncio.wrap_future(self._threads.submit(lambda: _call(function, entity, message)))
            try:
                reply = await asyncio.shield(thread)
            finally:
                if not thread.done():
                    self.overdue.add(thread)
                    thread.add_done_callback(self.overdue.discard)
            return await reply if inspect.isawaitable(reply) else reply

        running = asyncio.create_task(run())
        try:
            await asyncio.wait([running], timeout=timeout_seconds)
            if not running.done():
                raise TimeoutError(f"the handler ran for more than {timeout_seconds:g} s")
        finally:
            running.cancel()
        if running.cancelled():
            raise RuntimeError("the handler was cancelled")
        return running.result()

    async def _commit(self, task: Task, results: list[bytes]) -> int:
        """Returns how many results were committed."""
        try:
            receipt = await self._send(task, results)
        except InvalidRequest as error:
            # Without the later results, the failure is counted for the message that causes it.
            receipt = await self._send(task, results[:1] if len(results) > 1 else [_failure(task.messages[0], error)])
        if receipt.get("error"):
            log.warning("%s: an attempt failed: %s", task.entity, receipt["error"])
        return int(receipt.get("committed", 0))

    async def _send(self, task: Task, results: list[bytes]) -> Object:
        head = dumps({"entity": task.entity, "version": task.version}).encode()[:-1]
        item = b'%s,"messages":[%s]}' % (head, b",".join(results))
        deadline, pause = time.monotonic() + self._settings.timeout, 0.05
        while "problem" in (receipt := await self._results.send(item)):
            error = from_problem(receipt["problem"])
            if not isinstance(error, Unavailable) or time.monotonic() > deadline:
                raise error
            await asyncio.sleep(pause := min(2 * pause, 1))
        return dict(receipt)

    def _copy(self, state: object) -> Any:
        return loads(dumps(state).encode(), self._settings.decimals)


def _call(function: Function, entity: HandlerEntity[Any], message: HandlerMessage[Any]) -> object:
    try:
        return function(entity, message)
    except StopIteration as error:
        # A future cannot hold this exception, and would never finish.
        raise RuntimeError("the handler raised StopIteration") from error


def _result(message: HandlerMessage[Any], **members: object) -> bytes:
    given = {name: value for name, value in members.items() if value is not None}
    return dumps({"id": message.id, "attempt": message.attempt, **given}).encode()


def _failure(message: HandlerMessage[Any], error: Exception) -> bytes:
    return _result(message, error=_text(f"{type(error).__name__}: {error}"))


def _text(text: str) -> str:
    return text[:4096].encode(errors="replace").decode()
