"""Drives the runs of workflows in a worker: it reads their journals, runs their steps, and writes their turns."""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import inspect
import logging
import time
from collections import OrderedDict, deque
from collections.abc import Callable
from functools import partial
from typing import Any

from msgspec import Struct, convert, field

from ._errors import IsxError, NotFound, Unavailable, from_problem
from ._execution import EVENTS, Execution, Mismatch, Step
from ._flow import Workflow, run_workflow
from ._handling import Refuse
from ._json import Object, dumps
from ._outcomes import STEP, StepContext, milliseconds
from ._requests import path_of, with_query
from ._threads import HandlerThreads
from ._transport import Request, Transport
from ._work import Batcher, Task

log = logging.getLogger("isx.worker")

_CACHED_RUNS = 1000
_TURN_ENTRIES = 1000
_TURN_BYTES = 512 << 10
# While steps run, the worker looks for signals and replies after these pauses.
_POLL_SECONDS = (0.05, 1.0)
_WRITE_SECONDS = 60


class Page(Struct):
    start: int = field(name="from")
    after: str
    cursor: str
    more: bool
    awake: bool
    now: int
    entries: list[Object]


class _Stale(Exception):
    """Another worker has written to the run, or it no longer needs one."""


class _Bug(Exception):
    """The function has raised its cause."""


class _NewerCode(Exception):
    """The journal has a patch that this worker's code lacks, so another worker may be able to continue."""


class Runs:
    """What the drivers of one worker share."""

    def __init__(
        self,
        transport: Transport,
        threads: HandlerThreads,
        overdue: set[asyncio.Future[Any]],
        is_stopping: Callable[[], bool],
    ) -> None:
        self.transport, self.threads, self.overdue, self.is_stopping = transport, threads, overdue, is_stopping
        self.turns = Batcher(transport, "turns", lambda body: convert(body["turns"], list[Object]))
        self.suspended: OrderedDict[str, tuple[Execution, str]] = OrderedDict()
        """Runs that need no replay at their next task, with their cursors. The least recently used is first."""

    async def close(self) -> None:
        await self.turns.close()
        while self.suspended:
            self.suspended.popitem()[1][0].close()

    async def drive(self, workflow: Workflow[Any, Any], task: Task, is_outdated: bool) -> bool | str:
        """Returns whether the lease has ended, or the error of a failed attempt."""
        if self.is_stopping():
            return False
        driver = _Driver(self, workflow, task)
        try:
            return await driver.run(is_outdated)
        except (_Stale, NotFound):
            return False
        except _NewerCode as error:
            return str(error)
        finally:
            await driver.close()


