"""Handles of runs: they start, signal, cancel and await them."""

from __future__ import annotations

import dataclasses
import math
import time
from collections.abc import AsyncIterator, Iterator, Mapping, Sequence
from datetime import datetime
from typing import TYPE_CHECKING, Any, Generic, Literal, TypeAlias, TypeVar, cast

from msgspec import convert

from ._blocking import sleep
from ._calls import POLL_SECONDS, check_wait
from ._codec import encode, typed
from ._commit import Condition
from ._errors import IsxError, Unavailable, UnknownOutcome
from ._json import Object
from ._numbers import with_texts
from ._requests import path_of, reply_wait, with_query, write_request
from ._results import R
from ._transport import Request, Transport
from ._types import type_of_value
from ._workflow import Workflow

if TYPE_CHECKING:
    from ._sync import Client

T = TypeVar("T")
RunState: TypeAlias = Literal["pending", "running", "parked", "completed", "failed", "cancelled"]
Where: TypeAlias = Mapping[str, object] | Sequence[Condition]


@dataclasses.dataclass(frozen=True)
class RunStatus:
    """A run's document. A pending run has early signals, but has not been started."""

    key: str
    state: RunState
    entries: int
    run: str | None = None
    started: datetime | None = None
    ended: datetime | None = None
    parent: str | None = None
    waiting: str | None = None
    cancelling: bool = False
    result: Any = None
    error: str | None = None
    untaken: dict[str, int] = dataclasses.field(default_factory=dict, hash=False)
    """How many signals of each name the function has not taken."""
    fields: dict[str, Any] = dataclasses.field(default_factory=dict, hash=False)
    """What the run has published."""


_OWN_FIELDS = {field.name for field in dataclasses.fields(RunStatus)} - {"key", "fields"} | {"dropped", "postponed"}


class RunError(IsxError):
    """A run has no result. `run` says why."""

    run: RunStatus


class RunFailed(RunError):
    """The run's function has raised `Refuse`, or an error of one of its operations."""


class RunCancelled(RunError):
    """The run was cancelled."""


class RunPending(RunError):
    """The run has not ended. If its state is `parked`, it needs an operator."""


def status_of(key: str, document: Object) -> RunStatus:
    published = {name: value for name, value in document.items() if name not in _OWN_FIELDS}
    return convert({**document, "key": key, "fields": published}, RunStatus)


