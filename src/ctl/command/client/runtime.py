"""A client for an isx cluster, written by `isxctl client generate`. Generate it again when a schema changes. Needs Python 3.11."""
import contextlib
import http.client
import json
import random
import re
import socket
import ssl
import time
import uuid
from dataclasses import dataclass
from typing import Any, Callable, Generic, Iterator, Literal, Required, Sequence, TypedDict, TypeVar
from urllib.parse import quote, urlencode, urlsplit

D = TypeVar("D")
P = TypeVar("P")
AnyObject = dict[str, Any]

_SERVER_NAME = "isx.internal"
_ATTEMPT_SECONDS = 3
# isx remembers a request for ten minutes. A later repeat could take effect twice.
_REPEAT_SECONDS = 540
# A node gives these before it passes a request on.
_AT_THE_DOOR = (400, 401, 403, 413, 415)
_WORTH_A_RETRY = (429, 502, 503, 504)
_BAD_CERTIFICATE = re.compile("CERTIFICATE|UNKNOWN_CA|ALERT_DECRYPT_ERROR|ALERT_ACCESS_DENIED")


@dataclass(frozen=True)
class Entity(Generic[D]):
    key: str
    version: int
    document: D


@dataclass(frozen=True)
class Written:
    key: str
    version: int
    repeated: bool
    """An earlier attempt had taken effect, and this is its answer."""


class NotApplied(Exception):
    """The request has changed nothing, and never will. `code` is for `isxctl explain`, or None if no node answered."""

    def __init__(self, problem: dict[str, Any]) -> None:
        super().__init__(problem["detail"])
        self.code: str | None = problem.get("code")
        self.version: int | None = problem.get("version")


class UnknownOutcome(Exception):
    """The write may have taken effect. `resolve()` repeats it under the same id, for nine minutes from its first attempt."""

    def __init__(self, detail: str, resolve: Callable[[], Written], code: str | None = None) -> None:
        super().__init__(f"the write may have taken effect: {detail}")
        self.resolve = resolve
        self.code = code


def _rank(problem: dict[str, Any]) -> tuple[bool, ...]:
    """Orders problems by how much they explain."""
    return "code" in problem, problem.get("status") != 504, "certificate" in problem


def _with_ttl(path: str, seconds: int | None) -> str:
    return path if seconds is None else f"{path}?{urlencode({'ttlSeconds': seconds})}"


@dataclass
class _Request:
    method: str
    path: str
    headers: dict[str, str]
    body: bytes | None = None
    expires: float = float("inf")
    may_be_applied: bool = False


class Transport:
    """Connections to the gateways at `addresses` (`https://HOST:PORT`). Threads may share it. `timeout`: seconds for all attempts of a call."""

    def __init__(self, addresses: Sequence[str], *, ca: str, certificate: str, key: str, timeout: float = 10) -> None:
        urls = [urlsplit(address) for address in addresses]
        if not urls or any(url.scheme != "https" or not url.hostname for url in urls):
            raise ValueError("addresses is a list such as ['https://10.0.0.1:8401']")
        self._addresses = [(url.hostname, url.port or 443) for url in urls]
        self._tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self._tls.load_verify_locations(ca)
        self._tls.load_cert_chain(certificate, key)
        self._timeout = timeout
        self._idle: list[http.client.HTTPConnection] = []
        self._turn = 0

    def close(self) -> None:
        """Closes the idle connections. A later call opens new ones."""
        while connection := self._take_idle():
            connection.close()

    def _take_idle(self) -> http.client.HTTPConnection | None:
        try:
            return self._idle.pop()
        except IndexError:
            return None

    def _connect(self, turn: int, timeout: float) -> http.client.HTTPConnection:
        plain = socket.create_connection(self._addresses[turn % len(self._addresses)], timeout)
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        connection = http.client.HTTPConnection(_SERVER_NAME)
        connection.auto_open = 0  # It would reconnect without TLS.
        connection.sock = self._tls.wrap_socket(plain, server_hostname=_SERVER_NAME)
        return connection

    def _attempt(self, request: _Request, turn: int, timeout: float) -> tuple[http.client.HTTPResponse, Any]:
        connection = self._take_idle() or self._connect(turn, timeout)
        request.may_be_applied = request.method != "GET"
        try:
            connection.sock.settimeout(timeout)
            # The node must give up first, so that its reason arrives.
            headers = {**request.headers, "isx-timeout-ms": str(max(1, int(800 * timeout)))}
            # A node that rejects the certificate closes early. Its reason can still be read.
            with contextlib.suppress(ssl.SSLEOFError, ConnectionError):
                connection.request(request.method, request.path, request.body, headers)
            response = connection.getresponse()
            body = json.loads(response.read())
        except BaseException:
            connection.close()
            raise
        if connection.sock:
            self._idle.append(connection)
        return response, body

    def _call(self, request: _Request) -> tuple[http.client.HTTPResponse, Any]:
        deadline = time.monotonic() + self._timeout
        problem: dict[str, Any] = {"detail": "its time is up"}
        best, unreachable = problem, 0
        while (left := min(deadline - time.monotonic(), request.expires - time.time())) > 0:
            turn, was_open, pause = self._turn, request.may_be_applied, random.uniform(0.02, 0.2)
            try:
                response, body = self._attempt(request, turn, min(left, _ATTEMPT_SECONDS))
            except (OSError, http.client.HTTPException, ValueError) as error:
                problem = {"detail": f"no answer: {error}"}
                if isinstance(error, ssl.SSLError) and _BAD_CERTIFICATE.search(str(error)):
                    problem = {"detail": f"TLS failed: {error}", "certificate": True}
                    request.may_be_applied, pause = was_open, 0
                unreachable = unreachable + 1 if "certificate" in problem or isinstance(error, ConnectionRefusedError) else 0
            else:
                if response.status < 300:
                    return response, body
                is_ours = isinstance(body, dict) and "outcome" in body
                problem = body if is_ours else {"detail": f"status {response.status}, not from isx"}
                if problem.get("outcome") == "not-applied" and "requestId" in problem:
                    request.may_be_applied = False
                elif is_ours and response.status in _AT_THE_DOOR:
                    request.may_be_applied = was_open
                if response.status not in _WORTH_A_RETRY:
                    best = problem
                    break
                after = response.getheader("retry-after", "")
                pause += int(after) if after.isdecimal() else 0
            best = max(problem, best, key=_rank)
            if "certificate" in best and unreachable >= len(self._addresses):
                break
            # Threads that failed at the same gateway move on by one, not by one each.
            if self._turn == turn:
                self._turn = turn + 1
                self.close()
            time.sleep(max(0, min(pause, deadline - time.monotonic())))
        if request.may_be_applied:
            raise UnknownOutcome(best["detail"], lambda: self._write(request), best.get("code"))
        raise NotApplied(best)

    def _write(self, request: _Request) -> Written:
        _, body = self._call(request)
        return Written(body["key"], body["version"], body["repeated"])


