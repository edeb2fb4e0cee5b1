// The signals of one run that its function has not taken, and the waits that listen for more.
import type { Entry, Operation } from "./execution.js";

export class SignalQueue {
  readonly kept = new Map<string, unknown[]>();
  readonly listeners = new Set<Operation>();
  /** How many signals of each name did not fit the schema of their wait. */
  readonly skipped = new Map<string, number>();

  constructor(private readonly onSkipped: (name: string, text: string) => void) {}

  get awaitedNames(): string[] {
    return [...new Set([...this.listeners].map(({ name = "" }) => name))];
  }

  /** The outcome of a wait, if a signal is there. Otherwise the wait listens. */
  take(wait: Operation): Partial<Entry> | undefined {
    const { name = "" } = wait;
    for (let values; (values = this.kept.get(name));) {
      if (values.length === 1) this.kept.delete(name);
      const outcome = this.#offer(wait, values.shift());
      if (outcome) return outcome;
    }
    this.listeners.add(wait);
  }

  /** The wait that takes the signal, and its outcome. */
  receive(name: string, value: unknown, isOldest: boolean): [Operation, Partial<Entry>] | undefined {
    for (const listener of this.listeners) {
      if (listener.name !== name) continue;
      const outcome = this.#offer(listener, value);
      return outcome && [listener, outcome];
    }
    const values = this.kept.get(name) ?? [];
    values.splice(isOldest ? 0 : values.length, 0, value);
    this.kept.set(name, values);
  }

  /** Removes a signal that was put back, if it is still the oldest. */
  takeAgain(name: string, value: unknown): void {
    const values = this.kept.get(name);
    if (values && values[0] === value) values.shift();
    if (values?.length === 0) this.kept.delete(name);
  }

  #offer(wait: Operation, json: unknown): Partial<Entry> | undefined {
    const [result, name] = [wait.parse?.(json) ?? { value: json }, wait.name ?? ""];
    if (result.misfit === undefined) return { value: result.value, json };
    wait.ignored = `ignored one that does not fit: ${result.misfit.slice(0, 200)}`;
    this.skipped.set(name, (this.skipped.get(name) ?? 0) + 1);
    this.onSkipped(name, wait.ignored);
  }
}
