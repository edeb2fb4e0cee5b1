"""Random workflows in both packages, against a model of the cluster. No replay or restore may change a run."""

import json
import os
import random
import subprocess

import interpreter
import pytest
from isx._branches import own_context
from isx._execution import Attempted
from isx._outcomes import STEP, StepContext, causes_of
from isx._program import execute

SEEDS = int(os.environ.get("ISX_SEEDS", 150))
OUTAGE_MS = 86_400_000


def leaf(draw):
    seconds, name = draw.randint(1, 4), draw.choice("ab")
    return draw.choice(
        [
            *(["step", name], ["step", name, "once"], ["step", name, "once", 1], ["step", name, "declined"]),
            *(["sleep", seconds], ["signal", name, seconds], ["number", name, seconds]),
            *(["call", "add", None], ["call", "add", seconds], ["send", 1], ["child", None, ["refuse"]], ["reserve"]),
            *(["publish", name], ["undo", ["step", "undo"]]),
        ]
    )


def program(draw, depth):
    if depth == 0 or draw.random() < 0.15:
        return ["again", ["refuse"]] if draw.random() < 0.01 else leaf(draw)
    parts = [program(draw, depth - 1) for _ in range(draw.randint(2, 3))]
    lists = [[name, *parts] for name in ("then", "then", "all", "race", "race", "map", "stream")]
    singles = [[*head, parts[0]] for head in (["try"], ["try"], ["shield"], ["repeat", 2], ["tenant", str(depth)])]
    # Both languages run a `finally` for an error, but only Python does for a restart.
    return draw.choice([*lists, *singles, ["on-cancel", parts[0], leaf(draw)], ["patch", "p", *parts[:2]]])


class Stepper:
    """Takes one turn of a run: it delivers events, and then makes an attempt of the step with the index `pick`."""

    execution = None

    def turn(self, journal, events, now, postponed, pick):
        journal, events = json.loads(json.dumps([journal, events]))
        if journal is not None:
            self.close()
            self.execution = execute(interpreter.script, "k", False)
            for entry in journal:
                self.execution.replay(entry)
        execution = self.execution
        execution.now, execution.postponed, execution.can_withdraw = lambda: now, postponed, True
        execution.add_events(events)
        execution.proceed(now)
        for name in sorted(execution.runnable)[pick : pick + 1]:
            step = execution.runnable[name]
            execution.finish(step, now, own_context(step.context).run(self.attempt, step))
        answer = {"output": [json.loads(entry) for entry in execution.output], "ending": execution.ending}
        answer |= {"published": dict(execution.published), "effects": list(interpreter.effects)}
        del execution.output[:], interpreter.effects[:]
        return answer

    @staticmethod
    def attempt(step):
        STEP.set(StepContext(step.key, step.name, step.failures + 1))
        try:
            return Attempted(step.function(*step.arguments.copy()))
        except Exception as error:
            return Attempted(None, str(error), causes_of(error), isinstance(error, interpreter.Declined))

    def close(self):
        if self.execution:
            self.execution.close()


class Remote:
    def __init__(self, process):
        self.process = process

    def turn(self, **request):
        print(json.dumps(request), file=self.process.stdin, flush=True)
        return json.loads(self.process.stdout.readline())


@pytest.fixture(scope="module")
def steppers(project):
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with subprocess.Popen(["node", "stepper.js"], cwd=project, **pipes) as process:
        yield {"python": (stepper := Stepper()), "typescript": Remote(process)}
    stepper.close()


def answer_to(entry, draw):
    """The event that ends an operation. A withdrawal may come too late."""
    if entry["kind"] in ("reserve", "confirm"):
        state = {"reserve": "tentative", "confirm": "confirmed"}[entry["kind"]]
        value = {"reservation": entry.get("reservation", draw.randrange(1, 10**9)), "state": state, "refunded": 0}
        value |= {
            "holder": "till/pool",
            "resource": "units",
            "amount": 1,
            "confirmed": 0,
            "until": None,
            "reason": None,
        }
        return {"kind": "reservation", "id": entry["id"], "pending": False, "value": value}
    is_refused = draw.random() < (0.6 if entry["kind"] == "withdraw" else 0.1)
    return {"kind": "reply", "id": entry["id"]} | ({"error": "refused"} if is_refused else {"value": entry["id"]})


