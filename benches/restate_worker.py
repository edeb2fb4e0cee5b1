"""The Restate worker of workflows.py."""

import restate

three = restate.Workflow("three")


async def nothing(number: int) -> int:
    return number


@three.main()
async def run(context: restate.WorkflowContext, order: dict[str, str]) -> int:
    return sum([await context.run_typed("nothing", nothing, number=number) for number in range(3)])


app = restate.app([three])
