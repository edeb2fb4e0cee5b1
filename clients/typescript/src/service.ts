import { setTimeout as sleep } from "node:timers/promises";

import { getMany } from "./bulk.js";
import { CallHandle, type CallState, deadlineOf, decodeCall, POLL_SECONDS } from "./calls.js";
import { Commit, type HandlerCall } from "./commit.js";
import {
  AccessDenied,
  Conflict,
  fromProblem,
  NO_ENTITY,
  NotApplied,
  NotFound,
  settlesAllAttempts,
  Unavailable,
  UnknownOutcome,
  unknownOutcome,
} from "./errors.js";
import type { Answer } from "./http.js";
import * as jobs from "./jobs.js";
import { type JsonObject, parse, shaped, stringify } from "./json.js";
import type {
  CallOptions,
  DeleteOptions,
  JobOptions,
  PatchOptions,
  PostOptions,
  PutOptions,
  Query,
  ReadOptions,
  RequestOptions,
  Selection,
  SubmitOptions,
  TimelineQuery,
  VersionWatchOptions,
  WatchOptions,
} from "./options.js";
import {
  checkEntity,
  checkNames,
  decodeEntity,
  decodeTimeline,
  decodeWritten,
  MAX_ITEMS,
  pathOf,
  queryParameters,
  replyWait,
  REQUEST_OPTIONS,
  withQuery,
  writeRequest,
} from "./requests.js";
import type {
  Child,
  Details,
  Entity,
  History,
  Inbox,
  Job,
  LedgerItem,
  Messages,
  Page,
  Reservations,
  TimelineEntry,
  TimelinePage,
  Timer,
  Written,
} from "./results.js";
import type { Request, Transport } from "./transport.js";
import { type VersionWatch, Watch } from "./watch.js";

type CallArguments = [key: string | HandlerCall, handler?: string | CallOptions, data?: object, options?: CallOptions];

/** The entities of one service. Any call may throw `NotApplied`, and a write also `UnknownOutcome`. */
export class Service<D = JsonObject, Input = D, Patch = JsonObject> {
  readonly name: string;
  readonly #transport: Transport;

  /** @internal */
  constructor(transport: Transport, name: string) {
    this.#transport = transport;
    this.name = name;
  }

  /** Reads an entity, or null if it does not exist. */
  async get(key: string, options: ReadOptions = {}): Promise<Entity<D> | null> {
    checkNames(options, ["fields"]);
    return this.#read([key], (answer) => decodeEntity<D>(answer, key), queryParameters(options)).catch(nullIfMissing);
  }

