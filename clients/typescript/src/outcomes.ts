// What the operations of a workflow throw. Each is a `Refuse`, so it ends the run instead of parking it.
import { Refuse } from "./handling.js";

/** An error or one of its causes, as the journal has it. */
export interface RecordedError {
  type: string;
  message: string;
}

/** A step has used up its `attempts`, or has thrown `Refuse`. `cause` has the name, text and causes of its error. */
export class StepFailed extends Refuse {
  override name = "StepFailed";
  /** The name of the class of the step's error. */
  readonly type: string | undefined;

  constructor(
    readonly step: string,
    readonly reason: string,
    causes: readonly RecordedError[] = [],
  ) {
    const cause = causes.reduceRight<Error | undefined>(rebuilt, undefined);
    const isNamed = !cause || ["Refuse", "Error"].includes(cause.name) || reason.startsWith(`${cause.name}:`);
    super(`step ${step} failed: ${reason}${isNamed ? "" : ` (${cause.name})`}`, cause && { cause });
    this.type = cause?.name;
  }
}

function rebuilt(cause: Error | undefined, { type, message }: RecordedError): Error {
  const name = type.replace(/.*[:.]/, "");
  const Kind = [TypeError, RangeError, SyntaxError, ReferenceError].find((kind) => kind.name === name) ?? Error;
  return Object.assign(new Kind(message, cause && { cause }), { name });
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
