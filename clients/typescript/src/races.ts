// Tells an operation when it has lost a `Promise.race` and nothing else awaits it, so that its outcome is not lost.

/** An operation that can take part in such a race. */
export interface Contender {
  /** It is a sleep or a wait for a signal. */
  readonly isWait: boolean;
  /** Returns whether the race must wait for its end. `mayWithdraw` means that the winner may have done nothing. */
  abandon(mayWithdraw: boolean): boolean;
  /** Something awaits it again. */
  reclaim(): void;
  hasSucceeded(): boolean;
}

/** The branch in which a race runs. */
export interface RaceScope {
  /** Parks the run if the branch has more than `known` open calls, while it also waits or `hasWaited`. */
  refuseHiddenCalls(known: number, hasWaited: boolean): void;
}

type Callback = (value?: unknown) => unknown;

/** An operation, and how many of the promises that follow from it still have a use. */
interface Origin {
  contender: Contender;
  consumers: number;
}

const origins = new WeakMap<Promise<unknown>, Origin>();
const followed = new WeakSet<Promise<unknown>>();
const races = new WeakMap<Callback, Race>();

export function enter(promise: Promise<unknown>, contender: Contender): void {
  origins.set(promise, { contender, consumers: 1 });
}

/** `result` is that of `then`, `catch` or `finally`. */
export function derive(result: Promise<unknown>, promise: Promise<unknown>): void {
  const origin = origins.get(promise);
  if (origin) origins.set(result, origin);
}

/** The first follower of a promise takes its place as a consumer, and each further one is another consumer. */
export function follow(promise: Promise<unknown>): void {
  const origin = origins.get(promise);
  if (!origin) return;
  if (followed.has(promise) && origin.consumers++ === 0) origin.contender.reclaim();
  followed.add(promise);
}

/** Wraps the built-in callbacks of a `then`. `Promise.race` passes the same two to all of its promises. */
export function racing(
  promise: Promise<unknown>,
  onValue: Callback,
  onError: Callback,
  scope: () => RaceScope | undefined,
): [Callback, Callback] {
  const [race, origin] = [races.get(onValue) ?? new Race(onError, scope), origins.get(promise)];
  races.set(onValue, race);
  race.add(origin, onError);
  return [
    (value) => race.end(origin, () => onValue(value)),
    (error) => (race.endsOnError ? race.end(origin, () => onError(error)) : onError(error)),
  ];
}

class Race {
  /** False for `Promise.any`. */
  endsOnError = true;
  readonly #members: Origin[] = [];
  /** The losers whose withdrawal may come too late. */
  readonly #awaited = new Set<Origin | undefined>();
  #winner: { origin: Origin | undefined; settle: () => void } | undefined;

  #size = 0;
  /** It is set if a member is an async function, whose calls the race cannot withdraw. */
  #scope: RaceScope | undefined;

  constructor(
    private readonly onError: Callback,
    private readonly scope: () => RaceScope | undefined,
  ) {}

  add(origin: Origin | undefined, onError: Callback): void {
    this.endsOnError &&= onError === this.onError;
    if (origin) this.#members.push(origin);
    if (++this.#size !== 2) return;
    // By then it has all members.
    queueMicrotask(() => {
      if (this.endsOnError && this.#members.length < this.#size) this.#scope = this.scope();
      if (!this.#winner) this.#refuseHiddenCalls(false);
    });
  }

  #refuseHiddenCalls(hasWaited: boolean): void {
    this.#scope?.refuseHiddenCalls(this.#members.filter(({ contender }) => !contender.isWait).length, hasWaited);
  }

  end(origin: Origin | undefined, settle: () => void): void {
    if (!this.#winner) {
      this.#winner = { origin, settle };
      if (origin?.contender.isWait) this.#refuseHiddenCalls(true);
      const mayWithdraw = this.endsOnError && (origin?.contender.isWait ?? true);
      for (const loser of this.#members) {
        if (loser !== origin && --loser.consumers === 0 && loser.contender.abandon(mayWithdraw))
          this.#awaited.add(loser);
      }
    } else if (!this.#awaited.delete(origin)) return;
    else if (origin?.contender.hasSucceeded()) {
      const first = this.#winner.origin;
      if (first && --first.consumers === 0) first.contender.abandon(false);
      this.#awaited.clear();
      this.#winner.settle = settle;
    }
    if (this.#awaited.size === 0) this.#winner.settle();
  }
}
