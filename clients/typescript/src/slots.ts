import { Unavailable } from "./errors.js";

const MAX_CALLS = 64;

/** Bounds concurrent calls. A queue in the HTTP agent would count against an attempt, and make healthy nodes look slow. */
export class Slots {
  #free = MAX_CALLS;
  readonly #waiting = new Set<() => void>();

  async run<T>(timeoutMs: number, work: () => Promise<T>): Promise<T> {
    if (this.#free > 0) this.#free--;
    else await this.#wait(timeoutMs);
    try {
      return await work();
    } finally {
      const [next] = this.#waiting;
      if (next) next();
      else this.#free++;
    }
  }

  #wait(timeoutMs: number): Promise<void> {
    return new Promise((resolve, reject) => {
      const timer = setTimeout(() => {
        this.#waiting.delete(wake);
        reject(new Unavailable(`timed out behind ${MAX_CALLS} other calls of this client`));
      }, timeoutMs);
      const wake = (): void => {
        this.#waiting.delete(wake);
        clearTimeout(timer);
        resolve();
      };
      this.#waiting.add(wake);
    });
  }
}
