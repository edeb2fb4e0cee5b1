"""Turns arguments into paths, headers and bodies."""

import itertools
import math
import re
import secrets
import time
from collections.abc import Callable, Mapping, Sequence
from datetime import timedelta
from typing import Any, TypeVar
from urllib.parse import quote, urlencode

from msgspec import convert

from ._commit import Condition, predicate
from ._errors import InvalidRequest
from ._http import Answer
from ._json import Object, dumps
from ._options import Query, check_names
from ._results import CallState, Entity, Written
from ._transport import Request

T = TypeVar("T")

MAX_ITEMS = 1000
MAX_BODY_BYTES = 1 << 20
_TIMED_ID = 0x6973C2
_DIGIT_PAIRS = ["".join(pair) for pair in itertools.product("0123456789abcdefghjkmnpqrstvwxyz", repeat=2)]
_is_plain = re.compile("[A-Za-z0-9_.~-]+").fullmatch
_TRACEPARENT = re.compile("[0-9a-f]{2}-[0-9a-f]{32}-[0-9a-f]{16}-[0-9a-f]{2}(-[!-~]{0,200})?")


def path_of(*segments: str) -> str:
    for segment in segments:
        if not isinstance(segment, str) or not segment:
            raise ValueError(f"a key or name must be a non-empty string, not {segment!r}")
    return "/v1/" + "/".join([part if _is_plain(part) else quote(part, safe="") for part in segments])


def with_query(path: str, parameters: Mapping[str, object]) -> str:
    given = {name: value for name, value in parameters.items() if value is not None}
    query = given and urlencode(given, doseq=True, quote_via=quote)
    return f"{path}?{query}" if query else path


def comma_list(names: str | Sequence[str] | None) -> str | None:
    return names if names is None or isinstance(names, str) else ",".join(names)


def predicates(where: Mapping[str, object] | Sequence[Condition]) -> list[str]:
    conditions = [(path, "=", value) for path, value in where.items()] if isinstance(where, Mapping) else where
    return [predicate(condition) for condition in conditions]


def query_parameters(query: Query) -> Object:
    check_names(query, Query)
    return {
        "where": predicates(query.get("where", ())),
        "sort": comma_list(query.get("sort") or None),
        "prefix": query.get("prefix"),
        "from": query.get("from_key"),
        "to": query.get("to_key"),
        "fields": comma_list(query.get("fields")),
        "indexOnly": "true" if query.get("index_only") else None,
        "limit": query.get("limit"),
        "continue": query.get("cursor"),
    }


def write_request(
    method: str, path: str, body: object, options: Mapping[str, Any], decode: Callable[[Answer, str], T]
) -> Request[T]:
    given = options.get("idempotency_key")
    key = _new_key() if given is None else _checked_key(given)
    kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
    headers = {"idempotency-key": key, "content-type": kind, **_trace_header(options.get("traceparent"))}
    if given is None:
        # The cluster then does not judge the key's age by this machine's clock.
        headers["isx-fresh-key"] = "?1"
    if (version := options.get("if_version")) is not None:
        headers["if-match"] = f'"{version:d}"'
    if options.get("if_absent"):
        headers["if-none-match"] = "*"
    wait = options.get("wait") or 0
    if isinstance(wait, bool) or wait not in range(61):
        raise ValueError(f"wait must be a whole number of seconds up to 60, not {wait!r}")
    content = None if method == "DELETE" else dumps(body).encode()
    if content and len(content) > MAX_BODY_BYTES:
        raise InvalidRequest(f"the request has {len(content)} bytes; the limit is {MAX_BODY_BYTES}")
    is_dry = options.get("dry_run", False)
    target = with_query(path, {"ttlSeconds": options.get("ttl_seconds"), "dryRun": "true" if is_dry else None})
    return Request(
        method,
        target,
        lambda answer: decode(answer, key),
        content,
        headers,
        wait=int(wait),
        is_write=not is_dry,
        needs_current_node=target != path,
    )


def reply_wait(wait: int) -> int:
    if isinstance(wait, bool) or wait not in range(51):
        raise ValueError(f"wait must be a whole number of seconds up to 50, not {wait!r}")
    return int(wait)


def deadline_seconds(deadline: float | timedelta | None) -> float | None:
    seconds = deadline.total_seconds() if isinstance(deadline, timedelta) else deadline
    if seconds is not None and (isinstance(seconds, bool | str) or not 0 < seconds < math.inf):
        raise ValueError(f"deadline must be a number of seconds above 0, not {deadline!r}")
    return seconds


def decode_call(answer: Answer, _key: str = "") -> CallState:
    return convert(answer.body, CallState)


def decode_written(answer: Answer, key: str) -> Written[Any]:
    request_id = answer.response.headers["isx-request-id"]
    return convert({"requestId": request_id, **answer.body, "idempotencyKey": key}, Written)


def decode_entity(answer: Answer, key: str) -> Entity[Any]:
    headers = answer.response.headers
    version = int(headers.get("isx-version") or headers["etag"].strip('W/"'))
    times = {"updated": headers["isx-updated"], "expires": headers.get("isx-expires")}
    return convert({"key": key, "version": version, "document": answer.body, **times}, Entity)


def _trace_header(traceparent: str | None) -> dict[str, str]:
    """The value often comes from an outside request, so a malformed one must not fail the write."""
    if not isinstance(traceparent, str | None):
        raise TypeError(f"traceparent must be a string or None, not {type(traceparent).__name__}")
    return {"traceparent": traceparent} if traceparent and _TRACEPARENT.fullmatch(traceparent) else {}


def _new_key() -> str:
    """A request id that starts with its time, so that the cluster refuses it once it may have forgotten it.

    Unlike another key, it names the same write if the token changes between attempts.
    """
    bits = (int(time.time()) << 88 | secrets.randbits(64) << 24 | _TIMED_ID) << 2
    return "r-" + "".join([_DIGIT_PAIRS[bits >> shift & 1023] for shift in range(120, -1, -10)])


def _checked_key(given: str) -> str:
    if not re.fullmatch("[ -~]{1,255}", given) or given != given.strip(' "'):
        raise ValueError(
            "idempotency_key must be 1 to 255 printable ASCII characters, with no space or quote at either end"
        )
    return given
