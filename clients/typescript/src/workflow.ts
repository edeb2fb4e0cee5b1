// A declared workflow.
import type { Schema } from "./schemas.js";

/** What a run may wait for and publish. Without `signals`, all names are allowed. */
export interface Declarations {
  signals?: ReadonlyMap<string, Schema | undefined>;
  fields?: readonly string[];
}

/** A function that `App.workflow` has declared. Pass it to `Client.start` or `Flow.child`. */
export interface Workflow<Input = never, Result = unknown> {
  readonly name: string;
  /** @internal Rejects an input that does not fit the workflow's schema. */
  readonly parse?: (json: unknown) => unknown;
  /** @internal */
  readonly declared?: Declarations;
  /** Only for the type checker. */
  readonly types?: (input: Input) => Result;
}

/** The last parameters of a call that starts a run. The input is optional if the workflow needs none. */
export type InputAnd<Input, Options> = undefined extends Input
  ? [input?: Input, options?: Options]
  : [input: Input, options?: Options];

export function nameOf(workflow: Workflow | string): string {
  const name = typeof workflow === "object" ? workflow?.name : workflow;
  if (typeof name !== "string" || !name) throw new TypeError("pass the result of app.workflow, or a workflow's name");
  return name;
}
