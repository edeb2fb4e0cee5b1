"""Handles of queued calls: they wait for the reply, say why there is none, and cancel."""

from __future__ import annotations

import contextlib
import math
import time
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any, Generic, TypeVar, cast

from ._blocking import sleep
from ._codec import typed
from ._errors import NO_SERVICE, IsxError, NotFound, Refused, Unavailable, unknown_outcome
from ._requests import decode_call, path_of
from ._results import CallState, R
from ._transport import Request

if TYPE_CHECKING:
    from ._async import AsyncService
    from ._sync import Service

Handle = TypeVar("Handle", bound="AsyncCallHandle[Any] | CallHandle[Any]")

# A parked call is noticed after one request, which waits this long.
POLL_SECONDS = 1


class CallPending(IsxError):
    """The call has no reply yet, and may still be handled. `handle` waits again, or cancels it.

    `cause` says why, with the handler's last error. `parked` means that it needs an operator.
    """

    handle: Any
    key: str
    request: str
    cause: str | None
    parked: bool

    def __reduce__(self) -> tuple[Any, ...]:
        # Task queues pickle errors, and connections cannot be pickled.
        return type(self), self.args, {**vars(self), "handle": None}


def check_wait(wait: float) -> float:
    if isinstance(wait, bool) or not wait >= 0:
        raise ValueError(f"wait must be a number of seconds, not {wait!r}")
    return wait


class AsyncCallHandle(Generic[R]):
    """`CallHandle` for asyncio."""

    _reply_type: Any = Any

    def __init__(self, service: AsyncService[Any, Any, Any], key: str, request: str) -> None:
        self._service, self.key, self.request = service, key, request

    async def result(self, *, wait: float = 20) -> R:
        return await self._finish(None, time.monotonic() + check_wait(wait))

    async def cancel(self) -> bool:
        path = path_of(self._service.name, self.key, "calls", self.request)
        request = Request("DELETE", path, lambda answer: answer.body["state"] == "cancelled", is_write=True)
        try:
            return bool(await self._service._call([self.key], request))
        except Refused:
            return False

    async def _finish(self, known: CallState | None, deadline: float) -> R:
        while known is None or (known.state == "queued" and not known.parked and time.monotonic() < deadline):
            wait = math.ceil(min(POLL_SECONDS, max(0, deadline - time.monotonic())))
            try:
                known = await self._read(wait)
            except Unavailable as error:
                # This error would claim that the call has changed nothing.
                known = CallState(self.request, "queued", cause=f"its outcome cannot be read: {error}")
                await sleep(0.05)
        if known.state == "replied":
            return cast(
                R, typed(known.reply, self._reply_type, "the reply", self._service._transport.settings.decimals)
            )
        pending = CallPending(f"{self._name()} has no reply yet" + (f": {known.cause}" if known.cause else ""))
        pending.handle, pending.key, pending.request = self, self.key, self.request
        pending.cause, pending.parked = known.cause, known.parked
        raise pending

    async def _read(self, wait: int) -> CallState:
        path, is_typed = path_of(self._service.name, self.key, "calls", self.request), self._reply_type is not Any
        try:
            return await self._service._call(
                [self.key], Request("GET", path, decode_call, wait=wait, is_exact=is_typed)
            )
        except NotFound as error:
            if error.code == NO_SERVICE:
                raise
        raise unknown_outcome(IsxError(f"{self._name()} is unknown, or its reply has expired"), None, None)

    def _name(self) -> str:
        return f"call {self.request} of {self._service.name}/{self.key}"


class CallHandle(Generic[R]):
    """A call that was queued. `service.call_handle(key, request)` makes another handle of it, in any process."""

    _reply_type: Any = Any

    def __init__(self, service: Service[Any, Any, Any], key: str, request: str) -> None:
        self._service, self.key, self.request = service, key, request

    def result(self, *, wait: float = 20) -> R:
        """Return the reply. Raise `Refused`, or `CallPending` after `wait` seconds or once the call is parked."""
        with blocking_handles(self._service):
            return self._service._run(self._async.result(wait=wait))

    def cancel(self) -> bool:
        """Make sure that no result of the call is committed. False means that it already has another outcome."""
        return self._service._run(self._async.cancel())

    @property
    def _async(self) -> AsyncCallHandle[R]:
        return with_reply_type(AsyncCallHandle[R](self._service._async, self.key, self.request), self._reply_type)


def with_reply_type(handle: Handle, kind: Any) -> Handle:
    handle._reply_type = kind
    return handle


@contextlib.contextmanager
def blocking_handles(service: Service[Any, Any, Any]) -> Iterator[None]:
    try:
        yield
    except CallPending as pending:
        pending.handle = with_reply_type(CallHandle(service, pending.key, pending.request), pending.handle._reply_type)
        raise
