"""Runs a task: one entity's messages in order, under a lease, and the writes with their results."""

import asyncio
import contextlib
import inspect
import logging
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any

from ._driver import Runs
from ._errors import InvalidRequest, IsxError, Unavailable, from_problem
from ._handling import HandlerEntity, HandlerMessage, LeasedMessage, Refuse, commit_of
from ._json import Object, dumps, exact_dumps, loads
from ._outcomes import Cancelled
from ._pools import Pool
from ._requests import MAX_BODY_BYTES
from ._threads import HandlerThreads
from ._transport import Transport
from ._work import Batcher, Task, decode_lost_leases, decode_receipts
from ._workflow import Workflow

Function = Callable[[HandlerEntity[Any], HandlerMessage[Any]], Any]

log = logging.getLogger("isx.worker")

# A document of the largest size, and a reply.
_RESULTS_BYTES = MAX_BODY_BYTES + (64 << 10)
# No further message of a task starts after this time, so that other entities get their turn.
_BATCH_SECONDS = 1
# A result waits at most this long for those of later messages.
_RESULT_DELAY_SECONDS = 0.05


@dataclass
class _Run:
    """How far a task is."""

    task: Task
    version: int
    committed: int = 0
    results: list[bytes] = field(default_factory=list)
    """Those that are not sent yet, or not answered."""
    is_sending: bool = False
    answered: tuple[str, int, int] | None = None
    """The first message of the last write that was answered, its attempt, and the version."""

    @property
    def front(self) -> LeasedMessage:
        """Its id names the lease."""
        return self.task.messages[min(self.committed, len(self.task.messages) - 1)]

    def lose_lease(self) -> None:
        for message in self.task.messages[self.committed :]:
            message._cancel()

    def covers(self, other: Task) -> bool:
        """Whether `other` was handed out before these results arrived. They have then ended its lease too."""
        first = other.messages[0]
        is_same_run = self.answered == (first.id, first.attempt, other.version)
        return is_same_run or any(message.id == first.id for message in self.task.messages[: self.committed])


