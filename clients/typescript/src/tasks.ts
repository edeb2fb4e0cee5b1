// Runs a task: one entity's messages in order, under a lease, and the writes with their results.
import { setTimeout as sleep } from "node:timers/promises";

import type { Drivers } from "./driver.js";
import { fromProblem, InvalidRequest, type Problem, Unavailable } from "./errors.js";
import { copy, HandlerEntity, type HandlerFunction, isEmpty, Refuse } from "./handling.js";
import { type JsonObject, stringify } from "./json.js";
import type { Pool } from "./pools.js";
import { MAX_BODY_BYTES } from "./requests.js";
import type { HandlerMessage } from "./results.js";
import type { Transport } from "./transport.js";
import { Batcher, decodeLostLeases, decodeReceipts, type Task } from "./work.js";

// A document of the largest size, and a reply.
const RESULTS_BYTES = MAX_BODY_BYTES + (64 << 10);
// No further message of a task starts after this time, so that other entities get their turn.
const BATCH_MS = 1000;
// A result waits at most this long for those of later messages.
const RESULT_DELAY_MS = 50;

interface Receipt {
  committed?: number;
  version?: number;
  error?: string | null;
  problem?: Problem;
}

/** How far a task is. */
class Run {
  version: number;
  committed = 0;
  /** Those that are not sent yet, or not answered. */
  results: string[] = [];
  isSending = false;
  isLost = false;
  /** Of the message that is running. */
  cancellation?: AbortController;
  /** The first message of the last write that was answered, and the version. */
  answered?: { first: HandlerMessage; version: number };

  constructor(readonly task: Task) {
    this.version = task.version;
  }

  /** Its id names the lease. */
  get front(): HandlerMessage {
    return this.task.messages[this.committed] ?? this.task.messages[0];
  }

  loseLease(): void {
    this.isLost = true;
    this.cancellation?.abort(new Error("the call has ended, or the worker has lost its lease"));
  }

  /** Whether `other` was handed out before the results arrived. They have then ended its lease too. */
  covers({ messages: [its], version }: Task): boolean {
    const ours = this.answered?.version === version ? this.answered.first : undefined;
    const isSameRun = ours?.id === its.id && ours.attempt === its.attempt;
    return isSameRun || this.task.messages.slice(0, this.committed).some(({ id }) => id === its.id);
  }
}

interface Step {
  result: string;
  state: JsonObject | null;
  isLast: boolean;
}

export class TaskRunner {
  readonly #results: Batcher<Receipt>;
  readonly #leases: Batcher<boolean>;
  /** The outcome of the last task that has begun, for each entity that has one running. */
  readonly #latest = new Map<string, Promise<Run | undefined>>();

  constructor(
    private readonly transport: Transport,
    private readonly functions: ReadonlyMap<string, HandlerFunction>,
    private readonly pools: ReadonlyMap<string, Pool>,
    private readonly drivers: Drivers,
    private readonly isStopping: () => boolean,
    private readonly report: (text: string, cause?: unknown) => void,
  ) {
    this.#results = new Batcher(transport, "results", decodeReceipts<Receipt>);
    this.#leases = new Batcher(transport, "extend", decodeLostLeases);
  }

  /** Waits for `after`, and for the entity's running task: a cluster that has lost a lease hands it out again. */
  async run(task: Task, after: Promise<void>[]): Promise<void> {
    const own = this.#runAfter(this.#latest.get(task.entity), after, new Run(task));
    this.#latest.set(task.entity, own);
    await own;
    if (this.#latest.get(task.entity) === own) this.#latest.delete(task.entity);
  }

  async #runAfter(
    earlier: Promise<Run | undefined> | undefined,
    after: Promise<void>[],
    run: Run,
  ): Promise<Run | undefined> {
    const stopRenewing = this.#renew(run);
    if (after.length > 0) await Promise.allSettled(after);
    const settled = await earlier;
    try {
      if (this.drivers.serves(run.task)) {
        const outcome = await this.drivers.drive(run.task, earlier !== undefined);
        stopRenewing();
        if (typeof outcome === "string") await this.#send(run, [result(run.front, { error: text(outcome) })], false);
        else if (!outcome) await this.#extend(run, 0);
        return undefined;
      }
      if (settled?.covers(run.task)) return settled;
      await this.#handleAll(run);
      if (run.results.length > 0) await this.#commit(run, false);
      else if (!run.answered) {
        stopRenewing();
        await this.#extend(run, 0);
      }
    } catch (error) {
      this.report(`${run.task.entity}: the results may not be committed, so the messages may run again`, error);
    } finally {
      stopRenewing();
    }
    return run.answered ? run : settled;
  }

