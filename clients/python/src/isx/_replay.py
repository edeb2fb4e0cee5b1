"""Replays a run without running its steps: after each turn in a test cluster, and before a deployment."""

from collections.abc import Iterable

from ._execution import Execution, reason_of
from ._json import Object, exact_dumps, loads

# Replaying a long journal after every turn would take quadratic time. Each replay covers all earlier turns anyway.
_SHORT_ENTRIES = 300


class JournalCopy:
    """The entries that an execution has read or written."""

    def __init__(self) -> None:
        self.entries: list[bytes] = []
        self._checked = 0

    def add(self, entries: Iterable[Object]) -> None:
        self.entries += [exact_dumps(entry).encode() for entry in entries]

    def difference(self, live: Execution, fresh: Execution) -> str | None:
        """How a replay into `fresh` differs from the execution that has stayed in memory."""
        entries = self.entries + live.output
        if _SHORT_ENTRIES < len(entries) < 2 * self._checked and not live.ending:
            return None
        self._checked = len(entries)
        try:
            for entry in entries:
                fresh.replay(loads(entry, live.decimals, is_exact=True))
            fresh.proceed(0)
            views = _view(live), _view(fresh)
            if fresh.output:
                return f"a replay also begins {fresh.output[0].decode():.300}"
        except BaseException as error:
            return reason_of(error)
        finally:
            fresh.close()
        differing = next((name for name in views[0] if views[0][name] != views[1][name]), None)
        return (
            differing and f"its {differing} is {views[0][differing]:.300}, and in a replay {views[1][differing]:.300}"
        )


def _view(execution: Execution) -> dict[str, str]:
    parts = {"end": execution.ending, "list of open operations": sorted(execution.pending), "data": execution.published}
    return {name: exact_dumps(part) for name, part in parts.items()}
