// A change stream that resumes at another node.
import type { Readable } from "node:stream";
import { setTimeout as sleep } from "node:timers/promises";

import { fromProblem, Unavailable } from "./errors.js";
import { describe, EVENT_STREAM, MAX_ANSWER_BYTES } from "./http.js";
import { parse, shaped } from "./json.js";
import type { WatchOptions } from "./options.js";
import { checkNames, pathOf, withQuery } from "./requests.js";
import type { Change, VersionChange } from "./results.js";
import type { Gateway } from "./routing.js";
import type { Transport } from "./transport.js";

type ServerEvent = Partial<Record<string, string>>;

/** A watch that skips a version only before a change with `afterGap`. */
export interface VersionWatch<D> extends AsyncIterable<VersionChange<D>> {
  /** Ends the iteration, also while it waits. */
  close(): void;
}

/** Each key's changes, in order and at least once. It reconnects until you leave the loop or close it. */
export class Watch<D> implements AsyncIterable<Change<D>> {
  readonly #transport: Transport;
  readonly #options: WatchOptions;
  readonly #path: string;
  #cursor: string | null;
  #hasPosition: boolean;
  #stream?: { gateway: Gateway; stream: Readable; events: AsyncGenerator<ServerEvent, never> };
  #batch: Change<D>[] = [];
  #ready: Change<D>[] = [];
  #isClosed = false;

  /** @internal */
  constructor(transport: Transport, service: string, options: WatchOptions, document?: "both") {
    const names = ["key", "prefix", "begin", "cursor", "onStall", "idleTimeoutMs"] as const;
    checkNames(options, document ? names : [...names, "latest"]);
    const { key, prefix, begin, cursor, latest } = options;
    this.#transport = transport;
    this.#options = options;
    this.#path = withQuery(pathOf(service), { key, prefix, begin, document: latest ? "latest" : document });
    this.#cursor = cursor ? checkCursor(cursor) : null;
    this.#hasPosition = Boolean(cursor) || begin === "start";
  }

  /** @internal */
  async open(): Promise<this> {
    const { timeoutMs } = this.#transport.settings;
    const deadline = performance.now() + timeoutMs;
    while (!(this.#stream && this.#hasPosition)) {
      try {
        await this.#advance(timeoutMs / 2);
      } catch (error) {
        if (!(error instanceof Unavailable) || performance.now() >= deadline) throw error;
        await pause();
      }
    }
    return this;
  }

  async *[Symbol.asyncIterator](): AsyncGenerator<Change<D>, void> {
    try {
      while (!this.#isClosed) {
        const change = this.#ready.shift();
        if (change) yield change;
        else await this.#advance(this.#options.idleTimeoutMs ?? 25_000).catch((error: unknown) => this.#recover(error));
      }
    } finally {
      this.close();
    }
  }

  /** Ends the iteration, also while it waits. */
  close(): void {
    this.#isClosed = true;
    this.#disconnect();
  }

  #disconnect(): void {
    this.#stream?.stream.destroy();
    this.#stream = undefined;
    this.#batch = [];
  }

  async #recover(error: unknown): Promise<void> {
    if (this.#isClosed) return;
    if (!(error instanceof Unavailable)) throw error;
    this.#options.onStall?.(error);
    await pause();
  }

  async #advance(idleTimeoutMs: number): Promise<void> {
    if (!this.#stream) return this.#connect();
    const { gateway, stream, events } = this.#stream;
    const timer = setTimeout(() => stream.destroy(new Error("timed out")), idleTimeoutMs);
    try {
      this.#take((await events.next()).value);
    } catch (cause) {
      this.#disconnect();
      if (!this.#isClosed) this.#transport.router.failed(gateway);
      throw describe(gateway, cause);
    } finally {
      clearTimeout(timer);
    }
  }

  async #connect(): Promise<void> {
    this.#stream = await this.#transport.call({
      method: "GET",
      path: this.#path,
      headers: { accept: EVENT_STREAM, ...(this.#cursor && { "last-event-id": this.#cursor }) },
      decode: ({ gateway, stream }) => {
        if (!stream) throw new TypeError("the answer is not an event stream");
        return { gateway, stream, events: readEvents(stream) };
      },
    });
  }

  #take({ event, id, data = "" }: ServerEvent): void {
    if (event === "stalled") throw fromProblem({ ...shaped<object>(parse(data)), status: 503 });
    if (event === "error") throw fromProblem(parse(data));
    // An id without an event means that the stream has begun on every shard.
    this.#hasPosition ||= event === undefined && id !== undefined;
    if (!this.#hasPosition) return;
    if (event === "change") {
      this.#batch.push({
        ...shaped<Change<D>>(parse(data), { key: "string", version: "number" }),
        cursor: this.#cursor,
      });
    }
    if (id === undefined) return;
    // Changes wait for their id, because the next node resends a batch that broke off.
    this.#cursor = checkCursor(id);
    const last = this.#batch.at(-1);
    if (last) last.cursor = id;
    this.#ready = this.#batch.splice(0);
  }
}

async function* readEvents(stream: Readable): AsyncGenerator<ServerEvent, never> {
  let rest = "";
  for await (const chunk of stream.setEncoding("utf8") as AsyncIterable<string>) {
    const blocks = (rest + chunk).split("\n\n");
    rest = blocks.pop() ?? "";
    for (const block of blocks) yield Object.fromEntries(block.split("\n").filter(Boolean).map(parseLine));
    if (rest.length > MAX_ANSWER_BYTES) break;
  }
  throw new Error("the stream broke off");
}

function parseLine(line: string): [string, string] {
  const [, name, value = ""] = /^(event|data|id|retry|): ?(.*)$/s.exec(line) ?? [];
  if (name === undefined) throw new TypeError("malformed event");
  return [name, value];
}

function checkCursor(cursor: string): string {
  if (!/^[!-~]+$/.test(cursor)) throw new RangeError(`"${cursor.slice(0, 100)}" is not the cursor of a change`);
  return cursor;
}

function pause(): Promise<void> {
  return sleep(50 + 200 * Math.random());
}
