// Registers handlers, and pulls tasks for them.
import { setTimeout as sleep } from "node:timers/promises";

import { Client } from "./client.js";
import type { Handler } from "./commit.js";
import { Drivers } from "./driver.js";
import { Unavailable } from "./errors.js";
import type { HandlerFunction } from "./handling.js";
import type { JsonObject } from "./json.js";
import type { WorkerOptions } from "./options.js";
import type { Program } from "./program.js";
import { checkCount, checkNames } from "./requests.js";
import type { Settings } from "./settings.js";
import { TaskRunner } from "./tasks.js";
import { Transport } from "./transport.js";
import { pull } from "./work.js";

const SIGNALS = ["SIGINT", "SIGTERM"];

/** Runs handlers for `concurrency` entities at once, and up to `batch` messages of an entity per write. */
export class Worker {
  readonly #settings: Settings;
  readonly #options: Required<WorkerOptions>;
  readonly #functions = new Map<string, HandlerFunction>();
  readonly #workflows = new Map<string, Program>();
  readonly #abandoned = new AbortController();
  #isStopping = false;

  constructor(client: Client, options: WorkerOptions = {}) {
    checkNames(options, ["concurrency", "batch", "signals", "onError"]);
    const { concurrency = 16, batch = 32, signals = true, onError = console.error } = options;
    checkCount("concurrency", concurrency, 1000);
    checkCount("batch", batch, 256);
    this.#options = { concurrency, batch, signals, onError };
    this.#settings = Client.settingsOf(client);
  }

  handler<D, Data, Reply>(handler: Handler<D, Data, Reply>, handle: HandlerFunction<D, Data, NoInfer<Reply>>): this;
  handler<D = JsonObject, Data = JsonObject>(service: string, name: string, handle: HandlerFunction<D, Data>): this;
  handler(first: string | { service: string; action: string }, second: unknown, third?: unknown): this {
    const [name, handle] =
      typeof first === "string" ? [`${first}.${second}`, third] : [`${first.service}.${first.action}`, second];
    if (typeof handle !== "function") throw new TypeError("handler takes a service, a name and a function");
    if (this.#functions.has(name)) throw new TypeError(`${name} already has a function`);
    this.#functions.set(name, handle as HandlerFunction);
    return this;
  }

  /** @internal */
  workflow(name: string, program: Program): void {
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
  }

  /** @internal Stops without waiting for steps, and writes nothing more. `run` may then reject. */
  abandon(): void {
    this.stop();
    this.#abandoned.abort();
  }

  async #pull(transport: Transport, running: Set<Promise<void>>): Promise<void> {
    const { concurrency, batch, onError } = this.#options;
    const report = (text: string, cause?: unknown) => onError(new Error(text, cause === undefined ? {} : { cause }));
    const isStopping = () => this.#isStopping;
    const drivers = new Drivers(transport, this.#workflows, isStopping, report);
    this.#abandoned.signal.addEventListener("abort", () => drivers.abandon());
    const runner = new TaskRunner(transport, this.#functions, drivers, isStopping, report);
    let onFreeSlot = (): void => {};
    let pause = 50;
    while (!this.#isStopping) {
      if (running.size >= concurrency) {
        await new Promise<void>((resolve) => (onFreeSlot = resolve));
        continue;
      }
      try {
        const names = [...this.#functions.keys(), ...[...this.#workflows.keys()].map((name) => `${name}.run`)];
        const tasks = await pull(transport, names, concurrency - running.size, batch);
        for (const task of [...tasks.filter(({ alone }) => !alone), ...tasks.filter(({ alone }) => alone)]) {
          const handling = runner.run(task, task.alone ? [...running] : []).finally(() => {
            running.delete(handling);
            onFreeSlot();
          });
          running.add(handling);
          // It may crash this process, so no other task is pulled meanwhile.
          if (task.alone) await handling;
        }
        pause = 50;
        if (tasks.length === 0) await sleep(10);
      } catch (error) {
        if (!(error instanceof Unavailable)) throw error;
        report("cannot pull tasks, and will try again", error);
        await sleep(Math.random() * (pause = Math.min(2 * pause, 2000)));
      }
    }
  }
}
