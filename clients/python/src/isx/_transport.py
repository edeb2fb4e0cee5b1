"""Retries a request across gateways, and tracks whether a write may have taken effect."""

import asyncio
import contextlib
import math
import random
import threading
import time
from collections.abc import Callable
from contextvars import Context
from dataclasses import dataclass, field, replace
from typing import Any, Generic, TypeVar

from ._blocking import is_blocking, sleep
from ._errors import (
    NO_SERVICE,
    CertificateError,
    IsxError,
    NotApplied,
    Refused,
    Unavailable,
    from_problem,
    unknown_outcome,
)
from ._http import BROKEN, Answer, Attempt, Connections, describe
from ._json import Object
from ._loops import PerLoop
from ._routing import Gateway, Router
from ._settings import Settings

T = TypeVar("T")

_MAX_CALLS = 64
_ATTEMPT_SECONDS = 2.5
# isx remembers the keys of this library for ten minutes.
_RETRY_SECONDS = 540
_CLUSTER = "/v1/_cluster"


@dataclass(slots=True)
class Request(Generic[T]):
    method: str
    path: str
    decode: Callable[[Answer], T]
    """Runs within the attempt, so a malformed answer leads to the next gateway."""
    body: bytes | None = None
    headers: dict[str, str] = field(default_factory=dict)
    entity: tuple[str, str] | None = None
    wait: int = 0
    is_write: bool = False
    is_exact: bool = False
    """The answer's fractions keep their text."""
    needs_current_node: bool = False
    may_be_applied: bool = False
    has_separate_attempts: bool = False
    """The cluster does not link its attempts, so a refusal of one proves nothing about an earlier one."""
    expires: float = field(default_factory=lambda: time.time() + _RETRY_SECONDS)


@dataclass
class _LoopState:
    slots: asyncio.Semaphore = field(default_factory=lambda: asyncio.Semaphore(_MAX_CALLS))
    refresh: asyncio.Task[None] | None = None