class Service(Generic[D, P]):
    """The entities of one service. Each call may raise `NotApplied`, and a write `UnknownOutcome`."""

    def __init__(self, transport: Transport, name: str) -> None:
        self._transport, self._path = transport, f"/v1/{name}"

    def get(self, key: str) -> Entity[D] | None:
        """The entity, or None if there is none."""
        try:
            response, document = self._transport._call(_Request("GET", self._at(key), {}))
        except NotApplied as error:
            if error.code == "ISX-1203":
                return None
            raise
        return Entity(key, int(response.getheader("etag", "").strip('"')), document)

    def list(self, prefix: str = "", *, page: int = 100) -> Iterator[Entity[D]]:
        """All entities whose keys begin with `prefix`, in order."""
        query = {"prefix": prefix, "limit": str(page)}
        while True:
            _, body = self._transport._call(_Request("GET", f"{self._path}?{urlencode(query, quote_via=quote)}", {}))
            yield from (Entity(item["key"], item["version"], item["document"]) for item in body["items"])
            if body["continue"] is None:
                return
            query["continue"] = body["continue"]

    def post(self, document: D, *, ttl_seconds: int | None = None) -> Written:
        """Creates an entity under a new key. It expires after `ttl_seconds`, if given."""
        return self._write("POST", _with_ttl(self._path, ttl_seconds), document)

    def put(self, key: str, document: D, *, if_version: int | None = None, if_absent: bool = False, ttl_seconds: int | None = None) -> Written:
        """Replaces or creates an entity. Without `ttl_seconds`, it removes a time to live."""
        return self._write("PUT", _with_ttl(self._at(key), ttl_seconds), document, if_version, if_absent)

    def patch(self, key: str, patch: P, *, if_version: int | None = None) -> Written:
        """Changes some fields. None removes a field."""
        return self._write("PATCH", self._at(key), patch, if_version)

    def delete(self, key: str, *, if_version: int | None = None) -> Written:
        """Deletes an entity."""
        return self._write("DELETE", self._at(key), None, if_version)

    def _at(self, key: str) -> str:
        return f"{self._path}/{quote(key, safe='')}"

    def _write(self, method: str, path: str, document: Any, if_version: int | None = None, if_absent: bool = False) -> Written:
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"idempotency-key": str(uuid.uuid4()), "content-type": kind}
        if if_version is not None:
            headers["if-match"] = f'"{if_version}"'
        if if_absent:
            headers["if-none-match"] = "*"
        body = None if method == "DELETE" else json.dumps(document, allow_nan=False, ensure_ascii=False, separators=(",", ":")).encode()
        return self._transport._write(_Request(method, path, headers, body, time.time() + _REPEAT_SECONDS))
