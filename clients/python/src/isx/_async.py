"""The client for asyncio. The methods are documented on their blocking counterparts."""

from __future__ import annotations

import asyncio
import builtins
import inspect
import math
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping, Sequence
from datetime import datetime, timedelta
from typing import Any, Generic, Self, TypeVar, Unpack, cast, overload

from msgspec import convert

from . import _jobs
from ._bulk import Batch, get_many
from ._calls import POLL_SECONDS, AsyncCallHandle, check_wait, with_reply_type
from ._commit import Commit, HandlerCall
from ._entities import EntityType
from ._errors import (
    NO_ENTITY,
    AccessDenied,
    Conflict,
    IsxError,
    NotApplied,
    NotFound,
    Unavailable,
    UnknownOutcome,
    unknown_outcome,
)
from ._history import TimelineEntry, TimelinePage, decode_timeline, time_text, version_text
from ._http import Answer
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
    check_names,
)
from ._requests import (
    MAX_ITEMS,
    comma_list,
    deadline_seconds,
    decode_call,
    decode_entity,
    decode_written,
    path_of,
    query_parameters,
    with_query,
    write_request,
)
from ._results import CallState, Child, D, Details, Entity, LedgerItem, Page, R, Reservations, Timer, Written
from ._runs import AsyncRun, RunState, RunStatus, Where, status_of
from ._settings import Settings
from ._transport import Request, Transport, settles_all_attempts
from ._update import Update
from ._watch import AsyncVersionWatch, AsyncWatch
from ._workflow import Workflow

T = TypeVar("T")
Input = TypeVar("Input")
Patch = TypeVar("Patch")


class AsyncClient:
    """`Client` for asyncio. Each event loop that uses it has its own connections. Close it."""

    def __init__(self, addresses: str | Sequence[str] | None = None, **options: Unpack[ClientOptions]) -> None:
        self._transport = Transport(Settings(addresses, options))

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        await self._transport.close()

    def service(self, name: str) -> AsyncService[Object, Object, Object]:
        return AsyncService(self, name)

    async def get_many(
        self, names: Iterable[str], *, fields: Sequence[str] | None = None
    ) -> list[Entity[Object] | None]:
        return await get_many(self._transport, key_list(names), fields)

    async def batch(
        self, commits: Iterable[tuple[str, Commit]], **options: Unpack[RequestOptions]
    ) -> list[Written[Object] | IsxError]:
        return await Batch(self._transport, commits, options).run()

    async def read(self, entity: EntityType[D], key: str) -> D | None:
        found = await self.service(entity.name)._get(key, is_exact=True)
        return None if found is None else entity.parse(found.document)

    async def invoke(self, call: HandlerCall[R], *, wait: float = 20, **options: Unpack[SubmitOptions]) -> R:
        return await self.service(str(call.to).partition("/")[0]).invoke(call, wait=wait, **options)

    @overload
    async def start(
        self,
        workflow: Workflow[Input, R],
        key: str,
        input: Input = ...,
        *,
        wait: int = 0,
        traceparent: str | None = None,
    ) -> AsyncRun[R]: ...
    @overload
    async def start(
        self, workflow: str, key: str, input: object = None, *, wait: int = 0, traceparent: str | None = None
    ) -> AsyncRun[Any]: ...
    async def start(
        self, workflow: Any, key: str, input: Any = None, *, wait: int = 0, traceparent: str | None = None
    ) -> AsyncRun[Any]:
        return await self.run(workflow, key)._start(input, wait, traceparent)

    def run(self, workflow: Workflow[Any, R] | str, key: str) -> AsyncRun[R]:
        return AsyncRun(self._transport, workflow, key)

    async def runs(
        self, workflow: Workflow[Any, Any] | str, state: RunState | None = None, *, where: Where = ()
    ) -> AsyncIterator[RunStatus]:
        service = self.service(workflow if isinstance(workflow, str) else workflow.name)
        conditions = [(name, "=", value) for name, value in where.items()] if isinstance(where, Mapping) else where
        async for entity in service.list(where=cast(Any, [*conditions, *([("state", "=", state)] if state else [])])):
            yield status_of(entity.key, entity.document)

    async def job(self, job: str) -> Job:
        return await _jobs.read(self._transport, job)

    async def wait_for_job(self, job: str, *, wait: float = math.inf) -> Job:
        return await _jobs.wait(self._transport, job, check_wait(wait))

    async def control_job(self, job: str, action: JobAction) -> Job:
        return await _jobs.control(self._transport, job, action)

    async def undo_job(self, job: str, *, idempotency_key: str | None = None) -> Job:
        return await _jobs.start(self._transport, {"undo": job}, idempotency_key)

    async def skipped_by_job(self, job: str) -> list[SkippedEntity]:
        return await _jobs.skipped(self._transport, job)

    async def resolve(self, unknown: UnknownOutcome) -> Written[Any]:
        if unknown._retry is None:
            raise ValueError("this error does not hold the write; send it again with its idempotency_key")
        written: Written[Any] = await unknown._retry()
        return written

    async def cluster(self) -> Object:
        return await self._transport.cluster()

    async def openapi(self) -> Object:
        return await self._transport.call(Request("GET", "/openapi.json", lambda answer: dict(answer.body)))

    async def metrics(self) -> str:
        return await self._transport.call(
            Request("GET", "/metrics", lambda answer: convert(answer.body, str), headers={"accept": "text/plain"})
        )


