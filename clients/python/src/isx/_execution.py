"""One run of a workflow in a worker's memory: it replays a journal, and produces the next entries, without I/O.

docs/build/worker-protocol.md describes the entries. The function's state depends only on them and on their order.
"""

from __future__ import annotations

import heapq
import itertools
import logging
from collections import Counter, deque
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import Any

from ._branches import Branch, Restart, Scheduler
from ._codec import InvalidValue, encode
from ._json import Object, exact_dumps, loads
from ._outcomes import Bug, Cancelled
from ._pending import Pending, Step
from ._signal_queue import SignalQueue

EVENTS = frozenset({"start", "signal", "cancel", "reply", "reservation"})
VALUE_BYTES_MAX = 256 << 10
# The cluster takes 64 levels, which include the objects that it puts around a value.
VALUE_DEPTH_MAX = 60
# A signal that is this late is still in time, unless the timeout is recorded. The cluster has the same bound. Unit: ms.
_GRACE = 1000
# The patch from which on a journal follows the rules of this release, where those of 0.3.0 differ.
_RULES = "isx.0.4"

log = logging.getLogger("isx.worker")


class Mismatch(Exception):
    """The function does not do what its journal has recorded."""


@dataclass
class Attempted:
    """How an attempt of a step has ended."""

    value: object = None
    error: str | None = None
    causes: list[Object] = field(default_factory=list)
    is_final: bool = False
    """No further attempt can help."""


