"""Drives the runs of workflows in a worker: it reads their journals, runs their steps, and writes their turns."""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import inspect
import itertools
import logging
import time
from collections import OrderedDict, deque
from collections.abc import Callable
from functools import partial
from typing import Any

from msgspec import Struct, convert, field

from ._branches import own_context
from ._errors import IsxError, NotApplied, NotFound, Unavailable, from_problem
from ._execution import EVENTS, Attempted, Execution, Mismatch, reason_of
from ._handling import Refuse
from ._json import Object, exact_dumps, loads
from ._outcomes import STEP, Bug, Cancelled, StepContext, causes_of, milliseconds, shortened
from ._pending import Step
from ._program import execute
from ._replay import JournalCopy
from ._requests import path_of, with_query
from ._threads import HandlerThreads
from ._transport import Request, Transport
from ._work import Batcher, Task
from ._workflow import Workflow

log = logging.getLogger("isx.worker")

_CACHED_RUNS = 1000
_TURN_ENTRIES = 1000
_TURN_BYTES = 512 << 10
# While steps run, the worker looks for signals and replies after these pauses.
_POLL_SECONDS = (0.05, 1.0)
_WRITE_SECONDS = 60
# The feature level at which a cluster withdraws calls, and takes the fields of a turn.
_FIELDS_LEVEL = 4
# The cluster answers the same turn with these statuses again.
_FINAL_REFUSALS = (400, 403, 409, 413, 422)


