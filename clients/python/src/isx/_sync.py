"""The blocking client."""

from __future__ import annotations

import builtins
import contextlib
import math
import os
import time
import weakref
from collections.abc import Callable, Coroutine, Iterable, Iterator, Sequence
from datetime import datetime, timedelta
from typing import Any, Generic, Self, Unpack, cast, overload

from ._async import AsyncClient, AsyncService, Input, Patch, T, key_list
from ._calls import CallHandle, blocking_handles, with_reply_type
from ._commit import Commit, HandlerCall
from ._entities import EntityType
from ._errors import ConfigurationError, Conflict, IsxError, NotFound, UnknownOutcome
from ._history import TimelineEntry, TimelinePage
from ._jobs import Job, JobAction, SkippedEntity
from ._json import Object
from ._options import (
    ClientOptions,
    JobOptions,
    PutOptions,
    Query,
    RequestOptions,
    Selection,
    SubmitOptions,
    TimelineQuery,
    VersionWatchOptions,
    WatchOptions,
    WriteOptions,
)
from ._results import (
    Change,
    Child,
    D,
    Details,
    Entity,
    LedgerItem,
    Page,
    R,
    Reservations,
    Timer,
    VersionChange,
    Written,
)
from ._runner import Runner, next_of
from ._runs import Run, RunState, RunStatus, Where
from ._update import Update
from ._watch import AsyncWatch
from ._workflow import Workflow


