"""Connections to a gateway, for asyncio and for blocking calls, and the parser of what they receive."""

import asyncio
import contextlib
import selectors
import socket
import ssl
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Protocol, cast

import httptools

MAX_ANSWER_BYTES = 64 << 20
# An asyncio connection stops reading while so much is unread.
_UNREAD_BYTES = 256 << 10
_Selector = getattr(selectors, "PollSelector", selectors.SelectSelector)


class Response:
    """One answer, as far as it has arrived. The methods `on_...` are the parser's callbacks."""

    def __init__(self) -> None:
        self.status = 0
        self.headers: dict[str, str] = {}
        self.chunks: list[bytes] = []
        self.is_whole = self.keeps_alive = False
        self._parser: httptools.HttpResponseParser | None = httptools.HttpResponseParser(self)
        self._unread = 0

    def feed(self, data: bytes) -> None:
        """Take what was received. Nothing means that the connection has ended."""
        if not data or not self._parser:
            # Such a body ends with its connection.
            if not self.status or self.headers.keys() & {"content-length", "transfer-encoding"}:
                raise ConnectionError("the connection ended before the answer")
            self.is_whole, self._parser = True, None
            return
        self._unread += len(data)
        if self._unread > MAX_ANSWER_BYTES:
            raise ValueError("the answer exceeds 64 MiB")
        try:
            self._parser.feed_data(data)
        except (httptools.HttpParserError, httptools.HttpParserUpgrade) as error:
            raise ValueError(f"the answer is not HTTP: {error}") from None

    def take(self) -> bytes:
        """The part of the body that has arrived since the last call."""
        chunks, self.chunks, self._unread = self.chunks, [], 0
        return b"".join(chunks)

    def on_header(self, name: bytes, value: bytes) -> None:
        self.headers[name.decode("latin-1").lower()] = value.decode("latin-1")

    def on_headers_complete(self) -> None:
        if self._parser:
            self.status, self.keeps_alive = self._parser.get_status_code(), self._parser.should_keep_alive()

    def on_body(self, chunk: bytes) -> None:
        self.chunks.append(chunk)

    def on_message_complete(self) -> None:
        # The parser refers to this object, and a cycle would wait for the garbage collector.
        self.is_whole, self._parser = True, None


class Connection(Protocol):
    """Deadlines are times of `time.monotonic`."""

    def send(self, data: bytes, deadline: float) -> None: ...

    async def receive(self, deadline: float) -> bytes:
        """Return nothing at the connection's end. A cancelled call loses nothing."""

    def is_quiet(self) -> bool:
        """Whether it is open, and has received nothing unasked."""

    def interrupt(self) -> None:
        """End a `receive` that is in progress."""

    def close(self) -> None: ...


class LoopConnection(asyncio.Protocol):
    _transport: asyncio.Transport

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._unread = b""
        self._has_ended = False
        self._error: Exception | None = None
        self._waiter: asyncio.Future[None] | None = None

    @classmethod
    async def open(cls, host: str, port: int, tls: ssl.SSLContext | None, name: str, deadline: float) -> Connection:
        async with asyncio.timeout(deadline - time.monotonic()):
            opening = asyncio.get_running_loop().create_connection
            _, connection = await opening(cls, host, port, ssl=tls, server_hostname=name if tls else None)
        return connection

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)

    def data_received(self, data: bytes) -> None:
        self._unread += data
        if len(self._unread) > _UNREAD_BYTES:
            self._transport.pause_reading()
        self._wake()

    def connection_lost(self, error: Exception | None) -> None:
        self._has_ended, self._error = True, error
        self._wake()

    def send(self, data: bytes, deadline: float) -> None:
        self._transport.write(data)

    async def receive(self, deadline: float) -> bytes:
        if not self._unread and not self._has_ended:
            self._waiter = self._loop.create_future()
            timer = self._loop.call_later(deadline - time.monotonic(), self._wake)
            try:
                await self._waiter
            finally:
                timer.cancel()
        data, self._unread = self._unread, b""
        if len(data) > _UNREAD_BYTES and not self._has_ended:
            self._transport.resume_reading()
        if not data and (self._error or not self._has_ended):
            raise self._error or TimeoutError()
        return data

    def is_quiet(self) -> bool:
        return not (self._unread or self._has_ended or self._transport.is_closing())

    def close(self) -> None:
        # Its loop may be closed already.
        with contextlib.suppress(RuntimeError):
            self._transport.abort()

    interrupt = close

    def _wake(self) -> None:
        if self._waiter and not self._waiter.done():
            self._waiter.set_result(None)


class BlockingConnection:
    """Its coroutines never suspend. Each system call gets the time that is left, so a node that trickles holds none."""

    def __init__(self, connected: socket.socket) -> None:
        self._socket, self._selector = connected, _Selector()
        self._selector.register(connected, selectors.EVENT_READ)

    def __del__(self) -> None:
        self.close()

    @classmethod
    async def open(cls, host: str, port: int, tls: ssl.SSLContext | None, name: str, deadline: float) -> Connection:
        connected = _connect(host, port, deadline)
        try:
            connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            connected.settimeout(_left(deadline))
            return cls(tls.wrap_socket(connected, server_hostname=name) if tls else connected)
        except BaseException:
            connected.close()
            raise

    def send(self, data: bytes, deadline: float) -> None:
        rest = memoryview(data)
        while rest:
            self._socket.settimeout(_left(deadline))
            rest = rest[self._socket.send(rest) :]

    async def receive(self, deadline: float) -> bytes:
        self._socket.settimeout(_left(deadline))
        return self._socket.recv(64 << 10)

    def is_quiet(self) -> bool:
        return not self._selector.select(0)

    def interrupt(self) -> None:
        # The method of a TLS socket would also drop the session, which another thread is using.
        with contextlib.suppress(OSError):
            socket.socket.shutdown(self._socket, socket.SHUT_RDWR)

    def close(self) -> None:
        self._selector.close()
        self._socket.close()


def _connect(host: str, port: int, deadline: float) -> socket.socket:
    try:
        found = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=socket.AI_NUMERICHOST)
    except socket.gaierror:
        # The system's resolver has no timeout, so another thread waits for it.
        lookup = (threads := ThreadPoolExecutor(1)).submit(socket.getaddrinfo, host, port, type=socket.SOCK_STREAM)
        threads.shutdown(wait=False)
        found = lookup.result(_left(deadline))
    *others, last = (str(address[0]) for *_, address in found)
    for address in others:
        with contextlib.suppress(OSError):
            return socket.create_connection((address, port), _left(deadline) / 2)
    return socket.create_connection((last, port), _left(deadline))


def _left(deadline: float) -> float:
    if (left := deadline - time.monotonic()) <= 0:
        raise TimeoutError
    return left
