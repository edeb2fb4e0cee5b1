"""Errors, divided by what is known about the outcome."""

from collections.abc import Awaitable, Callable
from typing import Any

from ._json import Object

NO_ENTITY = "ISX-1203"
NO_SERVICE = "ISX-1304"


class IsxError(Exception):
    """`code` is for `isxctl explain`. It is None, like `status`, if no node answered."""

    def __init__(self, detail: str, problem: Object | None = None) -> None:
        super().__init__(detail)
        self.problem = problem or {}
        self.code: str | None = self.problem.get("code")
        self.status: int | None = self.problem.get("status")
        self.request_id: str | None = self.problem.get("requestId")
        self.version: int | None = self.problem.get("version")
        self.idempotency_key: str | None = None


class ConfigurationError(IsxError):
    """The context, an address or a credential file cannot be used."""


class UnknownOutcome(IsxError):
    """The write may have taken effect. Pass this error to the client's `resolve`."""

    _retry: Callable[[], Awaitable[Any]] | None = None

    def __reduce__(self) -> tuple[Any, ...]:
        # Task queues pickle errors, and connections cannot be pickled.
        return type(self), self.args, {**vars(self), "_retry": None}


class NotApplied(IsxError):
    """This call changed nothing, and never will."""


class Conflict(NotApplied):
    """`if_version` or `if_absent` did not hold. `version` is the current version."""


class ConditionFailed(NotApplied):
    """A condition on a field was false."""


class Refused(NotApplied):
    """The handler refused the call."""

    @property
    def reason(self) -> str:
        return str(self.problem.get("reason", ""))


class NotFound(NotApplied):
    """The entity, service or reservation does not exist."""


class NotRetained(NotApplied):
    """The service's history does not cover this time or version. The entity may have existed then."""


class InvalidRequest(NotApplied):
    """The request is malformed or too large, or reuses the idempotency key of another write."""


class InvalidDocument(InvalidRequest):
    """The document violates its schema, or an operation does not fit it."""


class AccessDenied(NotApplied):
    """The token is invalid, or the role does not allow the request."""


class Unavailable(NotApplied):
    """No node could serve the request in time."""


class CertificateError(NotApplied):
    """One side rejected the other's certificate."""


_CLASSES: dict[str | int, type[NotApplied]] = {
    "ISX-1201": Conflict,
    "ISX-1202": Conflict,
    "ISX-1210": NotRetained,
    "ISX-1240": ConditionFailed,
    NO_SERVICE: NotFound,
    **dict.fromkeys(["ISX-1241", "ISX-1301", "ISX-1312"], InvalidDocument),
    **dict.fromkeys([400, 413, 414, 415, 422, 431], InvalidRequest),
    **dict.fromkeys([401, 403], AccessDenied),
    **dict.fromkeys([404, 410], NotFound),
    **dict.fromkeys([408, 429, 500, 502, 503, 504], Unavailable),
}


def from_problem(problem: Object) -> NotApplied:
    kind = _CLASSES.get(problem["code"]) or _CLASSES.get(problem.get("status", 0), NotApplied)
    if problem.get("state") == "refused":
        kind = Refused
    return kind(f"{problem['detail']} ({problem['code']})", problem)


def unknown_outcome(cause: IsxError, key: str | None, retry: Callable[[], Awaitable[Any]] | None) -> UnknownOutcome:
    error = UnknownOutcome(f"the write may have taken effect: {cause}", cause.problem)
    error.idempotency_key, error._retry, error.__cause__ = key, retry, cause
    return error