class AsyncService(Generic[D, Input, Patch]):
    """`Service` for asyncio."""

    def __init__(self, client: AsyncClient, name: str) -> None:
        self._transport, self.name = client._transport, name

    async def get(self, key: str, *, fields: Sequence[str] | None = None) -> Entity[D] | None:
        return await self._get(key, fields)

    async def get_many(
        self, keys: Iterable[str], *, fields: Sequence[str] | None = None
    ) -> builtins.list[Entity[D] | None]:
        return await get_many(self._transport, [f"{self.name}/{key}" for key in key_list(keys)], fields)

    async def count(self, **selection: Unpack[Selection]) -> int:
        return await _jobs.count(self._transport, self.name, selection)

    async def commit_where(self, commit: Commit, **options: Unpack[JobOptions]) -> Job:
        return await _jobs.commit_where(self._transport, self.name, commit, options)

    async def page(self, **query: Unpack[Query]) -> Page[D]:
        return await self._read([], lambda answer: convert(answer.body, Page), query_parameters(query))

    async def list(self, **query: Unpack[Query]) -> AsyncIterator[Entity[D]]:
        async for page in self._pages(query):
            for entity in page:
                yield entity

    def watch(self, **options: Unpack[WatchOptions]) -> AsyncWatch[D]:
        return AsyncWatch(self._transport, self.name, options)

    def watch_versions(self, **options: Unpack[VersionWatchOptions]) -> AsyncVersionWatch[D]:
        check_names(options, VersionWatchOptions)
        return AsyncVersionWatch(self._transport, self.name, cast(WatchOptions, options))

    async def post(
        self, document: Input | D, *, ttl_seconds: int | None = None, **options: Unpack[RequestOptions]
    ) -> Written[D]:
        check_names(options, RequestOptions)
        return await self._write("POST", [], document, {**options, "ttl_seconds": ttl_seconds})

    async def put(self, key: str, document: Input | D, **options: Unpack[PutOptions]) -> Written[D]:
        check_names(options, PutOptions)
        return await self._write("PUT", [key], document, options)

    async def patch(
        self, key: str, patch: Patch, *, ttl_seconds: int | None = None, **options: Unpack[WriteOptions]
    ) -> Written[D]:
        check_names(options, WriteOptions)
        return await self._write("PATCH", [key], patch, {**options, "ttl_seconds": ttl_seconds})

    async def delete(self, key: str, **options: Unpack[WriteOptions]) -> Written[D]:
        check_names(options, WriteOptions)
        return await self._write("DELETE", [key], None, options)

    async def commit(self, key: str, commit: Commit, **options: Unpack[RequestOptions]) -> Written[D]:
        check_names(options, RequestOptions)
        return await self._write("POST", [key, "commit"], commit.body, options)

    @overload
    async def invoke(self, key: HandlerCall[R], /, *, wait: float = 20, **options: Unpack[SubmitOptions]) -> R: ...
    @overload
    async def invoke(
        self, key: str, handler: str, data: object = None, *, wait: float = 20, **options: Unpack[SubmitOptions]
    ) -> Any: ...
    async def invoke(
        self, key: Any, handler: str = "", data: Any = None, *, wait: float = 20, **options: Unpack[SubmitOptions]
    ) -> Any:
        check_names(options, SubmitOptions)
        kind = getattr(key, "reply_type", Any)
        deadline, (key, handler, data) = time.monotonic() + check_wait(wait), self._call_parts(key, handler, data)
        known = await self._queue((key, handler, data), math.ceil(min(wait, POLL_SECONDS)), options, kind is not Any)
        return await with_reply_type(self.call_handle(key, known.request), kind)._finish(known, deadline)

    @overload
    async def submit(self, key: HandlerCall[R], /, **options: Unpack[SubmitOptions]) -> AsyncCallHandle[R]: ...
    @overload
    async def submit(
        self, key: str, handler: str, data: object = None, **options: Unpack[SubmitOptions]
    ) -> AsyncCallHandle[Any]: ...
    async def submit(
        self, key: Any, handler: str = "", data: Any = None, **options: Unpack[SubmitOptions]
    ) -> AsyncCallHandle[Any]:
        check_names(options, SubmitOptions)
        kind, (key, handler, data) = getattr(key, "reply_type", Any), self._call_parts(key, handler, data)
        queued = await self._queue((key, handler, data), 0, options, False)
        return with_reply_type(self.call_handle(key, queued.request), kind)

    def call_handle(self, key: str, request: str) -> AsyncCallHandle[Any]:
        return AsyncCallHandle(self, key, request)

    async def timers(self, key: str) -> builtins.list[Timer]:
        return await self._read([key, "timers"], lambda answer: convert(answer.body["timers"], builtins.list[Timer]))

    async def inbox(self, key: str) -> Object:
        return await self._collect([key, "inbox"], "messages")

    async def update(
        self,
        key: str,
        change: Callable[[D], D | Awaitable[D | None] | None],
        *,
        initial: D | None = None,
        traceparent: str | None = None,
    ) -> Written[D]:
        update = Update(f"{self.name}/{key}", initial, self._transport.settings.timeout)
        while True:
            entity = await self._get(key, is_exact=True)
            result = change(document := update.document(entity))
            changed = await result if inspect.isawaitable(result) else result
            try:
                commit = update.commit(entity, document if changed is None else changed)
                return await self.commit(key, commit, traceparent=traceparent)
            except (Conflict, NotFound) as conflict:
                await asyncio.sleep(update.pause_after(conflict))

    async def outcome(self, key: str, idempotency_key: str) -> Written[D] | None:
        try:
            return await self._read(
                [key, "requests", idempotency_key], lambda answer: decode_written(answer, idempotency_key)
            )
        except NotApplied as error:
            if settles_all_attempts(error) and not isinstance(error, AccessDenied | Unavailable):
                raise
            if error.code == NO_ENTITY:
                return None
            raise unknown_outcome(error, idempotency_key, None) from error

    async def details(self, key: str) -> Details[D] | None:
        return await _or_none(self._read([key, "details"], lambda answer: convert(answer.body, Details)))

    async def children(self, key: str, relation: str) -> AsyncIterator[Child]:
        async for page in self._follow([key, "children", relation], "items"):
            for item in page["items"]:
                yield convert(page | item, Child)

    async def reservations(self, key: str) -> Reservations:
        return convert(await self._collect([key, "reservations"], "items"), Reservations)

    async def ledger(self, key: str) -> AsyncIterator[LedgerItem]:
        async for page in self._follow([key, "ledger"], "items"):
            for item in page["items"]:
                yield convert(item, LedgerItem)

    async def messages(self, key: str) -> Object:
        return await self._collect([key, "messages"], "partners")

    async def history(self, key: str) -> Object:
        return await self._collect([key, "history"], "versions")

    async def get_at(self, key: str, time: datetime | timedelta | str) -> Entity[D] | None:
        return await _or_none(self._read([key, "at", time_text(time)], lambda answer: convert(answer.body, Entity)))

    async def get_version(self, key: str, version: int) -> Entity[D] | None:
        segments = [key, "versions", version_text(version)]
        return await _or_none(self._read(segments, lambda answer: convert(answer.body, Entity)))

    async def timeline_page(self, key: str, **query: Unpack[TimelineQuery]) -> TimelinePage[D]:
        check_names(query, TimelineQuery)
        flags = {name: "true" for name in ("documents", "diff") if query.get(name)}
        parameters = {**flags, "limit": query.get("limit"), "continue": query.get("cursor")}
        return await self._read([key, "timeline"], decode_timeline, parameters)

    async def timeline(self, key: str, **query: Unpack[TimelineQuery]) -> AsyncIterator[TimelineEntry[D]]:
        left = query.get("limit")
        while left != 0:
            query["limit"] = None if left is None else min(left, MAX_ITEMS)
            page = await self.timeline_page(key, **query)
            for entry in page.items:
                yield entry
            if page.cursor is None:
                return
            query["cursor"] = page.cursor
            left = None if left is None else left - len(page.items)

    async def erase_history(self, key: str) -> int:
        request = Request(
            "DELETE",
            path_of(self.name, key, "history"),
            lambda answer: convert(answer.body["erased"], int),
            is_write=True,
            has_separate_attempts=True,
        )
        try:
            return await self._call([key], request)
        except UnknownOutcome as unknown:
            # `resolve` returns the result of a write. The caller erases again instead.
            unknown._retry = None
            raise

    async def _queue(self, parts: tuple[str, str, Any], wait: int, options: SubmitOptions, is_exact: bool) -> CallState:
        (key, handler, data), parameters = parts, {"deadlineSeconds": deadline_seconds(options.get("deadline"))}
        path = with_query(path_of(self.name, key, "call", handler), parameters)
        request = write_request("POST", path, {} if data is None else data, {**options, "wait": wait}, decode_call)
        request.headers["prefer"], request.is_exact = f"wait={wait}", is_exact
        try:
            return await self._call([key], request)
        except UnknownOutcome as unknown:
            # `resolve` returns the result of a write. The caller repeats a call with its idempotency key instead.
            unknown._retry = None
            raise

    async def _get(self, key: str, fields: Sequence[str] | None = None, *, is_exact: bool = False) -> Entity[D] | None:
        path = with_query(path_of(self.name, key), {"fields": comma_list(fields)})
        request = Request("GET", path, lambda answer: decode_entity(answer, key), is_exact=is_exact)
        return await _or_none(self._call([key], request))

    def _call_parts(self, key: HandlerCall[Any] | str, handler: str, data: Any) -> tuple[str, str, Any]:
        if not isinstance(key, HandlerCall):
            return key, handler, data
        service, _, rest = str(key.to).partition("/")
        if service != self.name:
            raise ValueError(f"{service}.{key.action} is not a handler of {self.name}")
        return rest, key.action, key.data

    async def _pages(self, query: Query) -> AsyncIterator[Sequence[Entity[D]]]:
        left = query.get("limit")
        while left != 0:
            query["limit"] = MAX_ITEMS if left is None else min(left, MAX_ITEMS)
            page = await self.page(**query)
            yield page.items
            if page.cursor is None:
                return
            query["cursor"] = page.cursor
            left = None if left is None else left - len(page.items)

    async def _follow(self, segments: Sequence[str], member: str) -> AsyncIterator[Object]:
        def decode(answer: Answer) -> Object:
            return {**answer.body, member: convert(answer.body[member], builtins.list[Object])}

        cursor = None
        while True:
            page = await self._read(segments, decode, {"continue": cursor})
            cursor = page.pop("continue", None)
            yield page
            if cursor is None:
                return

    async def _collect(self, segments: Sequence[str], member: str) -> Object:
        pages = [page async for page in self._follow(segments, member)]
        return pages[0] | {member: [item for page in pages for item in page[member]]}

    async def _read(
        self, segments: Sequence[str], decode: Callable[[Answer], T], parameters: Object | None = None
    ) -> T:
        return await self._call(
            segments, Request("GET", with_query(path_of(self.name, *segments), parameters or {}), decode)
        )

    async def _write(
        self, method: str, segments: Sequence[str], body: object, options: Mapping[str, object]
    ) -> Written[D]:
        return await self._call(
            segments, write_request(method, path_of(self.name, *segments), body, options, decode_written)
        )

    async def _call(self, segments: Sequence[str], request: Request[T]) -> T:
        request.entity = (self.name, segments[0]) if segments else None
        return await self._transport.call(request)


def key_list(keys: Iterable[str]) -> list[str]:
    if isinstance(keys, str):
        raise TypeError("pass a list of keys, not one string")
    return list(keys)


async def _or_none(read: Awaitable[T]) -> T | None:
    try:
        return await read
    except NotFound as error:
        if error.code == NO_ENTITY:
            return None
        raise
