// Runs a task: one entity's messages in order, under a lease, and then one write with their results.
import { setTimeout as sleep } from "node:timers/promises";

import { fromProblem, InvalidRequest, type Problem, Unavailable } from "./errors.js";
import { copy, HandlerEntity, type HandlerFunction, isEmpty, Refuse } from "./handling.js";
import { type JsonObject, stringify } from "./json.js";
import { MAX_BODY_BYTES } from "./requests.js";
import type { HandlerMessage } from "./results.js";
import type { Transport } from "./transport.js";
import { Batcher, type Task } from "./work.js";

// A document of the largest size, and a reply.
const RESULTS_BYTES = MAX_BODY_BYTES + (64 << 10);
// No further message of a task starts after this time, so that the earlier results do not wait.
const BATCH_MS = 1000;

interface Receipt {
  committed?: number;
  error?: string | null;
  problem?: Problem;
}

/** A task whose results the cluster has answered. */
interface Settled {
  task: Task;
  committed: number;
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
  readonly #latest = new Map<string, Promise<Settled | undefined>>();

  constructor(
    private readonly transport: Transport,
    private readonly functions: ReadonlyMap<string, HandlerFunction>,
    private readonly isStopping: () => boolean,
    private readonly report: (text: string, cause?: unknown) => void,
  ) {
    this.#results = new Batcher(transport, "results", "receipts");
    this.#leases = new Batcher(transport, "extend", "extended");
  }

  /** Waits for the entity's running task: a cluster that has lost a lease hands its messages out again. */
  async run(task: Task): Promise<void> {
    const own = this.#runAfter(this.#latest.get(task.entity), task);
    this.#latest.set(task.entity, own);
    await own;
    if (this.#latest.get(task.entity) === own) this.#latest.delete(task.entity);
  }

  async #runAfter(earlier: Promise<Settled | undefined> | undefined, task: Task): Promise<Settled | undefined> {
    const stopRenewing = this.#renew(task);
    const settled = await earlier;
    try {
      if (settled && covers(settled, task)) return settled;
      const results = await this.#handleAll(task);
      if (results.length > 0) return { task, committed: await this.#commit(task, results) };
      stopRenewing();
      await this.#extend(task, 0);
    } catch (error) {
      this.report(`${task.entity}: the results may not be committed, so the messages may run again`, error);
    } finally {
      stopRenewing();
    }
    return settled;
  }

  /** Renews the lease until the returned function is called. A failure does not prove that the lease is lost. */
  #renew(task: Task): () => void {
    const timer = setTimeout(async () => {
      await Promise.allSettled([this.#extend(task, task.leaseSeconds)]);
      if (!isEnded) timer.refresh();
    }, 250 * task.leaseSeconds);
    let isEnded = false;
    return () => {
      isEnded = true;
      clearTimeout(timer);
    };
  }

  #extend({ entity, messages }: Task, seconds: number): Promise<boolean> {
    return this.#leases.send(stringify({ entity, id: messages[0].id, seconds }));
  }

  async #handleAll(task: Task): Promise<string[]> {
    const results: string[] = [];
    const deadline = performance.now() + BATCH_MS;
    let [state, bytes] = [task.state, 0];
    for (const message of task.messages) {
      const name = `${task.entity.split("/", 1)[0]}.${message.handler}`;
      const handle = this.functions.get(name);
      if (!handle || this.isStopping() || performance.now() > deadline) break;
      const step = await run(handle, task, state, message).catch((error: unknown): Step => {
        this.report(`${name} failed for ${task.entity}, attempt ${message.attempt}`, error);
        return { result: result(message, { error: text(error) }), state, isLast: true };
      });
      if ((bytes += Buffer.byteLength(step.result)) > RESULTS_BYTES) break;
      results.push(step.result);
      if (step.isLast) break;
      state = step.state;
    }
    return results;
  }

  /** Returns how many results were committed. */
  async #commit(task: Task, results: string[]): Promise<number> {
    const { error, committed = 0 } = await this.#send(task, results).catch((cause: unknown) => {
      if (!(cause instanceof InvalidRequest)) throw cause;
      // Without the later results, the failure is counted for the message that causes it.
      return this.#send(
        task,
        results.length > 1 ? results.slice(0, 1) : [result(task.messages[0], { error: text(cause) })],
      );
    });
    if (error) this.report(`${task.entity}: an attempt failed: ${error}`);
    return committed;
  }

  async #send({ entity, version }: Task, results: string[]): Promise<Receipt> {
    const item = `${stringify({ entity, version }).slice(0, -1)},"messages":[${results.join()}]}`;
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

/** Whether `other` was handed out before the results arrived. They have then ended its lease too. */
function covers({ task, committed }: Settled, other: Task): boolean {
  const [ours, its] = [task.messages[0], other.messages[0]];
  const isSameRun = ours.id === its.id && ours.attempt === its.attempt && task.version === other.version;
  return isSameRun || task.messages.slice(0, committed).some(({ id }) => id === its.id);
}

async function run(
  handle: HandlerFunction,
  task: Task,
  before: JsonObject | null,
  message: HandlerMessage,
): Promise<Step> {
  const entity = new HandlerEntity(task.entity, copy(before));
  let timer: NodeJS.Timeout | undefined;
  let reply: unknown;
  try {
    reply = await new Promise((resolve, reject) => {
      const timeOut = () => reject(new Error(`the handler ran for more than ${task.timeoutSeconds} s`));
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
  const commit = entity.commit(before, after);
  const done = result(message, { commit: isEmpty(commit) ? undefined : commit, reply: reply ?? undefined });
  const bytes = Buffer.byteLength(done);
  if (bytes > RESULTS_BYTES) throw new RangeError(`the result has ${bytes} bytes; the limit is ${RESULTS_BYTES}`);
  // The cluster adds defaults to a new document, and the next message must see them.
  return { result: done, state: before && after, isLast: entity.deleted || "put" in commit };
}

function result({ id, attempt }: HandlerMessage, members: JsonObject): string {
  return stringify({ id, attempt, ...members });
}

/** The round trip replaces lone surrogates, which the cluster would reject. */
function text(value: unknown): string {
  return Buffer.from(String(value).slice(0, 4096)).toString();
}
