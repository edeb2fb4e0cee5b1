"""What ordinary workflows must do, in every package. `interpreter.py` describes the programs.

Each run is started under the old code, and gets the requests in `early`. A day passes, and the new code is deployed.
The run gets the requests in `late`, and another day passes. A request is a method of the run's handle, with its
arguments.

The other members are expectations. `error` and `check` are patterns, and `check` is what `app check` says of the new
code. `effects` lists the steps' attempts in their order, and `tenants` the sorted tenants that they have seen.
"""

HOUR, DAY = 3600, 86_400
GO, WAIT, CANCEL, RETRY = ["signal", "a", 1], ["signal", "a", None], ["cancel"], ["retry"]
MAIL = ["then", ["sleep", HOUR], ["step", "mail"]]


def step(name, *failure):
    return ["step", name, *failure]


SCENARIOS = {
    "a step cannot change the workflow's objects": {
        "program": ["then", step("discount", "once"), WAIT, step("charge")],
        "late": [GO],
        "totals": [100, 100, 100],
    },
    "each branch has its own context, through waits and replays": {
        "program": [
            "tenant",
            "root",
            ["then", ["map", *(["tenant", name, step(name)] for name in "abc")], ["all", step("d")], WAIT, step("e")],
        ],
        "late": [GO],
        "tenants": ["a", "b", "c", "root", "root"],
    },
    "a compensation has the context in which it was registered": {
        "program": ["then", ["all", ["tenant", "a", ["undo", step("undo")]]], ["refuse"]],
        "state": "failed",
        "tenants": ["a"],
    },
    "a patch has one answer": {
        "program": [
            "then",
            ["patch", "p", step("charge"), step("authorize")],
            WAIT,
            ["patch", "p", ["then"], step("capture")],
        ],
        "late": [GO],
        "effects": ["charge"],
    },
    "swapped steps park the run": {
        "program": ["then", ["code", step("ada"), step("bob")], WAIT, ["code", step("bob"), step("ada")]],
        "check": "step act .operation 1. with another value of argument 2",
        "late": [GO],
        "state": "parked",
        "effects": ["ada"],
    },
    "a replay that differs parks the run": {"program": ["random"], "state": "parked", "error": "not deterministic"},
    "a wait begins when it is recorded": {
        "program": ["then", ["code", ["bug"], ["send", 1]], ["signal", "a", HOUR]],
        "late": [RETRY, ["settle"], GO],
        "result": [None, 1],
    },
    "a call has a deadline": {
        "program": ["call", "stuck", 60],
        "state": "failed",
        "error": "withdrawn: its deadline has passed",
    },
    "a race withdraws its call": {"program": ["race", ["call", "stuck", None], ["sleep", 60]], "result": [1, None]},
    "an ended run reports its signals": {
        "program": WAIT,
        "early": [["signal", "b", 1], ["signal", "b", 2], GO],
        "untaken": {"b": 2},
    },
    "a timeout names a skipped signal": {
        "program": ["number", "a", HOUR],
        "early": [["signal", "a", "5"]],
        "state": "failed",
        "error": "did not arrive in time; it ignored one that does not fit",
        "untaken": {"a": 1},
    },
    "a restart does not hide a skipped signal": {
        "program": ["then", ["number", "a", None], ["again", ["then"]]],
        "early": [["signal", "a", "5"], GO],
        "untaken": {"a": 1},
    },
    "a signal has its declared type": {
        "program": ["decision"],
        "early": [["refused", "signal", "decision", {"approved": "yes"}], ["signal", "decision", {"approved": True}]],
        "result": True,
    },
    "a loop that skips failures does not swallow a cancellation": {
        "program": ["then", ["undo", step("undo")], ["repeat", 10, ["swallow", MAIL]]],
        "early": [["settle"], CANCEL],
        "state": "cancelled",
        "effects": ["undo"],
    },
    "nor does an endless loop that loses a race": {
        "program": ["race", WAIT, ["repeat", 10**9, ["swallow", ["sleep", 9 * DAY]]]],
        "early": [["settle"], GO],
        "result": [0, 1],
    },
    "a cancellation that is caught by name ends": {
        "program": ["on-cancel", WAIT, MAIL],
        "early": [["settle"], CANCEL],
        "effects": ["mail"],
    },
    "a cancelled run cleans up": {
        "program": ["finally", WAIT, ["then", MAIL, ["shield", step("shielded")]]],
        "early": [["settle"], CANCEL],
        "state": "cancelled",
        "effects": ["mail", "shielded"],
    },
    "an outage parks the run": {
        "program": ["then", ["undo", step("undo")], step("pay", "down")],
        "late": [RETRY],
        "effects": ["pay"] * 21,
        "keys": 1,
    },
    "a failed step keeps its type and cause": {
        "program": ["then", ["cause", step("pay", "declined")], WAIT],
        "late": [GO],
        "result": [["Declined", "no", "reset"], 1],
    },
    "a message that is too large parks the run": {
        "program": ["swallow", ["send", 3_000_000]],
        "state": "parked",
        "error": r"send till/.* add.* has 30000\d+ bytes; the limit is 262144",
    },
    "a retry repeats only the failed step": {
        "program": ["then", step("book"), step("pay", "down", 2), step("ship")],
        "late": [RETRY],
        "effects": ["book", "pay", "pay", "pay", "ship"],
        "keys": 3,
    },
    "a retry continues the other branches": {
        "program": ["all", ["then", ["sleep", 60], step("pay", "declined")], ["then", WAIT, step("ship")]],
        "late": [RETRY, ["settle"], GO],
        "effects": ["pay", "pay", "ship"],
        "keys": 2,
    },
    "a retry repeats a refused call": {"program": ["call", "repaired", None], "late": [RETRY], "result": "repaired"},
    "a retry waits again": {"program": ["signal", "a", HOUR], "late": [RETRY, ["settle"], GO], "result": 1},
    "a run that has compensated cannot be retried": {
        "program": ["then", ["undo", step("undo")], step("pay", "declined")],
        "late": [["refused", "retry"]],
        "state": "failed",
        "effects": ["pay", "undo"],
    },
    "nor can one that has cleaned up after its failure": {
        "program": ["finally", step("pay", "declined"), step("unlock")],
        "late": [["refused", "retry"]],
        "state": "failed",
        "effects": ["pay", "unlock"],
    },
    "a retry runs mended code": {
        "program": ["then", step("book"), ["code", ["refuse"], step("pay")]],
        "late": [RETRY],
        "effects": ["book", "pay"],
    },
    "the normal path does not continue after a catch has swallowed a cancellation": {
        "program": ["finally", ["then", ["swallow", WAIT], step("pay")], ["then", step("unlock"), step("mail")]],
        "early": [["settle"], CANCEL],
        "state": "cancelled",
        "effects": ["unlock", "mail"],
    },
    "a run keeps what it has published": {
        "program": ["then", ["publish", "review"], WAIT, ["again", ["signal", "b", None]]],
        "late": [GO],
        "state": "running",
        "fields": {"stage": "review"},
    },
}
