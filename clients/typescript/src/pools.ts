// A worker's slots. Each pool limits some handlers or one workflow, so a slow one delays no other.

// Pools with so many free slots share a pull.
const ROOMY = 16;

export class Pool {
  readonly names: string[] = [];
  /** The number of further tasks that it admits. */
  free: number;
  isPulling = false;
  #slots: number;
  readonly #waiting: (() => void)[] = [];

  constructor(size: number) {
    this.free = this.#slots = size;
  }

  /** Runs a handler in a slot. A task can have messages for the handlers of several pools. */
  async run<T>(work: () => Promise<T>): Promise<T> {
    if (this.#slots > 0) this.#slots--;
    else await new Promise<void>((resolve) => this.#waiting.push(resolve));
    try {
      return await work();
    } finally {
      const next = this.#waiting.shift();
      if (next) next();
      else this.#slots++;
    }
  }
}

/** A pull asks for as many tasks as its fullest pool admits, so only similar pools share one. */
export function groupsToPull(pools: Iterable<Pool>): Pool[][] {
  const groups = new Map<number, Pool[]>();
  for (const pool of pools) {
    const room = Math.min(pool.free, ROOMY);
    if (room > 0 && !pool.isPulling) groups.set(room, [...(groups.get(room) ?? []), pool]);
  }
  return [...groups].sort(([one], [other]) => other - one).map(([, group]) => group);
}
