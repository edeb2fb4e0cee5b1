"""The signals of one run that its function has not taken, and the waits that listen for more."""

from __future__ import annotations

from collections import Counter, deque
from typing import Any

from ._codec import decode
from ._json import Object
from ._pending import Pending


class SignalQueue:
    def __init__(self, decimals: bool) -> None:
        self._decimals = decimals
        self.kept: dict[str, deque[Any]] = {}
        self.listeners: dict[str, dict[Pending, None]] = {}
        self.skipped: Counter[str] = Counter()
        """How many signals of each name did not fit the type of their wait."""

    @property
    def untaken(self) -> Counter[str]:
        return self.skipped + Counter({name: len(queue) for name, queue in self.kept.items()})

    def take(self, wait: Pending) -> Object | None:
        """The outcome of a wait that begins, if a signal is there. Otherwise the wait listens."""
        while queue := self.kept.get(wait.name):
            if outcome := self._offer(wait, queue.popleft()):
                return outcome
        self.listeners.setdefault(wait.name, {})[wait] = None
        return None

    def receive(self, name: str, value: object, *, is_oldest: bool = False) -> tuple[Pending, Object] | None:
        """The wait that takes the signal, and its outcome."""
        if listeners := self.listeners.get(name):
            outcome = self._offer(wait := next(iter(listeners)), value)
            return (wait, outcome) if outcome else None
        queue = self.kept.setdefault(name, deque())
        queue.insert(0 if is_oldest else len(queue), value)
        return None

    def stop_listening(self, wait: Pending) -> None:
        del self.listeners[wait.name][wait]
        if not self.listeners[wait.name]:
            del self.listeners[wait.name]

    def _offer(self, wait: Pending, value: object) -> Object | None:
        try:
            return {"value": decode(value, wait.result_type, self._decimals), "json": value}
        except ValueError as error:
            wait.misfit = " ".join(str(error).split())[:200]
            self.skipped[wait.name] += 1
            return None
