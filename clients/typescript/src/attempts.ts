// Runs one attempt of a workflow's step.
import { AsyncLocalStorage } from "node:async_hooks";
import { inspect } from "node:util";

import { isCancelled } from "./cancellations.js";
import type { Attempted, Step } from "./execution.js";
import { Refuse } from "./handling.js";
import type { StepOptions } from "./options.js";
import type { RecordedError } from "./outcomes.js";
import { checkCount, checkNames } from "./requests.js";

const TIMER_MS_MAX = 2 ** 31 - 1;

/** The attempt of a step that is running. */
export interface StepContext {
  /** The same in every attempt, also after a restore. Pass it to other systems as the idempotency key. */
  readonly key: string;
  readonly name: string;
  /** The number of recorded failures plus one. */
  readonly attempt: number;
  readonly traceparent: string | null;
  /** Aborted when the run is cancelled, the attempt times out, or another worker takes over. */
  readonly signal: AbortSignal;
}

const current = new AsyncLocalStorage<StepContext>();

/** The step that is calling. It throws elsewhere. */
export function currentStep(): StepContext {
  const step = current.getStore();
  if (!step) throw new TypeError("currentStep() works only in a function that flow.step runs");
  return step;
}

export function retryOf(options: StepOptions): Step["retry"] {
  checkNames(options, ["name", "attempts", "backoffSeconds", "maxBackoffSeconds", "timeoutSeconds", "park"]);
  const { attempts = 20, backoffSeconds = 0.1, maxBackoffSeconds = 60, timeoutSeconds = 600, park = false } = options;
  checkCount("attempts", attempts, Number.MAX_SAFE_INTEGER);
  for (const [name, seconds] of Object.entries({ backoffSeconds, maxBackoffSeconds, timeoutSeconds })) {
    const least = name === "timeoutSeconds" ? 0.001 : 0;
    if (typeof seconds !== "number" || !(seconds >= least && seconds < 1e10)) {
      throw new RangeError(`${name} must be a number from ${least} to 300 years, not ${seconds}`);
    }
  }
  return { attempts, backoffSeconds, maxBackoffSeconds, timeoutSeconds, park, canFail: options.attempts !== undefined };
}

export class Attempt {
  /** It never rejects. `cause` is what the step has thrown. */
  readonly ended: Promise<Attempted & { cause?: unknown }>;
  readonly #controller = new AbortController();
  #reject: (error: Error) => void = () => {};

  constructor(
    { key, name, failures, run, context: variables, retry: { timeoutSeconds } }: Step,
    traceparent: string | null,
  ) {
    const controller = this.#controller;
    const context = {
      key,
      name,
      attempt: failures + 1,
      traceparent,
      // Most steps never read it, and a signal is slow to create.
      get signal() {
        return controller.signal;
      },
    };
    const timeOut = () => this.abandon(`the step ran for more than ${timeoutSeconds} s`);
    const timer = setTimeout(timeOut, Math.min(1000 * timeoutSeconds, TIMER_MS_MAX));
    this.ended = new Promise((resolve, reject) => {
      this.#reject = reject;
      Promise.resolve(variables.run(undefined, () => current.run(context, run))).then(resolve, reject);
    })
      .finally(() => clearTimeout(timer))
      .then(
        (value) => ({ value }),
        (cause: unknown) => {
          const isFinal = cause instanceof Refuse || isCancelled(cause);
          const error = shortened((isFinal ? cause.message : textOf(cause)) + causesOf(cause));
          return { error, isFinal, cause, causes: recorded(cause) };
        },
      );
  }

  /** A function cannot be stopped, so the attempt lasts until it returns. */
  interrupt(): void {
    if (!this.#controller.signal.aborted) this.#controller.abort(new Error("the step was cancelled"));
  }

  /** Fails the attempt now. The function's result is dropped. */
  abandon(reason: string): void {
    const error = new Error(reason);
    this.#reject(error);
    this.#controller.abort(error);
  }
}

/** JavaScript can throw any value. */
export function textOf(thrown: unknown): string {
  return thrown instanceof Error || typeof thrown === "string" ? String(thrown) : inspect(thrown);
}

/** `fetch` says only "fetch failed", and has the reason in `cause`. The depth ends a cycle. */
function causesOf(thrown: unknown, depth = 5): string {
  if (!(thrown instanceof Error) || thrown.cause === undefined || depth === 0) return "";
  return `; caused by ${textOf(thrown.cause)}${causesOf(thrown.cause, depth - 1)}`;
}

function recorded(thrown: unknown, depth = 5): RecordedError[] {
  if (!(thrown instanceof Error) || depth === 0) return [];
  // A subclass inherits `name` unless it sets its own.
  const type = ["Error", "Refuse"].includes(thrown.name) ? thrown.constructor.name : thrown.name;
  return [
    { type: shortened(String(type)), message: shortened(String(thrown.message)) },
    ...recorded(thrown.cause, depth - 1),
  ];
}

/** The round trip replaces lone surrogates, which the cluster would reject. */
export function shortened(text: string): string {
  return Buffer.from(text.slice(0, 1000)).toString();
}