class Page(Struct):
    start: int = field(name="from")
    after: str
    cursor: str
    more: bool
    awake: bool
    now: int
    entries: list[Object]
    level: int = 3
    """Only a task's page has it."""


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
        on_difference: Callable[[str], None] | None,
    ) -> None:
        """With `on_difference`, each turn is compared with a replay."""
        self.on_difference = on_difference
        self.transport, self.threads, self.overdue, self.is_stopping = transport, threads, overdue, is_stopping
        self.turns = Batcher(transport, "turns", lambda body: convert(body["turns"], list[Object]))
        self.suspended: OrderedDict[str, tuple[Execution, JournalCopy | None, str]] = OrderedDict()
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
        self._execution, self._copy, self._cursor = cached or (*self._anew(), "")
        self._page = convert(task.messages[0].data, Page)
        self._document = dict(task.state or {})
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
            await self._catch_up(self._page, is_outdated)
            return await self._proceed()
        except _Bug as bug:
            reason = reason_of(error := bug.__cause__ or bug)
            if isinstance(error, Mismatch) and self._execution.has_unknown_patch:
                raise _NewerCode(f"{reason}; the journal has a patch that this code lacks") from None
            log.error("%s is parked: %s", self._task.entity, reason, exc_info=not isinstance(error, Mismatch) and error)
            await self._write({"then": "park", "error": reason, "waiting": ""})
            return True

    def _anew(self) -> tuple[Execution, JournalCopy | None]:
        execution = execute(self._workflow, self._key, self._runs.transport.settings.decimals)
        return execution, JournalCopy() if self._runs.on_difference else None

    def _now(self) -> int:
        """The cluster's clock. It differs from this machine's in a test that skips time."""
        return int(time.monotonic() * 1000 + self._clock_offset)

    def _accept(self, page: Page) -> None:
        self._cursor, self._clock_offset = page.cursor, page.now - time.monotonic() * 1000

    async def _read(self) -> Page:
        path = with_query(path_of(self._workflow.name, self._key, "run", "journal"), {"after": self._cursor or None})
        request = Request("GET", path, lambda answer: convert(answer.body, Page), is_exact=True)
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
                (self._execution, self._copy), is_cached = self._anew(), False
            self._accept(page)
            if self._copy:
                self._copy.add(page.entries)
            try:
                for entry in [] if bug else page.entries:
                    self._execution.replay(entry)
            except BaseException as error:
                if is_cached:
                    # Newer code may have recorded what this execution passed without a record.
                    self._execution.close()
                    (self._execution, self._copy), self._cursor, is_cached, page.more = self._anew(), "", False, True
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
        execution.now, execution.postponed = self._now, self._document.get("postponed", 0)
        execution.can_withdraw = self._page.level >= _FIELDS_LEVEL
        while True:
            self._has_news.clear()
            if (then := self._advance()) is None and execution.output:
                then = {"then": "continue"}
            if then is not None:
                self._compare_with_replay(then)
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
            if execution.describe() != self._waiting or self._new_fields():
                if await self._write({"then": "continue"}) != "leased":
                    return True
            else:
                await self._poll()

    def _compare_with_replay(self, then: Object) -> None:
        if not self._copy or not self._runs.on_difference or then["then"] == "park":
            return
        if difference := self._copy.difference(self._execution, self._anew()[0]):
            self._runs.on_difference(f"{self._task.entity}: {difference}")
            raise _Bug from Bug(f"the function is not deterministic: {difference}")

    async def _poll(self) -> None:
        with contextlib.suppress(Unavailable):
            await self._read_events(0)

    def _advance(self) -> Object | None:
        """Gives the function all news. Returns how the turn ends, or None if the run has steps to run."""
        # One time for all, so that a wait does not end in the turn that begins it.
        execution, now = self._execution, self._now()
        try:
            execution.proceed(now)
            while self._finished:
                step = self._finished.popleft()
                if reason := execution.finish(step, now, self._outcome(step)):
                    log.error("%s is parked: %s", self._task.entity, reason)
                    return {"then": "park", "error": reason}
            while unstarted := [
                one for one in execution.runnable.values() if one.is_cancelled and one not in self._attempts
            ]:
                for step in unstarted:
                    execution.finish(step, now, Attempted(error="", is_final=True))
        except BaseException as error:
            raise _Bug from error
        if (ending := execution.ending) and ending["then"] == "restart":
            kept = execution.signals.kept
            return {**ending, "signals": [{"name": name, "value": value} for name in kept for value in kept[name]]}
        return ending or (None if execution.runnable else {"then": "suspend", "until": execution.deadline})

    def _keep(self) -> None:
        self._runs.suspended[self._task.entity], self._is_kept = (self._execution, self._copy, self._cursor), True
        self._execution.now = lambda: 0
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
                task = asyncio.create_task(self._attempt(step, context), context=own_context(step.context))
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
                    return await step.function(*step.arguments.copy())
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

    def _outcome(self, step: Step) -> Attempted:
        task, context = self._attempts.pop(step)
        if task.cancelled():
            return Attempted(error="the step was cancelled")
        if (error := task.exception()) is None:
            return Attempted(task.result())
        if isinstance(error, Refuse | Cancelled):
            return Attempted(None, shortened(str(error)), causes_of(error), is_final=True)
        if not step.is_cancelled:
            log.warning("%s of %s failed, attempt %d", step, self._task.entity, context.attempt, exc_info=error)
        return Attempted(None, shortened(f"{type(error).__name__}: {error}"), causes_of(error))

    def _new_fields(self) -> Object:
        return {name: value for name, value in self._execution.published.items() if self._document.get(name) != value}

    async def _write(self, then: Object) -> str:
        """Like `_write_turns`. If the cluster refuses a turn for good, it parks the run with the reason."""
        try:
            return await self._write_turns(then)
        except NotApplied as error:
            if error.status not in _FINAL_REFUSALS:
                raise
            park = {"then": "park", "error": f"the cluster has refused a turn: {error}", "waiting": ""}
        log.error("%s is parked: %s", self._task.entity, park["error"])
        output = self._execution.output
        # The results of steps are kept if they can be, so that those steps do not run again.
        output[:] = itertools.takewhile(
            lambda entry: loads(entry)["kind"] in ("step", "retry", "time", "patch"), output
        )
        self._execution.published.clear()
        try:
            return await self._write_turns(park)
        except NotApplied:
            output.clear()
            return await self._write_turns(park)

    async def _write_turns(self, then: Object) -> str:
        """Writes all new entries, in several turns if they are many. Returns the state of the last receipt."""
        execution, output, self._waiting = self._execution, self._execution.output, self._execution.describe()
        if "error" in then:
            then = {**then, "error": shortened(then["error"])}
        while True:
            count, size = 0, 0
            while count < min(len(output), _TURN_ENTRIES) and (not count or size + len(output[count]) <= _TURN_BYTES):
                count, size = count + 1, size + len(output[count])
            if then["then"] in ("suspend", "restart") and execution.has_events:
                # An earlier turn's receipt has brought events that the function must see first.
                then = {"then": "continue"}
            members: Object = {"entity": self._task.entity, "after": self._cursor, "waiting": shortened(self._waiting)}
            members |= then if count == len(output) else {"then": "continue"}
            if self._page.level >= _FIELDS_LEVEL:
                untaken = execution.signals.skipped if members["then"] == "restart" else execution.untaken
                members |= {name: part for name, part in (("fields", self._new_fields()), ("untaken", untaken)) if part}
            head = exact_dumps(members).encode()
            receipt = await self._send(b'%s,"entries":[%s]}' % (head[:-1], b",".join(output[:count])))
            self._document |= members.get("fields", {})
            if self._copy:
                self._copy.entries += output[:count]
            del output[:count]
            if receipt["state"] == "stale":
                raise _Stale
            if receipt["state"] == "closed":
                return "closed"
            if "events" in receipt:
                self._add_events(page := convert(receipt["events"], Page), page.entries)
            elif receipt["state"] == "leased":
                await self._read_events(count)
            else:
                return "closed"
            if not output:
                return str(receipt["state"])

    def _add_events(self, page: Page, events: list[Object]) -> None:
        self._accept(page)
        if self._copy:
            self._copy.add(events)
        self._execution.add_events(events)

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
            self._add_events(page, events)
            if not page.more:
                return


def _call(step: Step) -> object:
    try:
        return step.function(*step.arguments.copy())
    except (StopIteration, SystemExit) as error:
        # A future cannot hold the first, and the second would end the worker.
        raise RuntimeError(f"the step raised {type(error).__name__}") from error
