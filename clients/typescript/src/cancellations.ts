// Notices a cancellation that a `catch` has swallowed by accident. No JavaScript error can pass a `catch`.
import { cleanupBlock } from "./cleanup.js";
import { Refuse } from "./handling.js";

const states = new WeakMap<object, Thrown>();

/**
 * The run was cancelled, or another branch of `all`, `race` or `map` has ended this one.
 *
 * Only code that tests for it with `instanceof` can end the cancellation. Otherwise only cleanup can begin operations.
 */
export class Cancelled extends Error {
  override name = "Cancelled";

  static override [Symbol.hasInstance](value: unknown): boolean {
    if (this !== Cancelled) return Object.prototype.isPrototypeOf.call(this.prototype, value as object);
    const state = states.get(value as object);
    // Cleanup passes the cancellation on, so its tests end nothing.
    if (state) state.isRecognized ||= !cleanupBlock();
    return isCancelled(value);
  }
}

/** A cancellation that a worker of 0.3.0 has thrown. Its journal may show that the function has swallowed it. */
export class CancelledRefusal extends Refuse {
  override name = "Cancelled";
}

/** Unlike `instanceof`, this does not count as recognizing the cancellation. */
export function isCancelled(value: unknown): value is Cancelled {
  return Object.prototype.isPrototypeOf.call(Cancelled.prototype, value as object) || value instanceof CancelledRefusal;
}

/** The cancellation that a branch's code has been given. */
export class Thrown {
  isRecognized = false;
  /** How many operations it has refused. */
  repeats = 0;
  /** The value of `repeats` at the first operation of each cleanup block, so that a loop cleans up once. */
  readonly #blocks = new Map<unknown, number>();

  #refused: string | undefined;

  constructor(readonly error: Cancelled) {}

  /** Names the first refused operation, in case that was meant as cleanup. */
  get reported(): Cancelled {
    return this.#refused ? new Cancelled(`${this.error.message}; ${this.#refused} was not begun`) : this.error;
  }

  note(error: Cancelled): void {
    states.set(error, this);
  }

  /** Whether the operation that is beginning is no cleanup, so that it must be cancelled too. */
  refuses(label: string): boolean {
    if (this.isRecognized) return false;
    const block = cleanupBlock();
    if (block && !this.#blocks.has(block)) this.#blocks.set(block, this.repeats);
    if (this.#blocks.get(block) === this.repeats) return false;
    this.repeats++;
    this.#refused ??= label;
    return true;
  }
}
