// Runs the branches of one workflow run in a fixed order. It has no clock and does no I/O.
//
// A branch is a call of an async function. Its operations are numbered below its own path, so their ids do not depend
// on the order in which branches proceed.
import { AsyncLocalStorage, AsyncResource } from "node:async_hooks";

import { Cancelled, CancelledRefusal, isCancelled, Thrown } from "./cancellations.js";
import { Refuse } from "./handling.js";
import { CallFailed, StepFailed } from "./outcomes.js";
import { Microtasks, Promises } from "./promises.js";
import type { RaceScope } from "./races.js";

const FOREIGN =
  "a workflow can await only the operations of its flow, each in the branch that began it: " +
  "put I/O into flow.step, and use flow.sleep in place of setTimeout";

const HIDDEN_CALL =
  "Promise.race cannot withdraw a call inside an async function: use flow.race, or flow.shield to let the call continue";

// A loop that swallows each cancellation is stopped after so many.
const REPEATS_MAX = 10_000;

const current = new AsyncLocalStorage<Branch | undefined>();
const microtasks = new Microtasks(() => current.getStore()?.promises);

/** The stores of every `AsyncLocalStorage`, as they are when it is made. */
export class Context {
  readonly #resource = new AsyncResource("isx");

  /** Runs code in a copy of them, as a part of `branch` or outside the workflow. */
  run<T>(branch: Branch | undefined, code: () => T): T {
    return this.#resource.runInAsyncScope(() =>
      new AsyncResource("isx").runInAsyncScope(() => current.run(branch, code)),
    );
  }
}

/** What one branch of a race has done, with its descendants. */
export class Deeds {
  /** It has begun an operation other than a wait. */
  hasActed = false;
  /** A call, a child or a reservation has succeeded. */
  hasEffect = false;
  /** These return the signals that it has taken. */
  readonly putBack: (() => void)[] = [];
}

/** Carries the input of `continueAsNew` out of the function. It is never thrown, so no `catch` can drop it. */
export class Restart {
  constructor(readonly input: unknown) {}
}

export type Outcome = { value: unknown; error?: undefined } | { error: Refuse | Cancelled | Restart };

/** One thing that a branch waits for. With `Promise.all` it has several. */
export class Wait {
  /** Each wait has its own, so the loser of a `Promise.race` cannot consume the cancellation of the others. */
  cancellation: string | undefined;
  /** Takes back the call that it waits for. */
  withdraw?: () => void;
  /** It is a sleep or a wait for a signal. */
  isIdle = false;

  constructor(
    readonly branch: Branch,
    readonly proceed: () => void,
    /** Hurries the wait after a cancellation. */
    public interrupt?: (reason: string) => void,
    /** The name of the step that it waits for. */
    readonly step?: string,
  ) {
    this.cancellation = branch.cancellation;
    branch.waits.add(this);
  }

  resume(): void {
    this.interrupt = this.withdraw = undefined;
    this.branch.scheduler.ready.push(this);
  }
}

export class Branch {
  readonly promises: Promises;
  readonly waits = new Set<Wait>();
  readonly children = new Set<Branch>();
  /** How many steps of each name it has begun. */
  readonly steps = new Map<string, number>();
  isShielded = false;
  isCompensation: boolean;
  /** The reason of a cancellation that the running code has not been given yet. */
  cancellation: string | undefined;
  /** One item for each race around it. The innermost is last. */
  races: readonly Deeds[];

  hasSeenCancellation = false;
  #thrown: Thrown | undefined;
  #operations = 0;
  #compensations = 0;
  #wasCancelled = false;
  #outcome: Outcome | undefined;
  #state: "running" | "stopping" | "ended" = "running";