class AsyncRun(Generic[R]):
    """`Run` for asyncio."""

    def __init__(self, transport: Transport, workflow: Workflow[Any, R] | str, key: str) -> None:
        self._transport, self.key = transport, key
        self.workflow = workflow if isinstance(workflow, str) else workflow.name
        self._declared = None if isinstance(workflow, str) else workflow
        self._result_type = self._declared.result_type if self._declared else Any
        self._path = path_of(self.workflow, key, "run")
        self._ended: RunStatus | None = None
        self.is_new = False

    async def signal(
        self,
        name: str,
        value: object = None,
        *,
        early: bool = False,
        idempotency_key: str | None = None,
        traceparent: str | None = None,
    ) -> None:
        options = {"idempotency_key": idempotency_key, "traceparent": traceparent}
        path = with_query(
            path_of(self.workflow, self.key, "run", "signals", name), {"early": "true" if early else None}
        )
        kind = self._declared.signal_types.get(name, Any) if self._declared else Any
        body = encode(
            value, type_of_value(value) if kind is Any else kind, f"the signal {name}", keeps_none=kind is Any
        )
        await self._write(write_request("POST", path, with_texts(body), options, lambda *_: None))

    async def cancel(self, reason: str | None = None, *, force: bool = False, children: bool = False) -> bool:
        body = {"reason": reason, "force": force} | ({"children": True} if children else {})
        request = write_request("POST", f"{self._path}/cancel", body, {}, lambda answer, _: answer.body["accepted"])
        return bool(await self._write(request))

    async def retry(self) -> None:
        await self._write(write_request("POST", f"{self._path}/retry", {}, {}, lambda *_: None))

    async def status(self, *, wait: int = 0) -> RunStatus:
        request = Request("GET", self._path, lambda answer: status_of(self.key, answer.body), wait=reply_wait(wait))
        request.entity, request.is_exact = (self.workflow, self.key), self._result_type is not Any
        return await self._transport.call(request)

    async def result(self, *, wait: float = 20) -> R:
        deadline, known = time.monotonic() + check_wait(wait), self._ended
        while known is None or (known.state in ("pending", "running") and time.monotonic() < deadline):
            try:
                known = await self.status(wait=math.ceil(min(POLL_SECONDS, max(0, deadline - time.monotonic()))))
            except Unavailable:
                if time.monotonic() >= deadline:
                    raise
                await sleep(0.05)
        if known.state == "completed":
            return cast(R, typed(known.result, self._result_type, "the result", self._transport.settings.decimals))
        kind = {"failed": RunFailed, "cancelled": RunCancelled}.get(known.state, RunPending)
        verb = {"failed": "failed", "cancelled": "was cancelled"}.get(known.state, f"is {known.state}")
        detail = known.error or (known.waiting and f"it waits for {known.waiting}")
        error = kind(f"{self.workflow}/{self.key} {verb}" + (f": {detail}" if detail else ""))
        error.run = known
        raise error

    async def journal(self) -> AsyncIterator[Object]:
        async for page, is_continued in self._pages(False):
            if not is_continued:
                raise IsxError(f"{self.workflow}/{self.key} has started a new journal; read it again")
            for entry in page:
                yield entry

    async def _whole_journal(self) -> list[Object]:
        entries: list[Object] = []
        async for page, is_continued in self._pages(True):
            entries[len(entries) if is_continued else 0 :] = page
        return entries

    async def _pages(self, is_exact: bool) -> AsyncIterator[tuple[list[Object], bool]]:
        cursor = None
        while True:
            request = Request("GET", with_query(f"{self._path}/journal", {"after": cursor}), lambda answer: answer.body)
            request.entity, request.is_exact = (self.workflow, self.key), is_exact
            page = await self._transport.call(request)
            yield page["entries"], cursor in (None, page["after"])
            if not page["more"]:
                return
            cursor = page["cursor"]

    async def _start(self, input: object, wait: int, traceparent: str | None) -> AsyncRun[R]:
        options = {"wait": reply_wait(wait), "traceparent": traceparent}
        kind = self._declared.input_type if self._declared else Any
        body = encode(input, type_of_value(input) if kind is Any else kind, f"the input of {self.workflow}")
        request = write_request("POST", self._path, with_texts(body), options, lambda answer, _: answer)
        request.is_exact = self._result_type is not Any
        answer = await self._write(request)
        self.is_new = answer.response.status == 201
        if (status := status_of(self.key, answer.body)).state == "completed":
            self._ended = status
        return self

    async def _write(self, request: Request[T]) -> T:
        request.entity = (self.workflow, self.key)
        try:
            return await self._transport.call(request)
        except UnknownOutcome as unknown:
            # `resolve` returns the result of a write. The caller repeats the request instead.
            unknown._retry = None
            raise


class Run(Generic[R]):
    """A run of a workflow. `Client.run` makes another handle of it, in any process."""

    def __init__(self, client: Client, workflow: Workflow[Any, R] | str, key: str) -> None:
        self._client, self._workflow, self.key = client, workflow, key
        self.workflow = workflow if isinstance(workflow, str) else workflow.name
        self._ended: RunStatus | None = None
        self.is_new = False
        """Whether the `start` that returned this handle began the run."""

    def signal(
        self,
        name: str,
        value: object = None,
        *,
        early: bool = False,
        idempotency_key: str | None = None,
        traceparent: str | None = None,
    ) -> None:
        """Send a signal, which the run keeps until its function asks for it.

        Raise `NotFound` if the run has not been started, unless the signal is `early`.
        """
        self._client._runner.run(
            self._async.signal(name, value, early=early, idempotency_key=idempotency_key, traceparent=traceparent)
        )

    def cancel(self, reason: str | None = None, *, force: bool = False, children: bool = False) -> bool:
        """Raise `Cancelled` in the function. False if the run has already ended.

        `force` ends the run at once instead, and with `children` also the runs that it waits for.
        """
        return self._client._runner.run(self._async.cancel(reason, force=force, children=children))

    def retry(self) -> None:
        """Continue a parked run, or a failed one that has not compensated. Its steps keep their idempotency keys."""
        self._client._runner.run(self._async.retry())

    def status(self, *, wait: int = 0) -> RunStatus:
        """Read the run. `wait` waits up to 50 seconds until it has ended or is parked."""
        return self._client._runner.run(self._async.status(wait=wait))

    def result(self, *, wait: float = 20) -> R:
        """Return the result. Raise `RunFailed`, `RunCancelled`, or `RunPending` after `wait` seconds or if parked."""
        return self._client._runner.run(self._async.result(wait=wait))

    def journal(self) -> Iterator[Object]:
        """Iterate over the journal's entries, oldest first."""
        return self._client._runner.iterate(self._async.journal())

    @property
    def _async(self) -> AsyncRun[R]:
        run = self._client._runner.client.run(self._workflow, self.key)
        run._ended = self._ended
        return run
