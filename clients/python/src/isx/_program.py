"""Runs a workflow's function, and then its compensations."""

from collections.abc import Awaitable
from functools import partial
from typing import Any, NoReturn, TypeVar, cast

from ._branches import Branch, Group, Restart, Waiting, discard
from ._codec import decode
from ._execution import Execution, ending_of
from ._flow import Flow, Operation, shielded
from ._handling import Refuse
from ._json import Object
from ._outcomes import Bug, Cancelled
from ._pending import Pending
from ._workflow import Workflow

T = TypeVar("T")


def execute(workflow: Workflow[Any, Any], key: str, decimals: bool) -> Execution:
    return Execution(partial(_run, workflow, key), f"{workflow.name}/{key}", decimals)


async def _run(workflow: Workflow[Any, Any], key: str, execution: Execution, value: object) -> Object:
    """Returns the members of the last turn."""
    flow = Flow(execution, key, workflow)
    try:
        try:
            arguments = [decode(value, workflow.input_type, execution.decimals)] if workflow.takes_input else []
        except ValueError as error:
            raise Bug(f"the input does not fit the function: {error}") from None
        # As a branch of its own, so that all that it has begun is over before the compensations.
        try:
            result = await Operation(flow, "", lambda root: _as_main(root, workflow.function(flow, *arguments)))
        except Restart as restart:
            flow._check_all_awaited()
            await Operation(flow, "", partial(_restart, execution, ending_of(restart)))
        result = execution.recordable(result, workflow.result_type, "the result", keeps_none=True)
        ending = {"then": "complete", "result": result}
    except (Refuse, Cancelled) as error:
        ending = ending_of(error)
        while flow._compensations:
            id, undo, context = flow._compensations.pop()
            try:
                await Operation(flow, "", partial(shielded, awaitable=undo, compensation_id=id, context=context))
            except (Refuse, Cancelled) as failure:
                ending = {"then": "fail", "error": f"{ending['error']}; a compensation failed: {failure}"}
    finally:
        for _, undo, _ in flow._compensations:
            discard(undo)
    if ending["then"] == "complete":
        flow._check_all_awaited()
    _release_all(execution, flow._branch())
    return ending


def _release_all(execution: Execution, root: Branch) -> None:
    for number, holder in execution.held.items():
        execution.record(Pending(f"r{number}", "release", "", root, holder, {"reservation": number}))
    execution.held.clear()


def _restart(execution: Execution, ending: Object, root: Branch) -> Waiting[NoReturn]:
    """Offers the restart as the run's end. It continues only if a cancellation arrives before that is written."""
    if execution.cancellation is None:
        _release_all(execution, root)
        execution.ending, root.interrupt = ending, root.resume
        yield from root.suspend()
        execution.ending = None
    raise Cancelled(execution.cancellation)


def _as_main(root: Branch, coroutine: Awaitable[T]) -> Waiting[T]:
    """The function's operations are numbered from 1."""
    group = Group(root)
    group.spawn(0, coroutine).path = ""
    yield from group.join()
    return cast(T, group.results[0])