  constructor(
    readonly scheduler: Scheduler,
    public path: string,
    readonly parent: Branch | undefined,
    body: () => unknown,
    private readonly onEnd: (outcome: Outcome) => void,
    context = new Context(),
  ) {
    this.races = parent?.races ?? [];
    this.promises = new Promises(this, parent?.promises);
    this.isCompensation = parent?.isCompensation ?? false;
    parent?.children.add(this);
    new Wait(this, () => context.run(this, () => this.#run(body))).resume();
  }

  get isCancelling(): boolean {
    return this.#thrown?.isRecognized === false;
  }

  /** A race that a worker of 0.3.0 has begun continues as it was. */
  raceScope(): RaceScope | undefined {
    return this.scheduler.hasCurrentRules() ? this : undefined;
  }

  refuseHiddenCalls(known: number, hasWaited: boolean): void {
    const waits = [...this.waits];
    if (waits.filter((wait) => wait.withdraw).length > known && (hasWaited || waits.some((wait) => wait.isIdle))) {
      this.scheduler.fail(new TypeError(HIDDEN_CALL));
    }
  }

  get hasEnded(): boolean {
    return this.#state === "ended";
  }

  /** Whether a shield around this branch holds back a cancellation. */
  get isShieldedFromCancellation(): boolean {
    if (!this.parent) return false;
    const isHeldHere = this.isShielded && [...this.parent.waits].some((wait) => wait.cancellation !== undefined);
    return isHeldHere || this.parent.isShieldedFromCancellation;
  }

  nextId(): string {
    return `${this.path}${++this.#operations}`;
  }

  /** It follows from where the compensation is registered, so its steps' keys do not depend on the later ones. */
  nextCompensationId(): string {
    return `c${this.path.replaceAll(".", "x")}${++this.#compensations}`;
  }

  throwIfCancelled(reason = this.cancellation): void {
    if (reason === undefined) return;
    this.throwCancellation(new (this.scheduler.hasCurrentRules() ? Cancelled : CancelledRefusal)(reason));
  }

  throwCancellation(error: Cancelled): never {
    [this.cancellation, this.hasSeenCancellation] = [undefined, true];
    if (!(error instanceof CancelledRefusal)) {
      if (!this.#thrown || this.#thrown.isRecognized) this.#thrown = new Thrown(error);
      this.#thrown.note(error);
    }
    throw error;
  }

  /** Renews a cancellation that the code has swallowed. Returns false if the code must not continue. */
  enter(label: string): boolean {
    if (!this.#thrown?.refuses(label)) return true;
    this.cancellation ??= this.#thrown.error.message;
    if (this.#thrown.repeats > REPEATS_MAX) this.return({ error: this.#thrown.reported });
    return this.#thrown.repeats <= REPEATS_MAX;
  }

  /** Called on the loser of a race, before its cancellation. */
  withdrawCalls(winner?: Branch): void {
    if (this.#wasCancelled && winner && winner.#wasCancelled) return;
    for (const wait of this.waits) wait.withdraw?.();
    for (const child of this.children) if (!child.isShielded) child.withdrawCalls();
  }

  /** `ended` is the branch whose end causes this. If both were cancelled, this one's cleanup continues. */
  cancel(reason: string, ended?: Branch): void {
    if (this.#wasCancelled && ended && ended.#wasCancelled) return;
    this.#wasCancelled = true;
    this.#interrupt(reason);
  }

  #interrupt(reason: string, ended?: Branch): void {
    for (const wait of this.waits) {
      const { interrupt } = wait;
      wait.cancellation ??= reason;
      wait.interrupt = undefined;
      interrupt?.(wait.cancellation);
    }
    for (const child of this.children) if (!child.isShielded) child.cancel(reason, ended);
  }

  return(outcome: Outcome): void {
    if (!this.scheduler.admits()) return;
    const hasCleanupFailed = outcome.error instanceof StepFailed || outcome.error instanceof CallFailed;
    this.#outcome ??=
      this.#thrown?.isRecognized === false && !hasCleanupFailed ? { error: this.#thrown.reported } : outcome;
    this.scheduler.changed.add(this);
  }

  /** Runs when its code has stopped. It ends after all that it has begun, so nothing of it runs beside what follows. */
  review(): void {
    this.cancellation = undefined;
    if (!this.#outcome) {
      if (this.waits.size === 0) throw new TypeError(FOREIGN);
      return;
    }
    if (this.#state === "running") {
      if (!(this.#outcome.error instanceof Error)) this.promises.check(this.waits.size > 0, this.#unfinishedStep());
      this.#state = "stopping";
      this.#interrupt("its branch has ended", this);
    }
    if (this.hasEnded || this.waits.size + this.children.size > 0) return;
    this.#state = "ended";
    this.parent?.children.delete(this);
    this.onEnd(this.#outcome);
    this.parent?.review();
  }

  #unfinishedStep(): string | undefined {
    const own = [...this.waits].find(({ step }) => step)?.step;
    return own ?? [...this.children].map((child) => child.#unfinishedStep()).find(Boolean);
  }

  #run(body: () => unknown): void {
    // The promise's own `then` would count as a call by the workflow's code.
    void Promise.prototype.then.call(
      new Promise((resolve) => resolve(body())),
      (value) => this.return({ value }),
      (error: unknown) => {
        if (error instanceof Refuse || isCancelled(error)) return this.return({ error });
        // A `catch` may have wrapped the cancellation in an error of its own.
        const isBug = error instanceof TypeError || error instanceof ReferenceError;
        if (this.#thrown?.isRecognized === false && !isBug) this.return({ error: this.#thrown.reported });
        else this.scheduler.fail(error);
      },
    );
  }
}

export class Scheduler {
  readonly ready: Wait[] = [];
  readonly changed = new Set<Branch>();
  /** Gets a bug that shows while no entry is being delivered. */
  onLateBug: (error: unknown) => void = () => {};
  #isRunning = false;
  #bug: { error: unknown } | undefined;

  constructor(readonly hasCurrentRules: () => boolean) {}

  /** The branch whose code is calling. It is undefined if that code must not continue. */
  branch(): Branch | undefined {
    const branch = current.getStore();
    if (branch?.scheduler !== this) {
      throw new TypeError("the flow can be used only by its workflow's function, and not in a step");
    }
    if (branch.hasEnded) this.fail(new TypeError(FOREIGN));
    return this.admits() ? branch : undefined;
  }

  /** Code that runs between two deliveries has awaited something that the journal does not record. */
  admits(): boolean {
    if (!this.#isRunning) this.fail(new TypeError(FOREIGN));
    return !this.#bug;
  }

  fail(error: unknown): void {
    if (this.#bug) return;
    this.#bug = { error };
    if (!this.#isRunning) this.onLateBug(error);
  }

  throwIfFailed(): void {
    if (this.#bug) throw this.#bug.error;
  }

  /** Runs one branch at a time until all wait. An error other than `Refuse` is a bug, and stops them all. */
  async run(): Promise<void> {
    this.#isRunning = true;
    try {
      for (let wait; (wait = this.ready.shift());) {
        const { branch } = wait;
        branch.waits.delete(wait);
        branch.cancellation = wait.cancellation;
        this.changed.add(branch);
        await microtasks.drain(wait.proceed);
        this.throwIfFailed();
        for (const changed of this.changed) changed.review();
        this.changed.clear();
      }
    } catch (error) {
      this.fail(error);
      throw error;
    } finally {
      this.#isRunning = false;
    }
  }
}
