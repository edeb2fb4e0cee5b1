"""One HTTP exchange with one gateway."""

import re
import ssl
import time
from collections import defaultdict, deque
from collections.abc import AsyncGenerator, Mapping
from dataclasses import dataclass
from functools import lru_cache
from typing import Any, NamedTuple
from urllib.parse import quote, urlsplit

from ._blocking import is_blocking
from ._errors import CertificateError, ConfigurationError, InvalidRequest, NotApplied, Unavailable
from ._json import loads
from ._loops import PerLoop
from ._routing import Gateway
from ._settings import Settings
from ._wire import BlockingConnection, Connection, LoopConnection, Response

# What a broken connection or a malformed answer raises.
BROKEN = (OSError, ValueError, LookupError, TypeError, ArithmeticError, RecursionError)
EVENT_STREAM = "text/event-stream"

_CERTIFICATE_FAILURE = re.compile(r"CERTIFICATE|UNKNOWN_CA|ALERT_DECRYPT_ERROR|ALERT_ACCESS_DENIED")
# Nodes close a connection after 30 idle seconds.
_IDLE_SECONDS = 15


@dataclass(slots=True)
class Attempt:
    gateway: Gateway
    authorization: dict[str, str]
    deadline: float
    is_sent: bool = False
    retry_after: int = 0


@dataclass(slots=True)
class Stream:
    """The connection of an event stream, which its receiver must close."""

    connection: Connection
    _busy: set[Connection]

    def close(self) -> None:
        self._busy.discard(self.connection)
        self.connection.close()


@dataclass(slots=True)
class Answer:
    gateway: Gateway
    response: Response
    body: Any = None
    """Parsed JSON, or text."""
    stream: Stream | None = None


class _Origin(NamedTuple):
    host: str
    port: int
    is_secure: bool
    authority: str
    prefix: str


@lru_cache(maxsize=1024)
def _origin(url: str) -> _Origin:
    parts = urlsplit(url)
    host, is_secure = (parts.hostname or "").encode("idna").decode(), parts.scheme == "https"
    authority = (f"[{host}]" if ":" in host else host) + (f":{parts.port}" if parts.port else "")
    return _Origin(host, parts.port or (443 if is_secure else 80), is_secure, authority, quote(parts.path, safe="/%"))


class _Pool:
    """The connections of one event loop, or of all blocking calls. Each step is atomic, so threads need no lock."""

    def __init__(self, kind: type[LoopConnection | BlockingConnection]) -> None:
        self.kind = kind
        self.busy: set[Connection] = set()
        self._idle: dict[str, deque[tuple[float, Connection]]] = defaultdict(deque)
        self.lifetime: AsyncGenerator[None, None] | None = None

    def take(self, url: str) -> Connection | None:
        while True:
            try:
                since, connection = self._idle[url].pop()
            except IndexError:
                return None
            if time.monotonic() - since < _IDLE_SECONDS and connection.is_quiet():
                return connection
            connection.close()

    def give(self, url: str, connection: Connection) -> None:
        self._idle[url].append((time.monotonic(), connection))

    def close(self) -> None:
        for connection in self.busy.copy():
            connection.interrupt()
        for url in list(self._idle):
            while idle := self.take(url):
                idle.close()

    async def close_with_loop(self) -> AsyncGenerator[None, None]:
        """An event loop finalizes its asynchronous generators before it closes."""
        try:
            yield
        finally:
            self.close()


class Connections:
    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._blocking, self._of_loops = _Pool(BlockingConnection), PerLoop(lambda: _Pool(LoopConnection))
        self._is_closed = False

    def close_blocking(self) -> None:
        """A socket of gevent must be closed by the thread that has used it."""
        self._is_closed = True
        self._blocking.close()

    def close(self) -> None:
        self._is_closed = True
        self._of_loops.get().close()
        # Other loops close their pools when these are collected.
        self._of_loops.clear()

    async def exchange(
        self,
        attempt: Attempt,
        method: str,
        path: str,
        headers: Mapping[str, str],
        body: bytes | None = None,
        is_exact: bool = False,
    ) -> Answer:
        url, deadline = attempt.gateway.url, attempt.deadline
        origin = _origin(url)
        lines = [f"{name}: {value}\r\n" for given in (headers, attempt.authorization) for name, value in given.items()]
        if body is not None:
            lines.append(f"content-length: {len(body)}\r\n")
        head = f"{method} {origin.prefix}{path} HTTP/1.1\r\nhost: {origin.authority}\r\n{''.join(lines)}\r\n".encode()
        self._check_open()
        pool = self._blocking if is_blocking.get() else self._of_loops.get()
        connection = pool.take(url) or await self._connect(pool, origin, deadline)
        response = Response()
        pool.busy.add(connection)
        try:
            self._check_open()
            attempt.is_sent = True
            connection.send(head + (body or b""), deadline)
            while not response.status:
                response.feed(await connection.receive(deadline))
            kind = _checked_kind(response, url)
            if response.status == 200 and kind == EVENT_STREAM == headers.get("accept"):
                return Answer(attempt.gateway, response, stream=Stream(connection, pool.busy))
            while not response.is_whole:
                response.feed(await connection.receive(deadline))
        except BaseException:
            pool.busy.discard(connection)
            connection.close()
            raise
        pool.busy.discard(connection)
        if response.keeps_alive and not self._is_closed:
            pool.give(url, connection)
        else:
            connection.close()
        if kind == "text/plain" == headers.get("accept"):
            return Answer(attempt.gateway, response, response.take().decode())
        parsed = loads(response.take(), self._settings.decimals, is_exact=is_exact)
        if not isinstance(parsed, dict):
            raise ValueError("the answer is not a JSON object")
        return Answer(attempt.gateway, response, parsed)

    def _check_open(self) -> None:
        if self._is_closed:
            raise ConfigurationError("the client is closed")

    async def _connect(self, pool: _Pool, origin: _Origin, deadline: float) -> Connection:
        if pool.kind is LoopConnection and not pool.lifetime:
            pool.lifetime = pool.close_with_loop()
            await anext(pool.lifetime)
        tls = self._settings.tls if origin.is_secure else None
        return await pool.kind.open(origin.host, origin.port, tls, self._settings.server_name or origin.host, deadline)


def _checked_kind(response: Response, url: str) -> str:
    kind = response.headers.get("content-type", "").partition(";")[0].strip().lower()
    if "isx-request-id" in response.headers or kind == "application/problem+json":
        return kind
    if response.status in (413, 414, 431):
        raise InvalidRequest(f"the request is too large for {url}", {"status": response.status})
    raise ValueError(f"status {response.status}, not from isx")


def describe(gateway: Gateway, error: BaseException) -> NotApplied:
    cause: BaseException | None = error
    while cause:
        if isinstance(cause, ssl.SSLError) and _CERTIFICATE_FAILURE.search(getattr(cause, "reason", None) or ""):
            return CertificateError(f"TLS with {gateway.url} failed: {cause}")
        cause = cause.__cause__
    reason = "timed out" if isinstance(error, TimeoutError) else f"{type(error).__name__}: {error}"
    return Unavailable(f"no usable answer from {gateway.url}: {reason:.300}")