class Client:
    """A connection to a cluster. Without arguments it uses the current isxctl context.

    Create one and share it between threads. A forked process opens its own connections.
    """

    def __init__(self, addresses: str | Sequence[str] | None = None, **options: Unpack[ClientOptions]) -> None:
        self._addresses, self._options = addresses, options
        self._runners: dict[int, Runner] = {}
        self._start()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        self._runner.close()

    def service(self, name: str) -> Service[Object, Object, Object]:
        return Service(self, name)

    def get_many(self, names: Iterable[str], *, fields: Sequence[str] | None = None) -> list[Entity[Object] | None]:
        """Read entities of any services by `SERVICE/KEY`, in the given order. It is not a snapshot."""
        return self._runner.run(self._runner.client.get_many(key_list(names), fields=fields))

    def batch(
        self, commits: Iterable[tuple[str, Commit]], **options: Unpack[RequestOptions]
    ) -> list[Written[Object] | IsxError]:
        """Send up to 1,000 pairs of `SERVICE/KEY` and commit. It is not atomic: check each item of the result."""
        return self._runner.run(self._runner.client.batch(list(commits), **options))

    def read(self, entity: EntityType[D], key: str) -> D | None:
        """Read an entity as its declared type, or None if it does not exist."""
        return self._runner.run(self._runner.client.read(entity, key))

    def invoke(self, call: HandlerCall[R], *, wait: float = 20, **options: Unpack[SubmitOptions]) -> R:
        """Call a declared handler, such as `deposit("a", Deposit(5))`, and return its reply."""
        return self.service(str(call.to).partition("/")[0]).invoke(call, wait=wait, **options)

    @overload
    def start(
        self,
        workflow: Workflow[Input, R],
        key: str,
        input: Input = ...,
        *,
        wait: int = 0,
        traceparent: str | None = None,
    ) -> Run[R]: ...
    @overload
    def start(
        self, workflow: str, key: str, input: object = None, *, wait: int = 0, traceparent: str | None = None
    ) -> Run[Any]: ...
    def start(
        self, workflow: Any, key: str, input: Any = None, *, wait: int = 0, traceparent: str | None = None
    ) -> Run[Any]:
        """Start a run, unless the key has one. Raise `Conflict` if that has another input.

        `wait` also waits up to 50 seconds for its end, which saves `result` a request.
        """
        started = self._runner.run(self._runner.client.start(workflow, key, input, wait=wait, traceparent=traceparent))
        run: Run[Any] = self.run(workflow, key)
        run.is_new, run._ended = started.is_new, started._ended
        return run

    def run(self, workflow: Workflow[Any, R] | str, key: str) -> Run[R]:
        """A handle of a run. It makes no request."""
        return Run(self, workflow, key)

    def runs(
        self, workflow: Workflow[Any, Any] | str, state: RunState | None = None, *, where: Where = ()
    ) -> Iterator[RunStatus]:
        """Iterate over a workflow's runs. `where` tests published fields. Both filters use indexes, which lag."""
        return self._runner.iterate(self._runner.client.runs(workflow, state, where=where))

    def job(self, job: str) -> Job:
        """Read a job by its id."""
        return self._runner.run(self._runner.client.job(job))

    def wait_for_job(self, job: str, *, wait: float = math.inf) -> Job:
        """Wait until a job is over, and return it. Check its `state` and `skipped`.

        Raise `TimeoutError` after `wait` seconds. The job then continues.
        """
        return self._runner.run(self._runner.client.wait_for_job(job, wait=wait))

    def control_job(self, job: str, action: JobAction) -> Job:
        """Pause, resume or cancel a job. A running job first finishes its page."""
        return self._runner.run(self._runner.client.control_job(job, action))

    def undo_job(self, job: str, *, idempotency_key: str | None = None) -> Job:
        """Start a job that takes back the changes of an ended one. The services must keep history."""
        return self._runner.run(self._runner.client.undo_job(job, idempotency_key=idempotency_key))

    def skipped_by_job(self, job: str) -> list[SkippedEntity]:
        """The first 10,000 entities that a job has skipped, each with its reason."""
        return self._runner.run(self._runner.client.skipped_by_job(job))

    def resolve(self, unknown: UnknownOutcome) -> Written[Any]:
        """Retry a write under its idempotency key. Nine minutes after the first attempt, it stays unknown."""
        return self._runner.run(self._runner.client.resolve(unknown))

    def cluster(self) -> Object:
        """Read the nodes and shard leaders, and route by them from now on."""
        return self._runner.run(self._runner.client.cluster())

    def openapi(self) -> Object:
        return self._runner.run(self._runner.client.openapi())

    def metrics(self) -> str:
        """Read one node's metrics in the Prometheus text format."""
        return self._runner.run(self._runner.client.metrics())

    @property
    def _runner(self) -> Runner:
        return self._runners.get(os.getpid()) or self._start()

    def _start(self) -> Runner:
        runner = Runner(AsyncClient(self._addresses, **self._options))
        weakref.finalize(self, runner.close)
        return self._runners.setdefault(os.getpid(), runner)