class Transport:
    def __init__(self, settings: Settings) -> None:
        self.settings = settings
        self.router = Router(settings.addresses)
        self.connections = Connections(settings)
        self._loops = PerLoop(_LoopState)
        self._blocking_slots = threading.Semaphore(_MAX_CALLS)
        self.background: asyncio.AbstractEventLoop | None = None
        """The loop that refreshes the map for blocking calls."""
        self._refreshed_at = -math.inf
        self._current: set[str] = set()

    async def close(self) -> None:
        if refresh := self._loops.get().refresh:
            refresh.cancel()
            await asyncio.wait([refresh])
        self.connections.close()

    async def call(self, request: Request[T]) -> T:
        self._refresh_if_due()
        key = request.headers.get("idempotency-key")
        deadline = time.monotonic() + self.settings.timeout + request.wait
        try:
            slots = await self._take_slot(deadline)
            try:
                return await self._retry(request, deadline)
            finally:
                slots.release()
        except Exception as cause:
            error = cause if isinstance(cause, IsxError) else IsxError(repr(cause))
            if request.may_be_applied:
                raise unknown_outcome(error, key, lambda: self.call(request)) from cause
            error.idempotency_key = key
            raise

    async def cluster(self) -> Object:
        def learn(answer: Answer) -> Object:
            if self.settings.discover:
                self.router.learn(answer.body)
            return dict(answer.body)

        self._refreshed_at = time.monotonic()
        cluster = await self._retry(Request("GET", _CLUSTER, learn), time.monotonic() + self.settings.timeout)
        if is_blocking.get():
            for gateway in self.router.due_for_probe():
                await self._probe(gateway)
        else:
            await asyncio.gather(*map(self._probe, self.router.due_for_probe()))
        return cluster

    async def _take_slot(self, deadline: float) -> asyncio.Semaphore | threading.Semaphore:
        if is_blocking.get():
            if self._blocking_slots.acquire(timeout=deadline - time.monotonic()):
                return self._blocking_slots
        elif not (slots := self._loops.get().slots).locked():
            await slots.acquire()
            return slots
        else:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(deadline - time.monotonic()):
                    await slots.acquire()
                return slots
        raise Unavailable(f"timed out behind {_MAX_CALLS} other calls of this client")

    async def _retry(self, request: Request[T], deadline: float) -> T:
        best: NotApplied | None = None
        patience, pause = min(_ATTEMPT_SECONDS, self.settings.timeout / 4), 0.05
        tried: dict[Gateway, Attempt] = {}
        while (left := min(deadline - time.monotonic(), request.expires - time.time())) > 0:
            gateway = self.router.choose(request.entity, tried)
            if gateway is None:
                assert best
                has_connected = any(attempt.is_sent for attempt in tried.values())
                if best.status == 401 or (isinstance(best, CertificateError) and not has_connected):
                    break
                retry_after = max(attempt.retry_after for attempt in tried.values())
                delay = retry_after + random.uniform(pause / 2, pause)
                # A busy leader would answer a late attempt after the deadline, and leave its outcome unknown.
                is_late = best.status == 429 and left - delay < min(2, self.settings.timeout / 4)
                await sleep(left if is_late else min(left, delay))
                tried, patience, pause = {}, min(2 * patience, 60), min(2 * pause, 1)
                continue
            attempt = tried[gateway] = self._begin(gateway, min(left, patience + request.wait))
            try:
                result = await self._attempt(request, attempt, min(left, patience) / 5)
            except NotApplied as error:
                if settles_all_attempts(error):
                    request.may_be_applied &= request.has_separate_attempts
                elif attempt.is_sent and request.is_write and not precedes_the_log(error):
                    request.may_be_applied = True
                # A node that is cut off may not have a new token yet.
                if isinstance(error, Unavailable | CertificateError) or error.status == 401:
                    self.router.failed(gateway)
                elif not attempt.retry_after:
                    self.router.answered(gateway)
                    raise
                best = max(error, best or error, key=_rank)
            else:
                self.router.answered(gateway)
                return result
        raise best or Unavailable("the time for this request has run out")

    def _begin(self, gateway: Gateway, limit: float) -> Attempt:
        return Attempt(gateway, self.settings.authorization(), time.monotonic() + limit)

    async def _attempt(self, request: Request[T], attempt: Attempt, margin: float) -> T:
        """The node gives up `margin` seconds before the client, so that its reason arrives."""
        try:
            if request.needs_current_node:
                await self._require_current(replace(attempt))
            limit = min(60, attempt.deadline - time.monotonic() - margin)
            headers = {**request.headers, "isx-timeout-ms": str(max(1, math.ceil(1000 * limit)))}
            if request.wait:
                headers.setdefault("prefer", f"wait={request.wait}")
            answer = await self.connections.exchange(
                attempt, request.method, request.path, headers, request.body, request.is_exact
            )
            self.router.is_stale |= "isx-leader" in answer.response.headers
            if answer.response.status < 300:
                return request.decode(answer)
            retry_after = answer.response.headers.get("retry-after", "")
            attempt.retry_after = int(retry_after) if retry_after.isdecimal() else 0
            raise from_problem(answer.body)
        except BROKEN as cause:
            error = describe(attempt.gateway, cause)
            self._current.discard(attempt.gateway.url)
            if isinstance(error, CertificateError):
                attempt.is_sent = False
            raise error from cause

    async def _require_current(self, attempt: Attempt) -> None:
        """Nodes without the cluster route ignore a write's parameters: they would commit a dry run."""
        if attempt.gateway.url not in self._current:
            answer = await self.connections.exchange(attempt, "GET", _CLUSTER, {})
            if answer.response.status in (400, 404):
                raise Unavailable(f"{attempt.gateway.url} is too old for dry_run and ttl_seconds; upgrade it")
            if answer.response.status != 200:
                raise from_problem({**answer.body, "requestId": None})
            self._current.add(attempt.gateway.url)

    def _refresh_if_due(self) -> None:
        if not self.settings.discover or time.monotonic() - self._refreshed_at <= (1 if self.router.is_stale else 30):
            return
        if is_blocking.get() and self.background:
            self._refreshed_at = time.monotonic()
            # The client may be closing.
            with contextlib.suppress(RuntimeError):
                self.background.call_soon_threadsafe(self._begin_refresh, context=Context())
        else:
            self._begin_refresh()

    def _begin_refresh(self) -> None:
        state = self._loops.get()
        if state.refresh is None or state.refresh.done():
            state.refresh = asyncio.create_task(self._refresh_quietly())

    async def _refresh_quietly(self) -> None:
        self.router.is_stale = False
        # Calls work without the map, and report their own failures.
        with contextlib.suppress(Exception):
            await self.cluster()

    async def _probe(self, gateway: Gateway) -> None:
        request: Request[Any] = Request("GET", _CLUSTER, lambda answer: answer.body["nodes"])
        try:
            await self._attempt(request, self._begin(gateway, 1), 0.2)
            gateway.is_healthy = True
        except NotApplied:
            self.router.failed(gateway)


def settles_all_attempts(error: IsxError) -> bool:
    is_proven = error.problem.get("outcome") == "not-applied" and error.request_id is not None
    return is_proven or isinstance(error, Refused)


def precedes_the_log(error: IsxError) -> bool:
    """Whether this attempt changed nothing, even if the node cannot speak for earlier ones."""
    return error.status in (400, 401, 403, 413, 414, 415, 422, 431) or error.code == NO_SERVICE


def _rank(error: IsxError) -> tuple[bool, ...]:
    """Order errors by how much they explain."""
    return error.code is not None, error.status != 401, error.status != 504, isinstance(error, CertificateError)
