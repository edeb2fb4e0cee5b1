import { Batch, getMany } from "./bulk.js";
import type { Commit, HandlerCall } from "./commit.js";
import type { EntityType } from "./entities.js";
import type { IsxError, UnknownOutcome } from "./errors.js";
import { copy } from "./handling.js";
import * as jobs from "./jobs.js";
import { type JsonObject, shaped } from "./json.js";
import type { CallOptions, ClientOptions, ReadOptions, RequestOptions, StartOptions, Query } from "./options.js";
import { checkNames, conditionsOf } from "./requests.js";
import type { Cluster, Entity, Job, RunState, RunStatus, SkippedEntity, Written } from "./results.js";
import { RunHandle, statusOf } from "./runs.js";
import { Service } from "./service.js";
import { Settings } from "./settings.js";
import { Transport } from "./transport.js";
import { type InputAnd, nameOf, type Workflow } from "./workflow.js";

/** A connection to a cluster. Without options it uses the current isxctl context. Create one and share it. */
export class Client {
  readonly #transport: Transport;

  constructor(options: ClientOptions = {}) {
    this.#transport = new Transport(new Settings(options));
  }

  /** @internal */
  static settingsOf(client: Client): Settings {
    return client.#transport.settings;
  }

  /** Closes all connections. Idle ones do not keep the process alive. */
  close(): void {
    this.#transport.close();
  }

  service<D = JsonObject, Input = D, Patch = { [Name in keyof D]?: D[Name] | null }>(
    name: string,
  ): Service<D, Input, Patch> {
    return new Service(this.#transport, name);
  }

  /** Reads entities of any services by `SERVICE/KEY`, in the given order. It is not a snapshot. */
  getMany(names: readonly string[], options: ReadOptions = {}): Promise<(Entity | null)[]> {
    return getMany(this.#transport, names, options);
  }

  /** Sends up to 1,000 pairs of `SERVICE/KEY` and commit. It is not atomic: check each item of the result. */
  async batch(
    commits: Iterable<readonly [string, Commit]>,
    options: RequestOptions = {},
  ): Promise<(Written | IsxError)[]> {
    return new Batch(this.#transport, commits, options).run();
  }

  /** Reads an entity as its declared type, or null if it does not exist. */
  async read<D>(entity: EntityType<D>, key: string): Promise<D | null> {
    const found = await this.service(entity.name).get(key);
    return found && entity.parse(found.document);
  }

  /** Calls a declared handler, such as `deposit("a", { amount: 5 })`, and returns its reply. */
  async invoke<Reply>(message: HandlerCall<Reply>, options?: CallOptions): Promise<Reply> {
    if (typeof message?.to !== "string") throw new TypeError("invoke takes a message, such as deposit(key, data)");
    return this.service(message.to.replace(/\/.*/s, "")).invoke(message, options);
  }

  /** Starts a run, unless the key has one. Throws `Conflict` if that has another input. */
  start<Input = unknown, Result = unknown>(
    workflow: Workflow<Input, Result> | string,
    key: string,
    ...rest: InputAnd<NoInfer<Input>, StartOptions>
  ): Promise<RunHandle<Result>>;
  async start(
    workflow: Workflow | string,
    key: string,
    input?: unknown,
    options: StartOptions = {},
  ): Promise<RunHandle> {
    const run = this.run(workflow, key);
    if (typeof workflow === "object") await workflow.parse?.(copy(input ?? null));
    return run.start(input, options);
  }

  /** The handle of a run. It makes no request. */
  run<Result = unknown>(workflow: Workflow<never, Result> | string, key: string): RunHandle<Result> {
    return new RunHandle(
      this.#transport,
      nameOf(workflow),
      key,
      typeof workflow === "object" ? workflow.declared : undefined,
    );
  }

  /** Iterates over a workflow's runs. `where` tests published fields. Both filters use indexes, which lag. */
  async *runs<Result = unknown>(
    workflow: Workflow<never, Result> | string,
    state?: RunState,
    options: Pick<Query, "where"> = {},
  ): AsyncGenerator<RunStatus<Result>, void> {
    checkNames(options, ["where"]);
    const where = [...conditionsOf(options.where), ...conditionsOf(state && { state })];
    for await (const { key, document } of this.service(nameOf(workflow)).list({ where })) yield statusOf(key, document);
  }

  /** Reads a job by its id. */
  async job(id: string): Promise<Job> {
    return jobs.read(this.#transport, id);
  }

  /** Waits until a job is over, and returns it. Check its `state` and `skipped`. */
  async waitForJob(id: string, options: { signal?: AbortSignal } = {}): Promise<Job> {
    checkNames(options, ["signal"]);
    return jobs.wait(this.#transport, id, options.signal);
  }

  /** Pauses, resumes or cancels a job. A running job first finishes its page. */
  async controlJob(id: string, action: "pause" | "resume" | "cancel"): Promise<Job> {
    return jobs.control(this.#transport, id, action);
  }

  /** Starts a job that takes back the changes of an ended one. The services must keep history. */
  async undoJob(id: string, options: Pick<RequestOptions, "idempotencyKey"> = {}): Promise<Job> {
    checkNames(options, ["idempotencyKey"]);
    return jobs.start(this.#transport, { undo: id }, options.idempotencyKey);
  }

  /** The first 10,000 entities that a job has skipped, each with its reason. */
  async skippedByJob(id: string): Promise<SkippedEntity[]> {
    return jobs.skipped(this.#transport, id);
  }

  /** Retries a write under its idempotency key. Nine minutes after the first attempt, it stays unknown. */
  async resolve(unknown: UnknownOutcome): Promise<Written> {
    if (!unknown.retry)
      throw new TypeError("this error does not hold the write; send it again with its idempotencyKey");
    return unknown.retry();
  }

  /** Reads the nodes and shard leaders, and routes by them from now on. */
  cluster(): Promise<Cluster> {
    return this.#transport.cluster();
  }

  openapi(): Promise<JsonObject> {
    return this.#transport.call({ method: "GET", path: "/openapi.json", decode: ({ body }) => shaped(body) });
  }

  /** Reads one node's metrics in the Prometheus text format. */
  metrics(): Promise<string> {
    return this.#transport.call({
      method: "GET",
      path: "/metrics",
      headers: { accept: "text/plain" },
      decode: ({ body }) => shaped<{ text: string }>(body, { text: "string" }).text,
    });
  }
}
