// Registers handlers, and pulls tasks for them.
import { setTimeout as sleep } from "node:timers/promises";

import { Client } from "./client.js";
import type { Handler } from "./commit.js";
import { Drivers } from "./driver.js";
import { Unavailable } from "./errors.js";
import type { HandlerFunction } from "./handling.js";
import type { JsonObject } from "./json.js";
import type { WorkerOptions } from "./options.js";
import { groupsToPull, Pool } from "./pools.js";
import type { Program } from "./program.js";
import { checkCount, checkNames } from "./requests.js";
import type { Settings } from "./settings.js";
import { TaskRunner } from "./tasks.js";
import { Transport } from "./transport.js";
import { pull, type Task } from "./work.js";

const SIGNALS = ["SIGINT", "SIGTERM"];
// Well below the requests that a client makes at once, so that pulls never hold up results.
const PULLS_MAX = 32;

interface HandlerOptions {
  /** Gives the handler so many slots of its own, in place of the worker's. */
  concurrency?: number;
}

/** Runs handlers for `concurrency` entities at once, and up to `batch` messages of an entity per write. */
export class Worker {
  readonly #settings: Settings;
  readonly #options: Required<WorkerOptions>;
  readonly #functions = new Map<string, HandlerFunction>();
  readonly #workflows = new Map<string, Program>();
  /** The concurrency of each name that it pulls for. */
  readonly #limits = new Map<string, number | undefined>();
  /** @internal With it, each turn of a run is compared with a replay. */
  onDifference: ((text: string) => void) | undefined;
  readonly #abandoned = new AbortController();
  #isStopping = false;
  #onNews = (): void => {};

  constructor(client: Client, options: WorkerOptions = {}) {
    checkNames(options, ["concurrency", "batch", "signals", "onError"]);
    const { concurrency = 16, batch = 32, signals = true, onError = console.error } = options;
    checkCount("concurrency", concurrency, 1000);
    checkCount("batch", batch, 256);
    this.#options = { concurrency, batch, signals, onError };
    this.#settings = Client.settingsOf(client);
  }

  handler<D, Data, Reply>(
    handler: Handler<D, Data, Reply>,
    handle: HandlerFunction<D, Data, NoInfer<Reply>>,
    options?: HandlerOptions,
  ): this;
  handler<D = JsonObject, Data = JsonObject>(
    service: string,
    name: string,
    handle: HandlerFunction<D, Data>,
    options?: HandlerOptions,
  ): this;
  handler(first: string | { service: string; action: string }, ...rest: unknown[]): this {
    const name = typeof first === "string" ? `${first}.${String(rest.shift())}` : `${first.service}.${first.action}`;
    const [handle, options = {}] = rest as [unknown, HandlerOptions?];
    checkNames(options, ["concurrency"]);
    if (options.concurrency !== undefined) checkCount("concurrency", options.concurrency, 1000);
    if (typeof handle !== "function") throw new TypeError("handler takes a service, a name and a function");
    if (this.#functions.has(name)) throw new TypeError(`${name} already has a function`);
    this.#functions.set(name, handle as HandlerFunction);
    this.#limits.set(name, options.concurrency);
    return this;
  }

  /** @internal */
  workflow(name: string, program: Program, concurrency: number): void {
    this.#limits.set(`${name}.run`, concurrency);
    this.#workflows.set(name, program);
  }

  /** Serves until `stop`, SIGINT or SIGTERM. A second signal is not caught. */
  async run(): Promise<void> {
    if (this.#functions.size + this.#workflows.size === 0) throw new TypeError("the worker has no handlers");
    // Its own connections, so that it never queues behind calls that wait for its replies.
    const transport = new Transport(this.#settings);
    this.#abandoned.signal.addEventListener("abort", () => transport.close());
    const running = new Set<Promise<void>>();
    const stop = (): void => {
      this.stop();
      for (const signal of SIGNALS) process.off(signal, stop);
    };
    if (this.#options.signals) for (const signal of SIGNALS) process.on(signal, stop);
    try {
      await this.#pull(transport, running);
    } finally {
      stop();
      await Promise.allSettled(running);
      transport.close();
    }
  }

  /** Makes `run` resolve once the running messages are committed. */
  stop(): void {
    this.#isStopping = true;
    this.#onNews();
  }

  /** @internal Stops without waiting for steps, and writes nothing more. `run` may then reject. */
  abandon(): void {
    this.stop();
    this.#abandoned.abort();
  }

  /** Keeps a pull open for each pool that has free slots, and starts the tasks. */
  async #pull(transport: Transport, running: Set<Promise<void>>): Promise<void> {
    const { concurrency, batch, onError } = this.#options;
    const report = (text: string, cause?: unknown) => onError(new Error(text, cause === undefined ? {} : { cause }));
    const isStopping = () => this.#isStopping;
    const drivers = new Drivers(transport, this.#workflows, isStopping, report, this.onDifference);
    this.#abandoned.signal.addEventListener("abort", () => drivers.abandon());
    const shared = new Pool(concurrency);
    const pools = new Map([...this.#limits].map(([name, limit]) => [name, limit ? new Pool(limit) : shared]));
    for (const [name, pool] of pools) pool.names.push(name);
    const [distinct, pulls] = [new Set(pools.values()), new Set<Promise<void>>()];
    const runner = new TaskRunner(transport, this.#functions, pools, drivers, isStopping, report);
    // These tasks may crash this process, so nothing is pulled or started while they run.
    const alone = new Set<Promise<void>>();
    const start = (task: Task): void => {
      const pool = pools.get(`${task.entity.split("/", 1)[0]}.${task.messages[0].handler}`) ?? shared;
      pool.free--;
      const handling = runner.run(task, [...(task.alone ? running : alone)]).finally(() => {
        pool.free++;
        running.delete(handling);
        alone.delete(handling);
        this.#onNews();
      });
      running.add(handling);
      if (task.alone) alone.add(handling);
    };
    let [pause, isIdle] = [50, false];
    const failures: unknown[] = [];
    const pullFor = async (group: Pool[]): Promise<void> => {
      for (const pool of group) pool.isPulling = true;
      const [names, free] = [group.flatMap((pool) => pool.names), Math.min(...group.map((pool) => pool.free))];
      try {
        const tasks = await pull(transport, names, free, batch, distinct.size > 1);
        [...tasks.filter((task) => !task.alone), ...tasks.filter((task) => task.alone)].forEach(start);
        [pause, isIdle] = [50, tasks.length === 0];
      } catch (error) {
        if (!(error instanceof Unavailable)) return void failures.push(error);
        report("cannot pull tasks, and will try again", error);
        await sleep(Math.random() * (pause = Math.min(2 * pause, 2000)));
      }
      for (const pool of group) pool.isPulling = false;
    };
    while (!this.#isStopping && failures.length === 0) {
      const news = new Promise<void>((resolve) => (this.#onNews = resolve));
      for (const group of alone.size > 0 ? [] : groupsToPull(distinct).slice(0, PULLS_MAX - pulls.size)) {
        const pulling = pullFor(group).finally(() => (pulls.delete(pulling), this.#onNews()));
        pulls.add(pulling);
      }
      await news;
      if (isIdle) await sleep(10);
      isIdle = false;
    }
    this.stop();
    await Promise.all(pulls);
    if (failures.length > 0) throw failures[0];
  }
}
