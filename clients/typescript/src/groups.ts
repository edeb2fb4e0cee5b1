// The branches of one `all`, `race`, `map` or `shield`.
import { Branch, type Outcome, Restart, Wait } from "./branches.js";
import type { Refuse } from "./handling.js";
import { Cancelled } from "./outcomes.js";
import { never } from "./promises.js";

/** The first failure cancels the other branches. In a race, so does the first result. */
export class Group<T = unknown> {
  readonly running = new Set<Branch>();
  readonly results = new Map<number, T>();
  error: Refuse | Restart | undefined;
  isDecided = false;
  #wait: Wait | undefined;

  constructor(
    readonly parent: Branch,
    private readonly isRace = false,
    private readonly id = parent.nextId(),
  ) {}

  spawn(index: number, body: () => unknown): Branch {
    const onEnd = (outcome: Outcome): void => this.#ended(index, branch, outcome);
    const branch = new Branch(this.parent.scheduler, `${this.id}.${index}.`, this.parent, body, onEnd);
    this.running.add(branch);
    return branch;
  }

  /** Waits until one more branch has ended. */
  wait(): Promise<void> {
    return new Promise((resolve) => (this.#wait = new Wait(this.parent, resolve)));
  }

  /** Waits until all have ended, and passes the first failure on. */
  async join(): Promise<void> {
    while (this.running.size > 0) await this.wait();
    if (this.error instanceof Restart) {
      this.parent.return({ error: this.error });
      await never();
    }
    if (this.error instanceof Cancelled) this.parent.cancellation = undefined;
    if (this.error) throw this.error;
  }

  take(index: number): T {
    const result = this.results.get(index) as T;
    this.results.delete(index);
    return result;
  }

  takeAll(): T[] {
    return Array.from({ length: this.results.size }, (_, index) => this.take(index));
  }

  #ended(index: number, branch: Branch, outcome: Outcome): void {
    this.running.delete(branch);
    if (!this.isDecided) {
      if (!outcome.error) this.results.set(index, outcome.value as T);
      if (outcome.error || this.isRace) {
        this.error = outcome.error;
        this.isDecided = true;
        for (const other of this.running) other.cancel("another branch has ended first", branch);
      }
    }
    this.#wait?.resume();
    this.#wait = undefined;
  }
}

export async function shielded<T>(parent: Branch, body: () => unknown, compensationId?: string): Promise<T> {
  const group = new Group<T>(parent, false, compensationId);
  const branch = group.spawn(0, body);
  branch.isShielded = true;
  branch.isCompensation ||= compensationId !== undefined;
  await group.wait();
  if (group.error instanceof Restart) parent.throwIfCancelled();
  await group.join();
  return group.take(0);
}

/** One `map`. Its results are either listed or streamed. */
export class Mapping<Item, T> {
  readonly #group: Group<T>;
  #begun = 0;

  constructor(
    parent: Branch,
    private readonly items: Iterator<Item>,
    private readonly body: (item: Item, index: number) => unknown,
    private readonly limit: number,
  ) {
    this.#group = new Group(parent);
  }

  async list(): Promise<T[]> {
    const group = this.#group;
    while (await this.#fill(group.running.size)) await group.wait();
    return group.takeAll();
  }

  /** A result that waits for an earlier one counts towards the limit. */
  async *stream(): AsyncGenerator<T, void> {
    const group = this.#group;
    for (let next = 0; ;) {
      const isRunning = await this.#fill(group.running.size + group.results.size);
      if (group.results.has(next)) yield group.take(next++);
      else if (isRunning) await group.wait();
      else return;
    }
  }

  /** Starts more items, and returns whether any is running. */
  async #fill(used: number): Promise<boolean> {
    const group = this.#group;
    if (!group.parent.scheduler.admits()) await never();
    if (group.isDecided || group.parent.cancellation !== undefined) {
      await group.join();
      group.parent.throwIfCancelled();
    }
    for (let free = this.limit - used; free > 0; free--) {
      const { done, value } = this.items.next();
      if (done) break;
      const index = this.#begun++;
      group.spawn(index, () => this.body(value, index));
    }
    return group.running.size > 0;
  }
}