class Service(Generic[D, Input, Patch]):
    """The entities of one service. Any call may raise `NotApplied`, and a write also `UnknownOutcome`."""

    def __init__(self, client: Client, name: str) -> None:
        self._client, self.name = client, name

    def get(self, key: str, *, fields: Sequence[str] | None = None) -> Entity[D] | None:
        """Read an entity, or None if it does not exist."""
        return self._run(self._async.get(key, fields=fields))

    def get_many(self, keys: Iterable[str], *, fields: Sequence[str] | None = None) -> builtins.list[Entity[D] | None]:
        """Read any number of entities, in the given order. It is not a snapshot."""
        return self._run(self._async.get_many(key_list(keys), fields=fields))

    def count(self, **selection: Unpack[Selection]) -> int:
        """Count the matching entities. It needs no index, and reads every entity that has the prefix."""
        return self._run(self._async.count(**selection))

    def commit_where(self, commit: Commit, **options: Unpack[JobOptions]) -> Job:
        """Start a job that applies a commit to each matching entity once."""
        return self._run(self._async.commit_where(commit, **options))

    def page(self, **query: Unpack[Query]) -> Page[D]:
        """Read one page of a query, with at most `limit` entities (default 100)."""
        return self._run(self._async.page(**query))

    def list(self, **query: Unpack[Query]) -> Iterator[Entity[D]]:
        """Iterate over all results of a query, or over the first `limit`."""
        for page in self._client._runner.iterate(self._async._pages(query)):
            yield from page

    def watch(self, **options: Unpack[WatchOptions]) -> Watch[D]:
        """Follow the changes that are committed after this call returns, or those after `cursor`."""
        return Watch(self._client, self._client._runner.run_on_loop(self._async.watch(**options).__aenter__()))

    def watch_versions(self, **options: Unpack[VersionWatchOptions]) -> VersionWatch[D]:
        """Like `watch`, but report every retained version with its document and the one that it replaced."""
        return VersionWatch(
            self._client, self._client._runner.run_on_loop(self._async.watch_versions(**options).__aenter__())
        )

    def post(
        self, document: Input | D, *, ttl_seconds: int | None = None, **options: Unpack[RequestOptions]
    ) -> Written[D]:
        """Create an entity under a new key."""
        return self._run(self._async.post(document, ttl_seconds=ttl_seconds, **options))

    def put(self, key: str, document: Input | D, **options: Unpack[PutOptions]) -> Written[D]:
        """Create or replace an entity, including its time to live."""
        return self._run(self._async.put(key, document, **options))

    def patch(
        self, key: str, patch: Patch, *, ttl_seconds: int | None = None, **options: Unpack[WriteOptions]
    ) -> Written[D]:
        """Merge fields into the document. None removes a field."""
        return self._run(self._async.patch(key, patch, ttl_seconds=ttl_seconds, **options))

    def delete(self, key: str, **options: Unpack[WriteOptions]) -> Written[D]:
        return self._run(self._async.delete(key, **options))

    def commit(self, key: str, commit: Commit, **options: Unpack[RequestOptions]) -> Written[D]:
        """Check conditions, change the entity and send messages, in one atomic write."""
        return self._run(self._async.commit(key, commit, **options))

    @overload
    def invoke(self, key: HandlerCall[R], /, *, wait: float = 20, **options: Unpack[SubmitOptions]) -> R: ...
    @overload
    def invoke(
        self, key: str, handler: str, data: object = None, *, wait: float = 20, **options: Unpack[SubmitOptions]
    ) -> Any: ...
    def invoke(
        self, key: Any, handler: str = "", data: Any = None, *, wait: float = 20, **options: Unpack[SubmitOptions]
    ) -> Any:
        """Call a handler and return its reply. Raise `Refused`, or `CallPending` if there is no reply in time."""
        with blocking_handles(self):
            return self._run(self._async.invoke(key, handler, data, wait=wait, **options))

    @overload
    def submit(self, key: HandlerCall[R], /, **options: Unpack[SubmitOptions]) -> CallHandle[R]: ...
    @overload
    def submit(
        self, key: str, handler: str, data: object = None, **options: Unpack[SubmitOptions]
    ) -> CallHandle[Any]: ...
    def submit(
        self, key: Any, handler: str = "", data: Any = None, **options: Unpack[SubmitOptions]
    ) -> CallHandle[Any]:
        """Queue a call, and return without waiting for its handler."""
        handle = self._run(self._async.submit(key, handler, data, **options))
        return with_reply_type(self.call_handle(handle.key, handle.request), handle._reply_type)

    def call_handle(self, key: str, request: str) -> CallHandle[Any]:
        """The handle of an earlier call, by its request id or its idempotency key."""
        return CallHandle(self, key, request)

    def timers(self, key: str) -> builtins.list[Timer]:
        return self._run(self._async.timers(key))

    def inbox(self, key: str) -> Object:
        """Read the numbers of `waiting` and `parked` messages, and the first `messages`."""
        return self._run(self._async.inbox(key))

    def update(
        self, key: str, change: Callable[[D], D | None], *, initial: D | None = None, traceparent: str | None = None
    ) -> Written[D]:
        """Read, change and write a document. `change` edits it or returns a new one, and reruns after a conflict."""
        update = Update(f"{self.name}/{key}", initial, self._async._transport.settings.timeout)
        while True:
            entity = self._run(self._async._get(key, is_exact=True))
            changed = change(document := update.document(entity))
            try:
                commit = update.commit(entity, document if changed is None else changed)
                return self.commit(key, commit, traceparent=traceparent)
            except (Conflict, NotFound) as conflict:
                time.sleep(update.pause_after(conflict))

    def outcome(self, key: str, idempotency_key: str) -> Written[D] | None:
        """Return an earlier write's answer, or raise its refusal. None means no record: it may still arrive."""
        return self._run(self._async.outcome(key, idempotency_key))

    def details(self, key: str) -> Details[D] | None:
        """Read an entity with its aggregates and pools."""
        return self._run(self._async.details(key))

    def children(self, key: str, relation: str) -> Iterator[Child]:
        yield from self._client._runner.iterate(self._async.children(key, relation))

    def reservations(self, key: str) -> Reservations:
        """Read the reservations that this entity has requested."""
        return self._run(self._async.reservations(key))

    def ledger(self, key: str) -> Iterator[LedgerItem]:
        """Iterate over the open reservations of this entity's pools."""
        yield from self._client._runner.iterate(self._async.ledger(key))

    def messages(self, key: str) -> Object:
        """Read the number of `pending` messages, the entity's `partners`, and recent `rejections`."""
        return self._run(self._async.messages(key))

    def history(self, key: str) -> Object:
        """Read the entity's latest `versions` and `messages`."""
        return self._run(self._async.history(key))

    def get_at(self, key: str, time: datetime | timedelta | str) -> Entity[D] | None:
        """Read an entity as it was at an instant, or some time ago, such as `"2h"`.

        None means that it did not exist then. A time outside the history raises `NotRetained`.
        """
        return self._run(self._async.get_at(key, time))

    def get_version(self, key: str, version: int) -> Entity[D] | None:
        """Read one version, or None if it is a delete. A version outside the history raises `NotRetained`."""
        return self._run(self._async.get_version(key, version))

    def timeline_page(self, key: str, **query: Unpack[TimelineQuery]) -> TimelinePage[D]:
        """Read one page of a timeline, with at most `limit` entries (default 100)."""
        return self._run(self._async.timeline_page(key, **query))

    def timeline(self, key: str, **query: Unpack[TimelineQuery]) -> Iterator[TimelineEntry[D]]:
        """Iterate over an entity's retained events, newest first, or over the first `limit`."""
        yield from self._client._runner.iterate(self._async.timeline(key, **query))

    def erase_history(self, key: str) -> int:
        """Erase an entity's earlier versions and events, and return their number. After an error, call it again."""
        return self._run(self._async.erase_history(key))

    @property
    def _async(self) -> AsyncService[D, Input, Patch]:
        return AsyncService(self._client._runner.client, self.name)

    def _run(self, call: Coroutine[Any, Any, T]) -> T:
        return self._client._runner.run(call)


class Watch(Generic[D]):
    """Each key's changes, in order and at least once. It reconnects until it is closed, so use it with `with`."""

    def __init__(self, client: Client, watch: AsyncWatch[D]) -> None:
        # The client closes when its last reference is dropped.
        self._client, self._runner, self._watch = client, client._runner, watch

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Change[D]:
        if change := self._runner.run_on_loop(next_of(self._watch)):
            return change
        raise StopIteration

    def close(self) -> None:
        """End the iteration, also from another thread."""
        with contextlib.suppress(ConfigurationError):
            self._runner.run_on_loop(self._watch.close())


class VersionWatch(Watch[D]):
    """A watch that skips a version only before a change with `after_gap`."""

    def __next__(self) -> VersionChange[D]:
        return cast(VersionChange[D], super().__next__())
