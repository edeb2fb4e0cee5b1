"""A worker for the runs that a release leaves open. `workflows.mjs` is the same in TypeScript.

PHASE is `released` while the runs begin, and `current` while a test finishes them. A run's key and input say where it stops:
at a `signal`, a `timer`, a `child`, inside a `step`, or at a signal that a `cancel` ends.
"""

import os
import threading
from pathlib import Path

import isx

PHASE = os.environ["PHASE"]
app = isx.App()


def note(run: str, what: str) -> str:
    if what == "visa" and isx.current_step().attempt == 1:
        raise RuntimeError("the office is closed")
    with open(f"py-{PHASE}-steps", "a") as steps:
        steps.write(f"{run} {what}\n")
    return f"{what} by {PHASE}"


def interrupted() -> str:
    if PHASE == "released":
        Path("py-step-key").write_text(isx.current_step().key)
        threading.Event().wait()
    return isx.current_step().key


@app.workflow(name="py-leg")
async def leg(flow: isx.Flow, run: str):
    return [await flow.step(note, run, "depart"), await flow.signal("arrive")]


@app.workflow(name="py-trip")
async def trip(flow: isx.Flow, run: str):
    flow.compensate(flow.step(note, run, "undo"))
    before = [*await flow.gather(flow.step(note, run, "flight"), flow.step(note, run, "hotel"))]
    before.append((await flow.race(flow.signal("never"), flow.step(note, run, "car")))[1])
    before += await flow.map(lambda what: flow.step(note, run, what), ["visa"])
    if flow.patched("insurance"):
        before.append(await flow.step(note, run, "insure"))
    await flow.confirm(await flow.reserve("wallet/fares", "budget", 1))
    if run == "timer":
        await flow.sleep(60)
        middle = "awake"
    elif run == "child":
        middle = await flow.child(leg, run, key="leg")
    elif run == "step":
        middle = await flow.step(interrupted)
    else:
        middle = await flow.signal("approve")
    return [before, middle, await flow.step(note, run, "pay")]


client = isx.Client(os.environ["GATEWAY"], token=os.environ["TOKEN"]) if "GATEWAY" in os.environ else isx.Client()
app.worker(client).run()