def play(stepper, root, seed, *, replays=False, restores_at=None):
    """Returns what the outside world sees of a run."""
    draw, journal, unanswered, seen = random.Random(seed), [], {}, []
    events, now, postponed = [{"kind": "start", "run": "r", "input": root}], 1000, 0
    for number in range(3000):
        if number == restores_at:
            now, postponed = now + OUTAGE_MS, OUTAGE_MS
        if draw.random() < 0.2:
            events.append({"kind": "signal", "name": draw.choice("ab"), "value": draw.choice([number, "text"])})
        if number == 12 and seed % 3 == 0:
            events.append({"kind": "cancel", "reason": "stop"})
        if unanswered and draw.random() < 0.25:
            events.append(answer_to(unanswered.pop(draw.choice(sorted(unanswered))), draw))
        events = [event | {"at": now} | ({"postponed": postponed} if postponed else {}) for event in events]
        is_fresh = replays or number in (0, restores_at)
        request = {"events": events, "now": now, "postponed": postponed, "pick": draw.randrange(3)}
        turn = stepper.turn(journal=journal if is_fresh else None, **request)
        journal, events, now = journal + events + turn["output"], [], now + draw.randrange(700)
        for entry in turn["output"]:
            if entry["kind"] in ("call", "child", "reserve", "confirm", "withdraw"):
                unanswered[entry["id"]] = entry
            if "to" in entry or "args" in entry:
                seen.append([entry["kind"], entry["id"], entry.get("to"), entry.get("args")])
        seen += turn["effects"]
        if ending := turn["ending"]:
            return seen, turn["published"], ending["then"], ending.get("result")
    raise AssertionError("the run does not end")


def test_neither_a_replay_nor_a_restore_nor_the_language_changes_a_run(steppers):
    ends = set()
    for seed in range(SEEDS):
        root = program(draw := random.Random(seed), 3)
        ways = [{}, {"replays": True}, {"restores_at": draw.randrange(1, 12)}]
        expected = play(steppers["python"], root, seed)
        ends.add(expected[2])
        for language, stepper in steppers.items():
            for way in ways:
                assert play(stepper, root, seed, **way) == expected, (seed, language, way, root)
    assert ends >= {"complete", "fail", "cancelled"}


@pytest.mark.parametrize("language", ["python", "typescript"])
@pytest.mark.parametrize(
    "rival, events, answer, result",
    [
        (["sleep", 1], [], {"value": 7}, [[0, 7], "caught"]),
        (["sleep", 1], [], {"error": "withdrawn"}, [[1, None], "caught"]),
        (["signal", "a", 1], [], {"value": 7}, [[0, 7], "caught"]),
        (["signal", "a", None], [{"kind": "signal", "name": "a", "value": 1, "at": 9}], {"value": 7}, [[0, 7], 1]),
    ],
)
def test_a_call_that_cannot_be_withdrawn_wins_its_race(steppers, language, rival, events, answer, result):
    def turn(now, events, journal=None):
        return steppers[language].turn(journal=journal, events=events, now=now, postponed=0, pick=0)

    root = ["then", ["race", ["call", "add", None], rival], ["try", ["signal", "a", 1]]]
    turn(1, [{"kind": "start", "run": "r", "input": root, "at": 1}], [])
    assert turn(5000, events)["output"][-1]["kind"] == "withdraw"
    turn(6000, [{"kind": "reply", "id": "1.0.1", "at": 6000, **answer}])
    assert turn(9000, [])["ending"] == {"then": "complete", "result": result}


@pytest.mark.parametrize("language", ["python", "typescript"])
@pytest.mark.parametrize("arrival, result", [(1900, 1), (2100, "caught")])
def test_a_signal_just_after_its_timeout_is_taken(steppers, language, arrival, result):
    start = {"kind": "start", "run": "r", "input": ["try", ["signal", "a", 1]], "at": 0}
    steppers[language].turn(journal=[], events=[start], now=0, postponed=0, pick=0)
    signal = {"kind": "signal", "name": "a", "value": 1, "at": arrival}
    turn = steppers[language].turn(journal=None, events=[signal], now=9000, postponed=0, pick=0)
    assert turn["ending"]["result"] == result


@pytest.mark.parametrize("language", ["python", "typescript"])
def test_a_journal_of_0_3_0_keeps_its_swallowed_cancellation(steppers, language):
    root = ["then", ["try", ["sleep", 9]], ["step", "a"]]
    journal = [
        {"kind": "start", "run": "r", "input": root, "at": 0},
        {"kind": "sleep", "id": "1", "until": 9000, "at": 0, "seen": 1},
        {"kind": "cancel", "reason": "stop", "at": 1},
        {"kind": "begin", "id": "2", "name": "act", "at": 1, "seen": 2},
    ]
    turn = steppers[language].turn(journal=journal, events=[], now=2, postponed=0, pick=0)
    assert turn["ending"] == {"then": "complete", "result": ["caught", "a"]}
