// Handles of runs: they start, signal, cancel and await them.
import { setTimeout as sleep } from "node:timers/promises";

import { deadlineOf, POLL_SECONDS } from "./calls.js";
import { IsxError, Unavailable, UnknownOutcome } from "./errors.js";
import type { Answer } from "./http.js";
import { copy } from "./handling.js";
import { type JsonObject, shaped } from "./json.js";
import type { RequestOptions, StartOptions } from "./options.js";
import { checkNames, pathOf, replyWait, withQuery, writeRequest } from "./requests.js";
import type { JournalEntry, RunStatus } from "./results.js";
import { validated } from "./schemas.js";
import type { Transport } from "./transport.js";
import type { Declarations } from "./workflow.js";

const OWN_FIELDS = new Set(
  "state entries run started ended parent waiting cancelling result error untaken dropped postponed".split(" "),
);

export interface JournalPage<Entry> {
  from: number;
  after: string;
  cursor: string;
  more: boolean;
  awake: boolean;
  now: number;
  entries: Entry[];
}

/** A run has no result. `run` says why. */
export class RunError extends IsxError {
  constructor(
    message: string,
    readonly run: RunStatus,
  ) {
    super(message);
  }
}

/** The run's function has thrown `Refuse`, or an error of one of its operations. */
export class RunFailed extends RunError {}
export class RunCancelled extends RunError {}
/** The run has not ended. If its state is `parked`, it needs an operator. */
export class RunPending extends RunError {}

/** A run of a workflow. `client.run(workflow, key)` makes another handle of it, in any process. */
export class RunHandle<Result = unknown> {
  readonly workflow: string;
  readonly key: string;
  readonly #transport: Transport;
  readonly #path: string;
  #isNew = false;
  #ended: RunStatus<Result> | undefined;

  /** @internal */
  constructor(
    transport: Transport,
    workflow: string,
    key: string,
    private readonly declared?: Declarations,
  ) {
    this.#transport = transport;
    this.workflow = workflow;
    this.key = key;
    this.#path = pathOf(workflow, key, "run");
  }

  /** Whether the `start` that returned this handle began the run. */
  get isNew(): boolean {
    return this.#isNew;
  }

  /**
   * Sends a signal, which the run keeps until its function asks for it.
   *
   * Throws `NotFound` if the run has not been started, unless the signal is `early`.
   */
  async signal(
    name: string,
    value?: unknown,
    options: Pick<RequestOptions, "idempotencyKey" | "traceparent"> & { early?: boolean } = {},
  ): Promise<void> {
    checkNames(options, ["idempotencyKey", "traceparent", "early"]);
    const schema = this.declared?.signals?.get(name);
    if (schema) await validated(schema, copy(value ?? null), `the signal ${name} does not fit its schema`);
    const path = withQuery(pathOf(this.workflow, this.key, "run", "signals", name), {
      early: options.early || undefined,
    });
    await this.#write(path, value, options, () => {});
  }

  /**
   * Throws `Cancelled` in the function. False if the run has already ended.
   *
   * `force` ends the run at once instead, and with `children` also the runs that it waits for.
   */
  async cancel(options: { reason?: string; force?: boolean; children?: boolean } = {}): Promise<boolean> {
    checkNames(options, ["reason", "force", "children"]);
    const body = { ...options, children: options.children || undefined };
    return this.#write(`${this.#path}/cancel`, body, {}, (answer) => answer.body?.accepted === true);
  }

  /** Continues a parked run, or a failed one that has not compensated. Its steps keep their idempotency keys. */
  async retry(): Promise<void> {
    await this.#write(`${this.#path}/retry`, {}, {}, () => {});
  }