class Execution:
    def __init__(self, main: Callable[[Execution, Any], Awaitable[Object]], entity: str, decimals: bool) -> None:
        """`main` takes the input, and returns the members of the last turn."""
        self._main, self._entity, self.decimals = main, entity, decimals
        self.scheduler = Scheduler(self._has_current_rules)
        self.now: Callable[[], int] = lambda: 0
        """The cluster's time."""
        self.postponed = 0
        """The sum of the outages that restores have bridged for this run. Unit: ms."""
        self.can_withdraw = False
        self.root: Branch | None = None
        self.run = ""
        self.clock = 0
        """Milliseconds since 1970, as of the last entry."""
        self.pending: dict[str, Pending] = {}
        self.runnable: dict[str, Step] = {}
        """The steps that have an attempt to make."""
        self.signals = SignalQueue(decimals)
        self.published: Object = {}
        self.held: dict[int, str] = {}
        """Reservations that are granted and not confirmed, with their holders."""
        self.output: list[bytes] = []
        """Entries that the cluster does not have yet."""
        self.ending: Object | None = None
        self.cancellation: str | None = None
        """The reason of a cancellation since the last `continue_as_new`."""
        self.is_closed = False
        self.is_live = False
        self._applied_postponement = 0
        self._withdrawals: dict[str, Pending] = {}
        """The calls whose withdrawal the journal lacks."""
        self._events: deque[Object] = deque()
        self._seen = 0
        self._unmatched: deque[Pending] = deque()
        """What the function has begun in a replay, and the journal has yet to confirm."""
        self._deadlines: list[tuple[int, int, Pending]] = []
        self._order = itertools.count()
        self._settling: dict[int, dict[Pending, None]] = {}
        self._patches: dict[str, bool] = {}
        """The journal's markers, and whether the function has asked for each."""
        self._declined: set[str] = set()
        """The patches that were false."""
        self._marker: tuple[int, int, int] = (0, 0, 0)
        """The index in `output`, the clock and the number of events before the current delivery."""
        self._kept = 0
        """The length of `output` before the function ran in the current delivery."""

    def close(self) -> None:
        self.is_closed = True
        if self.root:
            self.root.close()

    @property
    def has_unknown_patch(self) -> bool:
        return not all(self._patches.values())

    @property
    def has_events(self) -> bool:
        return bool(self._events)

    @property
    def untaken(self) -> dict[str, int]:
        """How many signals of each name the function has not taken."""
        waiting = [event["name"] for event in self._events if event["kind"] == "signal"]
        return self.signals.untaken + Counter(waiting)

    def add_events(self, events: list[Object]) -> None:
        self._events += events

    def replay(self, entry: Object) -> None:
        """Takes the journal's next entry."""
        if entry["kind"] in EVENTS:
            return self._events.append(entry)
        self.is_live = False
        while self._seen < entry["seen"] and self._events:
            self._deliver_event()
        if self._seen != entry["seen"]:
            raise Mismatch(f"{_label(entry)} follows {entry['seen']} events, and the run has had {self._seen}")
        if entry["kind"] == "patch":
            self._patches[entry["name"]] = entry["name"] == _RULES
        elif entry["kind"] == "withdraw":
            self._withdrawals.pop(entry["id"], None)
        elif entry["kind"] not in ("time", "step", "retry"):
            self._match(entry)
        # The entries of a failure that was retried precede what the function has begun in its place.
        elif self._unmatched and not entry.get("retried"):
            raise self._mismatch(entry, self._unmatched[0])
        else:
            self._deliver(entry)

    def proceed(self, now: int) -> None:
        """Goes beyond the journal's end: delivers the new events, and ends the waits that are over."""
        self.is_live = True
        while self._unmatched:
            self.record(self._unmatched.popleft())
        self._mark()
        self._write_withdrawals()
        while self._events:
            self._mark()
            self._deliver_event()
        if self._applied_postponement < self.postponed:
            self._write_and_deliver({"kind": "time", "postponed": self.postponed}, now)
        elif (deadline := self.deadline) is not None and deadline <= now:
            # With these members, the cluster takes the turn only if no such signal has arrived in time.
            can_yield = self.signals.listeners and not self.output and not self.runnable
            guard = {"until": deadline, "signals": list(self.signals.listeners)} if can_yield else {}
            self._write_and_deliver({"kind": "time", **guard}, now)

    def finish(self, step: Step, now: int, attempted: Attempted) -> str | None:
        """Records an attempt. Returns why the run must be parked, if it must."""
        self.proceed(now)
        entry: Object = {"kind": "step", "id": step.id, "name": step.name}
        if attempted.error is None:
            try:
                entry["value"] = self.recordable(attempted.value, step.result_type, "its result", keeps_none=True)
            except Bug as bug:
                return f"{step}: {bug}"
        elif step.is_cancelled:
            entry["cancelled"] = True
        else:
            retry, entry["error"] = step.retry, attempted.error
            failures = step.failures % retry._limit + 1
            is_last = attempted.is_final or failures == retry._limit
            may_fail = (attempted.is_final or retry.attempts) and not retry.park and not step.branch.is_compensation
            if not (is_last and may_fail):
                entry |= {"kind": "retry", "until": now + (0 if is_last else retry._wait_after(failures))}
                self._write_and_deliver(entry, now)
                return f"{step} failed: {attempted.error}" if is_last else None
            entry["causes"] = attempted.causes
        self._write_and_deliver(entry, now)
        return None

    def recordable(self, value: object, kind: Any, what: str, *, keeps_none: bool = False) -> Any:
        """The value's JSON as a replay will see it. Raises `Bug` if it would not come back, or exceeds a limit."""
        try:
            tree = encode(value, kind, what, keeps_none=keeps_none)
        except InvalidValue as error:
            raise Bug(str(error)) from None
        if len(text := exact_dumps(tree).encode()) > VALUE_BYTES_MAX:
            raise Bug(f"{what} has {len(text)} bytes; the limit is {VALUE_BYTES_MAX}")
        if _is_deeper(tree, VALUE_DEPTH_MAX):
            raise Bug(f"{what} is nested more than {VALUE_DEPTH_MAX} levels deep")
        return loads(text, decimals=True) if self.decimals else tree

    def receive_signal(self, name: str, value: object, *, is_oldest: bool = False) -> None:
        skipped = self.signals.skipped[name]
        if taken := self.signals.receive(name, value, is_oldest=is_oldest):
            self.resolve(*taken)
        self.report_skipped(name, skipped)

    def report_skipped(self, name: str, before: int) -> None:
        if self.is_live and self.signals.skipped[name] > before:
            log.warning("%s has ignored a signal %s that does not fit its type", self._entity, name)

    def withdraw(self, call: Pending, reason: str) -> None:
        """Asks the receiver to refuse the call. The call still ends with an answer, which may be its reply."""
        if call.withdrawal is None:
            call.withdrawal, self._withdrawals[call.id] = reason, call

    @property
    def deadline(self) -> int | None:
        while self._deadlines and not self._is_armed(self._deadlines[0]):
            heapq.heappop(self._deadlines)
        return self._deadlines[0][0] if self._deadlines else None

    def describe(self) -> str:
        """What the run waits for."""
        texts = [pending.describe() for pending in itertools.islice(self.pending.values(), 3)]
        return ", ".join(texts) + (f", and {len(self.pending) - 3} more" if len(self.pending) > 3 else "")

    def record(self, pending: Pending) -> None:
        """Journals the beginning of an operation. A replay takes its deadline from the journal."""
        if not self.is_live:
            return self._unmatched.append(pending)
        names = {"kind": pending.kind, "id": pending.id, "name": pending.name, "to": pending.to}
        names["args"] = pending.arguments and pending.arguments.fingerprint  # type: ignore[assignment]
        entry: Object = {name: value for name, value in (names | pending.members).items() if value}
        if pending.duration is not None:
            entry |= {"until": max(self.clock, self.now()) + pending.duration, "postponed": self.postponed}
        self.output.append(self._encode(entry))
        self._arm(pending, entry)

    def resolve(self, pending: Pending, outcome: Object) -> None:
        del self.pending[pending.id]
        self._withdrawals.pop(pending.id, None)
        if pending.kind == "wait":
            self.signals.stop_listening(pending)
        pending.outcome = outcome
        pending.branch.resume()

    def patched(self, name: str) -> bool:
        """A run that has taken the old path at one place takes it at all places."""
        if name not in self._patches and (not self.is_live or name in self._declined):
            self._declined.add(name)
            return False
        return self._take_patch(name)

    def _has_current_rules(self) -> bool:
        return (self.is_live or _RULES in self._patches) and self._take_patch(_RULES)

    def _take_patch(self, name: str) -> bool:
        if name not in self._patches:
            # The marker precedes the entry that led here, so a replay needs no look-ahead.
            index, at, seen = self._marker
            self.output.insert(index, exact_dumps({"kind": "patch", "name": name, "at": at, "seen": seen}).encode())
            self._kept += 1
        self._patches[name] = True
        return True

    def _write_withdrawals(self) -> None:
        if self._withdrawals and self.is_live and self.can_withdraw and self._has_current_rules():
            for call in self._withdrawals.values():
                entry = {"kind": "withdraw", "id": call.id, "to": call.to, "reason": call.withdrawal}
                self.output.append(self._encode(entry))
            self._withdrawals.clear()

    def _encode(self, entry: Object) -> bytes:
        return exact_dumps({**entry, "at": self.clock, "seen": self._seen}).encode()

    def _mark(self) -> None:
        self._marker = (len(self.output), self.clock, self._seen)

    def _write_and_deliver(self, entry: Object, now: int) -> None:
        self._mark()
        self.clock = entry["at"] = max(self.clock, now)
        self.output.append(self._encode(entry))
        self._deliver(entry)

    def _deliver_event(self) -> None:
        self._seen += 1
        self._deliver(self._events.popleft())

    def _deliver(self, entry: Object) -> None:
        self._kept = len(self.output)
        try:
            self.clock = max(self.clock, entry["at"])
            self._postpone(entry.get("postponed", 0))
            if not (is_first := self._is_just_in_time(entry)):
                self._expire(entry)
            self._apply(entry)
            self.scheduler.run()
            if is_first:
                self._expire(entry)
            self._write_withdrawals()
        except BaseException:
            # What the function began before its bug may not be what the mended one begins.
            del self.output[self._kept :]
            raise

    def _is_just_in_time(self, entry: Object) -> bool:
        if entry["kind"] != "signal" or entry["name"] not in self.signals.listeners or self.deadline is None:
            return False
        return 0 <= entry["at"] - self.deadline <= _GRACE and self._has_current_rules()

    def _postpone(self, total: int) -> None:
        if total > self._applied_postponement:
            self._applied_postponement = total
            for pending in self.pending.values():
                if pending.until is not None and pending.postponed is not None and pending.postponed < total:
                    self._arm(pending, {"until": pending.until + total - pending.postponed, "postponed": total})

    def _expire(self, cause: Object) -> None:
        while (deadline := self.deadline) is not None and deadline <= self.clock:
            pending = heapq.heappop(self._deadlines)[2]
            pending.until = None
            if isinstance(pending, Step):
                self.runnable[pending.id] = pending
            elif pending.kind == "call":
                self.withdraw(pending, "its deadline has passed")
            elif pending.kind == "wait" and pending.duration and cause.get("retried"):
                self.record(pending)
            else:
                self.resolve(pending, {})
            self.scheduler.run()

    def _apply(self, entry: Object) -> None:
        match entry["kind"]:
            case "start":
                self.run = entry["run"]
                self.root = self.scheduler.spawn("", self._run_main(entry["input"]), None, None)
            case "signal":
                self.receive_signal(entry["name"], entry["value"])
            case "cancel" if self.root:
                self.cancellation = entry["reason"]
                self.root.cancel(entry["reason"])
            case "reply" if pending := self.pending.get(entry["id"]):
                is_repeatable = pending.kind in ("call", "child") and pending.branch.cancellation is None
                if entry.get("retried") and "error" in entry and is_repeatable:
                    pending.withdrawal = pending.until = None
                    self._withdrawals.pop(pending.id, None)
                    self.record(pending)
                else:
                    self.resolve(pending, entry)
            case "reservation":
                self._settle(entry)
            case "step" | "retry":
                self._end_attempt(entry)

    async def _run_main(self, value: object) -> None:
        self.ending = await self._main(self, value)

    def _end_attempt(self, entry: Object) -> None:
        step = self.runnable.pop(entry["id"], None)
        if step is None or step.name != entry["name"]:
            raise self._mismatch(entry, step or self.pending.get(entry["id"]))
        is_retried = entry.get("retried") and "value" not in entry and not step.is_cancelled
        if entry["kind"] == "step" and not is_retried:
            return self.resolve(step, entry)
        if "error" in entry:
            step.failures, step.error = step.failures + 1, entry["error"]
        if entry["kind"] == "step":
            self.runnable[step.id] = step
        self._arm(step, entry)

    def _settle(self, entry: Object) -> None:
        """An event with an id starts an operation's wait for its holder. The first that is not pending ends it."""
        value = entry["value"]
        number = value["reservation"]
        if (pending := self.pending.get(entry.get("id", ""))) is not None:
            pending.refunded_before = value["refunded"] if entry["pending"] else -1
            self._settling.setdefault(number, {})[pending] = None
        is_known = number in self._settling or number in self.held
        self.held.pop(number, None)
        if is_known and value["state"] == "tentative":
            self.held[number] = value["holder"]
        if not entry["pending"]:
            for pending in self._settling.pop(number, {}):
                self.resolve(pending, entry)

    def _match(self, entry: Object) -> None:
        if not self._unmatched:
            raise self._mismatch(entry, self.pending.get(entry["id"]))
        pending = self._unmatched.popleft()
        recorded = (entry["id"], entry["kind"], entry.get("name", ""), entry.get("to"))
        if recorded != (pending.id, pending.members.get("kind", pending.kind), pending.name, pending.to):
            raise self._mismatch(entry, pending)
        place = pending.arguments.difference(entry.get("args", "")) if pending.arguments else None
        if place is not None:
            raise Mismatch(f"the journal has {_label(entry)} with another value of argument {place}".rstrip())
        self._arm(pending, entry)

    def _mismatch(self, entry: Object, found: Pending | None) -> Mismatch:
        found = found or next(iter(self.pending.values()), None)
        instead = "has ended" if found is None else f"has {found} (operation {found.id})"
        return Mismatch(f"the journal has {_label(entry)}, but the code {instead}")

    def _arm(self, pending: Pending, entry: Object) -> None:
        if (until := entry.get("until")) is not None:
            pending.until, pending.postponed = until, entry.get("postponed")
            if len(self._deadlines) > 2 * len(self.pending) + 64:
                self._deadlines = sorted(filter(self._is_armed, self._deadlines))
            heapq.heappush(self._deadlines, (until, next(self._order), pending))

    def _is_armed(self, deadline: tuple[int, int, Pending]) -> bool:
        return self.pending.get(deadline[2].id) is deadline[2] and deadline[2].until == deadline[0]


def ending_of(error: BaseException) -> Object:
    """The members of the last turn, for a function that has raised this."""
    if isinstance(error, Restart):
        return {"then": "restart", "input": error.args[0]}
    return {"then": "cancelled" if isinstance(error, Cancelled) else "fail", "error": str(error)}


def reason_of(bug: BaseException) -> str:
    """Why a run is parked."""
    if isinstance(bug, Mismatch):
        return f"the code no longer matches the run: {bug}"
    return str(bug) if isinstance(bug, Bug) else f"{type(bug).__name__}: {bug}"


def _is_deeper(value: object, levels: int) -> bool:
    if not isinstance(value, dict | list):
        return False
    return not levels or any(
        _is_deeper(item, levels - 1) for item in (value.values() if isinstance(value, dict) else value)
    )


def _label(entry: Object) -> str:
    words = {"wait": "signal", "begin": "step", "retry": "step", "time": "the end of a wait"}
    label = " ".join(filter(None, [words.get(entry["kind"], entry["kind"]), entry.get("to"), entry.get("name")]))
    return f"{label} (operation {entry['id']})" if "id" in entry else label
