"""A worker's requests to `/v1/_work`."""

import asyncio
import time
from collections import deque
from collections.abc import Callable, Sequence
from typing import Any

from msgspec import Struct, convert

from ._errors import InvalidRequest
from ._handling import LeasedMessage
from ._http import Answer
from ._json import Object, dumps
from ._requests import MAX_BODY_BYTES, MAX_ITEMS
from ._transport import Request, Transport

# Both are short, because a pull can be given tasks after its worker has died.
_WAIT_SECONDS = 2
LEASE_SECONDS = 5
# More than one, so that an unavailable shard does not hold up all results.
_REQUESTS_IN_FLIGHT = 4


class Task(Struct, rename="camel"):
    entity: str
    version: int
    state: Object | None
    lease_seconds: float
    timeout_seconds: float
    messages: list[LeasedMessage]
    defaults: Object | None = None
    alone: bool = False
    early_results: bool = False


async def pull(
    transport: Transport, handlers: Sequence[str], tasks: int, messages: int, is_aligned: bool
) -> list[Task]:
    """Aligned pulls that find nothing end together, so that one pull can replace them."""
    wait = round(max(0.1, -time.monotonic() % _WAIT_SECONDS), 3) if is_aligned else _WAIT_SECONDS
    limits = {"maxTasks": tasks, "maxMessages": messages, "leaseSeconds": LEASE_SECONDS, "waitSeconds": wait}
    body = dumps({"handlers": handlers, **limits}).encode()
    request = _request(body, lambda answer: [_task(task) for task in answer.body["tasks"]], _WAIT_SECONDS)
    request.headers["prefer"] = "isolation"
    return await transport.call(request)


def _task(task: Object) -> Task:
    return convert(task | {name: float(task[name]) for name in ("leaseSeconds", "timeoutSeconds")}, Task)


def decode_receipts(body: Object) -> list[Object]:
    return convert(body["receipts"], list[Object])


def decode_lost_leases(body: Object) -> list[bool]:
    """False in `extended` proves nothing, because the leader may not have answered."""
    return convert(body.get("lost") or [False for _ in body["extended"]], list[bool])


def _request(body: bytes, decode: Any, wait: int = 0) -> Request[list[Any]]:
    return Request("POST", "/v1/_work", decode, body, {"content-type": "application/json"}, wait=wait, is_exact=True)


_Item = tuple[bytes, asyncio.Future[Any]]


class Batcher:
    """Sends the items of many tasks in one list of a request, and returns each item's answer."""

    def __init__(self, transport: Transport, member: str, decode: Callable[[Object], list[Any]]) -> None:
        self._transport, self._member, self._decode = transport, member, decode
        self._queue: deque[_Item] = deque()
        self._senders: set[asyncio.Task[None]] = set()

    async def send(self, item: bytes) -> Any:
        answer = asyncio.get_running_loop().create_future()
        self._queue.append((item, answer))
        self._senders = {sender for sender in self._senders if not sender.done()}
        if len(self._senders) < _REQUESTS_IN_FLIGHT:
            self._senders.add(asyncio.create_task(self._drain()))
        return await answer

    async def close(self) -> None:
        for sender in self._senders:
            sender.cancel()
        await asyncio.gather(*self._senders, return_exceptions=True)

    async def _drain(self) -> None:
        while self._queue:
            group = [self._queue.popleft()]
            size = len(group[0][0])
            while self._queue and len(group) < MAX_ITEMS and (size := size + len(self._queue[0][0])) < MAX_BODY_BYTES:
                group.append(self._queue.popleft())
            await self._exchange(group)

    async def _exchange(self, group: list[_Item]) -> None:
        def decode(answer: Answer) -> list[Any]:
            answers = self._decode(answer.body)
            if len(answers) != len(group):
                raise ValueError(f"{len(answers)} answers for {len(group)} items")
            return answers

        if not (group := [item for item in group if not item[1].cancelled()]):
            return
        body = b'{"%s":[%s]}' % (self._member.encode(), b",".join(item for item, _ in group))
        try:
            answers = await self._transport.call(_request(body, decode))
        except Exception as error:
            if isinstance(error, InvalidRequest) and len(group) > 1:
                # One bad item must not fail the others.
                for item in group:
                    await self._exchange([item])
                return
            answers = [error] * len(group)
        for (_, future), answer in zip(group, answers, strict=True):
            if not future.cancelled():
                future.set_exception(answer) if isinstance(answer, Exception) else future.set_result(answer)
