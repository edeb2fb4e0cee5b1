"""A workflow that executes a program, which is JSON. `typescript/interpreter.ts` is its twin.

A program is a list of an operation's name and its operands. CODE says whether the worker has the `old` or the `new`
code. Steps log their effects to the file EFFECTS.
"""

import asyncio
import contextvars
import json
import os
import secrets
from dataclasses import dataclass
from typing import Any

import isx

app, tenant = isx.App(), contextvars.ContextVar("tenant", default="nobody")
IS_NEW = os.environ.get("CODE") == "new"
effects = []


@dataclass
class Till:
    units: int = 0


@dataclass
class Decision:
    approved: bool


class Declined(isx.Refuse):
    pass


tills = app.entity(Till, pool={"units": {}})


@tills.handler(create=True)
def add(till, message):
    till.state.units += 1
    return till.state.units


@tills.handler(create=True, attempts=1)
def stuck(till, message):
    raise ConnectionError("the message is parked")


@tills.handler(create=True, attempts=1, parked="refuse")
def repaired(till, message):
    if not IS_NEW:
        raise isx.Refuse("not yet")
    return "repaired"


def act(run, what, cart, failure):
    """Takes 10 off its cart."""
    step = isx.current_step()
    effects.append(effect := [run, what, tenant.get(), cart["total"], step.key])
    if path := os.environ.get("EFFECTS"):
        with open(path, "a") as file:
            file.write(json.dumps(effect) + "\n")
    cart["total"] -= 10
    if failure == "declined" and not IS_NEW:
        raise Declined("no") from ConnectionError("reset")
    if (failure == "down" and not IS_NEW) or (failure == "once" and step.attempt == 1):
        raise ConnectionError("down")
    return what


async def hang():
    await asyncio.Event().wait()


async def execute(flow, program):
    cart = {"total": 100}

    async def run(program):
        match program:
            case ["step", what, *rest]:
                failure, attempts = [*rest, None, None][:2]
                retry = isx.Retry(attempts=attempts, backoff=0)
                return await flow.step(act, flow.key, what, cart, failure, retry=retry)
            case ["hang"]:
                return await flow.step(hang)
            case ["sleep", seconds]:
                return await flow.sleep(seconds)
            case ["signal", name, seconds]:
                return await flow.signal(name, timeout=seconds)
            case ["number", name, seconds]:
                return await flow.signal(name, int, timeout=seconds)
            case ["decision"]:
                return (await flow.signal("decision")).approved
            case ["call", handler, seconds]:
                return await flow.call("till", flow.key, handler, deadline=seconds)
            case ["send", size]:
                return await flow.send("till", flow.key, "add", {"text": "x" * size})
            case ["child", key, inner]:
                return await flow.child(script, inner, key=key)
            case ["reserve"]:
                return (await flow.confirm(await flow.reserve("till/pool", "units", 1))).state
            case ["then", *parts]:
                return [await run(part) for part in parts]
            case ["all", *parts]:
                return await flow.gather(*map(run, parts))
            case ["race", *parts]:
                return list(await flow.race(*map(run, parts)))
            case ["map", *parts]:
                return await flow.map(run, parts, limit=2)
            case ["stream", *parts]:
                return [result async for result in flow.map(run, parts, limit=2)]
            case ["shield", inner]:
                return await flow.shield(run(inner))
            case ["undo", inner]:
                return flow.compensate(run(inner))
            case ["repeat", count, inner]:
                return [await run(inner) for _ in range(count)]
            case ["try" | "swallow", inner]:
                try:
                    return await run(inner)
                except Exception:
                    return "caught"
            case ["cause", inner]:
                try:
                    return await run(inner)
                except isx.StepFailed as error:
                    return [error.type, str(error.__cause__), str(error.__cause__.__cause__)]
            case ["on-cancel", inner, cleanup]:
                try:
                    return await run(inner)
                except isx.Cancelled:
                    return await run(cleanup)
            case ["finally", inner, cleanup]:
                try:
                    return await run(inner)
                finally:
                    await run(cleanup)
            case ["tenant", name, inner]:
                token = tenant.set(name)
                try:
                    return await run(inner)
                finally:
                    tenant.reset(token)
            case ["code", old, new]:
                return await run(new if IS_NEW else old)
            case ["patch", name, old, new]:
                return await run(new if IS_NEW and flow.patched(name) else old)
            case ["publish", stage]:
                return flow.publish(stage=stage)
            case ["again", inner]:
                flow.continue_as_new(inner)
            case ["random"]:
                return secrets.token_hex()
            case ["refuse"]:
                raise isx.Refuse("refused")
        raise ValueError("a bug")

    return await run(program)


SIGNALS = {"a": Any, "b": Any, "decision": Decision}


@app.workflow(signals=SIGNALS, fields={"stage": str}, keep="30d")
async def script(flow: isx.Flow, program):
    return await execute(flow, program)


@app.workflow(concurrency=5)
async def narrow(flow: isx.Flow, program):
    return await execute(flow, program)


if __name__ == "__main__":
    if os.environ.get("REPLAY"):
        worker = app.worker(isx.Client())
        worker._on_difference = print if os.environ["REPLAY"] == "on" else None
        worker.run()
    else:
        app.main()