  /** Renews the lease until the returned function is called. A failure does not prove that the lease is lost. */
  #renew(run: Run): () => void {
    const timer = setTimeout(async () => {
      const { committed } = run;
      const isLost = await this.#extend(run, run.task.leaseSeconds).catch(() => false);
      if (isEnded) return;
      // Early results move the lease to another id.
      if (isLost && !run.isSending && run.committed === committed) run.loseLease();
      timer.refresh();
    }, 250 * run.task.leaseSeconds);
    let isEnded = false;
    return () => {
      isEnded = true;
      clearTimeout(timer);
    };
  }

  /** Returns whether the lease is lost. */
  #extend({ task, front }: Run, seconds: number): Promise<boolean> {
    return this.#leases.send(stringify({ entity: task.entity, id: front.id, seconds }));
  }

  async #handleAll(run: Run): Promise<void> {
    const [task, deadline] = [run.task, performance.now() + BATCH_MS];
    let state = task.state;
    let timer: NodeJS.Timeout | undefined;
    let early: Promise<boolean> | undefined;
    try {
      for (const message of task.messages) {
        const name = `${task.entity.split("/", 1)[0]}.${message.handler}`;
        const [handle, pool] = [this.functions.get(name), this.pools.get(name)];
        if (!handle || !pool || this.isStopping() || performance.now() > deadline || run.isLost) break;
        const cancellation = (run.cancellation = new AbortController());
        const step = await pool
          .run(() => attempt(handle, task, state, message, cancellation))
          .catch((error: unknown): Step => {
            if (!run.isLost) this.report(`${name} failed for ${task.entity}, attempt ${message.attempt}`, error);
            return { result: result(message, { error: text(error) }), state, isLast: true };
          });
        run.cancellation = undefined;
        if (early) {
          if (!(await early)) break;
          early = timer = undefined;
        }
        const bytes = [...run.results, step.result].reduce((sum, each) => sum + Buffer.byteLength(each), 0);
        if (bytes > RESULTS_BYTES) break;
        run.results.push(step.result);
        if (step.isLast) break;
        state = step.state;
        if (task.earlyResults) timer ??= setTimeout(() => void (early = this.#commitEarly(run)), RESULT_DELAY_MS);
      }
    } finally {
      clearTimeout(timer);
    }
  }

  /** Returns whether the task can continue. */
  async #commitEarly(run: Run): Promise<boolean> {
    const expected = run.committed + run.results.length;
    try {
      await this.#commit(run, true);
    } catch {
      // The results stay, and are sent again when the running message has ended.
      return false;
    }
    if (run.committed !== expected) run.loseLease();
    return run.committed === expected;
  }

  async #commit(run: Run, keepsLease: boolean): Promise<void> {
    const { front: first, results, version } = run;
    run.isSending = true;
    const receipt = await this.#send(run, results, keepsLease)
      .catch((cause: unknown) => {
        if (!(cause instanceof InvalidRequest)) throw cause;
        // Without the later results, the failure is counted for the message that causes it.
        return this.#send(
          run,
          results.length > 1 ? results.slice(0, 1) : [result(first, { error: text(cause) })],
          false,
        );
      })
      .finally(() => (run.isSending = false));
    if (receipt.error) this.report(`${run.task.entity}: an attempt failed: ${receipt.error}`);
    run.results = [];
    run.answered = { first, version };
    run.committed += receipt.committed ?? 0;
    run.version = receipt.version ?? version;
  }

  async #send({ task: { entity }, version }: Run, results: string[], keepsLease: boolean): Promise<Receipt> {
    const head = stringify({ entity, version, keepLease: keepsLease || undefined }).slice(0, -1);
    const item = `${head},"messages":[${results.join()}]}`;
    const deadline = performance.now() + this.transport.settings.timeoutMs;
    for (let pause = 100; ; pause = Math.min(2 * pause, 1000)) {
      const receipt = await this.#results.send(item);
      if (!receipt.problem) return receipt;
      const error = fromProblem(receipt.problem);
      if (!(error instanceof Unavailable) || performance.now() > deadline) throw error;
      await sleep(pause);
    }
  }
}

async function attempt(
  handle: HandlerFunction,
  task: Task,
  before: JsonObject | null,
  message: HandlerMessage,
  cancellation: AbortController,
): Promise<Step> {
  const entity = new HandlerEntity(task.entity, copy(before));
  if (!before && task.defaults)
    Object.defineProperties(entity.state, Object.getOwnPropertyDescriptors(copy(task.defaults)));
  // Not enumerable, so that a message is encoded and compared without it.
  Object.defineProperty(message, "signal", { get: () => cancellation.signal });
  let timer: NodeJS.Timeout | undefined;
  let reply: unknown;
  try {
    reply = await new Promise((resolve, reject) => {
      const timeOut = (): void => {
        const error = new Error(`the handler ran for more than ${task.timeoutSeconds} s`);
        reject(error);
        cancellation.abort(error);
      };
      timer = setTimeout(timeOut, 1000 * task.timeoutSeconds);
      Promise.resolve(handle(entity, message)).then(resolve, reject);
    });
  } catch (error) {
    if (!(error instanceof Refuse)) throw error;
    return { result: result(message, { refuse: text(error.message) }), state: before, isLast: false };
  } finally {
    clearTimeout(timer);
  }
  const after = entity.deleted ? null : copy(entity.state);
  const commit = entity.commit(before, after, task.defaults);
  const done = result(message, { commit: isEmpty(commit) ? undefined : commit, reply: reply ?? undefined });
  const bytes = Buffer.byteLength(done);
  if (bytes > RESULTS_BYTES) throw new RangeError(`the result has ${bytes} bytes; the limit is ${RESULTS_BYTES}`);
  // The cluster adds the defaults of missing fields, and the next message must see them.
  const lacksDefaults = "put" in commit || Object.keys(before ?? {}).some((name) => !Object.hasOwn(after ?? {}, name));
  return { result: done, state: before && after, isLast: entity.deleted || lacksDefaults };
}

function result({ id, attempt }: HandlerMessage, members: JsonObject): string {
  return stringify({ id, attempt, ...members });
}

/** The round trip replaces lone surrogates, which the cluster would reject. */
function text(value: unknown): string {
  return Buffer.from(String(value).slice(0, 4096)).toString();
}