  /** Reads the run. With `waitSeconds` (up to 50), it first waits until the run has ended or is parked. */
  async status(options: { waitSeconds?: number } = {}): Promise<RunStatus<Result>> {
    checkNames(options, ["waitSeconds"]);
    return this.#transport.call({
      method: "GET",
      path: this.#path,
      entity: [this.workflow, this.key],
      decode: (answer) => this.#decode(answer),
      ...replyWait(options.waitSeconds ?? 0),
    });
  }

  /** Returns the result. Throws `RunFailed`, `RunCancelled`, or `RunPending` after `waitSeconds` (20) or if parked. */
  async result(options: { waitSeconds?: number } = {}): Promise<Result> {
    checkNames(options, ["waitSeconds"]);
    const deadline = deadlineOf(options.waitSeconds);
    let known = this.#ended;
    while (!known || (["pending", "running"].includes(known.state) && performance.now() < deadline)) {
      const waitSeconds = Math.ceil(Math.min(POLL_SECONDS, Math.max(0, deadline - performance.now()) / 1000));
      try {
        known = await this.status({ waitSeconds });
      } catch (error) {
        if (!(error instanceof Unavailable) || performance.now() >= deadline) throw error;
        await sleep(50);
      }
    }
    if (known.state === "completed") return (known.result ?? null) as Result;
    const cause = known.error || (known.waiting && `it waits for ${known.waiting}`);
    const text = (verb: string): string => `${String(this)} ${verb}${cause ? `: ${cause}` : ""}`;
    if (known.state === "failed") throw new RunFailed(text("failed"), known);
    if (known.state === "cancelled") throw new RunCancelled(text("was cancelled"), known);
    throw new RunPending(text(`is ${known.state}`), known);
  }

  /** Iterates over the journal's entries, oldest first. */
  async *journal(): AsyncGenerator<JournalEntry, void> {
    for (let cursor: string | undefined; ;) {
      const page: JournalPage<JournalEntry> = await readJournal(this.#transport, [this.workflow, this.key], cursor);
      if (cursor && cursor !== page.after)
        throw new IsxError(`${String(this)} has started a new journal; read it again`);
      yield* page.entries;
      if (!page.more) return;
      cursor = page.cursor;
    }
  }

  /** @internal Unlike `journal`, it starts again after a restart of the run. */
  async wholeJournal<Entry>(): Promise<Entry[]> {
    for (let entries: Entry[] = [], cursor: string | undefined; ;) {
      const page: JournalPage<Entry> = await readJournal(this.#transport, [this.workflow, this.key], cursor);
      [entries, cursor] = [page.from === 0 ? page.entries : entries.concat(page.entries), page.cursor];
      if (!page.more) return entries;
    }
  }

  toString(): string {
    return `${this.workflow}/${this.key}`;
  }

  /** @internal */
  start(input: unknown, options: StartOptions): Promise<this> {
    checkNames(options, ["waitSeconds", "traceparent"]);
    replyWait(options.waitSeconds ?? 0);
    return this.#write(this.#path, input, options, (answer) => {
      const status = this.#decode(answer);
      this.#isNew = answer.status === 201;
      this.#ended = status.state === "completed" ? status : undefined;
      return this;
    });
  }

  #decode({ body }: Answer): RunStatus<Result> {
    return statusOf(this.key, shaped(body, { state: "string", entries: "number" }));
  }

  async #write<T>(path: string, body: unknown, options: RequestOptions, decode: (answer: Answer) => T): Promise<T> {
    const request = writeRequest("POST", path, body ?? null, options, decode);
    try {
      return await this.#transport.call({ ...request, entity: [this.workflow, this.key] });
    } catch (error) {
      // `resolve` returns the result of a write. The caller repeats the request instead.
      if (error instanceof UnknownOutcome) error.retry = undefined;
      throw error;
    }
  }
}

export function statusOf<Result>(key: string, document: JsonObject): RunStatus<Result> {
  const part = (isOwn: boolean) =>
    Object.fromEntries(Object.entries(document).filter(([name]) => OWN_FIELDS.has(name) === isOwn));
  return { untaken: {}, ...part(true), key, fields: part(false) } as RunStatus<Result>;
}

export function readJournal<Entry>(
  transport: Transport,
  entity: [workflow: string, key: string],
  after: string | undefined,
): Promise<JournalPage<Entry>> {
  return transport.call({
    method: "GET",
    path: withQuery(pathOf(...entity, "run", "journal"), { after }),
    entity,
    decode: ({ body }) => shaped<JournalPage<Entry>>(body, { cursor: "string", entries: "array" }),
  });
}
