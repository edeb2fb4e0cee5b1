"""One HTTP exchange with one gateway."""

import re
import ssl
from collections.abc import AsyncGenerator, Mapping
from dataclasses import dataclass
from types import SimpleNamespace
from typing import Any

import aiohttp
from yarl import URL

from ._errors import CertificateError, ConfigurationError, InvalidRequest, NotApplied, Unavailable
from ._json import loads
from ._loops import PerLoop
from ._routing import Gateway
from ._settings import Settings

# What a broken connection or a malformed answer raises.
BROKEN = (OSError, aiohttp.ClientError, ValueError, LookupError, TypeError, ArithmeticError, RecursionError)
MAX_ANSWER_BYTES = 64 << 20
EVENT_STREAM = "text/event-stream"

_CERTIFICATE_FAILURE = re.compile(r"CERTIFICATE|UNKNOWN_CA|ALERT_DECRYPT_ERROR|ALERT_ACCESS_DENIED")


@dataclass
class Attempt:
    gateway: Gateway
    authorization: dict[str, str]
    is_sent: bool = False
    is_resent: bool = False
    """aiohttp has repeated the request after a broken connection."""
    retry_after: int = 0


@dataclass
class Answer:
    gateway: Gateway
    response: aiohttp.ClientResponse
    body: Any = None
    """Parsed JSON, or text. None for an event stream, which the receiver must close."""


class _Session:
    """The connections of one event loop. They close with that loop, which finalizes its asynchronous generators."""

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._session: aiohttp.ClientSession | None = None
        self._lifetime = self._live()

    async def open(self) -> aiohttp.ClientSession:
        return self._session or await anext(self._lifetime)

    async def close(self) -> None:
        await self._lifetime.aclose()

    async def _live(self) -> AsyncGenerator[aiohttp.ClientSession, None]:
        # An error's type does not show whether anything was sent, because aiohttp reconnects on its own.
        trace = aiohttp.TraceConfig()
        trace.on_request_headers_sent.append(_mark_sent)
        self._session = aiohttp.ClientSession(
            connector=aiohttp.TCPConnector(ssl=self._settings.tls, limit=0),
            timeout=aiohttp.ClientTimeout(),
            cookie_jar=aiohttp.DummyCookieJar(),
            trace_configs=[trace],
            # The Link header repeats a whole query.
            max_field_size=128 << 10,
        )
        async with self._session:
            yield self._session


class Connections:
    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._sessions = PerLoop(lambda: _Session(settings))
        self._is_closed = False

    async def close(self) -> None:
        self._is_closed = True
        own = self._sessions.get()
        # Other loops close their sessions when these are collected.
        self._sessions.clear()
        await own.close()

    async def exchange(
        self,
        attempt: Attempt,
        method: str,
        path: str,
        headers: Mapping[str, str],
        body: bytes | None = None,
        is_exact: bool = False,
    ) -> Answer:
        url = URL(attempt.gateway.url + path, encoded=True)
        if self._is_closed:
            raise ConfigurationError("the client is closed")
        session = await self._sessions.get().open()
        response = await session.request(
            method,
            url,
            headers={**headers, **attempt.authorization},
            data=body,
            allow_redirects=False,
            server_hostname=self._settings.server_name if url.scheme == "https" else None,
            trace_request_ctx={"attempt": attempt},
        )
        is_from_isx = "isx-request-id" in response.headers or response.content_type == "application/problem+json"
        if is_from_isx and response.status == 200 and response.content_type == headers.get("accept") == EVENT_STREAM:
            return Answer(attempt.gateway, response)
        async with response:
            if not is_from_isx:
                if response.status in (413, 414, 431):
                    raise InvalidRequest(
                        f"the request is too large for {attempt.gateway.url}", {"status": response.status}
                    )
                raise ValueError(f"status {response.status}, not from isx")
            content = bytearray()
            async for chunk in response.content.iter_any():
                content += chunk
                if len(content) > MAX_ANSWER_BYTES:
                    raise ValueError("the answer exceeds 64 MiB")
        if response.content_type == headers.get("accept") == "text/plain":
            return Answer(attempt.gateway, response, content.decode())
        parsed = loads(bytes(content), self._settings.decimals, is_exact=is_exact)
        if not isinstance(parsed, dict):
            raise ValueError("the answer is not a JSON object")
        return Answer(attempt.gateway, response, parsed)


async def _mark_sent(_session: object, context: SimpleNamespace, _parameters: object) -> None:
    attempt = context.trace_request_ctx["attempt"]
    attempt.is_resent, attempt.is_sent = attempt.is_sent, True


def describe(gateway: Gateway, error: BaseException) -> NotApplied:
    cause: BaseException | None = error
    while cause:
        if isinstance(cause, ssl.SSLError) and _CERTIFICATE_FAILURE.search(getattr(cause, "reason", None) or ""):
            return CertificateError(f"TLS with {gateway.url} failed: {cause}")
        cause = cause.__cause__
    reason = "timed out" if isinstance(error, TimeoutError) else f"{type(error).__name__}: {error}"
    return Unavailable(f"no usable answer from {gateway.url}: {reason:.300}")