class TaskRunner:
    def __init__(
        self,
        transport: Transport,
        functions: Mapping[str, Function],
        workflows: Mapping[str, Workflow[Any, Any]],
        pools: Mapping[str, Pool],
        is_stopping: Callable[[], bool],
        on_difference: Callable[[str], None] | None,
    ) -> None:
        self._pools = pools
        self._settings, self._functions, self._is_stopping = transport.settings, functions, is_stopping
        self._threads = HandlerThreads()
        self._latest: dict[str, asyncio.Future[_Run | None]] = {}
        """The outcome of the last task that has begun, for each entity that has one running."""
        self._results = Batcher(transport, "results", decode_receipts)
        self._leases = Batcher(transport, "extend", decode_lost_leases)
        self.overdue: set[asyncio.Future[Any]] = set()
        """Handlers that are past their timeout and still occupy a thread."""
        self._workflows, self._runs = (
            workflows,
            Runs(transport, self._threads, self.overdue, is_stopping, on_difference),
        )

    async def close(self) -> None:
        self._threads.close()
        await self._runs.close()
        await self._results.close()
        await self._leases.close()

    async def run(self, task: Task, after: set[asyncio.Task[None]]) -> None:
        """Waits for `after`, and for the entity's running task: a cluster that has lost a lease hands it out again."""
        earlier, settled, run = self._latest.get(task.entity), None, _Run(task, task.version)
        own = self._latest[task.entity] = asyncio.get_running_loop().create_future()
        renewal = asyncio.create_task(self._renew(run))
        try:
            if after:
                await asyncio.wait(after)
            settled = await asyncio.shield(earlier) if earlier else None
            if workflow := self._workflows.get(task.entity.partition("/")[0]):
                outcome = await self._runs.drive(workflow, task, is_outdated=earlier is not None)
                renewal.cancel()
                if isinstance(outcome, str):
                    await self._send(run, [_result(run.front, error=_text(outcome))], False)
                elif not outcome:
                    await self._extend(run, 0)
                return
            if settled and settled.covers(task):
                return
            await self._handle_all(run)
            if run.results:
                await self._commit(run)
            elif not run.answered:
                renewal.cancel()
                await self._extend(run, 0)
        except IsxError as error:
            log.warning("%s: the results may not be committed, so the messages may run again: %s", task.entity, error)
        finally:
            renewal.cancel()
            own.set_result(run if run.answered else settled)
            if self._latest.get(task.entity) is own:
                del self._latest[task.entity]

    async def _renew(self, run: _Run) -> None:
        """A renewal can fail although the lease is held, so it continues. A late result is harmless."""
        while True:
            await asyncio.sleep(run.task.lease_seconds / 4)
            with contextlib.suppress(IsxError):
                committed, is_lost = run.committed, await self._extend(run, run.task.lease_seconds)
                # Early results move the lease to another id.
                if is_lost and not run.is_sending and run.committed == committed:
                    run.lose_lease()

    async def _extend(self, run: _Run, seconds: float) -> bool:
        """Returns whether the lease is lost."""
        item = {"entity": run.task.entity, "id": run.front.id, "seconds": seconds}
        return bool(await self._leases.send(dumps(item).encode()))

    async def _handle_all(self, run: _Run) -> None:
        task, send_at = run.task, None
        state, deadline = task.state, time.monotonic() + _BATCH_SECONDS
        for message in task.messages:
            name = f"{task.entity.partition('/')[0]}.{message.handler}"
            if self._is_stopping() or time.monotonic() > deadline or name not in self._functions or message.cancelled:
                break
            step = self._attempt(name, task, state, message)
            if send_at is None:
                result, state, is_last = await step
            else:
                running, is_whole = asyncio.create_task(step), True
                try:
                    await asyncio.wait([running], timeout=send_at - time.monotonic())
                    if not running.done():
                        send_at, is_whole = None, await self._commit_early(run)
                    result, state, is_last = await running
                finally:
                    running.cancel()
                if not is_whole:
                    break
            if sum(map(len, run.results)) + len(result) > _RESULTS_BYTES:
                break
            run.results.append(result)
            if is_last:
                break
            if task.early_results and send_at is None:
                send_at = time.monotonic() + _RESULT_DELAY_SECONDS

    async def _attempt(
        self, name: str, task: Task, state: Object | None, message: LeasedMessage
    ) -> tuple[bytes, Object | None, bool]:
        try:
            async with self._pools[name].slots:
                result, state, is_last = await self._handle(self._functions[name], task, state, message)
            if len(result) > _RESULTS_BYTES:
                raise ValueError(f"the result has {len(result)} bytes; the limit is {_RESULTS_BYTES}")
        except Exception as error:
            if isinstance(error, TimeoutError) or not message.cancelled:
                log.exception("%s failed for %s, attempt %d", name, task.entity, message.attempt)
            return _failure(message, error), state, True
        return result, state, is_last

    async def _handle(
        self, function: Function, task: Task, before: Object | None, message: LeasedMessage
    ) -> tuple[bytes, Object | None, bool]:
        """Returns the result, the new state, and whether the batch ends here."""
        entity = HandlerEntity(task.entity, self._copy(before))
        if before is None and task.defaults:
            entity.state.update(self._copy(task.defaults))
        try:
            reply = await self._invoke(function, entity, message, task.timeout_seconds)
        except (Refuse, Cancelled) as refusal:
            return _result(message, refuse=_text(str(refusal))), before, False
        after = None if entity.deleted else self._copy(entity.state)
        commit = commit_of(entity, before, after, task.defaults)
        result = _result(message, commit=commit or None, reply=reply)
        # The cluster adds the defaults of missing fields, and the next message must see them.
        lacks_defaults = "put" in commit or bool((before or {}).keys() - (after or {}).keys())
        return result, None if before is None else after, entity.deleted or lacks_defaults

    async def _invoke(
        self, function: Function, entity: HandlerEntity[Any], message: LeasedMessage, timeout_seconds: float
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
                message._cancel()
                raise TimeoutError(f"the handler ran for more than {timeout_seconds:g} s")
        finally:
            running.cancel()
        if running.cancelled():
            raise RuntimeError("the handler was cancelled")
        return running.result()

    async def _commit_early(self, run: _Run) -> bool:
        """Returns whether the task can continue."""
        expected = run.committed + len(run.results)
        try:
            await self._commit(run, keeps_lease=True)
        except IsxError:
            # The results stay, and are sent again when the running message has ended.
            return False
        if run.committed != expected:
            run.lose_lease()
        return run.committed == expected

    async def _commit(self, run: _Run, keeps_lease: bool = False) -> None:
        first, results, run.is_sending = run.front, run.results, True
        try:
            receipt = await self._send(run, results, keeps_lease)
        except InvalidRequest as error:
            # Without the later results, the failure is counted for the message that causes it.
            receipt = await self._send(run, results[:1] if len(results) > 1 else [_failure(first, error)], False)
        finally:
            run.is_sending = False
        if receipt.get("error"):
            log.warning("%s: an attempt failed: %s", run.task.entity, receipt["error"])
        run.results, run.answered = [], (first.id, first.attempt, run.version)
        run.committed += int(receipt.get("committed", 0))
        run.version = int(receipt.get("version", run.version))

    async def _send(self, run: _Run, results: list[bytes], keeps_lease: bool) -> Object:
        members = {"entity": run.task.entity, "version": run.version} | ({"keepLease": True} if keeps_lease else {})
        item = b'%s,"messages":[%s]}' % (dumps(members).encode()[:-1], b",".join(results))
        deadline, pause = time.monotonic() + self._settings.timeout, 0.05
        while "problem" in (receipt := await self._results.send(item)):
            error = from_problem(receipt["problem"])
            if not isinstance(error, Unavailable) or time.monotonic() > deadline:
                raise error
            await asyncio.sleep(pause := min(2 * pause, 1))
        return dict(receipt)

    def _copy(self, state: object) -> Any:
        return loads(exact_dumps(state).encode(), self._settings.decimals, is_exact=True)


def _call(function: Function, entity: HandlerEntity[Any], message: HandlerMessage[Any]) -> object:
    try:
        return function(entity, message)
    except StopIteration as error:
        # A future cannot hold this exception, and would never finish.
        raise RuntimeError("the handler raised StopIteration") from error


def _result(message: HandlerMessage[Any], **members: object) -> bytes:
    given = {name: value for name, value in members.items() if value is not None}
    return exact_dumps({"id": message.id, "attempt": message.attempt, **given}).encode()


def _failure(message: HandlerMessage[Any], error: Exception) -> bytes:
    return _result(message, error=_text(f"{type(error).__name__}: {error}"))


def _text(text: str) -> str:
    return text[:4096].encode(errors="replace").decode()