  /** Reads any number of entities, in the given order. It is not a snapshot. */
  async getMany(keys: readonly string[], options: ReadOptions = {}): Promise<(Entity<D> | null)[]> {
    const names = keys.map((key) => `${this.name}/${key}`);
    return getMany(this.#transport, names, options);
  }

  /** Counts the matching entities. It needs no index, and reads every entity that has the prefix. */
  async count(selection: Selection = {}): Promise<number> {
    return jobs.count(this.#transport, this.name, selection);
  }

  /** Starts a job that applies a commit to each matching entity once. */
  async commitWhere(commit: Commit, options: JobOptions): Promise<Job> {
    return jobs.commitWhere(this.#transport, this.name, commit, options);
  }

  /** Reads one page of a query, with at most `limit` entities (default 100). */
  async page(query: Query = {}): Promise<Page<D>> {
    const decode = ({ body }: Answer): Page<D> => {
      const page = shaped<{ items: unknown[]; continue: string | null }>(body, {
        items: "array",
        continue: "string null",
      });
      return { items: page.items.map(checkEntity<Entity<D>>), cursor: page.continue };
    };
    return this.#read([], decode, queryParameters(query));
  }

  /** Iterates over all results of a query, or over the first `limit`. */
  async *list(query: Query = {}): AsyncGenerator<Entity<D>, void> {
    let { cursor, limit: left = Infinity } = query;
    while (left !== 0) {
      const page = await this.page({ ...query, cursor, limit: Math.min(left, MAX_ITEMS) });
      yield* page.items;
      if (page.cursor === null) return;
      cursor = page.cursor;
      left -= page.items.length;
    }
  }

  /** Follows the changes that are committed after this promise resolves, or those after `cursor`. */
  async watch(options: WatchOptions = {}): Promise<Watch<D>> {
    return new Watch<D>(this.#transport, this.name, options).open();
  }

  /** Like `watch`, but reports every retained version with its document and the one that it replaced. */
  async watchVersions(options: VersionWatchOptions = {}): Promise<VersionWatch<D>> {
    return new Watch<D>(this.#transport, this.name, options, "both").open();
  }

  /** Creates an entity under a new key. */
  post(document: Input, options: PostOptions = {}): Promise<Written<D>> {
    return this.#write("POST", [], document, options, ["ttlSeconds"]);
  }

  /** Creates or replaces an entity, including its time to live. */
  put(key: string, document: Input, options: PutOptions = {}): Promise<Written<D>> {
    return this.#write("PUT", [key], document, options, ["ttlSeconds", "ifVersion", "ifAbsent"]);
  }

  /** Merges fields into the document. Null removes a field. */
  patch(key: string, patch: Patch, options: PatchOptions = {}): Promise<Written<D>> {
    return this.#write("PATCH", [key], patch, options, ["ttlSeconds", "ifVersion"]);
  }

  delete(key: string, options: DeleteOptions = {}): Promise<Written<D>> {
    return this.#write("DELETE", [key], undefined, options, ["ifVersion"]);
  }

  /** Checks conditions, changes the entity and sends messages, in one atomic write. */
  commit(key: string, commit: Commit, options: RequestOptions = {}): Promise<Written<D>> {
    return this.#write("POST", [key, "commit"], commit.body, options, []);
  }

  async #queue(key: string, handler: string, data: object, options: CallOptions): Promise<CallState> {
    checkNames(options, ["idempotencyKey", "waitSeconds", "deadlineSeconds", "traceparent"]);
    const { waitSeconds, deadlineSeconds } = options;
    if (deadlineSeconds !== undefined && !(Number.isFinite(deadlineSeconds) && deadlineSeconds > 0)) {
      throw new RangeError(`deadlineSeconds must be a number above 0, not ${deadlineSeconds}`);
    }
    const { headers, waitMs } = replyWait(waitSeconds ?? 20);
    const path = withQuery(pathOf(this.name, key, "call", handler), { deadlineSeconds });
    const request = writeRequest("POST", path, data, options, decodeCall);
    try {
      return await this.#call([key], { ...request, headers: { ...request.headers, ...headers }, waitMs });
    } catch (error) {
      // `resolve` returns the result of a write. The caller repeats a call with its idempotency key instead.
      if (error instanceof UnknownOutcome) error.retry = undefined;
      throw error;
    }
  }

  /** Calls a handler and returns its reply. Throws `Refused`, or `CallPending` if there is no reply in time. */
  invoke<Reply>(message: HandlerCall<Reply>, options?: CallOptions): Promise<Reply>;
  invoke<Reply = unknown>(key: string, handler: string, data?: object, options?: CallOptions): Promise<Reply>;
  async invoke(...parts: CallArguments): Promise<unknown> {
    const [key, handler, data, options] = this.#callParts(parts);
    const deadline = deadlineOf(options.waitSeconds);
    const waitSeconds = Math.ceil(Math.min(options.waitSeconds ?? POLL_SECONDS, POLL_SECONDS));
    const known = await this.#queue(key, handler, data, { ...options, waitSeconds });
    return this.callHandle(key, known.request).finish(known, deadline);
  }

  /** Queues a call, and returns without waiting for its handler. */
  submit<Reply>(message: HandlerCall<Reply>, options?: SubmitOptions): Promise<CallHandle<Reply>>;
  submit<Reply = unknown>(
    key: string,
    handler: string,
    data?: object,
    options?: SubmitOptions,
  ): Promise<CallHandle<Reply>>;
  async submit(...parts: CallArguments): Promise<CallHandle> {
    const [key, handler, data, options] = this.#callParts(parts);
    checkNames(options, ["idempotencyKey", "deadlineSeconds", "traceparent"]);
    return this.callHandle(key, (await this.#queue(key, handler, data, { ...options, waitSeconds: 0 })).request);
  }

  /** The handle of an earlier call, by its request id or its idempotency key. */
  callHandle<Reply = unknown>(key: string, request: string): CallHandle<Reply> {
    return new CallHandle(this.#transport, this.name, key, request);
  }

  timers(key: string): Promise<Timer[]> {
    return this.#read([key, "timers"], ({ body }) => shaped<{ timers: Timer[] }>(body, { timers: "array" }).timers);
  }

  inbox(key: string): Promise<Inbox> {
    return this.#collect([key, "inbox"], "messages");
  }

  /** Reads, changes and writes a document. `change` edits it or returns a new one, and reruns after a conflict. */
  update(
    key: string,
    change: (document: D) => D | void | Promise<D | void>,
    options?: { initial?: D },
  ): Promise<Written<D>>;
  update(
    key: string,
    change: (document: D) => D | void | Promise<D | void>,
    options: { initial?: D; traceparent?: string | null },
  ): Promise<Written<D>>;
  async update(
    key: string,
    change: (document: D) => D | void | Promise<D | void>,
    options: { initial?: D; traceparent?: string | null } = {},
  ): Promise<Written<D>> {
    checkNames(options, ["initial", "traceparent"]);
    const deadline = performance.now() + this.#transport.settings.timeoutMs;
    for (let pause = 10; ; pause = Math.min(2 * pause, 250)) {
      const entity = await this.get(key);
      if (!entity && !options.initial) {
        throw fromProblem({ code: NO_ENTITY, status: 404, detail: `${this.name}/${key} does not exist` });
      }
      const document = entity?.document ?? (parse(stringify(options.initial)) as D);
      const before = encodeFields(document);
      const after = ((await change(document)) ?? document) as JsonObject;
      const commit = entity ? difference(before, after).ifVersion(entity.version) : new Commit().put(after).ifAbsent();
      try {
        return await this.commit(key, commit.returning(), { traceparent: options.traceparent });
      } catch (error) {
        if (!(error instanceof Conflict || error instanceof NotFound) || performance.now() >= deadline) throw error;
        await sleep(pause * Math.random());
      }
    }
  }

  /** Returns an earlier write's answer, or throws its refusal. Null means no record: it may still arrive. */
  async outcome(key: string, idempotencyKey: string): Promise<Written<D> | null> {
    try {
      return await this.#read([key, "requests", idempotencyKey], (answer) => decodeWritten<D>(answer, idempotencyKey));
    } catch (error) {
      if (!(error instanceof NotApplied)) throw error;
      if (settlesAllAttempts(error) && ![AccessDenied, Unavailable].some((kind) => error instanceof kind)) throw error;
      if (error.code === NO_ENTITY) return null;
      throw unknownOutcome(error, idempotencyKey);
    }
  }

  /** Reads an entity with its aggregates and pools. */
  details(key: string): Promise<Details<D> | null> {
    return this.#read([key, "details"], ({ body }) => checkEntity<Details<D>>(body)).catch(nullIfMissing);
  }

  async *children(key: string, relation: string): AsyncGenerator<Child, void> {
    for await (const { items, ...shared } of this.#follow([key, "children", relation], "items")) {
      yield* (items as Child[]).map((item) => ({ ...shared, ...item }));
    }
  }

  /** Reads the reservations that this entity has requested. */
  reservations(key: string): Promise<Reservations> {
    return this.#collect([key, "reservations"], "items");
  }

  /** Iterates over the open reservations of this entity's pools. */
  async *ledger(key: string): AsyncGenerator<LedgerItem, void> {
    for await (const { items } of this.#follow([key, "ledger"], "items")) yield* items as LedgerItem[];
  }

  messages(key: string): Promise<Messages> {
    return this.#collect([key, "messages"], "partners");
  }

  history(key: string): Promise<History> {
    return this.#collect([key, "history"], "versions");
  }

  /**
   * Reads an entity as it was at an instant, or some time ago, such as `"2h"`.
   *
   * Null means that it did not exist then. A time outside the history throws `NotRetained`.
   */
  async getAt(key: string, time: Date | string): Promise<Entity<D> | null> {
    const text = time instanceof Date ? time.toISOString() : time;
    if (typeof text !== "string") throw new TypeError(`time must be a Date or a string such as "2h", not ${text}`);
    return this.#read([key, "at", text], ({ body }) => checkEntity<Entity<D>>(body)).catch(nullIfMissing);
  }

  /** Reads one version, or null if it is a delete. A version outside the history throws `NotRetained`. */
  async getVersion(key: string, version: number): Promise<Entity<D> | null> {
    if (!Number.isSafeInteger(version) || version < 0) {
      throw new RangeError(`version must be a whole number, not ${version}`);
    }
    const segments = [key, "versions", String(version)];
    return this.#read(segments, ({ body }) => checkEntity<Entity<D>>(body)).catch(nullIfMissing);
  }

  /** Reads one page of a timeline, with at most `limit` entries (default 100). */
  async timelinePage(key: string, query: TimelineQuery = {}): Promise<TimelinePage<D>> {
    checkNames(query, ["documents", "diff", "limit", "cursor"]);
    const { cursor, ...parameters } = query;
    return this.#read([key, "timeline"], decodeTimeline<D>, { ...parameters, continue: cursor });
  }

  /** Iterates over an entity's retained events, newest first, or over the first `limit`. */
  async *timeline(key: string, query: TimelineQuery = {}): AsyncGenerator<TimelineEntry<D>, void> {
    let { cursor, limit: left = Infinity } = query;
    while (left !== 0) {
      const limit = left === Infinity ? undefined : Math.min(left, MAX_ITEMS);
      const page = await this.timelinePage(key, { ...query, cursor, limit });
      yield* page.items;
      if (page.cursor === null) return;
      cursor = page.cursor;
      left -= page.items.length;
    }
  }

  /** Erases an entity's earlier versions and events, and returns their number. After an error, call it again. */
  async eraseHistory(key: string): Promise<number> {
    try {
      return await this.#call([key], {
        method: "DELETE",
        path: pathOf(this.name, key, "history"),
        decode: ({ body }) => shaped<{ erased: number }>(body, { erased: "number" }).erased,
        isWrite: true,
        hasSeparateAttempts: true,
      });
    } catch (error) {
      // `resolve` returns the result of a write. The caller erases again instead.
      if (error instanceof UnknownOutcome) error.retry = undefined;
      throw error;
    }
  }

  #callParts([key, handler, data = {}, options = {}]: CallArguments): [string, string, object, CallOptions] {
    if (typeof key === "string") return [key, handler as string, data, options];
    const [service, ...rest] = String(key.to).split("/");
    if (service !== this.name) throw new TypeError(`${service}.${key.action} is not a handler of ${this.name}`);
    return this.#callParts([rest.join("/"), key.action, key.data, handler as CallOptions]);
  }

  async *#follow(segments: string[], member: string): AsyncGenerator<JsonObject, void> {
    const decode = ({ body }: Answer): JsonObject => shaped(body, { [member]: "array" });
    let cursor: unknown;
    do {
      const { continue: next, ...page } = await this.#read(segments, decode, { continue: cursor });
      yield page;
      cursor = next;
    } while (cursor);
  }

  async #collect<T>(segments: string[], member: string): Promise<T> {
    const pages: JsonObject[] = [];
    for await (const page of this.#follow(segments, member)) pages.push(page);
    return { ...pages[0], [member]: pages.flatMap((page) => page[member]) } as T;
  }

  async #read<T>(segments: string[], decode: (answer: Answer) => T, parameters: JsonObject = {}): Promise<T> {
    return this.#call(segments, { method: "GET", path: withQuery(pathOf(this.name, ...segments), parameters), decode });
  }

  async #write(
    method: string,
    segments: string[],
    body: unknown,
    options: PutOptions,
    allowed: (keyof PutOptions)[],
  ): Promise<Written<D>> {
    checkNames(options, [...REQUEST_OPTIONS, ...allowed]);
    return this.#call(segments, writeRequest(method, pathOf(this.name, ...segments), body, options, decodeWritten<D>));
  }

  #call<T>([key]: string[], request: Request<T>): Promise<T> {
    return this.#transport.call({ ...request, entity: key === undefined ? undefined : [this.name, key] });
  }
}

function encodeFields(document: unknown): Map<string, string> {
  if (Object.prototype.toString.call(document) !== "[object Object]") {
    throw new TypeError("the function must return a document or nothing");
  }
  const fields = Object.entries(document as object).filter(([, value]) => value !== undefined);
  return new Map(fields.map(([name, value]) => [name, stringify({ [name]: value })]));
}

/** A put would remove the time to live, and a merge patch cannot store null. */
function difference(before: Map<string, string>, document: JsonObject): Commit {
  const after = encodeFields(document);
  const removed = [...before.keys()].filter((name) => !after.has(name));
  const commit = new Commit().patch(Object.fromEntries(removed.map((name) => [name, null])));
  for (const [name, text] of after) if (text !== before.get(name)) commit.set(`[${stringify(name)}]`, document[name]);
  return commit;
}

function nullIfMissing(error: unknown): null {
  if (error instanceof NotFound && error.code === NO_ENTITY) return null;
  throw error;
}
