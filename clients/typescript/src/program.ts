// Runs a workflow's function, and then its compensations.
import { type Branch, Restart, Wait } from "./branches.js";
import { Cancelled, isCancelled } from "./cancellations.js";
import { type Ending, Execution, roundTrip } from "./execution.js";
import { Flow } from "./flow.js";
import { Group, shielded } from "./groups.js";
import { Refuse } from "./handling.js";

/** A workflow's function. It takes the input as JSON. */
export type Program = (flow: Flow, input: unknown) => unknown;

export function execute(program: Program, key: string): Execution {
  return new Execution(async (execution, input) => {
    const flow = new Flow(execution, key);
    const root = execution.scheduler.branch() as Branch;
    // As a branch of its own, so that all that it has begun is over before the compensations.
    const group = new Group(root);
    group.spawn(0, () => program(flow, input)).path = "";
    await group.wait();
    const error = group.error instanceof Restart ? await restart(execution, root, group.error) : group.error;
    const ending: Ending = error
      ? await compensate(root, flow, error)
      : { then: "complete", result: resultOf(group.take(0)) };
    releaseAll(execution);
    return ending;
  });
}

function releaseAll(execution: Execution): void {
  for (const [reservation, to] of execution.held) {
    execution.record({ id: `r${reservation}`, kind: "release", to, members: { reservation } });
  }
  execution.held.clear();
}

/** Offers the restart as the run's end. It returns only if a cancellation arrives before the restart is written. */
async function restart(execution: Execution, root: Branch, { input }: Restart): Promise<Cancelled> {
  if (execution.cancellation === undefined) {
    releaseAll(execution);
    execution.ending = { then: "restart", input };
    await new Promise<void>((resolve) => {
      const wait: Wait = new Wait(root, resolve, () => wait.resume());
    });
    execution.ending = undefined;
  }
  return new Cancelled(execution.cancellation);
}

async function compensate(root: Branch, flow: Flow, cause: Error): Promise<Ending> {
  let ending: Ending = { then: isCancelled(cause) ? "cancelled" : "fail", error: cause.message };
  for (let last; (last = flow.compensations.pop());) {
    try {
      await shielded(root, last.undo, last);
    } catch (error) {
      if (!(error instanceof Refuse || error instanceof Cancelled)) throw error;
      ending = { then: "fail", error: `${ending.error}; a compensation failed: ${error.message}` };
    }
  }
  return ending;
}

function resultOf(value: unknown): unknown {
  try {
    return roundTrip(value);
  } catch (cause) {
    throw new TypeError(`the function's result cannot be recorded: ${String(cause)}`, { cause });
  }
}
