"""Multi-get and batch, whose items succeed or fail separately."""

from collections.abc import Iterable, Sequence
from functools import partial
from typing import Any

from msgspec import convert

from ._commit import Commit
from ._errors import NO_ENTITY, IsxError, NotApplied, Unavailable, UnknownOutcome, from_problem, unknown_outcome
from ._http import Answer
from ._json import Object, dumps
from ._options import RequestOptions, check_names
from ._requests import MAX_BODY_BYTES, MAX_ITEMS, write_request
from ._results import Entity, Written
from ._transport import Request, Transport, precedes_the_log, settles_all_attempts


async def get_many(transport: Transport, names: list[str], fields: Sequence[str] | None) -> list[Entity[Any] | None]:
    found: dict[str, Entity[Any] | None] = {}

    def decode(asked: list[str], answer: Answer) -> None:
        items = list(zip(asked, answer.body["items"], strict=True))
        has_progress = any(item["status"] == 200 for _, item in items)
        for name, item in items:
            if item["status"] == 200:
                found[name] = convert(item, Entity)
            elif item["code"] == NO_ENTITY:
                found[name] = None
            # The next request fetches what did not fit into this answer, or into its time.
            elif not has_progress:
                raise from_problem(item)

    projection = {} if fields is None else {"fields": fields}
    for start in range(0, len(names), MAX_ITEMS):
        while asked := [name for name in names[start : start + MAX_ITEMS] if name not in found]:
            while len(body := dumps({"keys": asked, **projection}).encode()) > MAX_BODY_BYTES and len(asked) > 1:
                asked = asked[: len(asked) // 2]
            await transport.call(
                Request("POST", "/v1/_get", partial(decode, asked), body, {"content-type": "application/json"})
            )
    return [found[name] for name in names]


class Batch:
    """Resends the whole request, because an item's request id depends on its position. Keeps each final outcome."""

    def __init__(self, transport: Transport, commits: Iterable[tuple[str, Commit]], options: RequestOptions) -> None:
        check_names(options, RequestOptions)
        items = [{"entity": entity, "commit": commit.body} for entity, commit in commits]
        self._transport = transport
        self._request = write_request("POST", "/v1/_batch", {"items": items}, options, self._decode)
        self._outcomes: list[Written[Any] | IsxError | None] = [None] * len(items)

    async def run(self) -> list[Written[Any] | IsxError]:
        failure = IsxError("the batch has no answer")
        try:
            if not all(map(_is_final, self._outcomes)):
                await self._transport.call(self._request)
        except UnknownOutcome as error:
            failure = IsxError(str(error.__cause__), error.problem)
        except NotApplied:
            if not any(self._outcomes):
                raise
        return [outcome or self._unknown(index, failure) for index, outcome in enumerate(self._outcomes)]

    def _decode(self, answer: Answer, key: str) -> None:
        transient = None
        for index, (known, item) in enumerate(list(zip(self._outcomes, answer.body["items"], strict=True))):
            if not _is_final(known):
                outcome = self._outcomes[index] = self._outcome(index, item, key)
                if isinstance(outcome, UnknownOutcome) and isinstance(outcome.__cause__, Unavailable):
                    transient = outcome.__cause__
        self._request.may_be_applied = self._request.is_write
        if transient:
            raise Unavailable(str(transient), {**transient.problem, "outcome": "unknown"})

    def _outcome(self, index: int, item: Object, key: str) -> Written[Any] | IsxError:
        if item["status"] < 300:
            return convert({**item, "idempotencyKey": key}, Written)
        error = from_problem(item)
        is_refused = settles_all_attempts(error) or (precedes_the_log(error) and not self._request.may_be_applied)
        if not self._request.is_write or (is_refused and not isinstance(error, Unavailable)):
            return error
        return self._unknown(index, error)

    def _unknown(self, index: int, cause: IsxError) -> UnknownOutcome:
        return unknown_outcome(cause, self._request.headers["idempotency-key"], partial(self._resolve, index))

    async def _resolve(self, index: int) -> Written[Any]:
        outcome = (await self.run())[index]
        if isinstance(outcome, IsxError):
            raise outcome
        return outcome


def _is_final(outcome: object) -> bool:
    return isinstance(outcome, Written | NotApplied)