class _Driver:
    def __init__(self, runs: Runs, workflow: Workflow[Any, Any], task: Task) -> None:
        self._runs, self._workflow, self._task = runs, workflow, task
        self._key = task.entity.partition("/")[2]
        cached = runs.suspended.pop(task.entity, None)
        self._execution, self._cursor = cached or (self._new_execution(), "")
        self._is_kept = False
        self._clock_offset = 0.0
        self._waiting = str((task.state or {}).get("waiting", ""))
        self._attempts: dict[Step, tuple[asyncio.Task[Any], StepContext]] = {}
        self._finished: deque[Step] = deque()
        self._has_news = asyncio.Event()

    async def close(self) -> None:
        """Waits for the running steps, so that this worker does not run one twice at once."""
        for step in self._attempts:
            self._interrupt(step)
        if not self._is_kept:
            self._execution.close()
        await asyncio.gather(*(task for task, _ in self._attempts.values()), return_exceptions=True)

    async def run(self, is_outdated: bool) -> bool:
        try:
            await self._catch_up(convert(self._task.messages[0].data, Page), is_outdated)
            return await self._proceed()
        except _Bug as bug:
            error = bug.__cause__
            if isinstance(error, Mismatch):
                reason = f"the code no longer matches the run: {error}"
                if self._execution.has_unknown_patch:
                    raise _NewerCode(f"{reason}; the journal has a patch that this code lacks") from None
                log.error("%s is parked: %s", self._task.entity, reason)
            else:
                reason = f"{type(error).__name__}: {error}"
                log.error("%s is parked, because its function raised an error", self._task.entity, exc_info=error)
            await self._write({"then": "park", "error": reason, "waiting": ""})
            return True

    def _new_execution(self) -> Execution:
        workflow, key, entity = self._workflow, self._key, self._task.entity
        decimals = self._runs.transport.settings.decimals
        return Execution(lambda execution, value: run_workflow(workflow, execution, key, value), entity, decimals)

    def _now(self) -> int:
        """The cluster's clock. It differs from this machine's in a test that skips time."""
        return int(time.monotonic() * 1000 + self._clock_offset)

    def _accept(self, page: Page) -> None:
        self._cursor, self._clock_offset = page.cursor, page.now - time.monotonic() * 1000

    async def _read(self) -> Page:
        path = with_query(path_of(self._workflow.name, self._key, "run", "journal"), {"after": self._cursor or None})
        request = Request("GET", path, lambda answer: convert(answer.body, Page))
        request.entity = (self._workflow.name, self._key)
        if not (page := await self._runs.transport.call(request)).awake:
            raise _Stale
        return page

    async def _catch_up(self, page: Page, is_outdated: bool) -> None:
        is_cached, bug = bool(self._cursor), None
        if page.after != self._cursor and (page.start or is_outdated):
            page = await self._read()
        while True:
            if page.start == 0 and self._cursor:
                self._execution.close()
                self._execution, is_cached = self._new_execution(), False
            self._accept(page)
            try:
                for entry in [] if bug else page.entries:
                    self._execution.replay(entry)
            except BaseException as error:
                if is_cached:
                    # Newer code may have recorded what this execution passed without a record.
                    self._execution.close()
                    self._execution, self._cursor, is_cached, page.more = self._new_execution(), "", False, True
                else:
                    bug = error
            if not page.more:
                break
            page = await self._read()
        if bug:
            # Only a turn at the journal's end can park the run.
            raise _Bug from bug

    async def _proceed(self) -> bool:
        execution, pause = self._execution, _POLL_SECONDS[0]
        while True:
            self._has_news.clear()
            if (then := self._advance()) is None and execution.output:
                then = {"then": "continue"}
            if then is not None:
                if (state := await self._write(then)) == "suspended":
                    self._keep()
                if state != "leased":
                    return True
                if execution.has_events or self._finished:
                    self._has_news.set()
            self._start_steps()
            if self._runs.is_stopping() and not self._attempts:
                return False
            if not self._attempts or await self._wait(pause):
                pause = _POLL_SECONDS[0]
                # A signal may have arrived after the last poll, and before its timeout.
                if self._attempts and (deadline := execution.deadline) is not None and deadline <= self._now():
                    await self._poll()
                continue
            pause = min(2 * pause, _POLL_SECONDS[1])
            if execution.describe() != self._waiting:
                if await self._write({"then": "continue"}) != "leased":
                    return True
            else:
                await self._poll()

    async def _poll(self) -> None:
        with contextlib.suppress(Unavailable):
            await self._read_events(0)

    def _advance(self) -> Object | None:
        """Gives the function all news. Returns how the turn ends, or None if the run has steps to run."""
        execution = self._execution
        try:
            execution.proceed(self._now())
            while self._finished:
                step = self._finished.popleft()
                if reason := execution.finish(step, self._now(), *self._outcome(step)):
                    log.error("%s is parked: %s", self._task.entity, reason)
                    return {"then": "park", "error": reason}
            while unstarted := [
                one for one in execution.runnable.values() if one.is_cancelled and one not in self._attempts
            ]:
                for step in unstarted:
                    execution.finish(step, self._now(), None, "", True)
        except BaseException as error:
            raise _Bug from error
        if (ending := execution.ending) and ending["then"] == "restart":
            signals = [{"name": name, "value": value} for name, queue in execution.signals.items() for value in queue]
            return {**ending, "signals": signals}
        return ending or (None if execution.runnable else {"then": "suspend", "until": execution.deadline})

    def _keep(self) -> None:
        self._runs.suspended[self._task.entity], self._is_kept = (self._execution, self._cursor), True
        if len(self._runs.suspended) > _CACHED_RUNS:
            self._runs.suspended.popitem(last=False)[1][0].close()

    async def _wait(self, seconds: float) -> bool:
        """Returns whether a step has ended, or a wait of the function."""
        deadline = self._execution.deadline
        left = seconds if deadline is None else min(seconds, (deadline - self._now() + 1) / 1000)
        if not self._has_news.is_set():
            timer = asyncio.get_running_loop().call_later(left, self._has_news.set)
            await self._has_news.wait()
            timer.cancel()
            return bool(self._finished) or left < seconds
        return True

    def _start_steps(self) -> None:
        for step in self._execution.runnable.values():
            if step in self._attempts:
                if step.is_cancelled:
                    self._interrupt(step)
            elif not self._runs.is_stopping():
                context = StepContext(step.key, step.name, step.failures + 1, self._task.messages[0].traceparent)
                task = asyncio.create_task(self._attempt(step, context))
                task.add_done_callback(partial(self._on_finished, step))
                self._attempts[step] = (task, context)

    def _on_finished(self, step: Step, _: object) -> None:
        self._finished.append(step)
        self._has_news.set()

    def _interrupt(self, step: Step) -> None:
        """A thread cannot be stopped, so the run waits for it."""
        task, context = self._attempts[step]
        if not context.cancelled and inspect.iscoroutinefunction(step.function):
            task.cancel()
        context.cancelled = True

    async def _attempt(self, step: Step, context: StepContext) -> Any:
        STEP.set(context)
        try:
            async with asyncio.timeout(milliseconds(step.retry.timeout, "timeout") / 1000) as limit:
                if inspect.iscoroutinefunction(step.function):
                    return await step.function(*step.arguments)
                variables = contextvars.copy_context()
                thread = asyncio.wrap_future(self._runs.threads.submit(lambda: variables.run(_call, step)))
                try:
                    result = await asyncio.shield(thread)
                finally:
                    if not thread.done():
                        self._runs.overdue.add(thread)
                        thread.add_done_callback(self._runs.overdue.discard)
                return await result if inspect.isawaitable(result) else result
        except TimeoutError:
            if not limit.expired():
                raise
            context.cancelled = True
            raise TimeoutError(
                f"the step ran for more than {milliseconds(step.retry.timeout, '') / 1000:g} s"
            ) from None

    def _outcome(self, step: Step) -> tuple[object, str | None, bool]:
        """The result, the error, and whether no further attempt can help."""
        task, context = self._attempts.pop(step)
        if task.cancelled():
            return None, "the step was cancelled", False
        if (error := task.exception()) is None:
            return task.result(), None, False
        if isinstance(error, Refuse):
            return None, _text(str(error)), True
        if not step.is_cancelled:
            log.warning("%s of %s failed, attempt %d", step, self._task.entity, context.attempt, exc_info=error)
        return None, _text(f"{type(error).__name__}: {error}"), False

    async def _write(self, then: Object) -> str:
        """Writes all new entries, in several turns if they are many. Returns the state of the last receipt."""
        output, self._waiting = self._execution.output, self._execution.describe()
        if "error" in then:
            then = {**then, "error": _text(then["error"])}
        while True:
            count, size = 0, 0
            while count < min(len(output), _TURN_ENTRIES) and (not count or size + len(output[count]) <= _TURN_BYTES):
                count, size = count + 1, size + len(output[count])
            members = {"entity": self._task.entity, "after": self._cursor, "waiting": _text(self._waiting)}
            if then["then"] in ("suspend", "restart") and self._execution.has_events:
                # An earlier turn's receipt has brought events that the function must see first.
                then = {"then": "continue"}
            head = dumps(members | (then if count == len(output) else {"then": "continue"})).encode()
            receipt = await self._send(b'%s,"entries":[%s]}' % (head[:-1], b",".join(output[:count])))
            del output[:count]
            if receipt["state"] == "stale":
                raise _Stale
            if receipt["state"] == "closed":
                return "closed"
            if "events" in receipt:
                self._accept(page := convert(receipt["events"], Page))
                self._execution.add_events(page.entries)
            elif receipt["state"] == "leased":
                await self._read_events(count)
            else:
                return "closed"
            if not output:
                return str(receipt["state"])

    async def _send(self, turn: bytes) -> Object:
        deadline, pause = time.monotonic() + _WRITE_SECONDS, 0.05
        while True:
            try:
                if "problem" not in (receipt := await self._runs.turns.send(turn)):
                    return dict(receipt)
                raise from_problem(receipt["problem"])
            except IsxError as error:
                if not isinstance(error, Unavailable) or time.monotonic() > deadline:
                    raise
                if self._runs.is_stopping():
                    deadline = min(deadline, time.monotonic() + self._runs.transport.settings.timeout)
            await asyncio.sleep(pause := min(2 * pause, 1))

    async def _read_events(self, own: int) -> None:
        """Reads to the journal's end. It has `own` entries of this worker after the cursor, and none of another."""
        while True:
            page = await self._read()
            events = [entry for entry in page.entries if entry["kind"] in EVENTS]
            own -= len(page.entries) - len(events)
            if page.after != self._cursor or own < 0 or (own and not page.more):
                raise _Stale
            self._accept(page)
            self._execution.add_events(events)
            if not page.more:
                return


def _call(step: Step) -> object:
    try:
        return step.function(*step.arguments)
    except (StopIteration, SystemExit) as error:
        # A future cannot hold the first, and the second would end the worker.
        raise RuntimeError(f"the step raised {type(error).__name__}") from error


def _text(text: str) -> str:
    return text[:1000].encode(errors="replace").decode()
