// Follows the promises that a workflow's code creates. A forgotten `await` then parks its run, and cannot end the
// process with an unhandled rejection. A listener for such rejections would change them for the whole process.
import { promiseHooks } from "node:v8";

import { cleanupBlock, CONTINUATIONS, setOrigin } from "./cleanup.js";
import { derive, follow, type RaceScope, racing } from "./races.js";

interface Unawaited {
  /** Of an operation of the flow. */
  label?: string;
  /** It is no result of `then`, `catch` or `await`. */
  isOriginal: boolean;
  rejection?: { cause: unknown };
}

/** The results of `then`, `catch` and `finally` that a workflow's code has called. */
const chained = new WeakSet<Promise<unknown>>();

/** The branch that owns some promises. */
interface Owner {
  /** Only cleanup may begin operations. */
  readonly isCancelling: boolean;
  raceScope(): RaceScope | undefined;
}

/** The branch whose code has created each promise. */
const owners = new WeakMap<Promise<unknown>, Owner>();

/** The promises of one branch that nothing has awaited yet. */
export class Promises {
  readonly #unawaited = new Map<Promise<unknown>, Unawaited>();

  constructor(
    readonly owner: Owner,
    private readonly outer?: Promises,
  ) {}

  /** Marks a promise as an operation, which must be awaited even if it succeeds. */
  label(promise: Promise<unknown>, label: string): void {
    this.#unawaited.set(promise, { label, isOriginal: true });
  }

  /** Throws if one was forgotten. Without `isWaiting`, a pending promise has no operation to lose. */
  check(isWaiting: boolean, unfinishedStep: string | undefined): void {
    const all = [...this.#unawaited.values()];
    const label = all.find((one) => one.label)?.label;
    if (label) throw new Error(`${label} was never awaited`);
    const rejection = all.find((one) => one.rejection)?.rejection;
    if (rejection)
      throw new Error(`a promise was never awaited, and has failed: ${String(rejection.cause)}`, rejection);
    if (isWaiting && all.some((one) => one.isOriginal)) throw new Error("an async function was never awaited");
    if (unfinishedStep && [...this.#unawaited.keys()].some((promise) => chained.has(promise))) {
      throw new Error(`step ${unfinishedStep} was never awaited`);
    }
  }

  /** V8 reports each `await` and `then` as a new promise whose parent is the awaited one. */
  add(promise: Promise<unknown>, parent: Promise<unknown> | undefined): void {
    if (parent) this.#remove(parent);
    this.#unawaited.set(promise, { isOriginal: !parent });
  }

  /** This also marks the promise as handled. */
  follow(promise: Promise<unknown>): void {
    const unawaited = this.#unawaited.get(promise);
    if (!unawaited || unawaited.label) return void promise.catch(ignore);
    promise.then(
      () => this.#unawaited.delete(promise),
      (cause: unknown) => (unawaited.rejection = { cause }),
    );
  }

  #remove(promise: Promise<unknown>): void {
    if (!this.#unawaited.delete(promise) && this.outer) this.outer.#remove(promise);
  }
}

/** Runs workflow code, and assigns each promise that it creates to the branch that `current` returns. */
export class Microtasks {
  readonly #created: [Promises, Promise<unknown>][] = [];
  #drains = 0;
  #unhook = ignore;

  constructor(private readonly current: () => Promises | undefined) {}

  /** Calls `action`, and resolves when all that follows from it has run. No timer and no I/O comes in between. */
  drain(action: () => void): Promise<void> {
    return new Promise((resolve) => {
      if (this.#drains++ === 0)
        this.#unhook = promiseHooks.createHook({ init: this.#onPromise, ...CONTINUATIONS }) as () => void;
      action();
      afterMicrotasks(() => {
        if (--this.#drains === 0) this.#unhook();
        // Node.js looks for unhandled rejections only after this tick.
        for (const [promises, promise] of this.#created.splice(0)) promises.follow(promise);
        afterMicrotasks(resolve);
      });
    });
  }

  readonly #onPromise = (promise: Promise<unknown>, parent?: Promise<unknown>): void => {
    const promises = this.current();
    if (!promises) return;
    promises.add(promise, parent);
    owners.set(promise, promises.owner);
    if (parent) follow(parent);
    // A function that awaits in its own cleanup may leave that block afterwards.
    if (parent && promises.owner.isCancelling) setOrigin(promise, cleanupBlock(this.#onPromise));
    promise.then = chainThen as typeof promise.then;
    promise.finally = chainFinally;
    this.#created.push([promises, promise]);
  };
}

/** The hook cannot tell `then` from `await`. `Promise.race` also calls `then`, but with two built-in functions. */
function chainThen(this: Promise<unknown>, onValue?: () => unknown, onError?: () => unknown): Promise<unknown> {
  if (isBuiltIn(onValue) && isBuiltIn(onError))
    return Promise.prototype.then.apply(
      this,
      racing(this, onValue, onError, () => owners.get(this)?.raceScope()),
    );
  const result = Promise.prototype.then.call(this, onValue, onError);
  chained.add(result);
  derive(result, this);
  return result;
}

function chainFinally(this: Promise<unknown>, onEnd?: (() => void) | null): Promise<unknown> {
  // It passes two built-in functions to `then` as well, and must not count as a race.
  const plain = { then: Promise.prototype.then.bind(this) };
  const result: Promise<unknown> = Promise.prototype.finally.call(plain, onEnd);
  setOrigin(result, result);
  chained.add(result);
  derive(result, this);
  return result;
}

function isBuiltIn(callback: (() => unknown) | undefined): callback is () => unknown {
  return callback?.name === "" && String(callback).endsWith("{ [native code] }");
}

/** A promise that never settles. The code that awaits it never continues, and is collected as garbage. */
export function never(): Promise<never> {
  return new Promise(ignore);
}

/** A tick that a microtask has requested runs when no microtask is left. */
function afterMicrotasks(callback: () => void): void {
  queueMicrotask(() => process.nextTick(callback));
}

function ignore(): void {}
