// What the operations of a workflow throw. Each is a `Refuse`, so it ends the run instead of parking it.
import { Refuse } from "./handling.js";

/** A step has used up its attempts, or has thrown `Refuse`. */
export class StepFailed extends Refuse {
  override name = "StepFailed";

  constructor(
    readonly step: string,
    readonly reason: string,
  ) {
    super(`step ${step} failed: ${reason}`);
  }
}

/** An entity refused a call, a child run failed or was cancelled, or a holder declined a reservation. */
export class CallFailed extends Refuse {
  override name = "CallFailed";

  constructor(
    readonly entity: string,
    readonly reason: string,
  ) {
    super(`${entity}: ${reason}`);
  }
}

/** A signal did not arrive in time. */
export class TimedOut extends Refuse {
  override name = "TimedOut";
}

/** The run was cancelled, or another branch of `all`, `race` or `map` has ended this one. */
export class Cancelled extends Refuse {
  override name = "Cancelled";
}
