"""Counts, and jobs: changes of many entities that the cluster makes by itself."""

import time
from collections.abc import Mapping
from datetime import datetime
from typing import Any, Literal

from msgspec import Struct, convert

from ._blocking import sleep
from ._commit import Commit
from ._http import Answer
from ._json import Object, dumps
from ._options import JobOptions, Selection, check_names
from ._requests import path_of, predicates, write_request
from ._transport import Request, Transport

JobAction = Literal["pause", "resume", "cancel"]

_JSON = {"content-type": "application/json"}
_COUNT_SECONDS = 55


class Job(Struct, frozen=True):
    """A job at one moment. Of the `matched` entities, each was `changed`, `skipped`, or needed no change."""

    id: str
    kind: str
    object: str
    state: Literal["running", "paused", "done", "failed", "cancelled"]
    by: str
    started: datetime
    ended: datetime | None
    rate: int
    scanned: int
    matched: int
    changed: int
    skipped: int
    detail: str
    """Why it has failed, or what it waits for."""


class SkippedEntity(Struct, frozen=True):
    """`entity` is `SERVICE/KEY`, `state` names the kind of reason, and `detail` explains it."""

    entity: str
    state: str
    detail: str


async def count(transport: Transport, service: str, selection: Selection) -> int:
    check_names(selection, Selection)
    body = dumps(_selection(service, selection)).encode()
    request = Request("POST", "/v1/_count", lambda answer: int(answer.body["count"]), body, _JSON, wait=_COUNT_SECONDS)
    return await transport.call(request)


async def commit_where(transport: Transport, service: str, commit: Commit, options: JobOptions) -> Job:
    check_names(options, JobOptions)
    body = {**_selection(service, options), "all": options.get("all", False), "commit": commit.body}
    return await start(transport, {**body, "rate": options.get("rate")}, options.get("idempotency_key"))


async def start(transport: Transport, body: Object, key: str | None) -> Job:
    return await transport.call(write_request("POST", "/v1/_jobs", body, {"idempotency_key": key}, _decode))


async def read(transport: Transport, job: str) -> Job:
    return await transport.call(Request("GET", path_of("_jobs", job), _decode))


async def wait(transport: Transport, job: str, seconds: float) -> Job:
    began, pause = time.monotonic(), 0.01
    while (found := await read(transport, job)).ended is None:
        if time.monotonic() - began >= seconds:
            raise TimeoutError(f"{job} is still {found.state} after {seconds} seconds")
        await sleep(pause)
        pause = min(1.5 * pause, 0.4)
    return found


async def control(transport: Transport, job: str, action: JobAction) -> Job:
    if action not in ("pause", "resume", "cancel"):
        raise ValueError(f"action must be pause, resume or cancel, not {action!r}")
    return await transport.call(Request("POST", path_of("_jobs", job, action), _decode, b"{}", _JSON))


async def skipped(transport: Transport, job: str) -> list[SkippedEntity]:
    def decode(answer: Answer) -> list[SkippedEntity]:
        return convert(answer.body["items"], list[SkippedEntity])

    found: list[SkippedEntity] = []
    while page := await transport.call(Request("GET", f"{path_of('_jobs', job, 'skipped')}?skip={len(found)}", decode)):
        found += page
    return found


def _selection(service: str, options: Mapping[str, Any]) -> Object:
    return {"service": service, "prefix": options.get("prefix"), "where": predicates(options.get("where", ()))}


def _decode(answer: Answer, _key: str = "") -> Job:
    return convert(answer.body, Job)
