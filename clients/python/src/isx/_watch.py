"""A change stream that resumes at another node."""

import asyncio
import random
import re
import time
from collections import deque
from typing import Any, ClassVar, Generic, Self, cast

from msgspec import convert
from msgspec.structs import replace

from ._errors import Unavailable, from_problem
from ._http import BROKEN, EVENT_STREAM, Answer, describe
from ._json import loads
from ._options import WatchOptions, check_names
from ._requests import path_of, with_query
from ._results import Change, D, VersionChange
from ._transport import Request, Transport
from ._wire import MAX_ANSWER_BYTES


class _Stream:
    """The server-sent events of one connection. A cancelled read loses nothing."""

    def __init__(self, answer: Answer) -> None:
        if answer.stream is None:
            raise ValueError("the answer is not an event stream")
        self.gateway, self.stream, self._response = answer.gateway, answer.stream, answer.response
        self._buffer = bytearray(answer.response.take())
        self._waited = 0.0

    async def read(self, idle_timeout: float) -> dict[bytes, bytes]:
        while (end := self._buffer.find(b"\n\n")) < 0:
            began = time.monotonic()
            try:
                if self._response.is_whole or len(self._buffer) > MAX_ANSWER_BYTES:
                    raise ConnectionError("the stream broke off")
                if self._waited >= idle_timeout:
                    raise TimeoutError
                self._response.feed(await self.stream.connection.receive(began + idle_timeout - self._waited))
            finally:
                # The wait for one event adds up across chunks and cancelled reads.
                self._waited += time.monotonic() - began
            self._buffer += self._response.take()
        self._waited = 0
        lines = [line.partition(b":") for line in bytes(self._buffer[:end]).split(b"\n")]
        del self._buffer[: end + 2]
        event = {name: value.strip() for name, _, value in lines if name}
        if event.keys() - {b"event", b"data", b"id", b"retry"}:
            raise ValueError("malformed event")
        return event


class AsyncWatch(Generic[D]):
    """Use it with `async with`: it reports the changes that are committed after the block is entered."""

    _change_type: ClassVar[type[Change[Any]]] = Change
    _documents: ClassVar[str | None] = None

    def __init__(self, transport: Transport, service: str, options: WatchOptions) -> None:
        check_names(options, WatchOptions)
        parameters = {name: options.get(name) for name in ("key", "prefix", "begin")}
        self._path = with_query(
            path_of(service), {**parameters, "document": "latest" if options.get("latest") else self._documents}
        )
        self._transport, self._options = transport, options
        self._cursor = _check_cursor(options.get("cursor"))
        self._has_position = bool(self._cursor) or options.get("begin") == "start"
        self._stream: _Stream | None = None
        self._batch: list[Change[D]] = []
        self._ready: deque[Change[D]] = deque()
        self._is_closed = False

    async def __aenter__(self) -> Self:
        deadline = time.monotonic() + self._transport.settings.timeout
        try:
            while not (self._stream and self._has_position) and not self._is_closed:
                try:
                    await self._advance(self._transport.settings.timeout / 2)
                except Unavailable:
                    if time.monotonic() >= deadline:
                        raise
                    await _pause()
        except BaseException:
            await self.close()
            raise
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Change[D]:
        while not self._is_closed:
            if self._ready:
                return self._ready.popleft()
            try:
                await self._advance(self._options.get("idle_timeout", 25))
            except Unavailable as error:
                if not self._is_closed:
                    if on_stall := self._options.get("on_stall"):
                        on_stall(error)
                    await _pause()
        self._disconnect()
        raise StopAsyncIteration

    async def close(self) -> None:
        """End the iteration, also from another task."""
        self._is_closed = True
        self._disconnect()

    def _disconnect(self) -> None:
        if self._stream:
            self._stream.stream.close()
        self._stream, self._batch = None, []

    async def _advance(self, idle_timeout: float) -> None:
        if not (stream := self._stream):
            headers = {"accept": EVENT_STREAM} | ({"last-event-id": self._cursor} if self._cursor else {})
            self._stream = await self._transport.call(Request("GET", self._path, _Stream, headers=headers))
            return
        try:
            self._take(await stream.read(idle_timeout))
        except Exception as error:
            self._disconnect()
            if not self._is_closed:
                self._transport.router.failed(stream.gateway)
            if isinstance(error, BROKEN):
                raise describe(stream.gateway, error) from error
            raise

    def _take(self, event: dict[bytes, bytes]) -> None:
        kind = event.get(b"event")
        if kind == b"stalled":
            raise from_problem({**loads(event[b"data"]), "status": 503})
        if kind == b"error":
            raise from_problem(loads(event[b"data"]))
        # An id without an event means that the stream has begun on every shard.
        self._has_position |= kind is None and b"id" in event
        if not self._has_position:
            return
        if kind == b"change":
            change = loads(event[b"data"], self._transport.settings.decimals)
            self._batch.append(convert({**change, "cursor": self._cursor}, self._change_type))
        if b"id" in event:
            # Changes wait for their id, because the next node resends a batch that broke off.
            self._cursor = _check_cursor(event[b"id"].decode())
            if self._batch:
                self._ready += [*self._batch[:-1], replace(self._batch[-1], cursor=self._cursor)]
                self._batch = []


class AsyncVersionWatch(AsyncWatch[D]):
    """`VersionWatch` for asyncio."""

    _change_type = VersionChange
    _documents = "both"

    async def __anext__(self) -> VersionChange[D]:
        return cast(VersionChange[D], await super().__anext__())


def _check_cursor(cursor: str | None) -> str | None:
    if cursor and not re.fullmatch("[!-~]+", cursor):
        raise ValueError(f"{cursor!r:.100} is not the cursor of a change")
    return cursor


async def _pause() -> None:
    await asyncio.sleep(random.uniform(0.05, 0.25))
