"""An entity for unit tests of handlers."""

from ._commit import Message
from ._handling import HandlerEntity
from ._json import Object
from ._results import D


class FakeEntity(HandlerEntity[D]):
    """Pass it to a handler with a `HandlerMessage`, and then inspect it. It has no schema, and undoes nothing.

    `FakeEntity("account/a", {"balance": 5})` exists, and `FakeEntity("account/a")` does not.
    """

    @property
    def sent(self) -> list[Message]:
        return [Message(**message) for message in self.body.get("send", [])]

    @property
    def reserved(self) -> list[tuple[str, str, int]]:
        """The holder, resource and amount of each new reservation."""
        return [(item["holder"], item["resource"], item["amount"]) for item in self.body.get("reserve", [])]

    @property
    def confirmed(self) -> list[int]:
        return self._numbers("confirm")

    @property
    def cancelled(self) -> list[int]:
        return self._numbers("cancel")

    @property
    def refunded(self) -> list[int]:
        return self._numbers("refund")

    @property
    def timers(self) -> dict[str, Object]:
        """The timers that were set, by name, as in the JSON of a commit."""
        return {timer["name"]: timer for timer in self.body.get("timers", [])}

    @property
    def cancelled_timers(self) -> list[str]:
        return list(self.body.get("cancelTimers", []))

    def _numbers(self, decision: str) -> list[int]:
        return [item["reservation"] for item in self.body.get(decision, [])]
