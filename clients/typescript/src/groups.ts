// The branches of one `all`, `race`, `map` or `shield`.
import { Branch, type Context, Deeds, type Outcome, Restart, Wait } from "./branches.js";
import { isCancelled } from "./cancellations.js";
import { TimedOut } from "./outcomes.js";
import { never } from "./promises.js";

/** The first failure cancels the other branches. In a race, so does the first result. */
export class Group<T = unknown> {
  readonly running = new Set<Branch>();
  readonly results = new Map<number, T>();
  error: Outcome["error"];
  isDecided = false;

  #wait: Wait | undefined;
  /** Those of the winner of a race, if it has only waited. */
  #idleWinner: Deeds | undefined;

  constructor(
    readonly parent: Branch,
    private readonly isRace = false,
    private readonly id = parent.nextId(),
  ) {}

  spawn(index: number, body: () => unknown, context?: Context): Branch {
    const onEnd = (outcome: Outcome): void => this.#ended(index, branch, outcome);
    const branch = new Branch(this.parent.scheduler, `${this.id}.${index}.`, this.parent, body, onEnd, context);
    if (this.isRace) branch.races = [...branch.races, new Deeds()];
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
    if (isCancelled(this.error)) this.parent.throwCancellation(this.error);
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
      if (outcome.error || this.isRace) this.#decide(branch, outcome);
    } else if (this.#idleWinner && !outcome.error && hasTakenEffect(branch)) {
      for (const putBack of this.#idleWinner.putBack.reverse()) putBack();
      this.results.clear();
      this.results.set(index, outcome.value as T);
      this.error = this.#idleWinner = undefined;
    }
    this.#wait?.resume();
    this.#wait = undefined;
  }

  #decide(first: Branch, { error }: Outcome): void {
    [this.error, this.isDecided] = [error, true];
    const [deeds, hasWaited] = [first.races.at(-1), !error || error instanceof TimedOut || isCancelled(error)];
    if (this.isRace && hasWaited && !deeds?.hasActed) this.#idleWinner = deeds;
    for (const other of this.running) {
      if (this.isRace) other.withdrawCalls(first);
      other.cancel("another branch has ended first", first);
    }
  }
}

/** Whether a loser's cancellation came too late. The race must then not report that it has only waited. */
function hasTakenEffect(loser: Branch): boolean {
  return !loser.hasSeenCancellation && loser.races.at(-1)?.hasEffect === true && loser.scheduler.hasCurrentRules();
}

export async function shielded<T>(
  parent: Branch,
  body: () => unknown,
  compensation?: { id: string; context: Context },
): Promise<T> {
  const group = new Group<T>(parent, false, compensation?.id);
  const branch = group.spawn(0, body, compensation?.context);
  branch.isShielded = true;
  branch.isCompensation ||= compensation !== undefined;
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
