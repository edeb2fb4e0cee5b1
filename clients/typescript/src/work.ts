// A worker's requests to /v1/_work.
import { InvalidRequest } from "./errors.js";
import { type JsonObject, shaped, stringify } from "./json.js";
import { MAX_BODY_BYTES, MAX_ITEMS } from "./requests.js";
import type { HandlerMessage } from "./results.js";
import type { Transport } from "./transport.js";

// Both are short, because a pull can be given tasks after its worker has died.
const TIMES = { waitSeconds: 2, leaseSeconds: 5 };
// More than one, so that an unavailable shard does not hold up all results.
const REQUESTS_IN_FLIGHT = 4;
const WORK = { method: "POST", path: "/v1/_work", headers: { "content-type": "application/json" } };

export interface Task {
  entity: string;
  version: number;
  state: JsonObject | null;
  leaseSeconds: number;
  timeoutSeconds: number;
  messages: [HandlerMessage, ...HandlerMessage[]];
  defaults?: JsonObject;
  alone?: boolean;
  earlyResults?: boolean;
}

/** Aligned pulls that find nothing end together, so that one pull can replace them. */
export function pull(
  transport: Transport,
  handlers: string[],
  maxTasks: number,
  maxMessages: number,
  isAligned: boolean,
): Promise<Task[]> {
  const period = 1000 * TIMES.waitSeconds;
  const waitSeconds = isAligned ? Math.max(100, period - (Date.now() % period)) / 1000 : TIMES.waitSeconds;
  const members = {
    entity: "string",
    state: "object null",
    leaseSeconds: "number",
    timeoutSeconds: "number",
    messages: "array",
  };
  return transport.call({
    ...WORK,
    headers: { ...WORK.headers, prefer: "isolation" },
    body: stringify({ handlers, maxTasks, maxMessages, ...TIMES, waitSeconds }),
    waitMs: 1000 * TIMES.waitSeconds,
    decode: ({ body }) =>
      shaped<{ tasks: unknown[] }>(body, { tasks: "array" }).tasks.map((task) => shaped<Task>(task, members)),
  });
}

export function decodeReceipts<T>(body?: JsonObject): T[] {
  return shaped<{ receipts: T[] }>(body, { receipts: "array" }).receipts;
}

/** False in `extended` proves nothing, because the leader may not have answered. */
export function decodeLostLeases(body?: JsonObject): boolean[] {
  const { extended, lost } = shaped<{ extended: boolean[]; lost?: boolean[] }>(body, { extended: "array" });
  return extended.map((_, at) => lost?.[at] === true);
}

interface Item<T> {
  json: string;
  resolve: (answer: T) => void;
  reject: (error: unknown) => void;
}

/** Sends the items of many tasks in one list of a request, and returns each item's answer. */
export class Batcher<T> {
  readonly #queue: Item<T>[] = [];
  #senders = 0;

  constructor(
    private readonly transport: Transport,
    private readonly member: string,
    private readonly decode: (body?: JsonObject) => T[],
  ) {}

  send(json: string): Promise<T> {
    return new Promise((resolve, reject) => {
      this.#queue.push({ json, resolve, reject });
      if (this.#senders === REQUESTS_IN_FLIGHT) return;
      this.#senders++;
      setImmediate(() => void this.#drain());
    });
  }

  async #drain(): Promise<void> {
    while (this.#queue.length > 0) {
      let bytes = 0;
      const end = this.#queue.findIndex(
        ({ json }, at) => (bytes += Buffer.byteLength(json)) >= MAX_BODY_BYTES || at === MAX_ITEMS,
      );
      await this.#exchange(this.#queue.splice(0, end < 0 ? Infinity : Math.max(1, end)));
    }
    this.#senders--;
  }

  async #exchange(group: Item<T>[]): Promise<void> {
    try {
      const answers = await this.transport.call({
        ...WORK,
        body: `{"${this.member}":[${group.map(({ json }) => json).join()}]}`,
        decode: ({ body }) => {
          const answers = this.decode(body);
          if (answers.length !== group.length)
            throw new TypeError(`${answers.length} answers for ${group.length} items`);
          return answers;
        },
      });
      answers.forEach((answer, at) => group[at]?.resolve(answer));
    } catch (error) {
      // One bad item must not fail the others.
      if (error instanceof InvalidRequest && group.length > 1) for (const item of group) await this.#exchange([item]);
      else for (const item of group) item.reject(error);
    }
  }
}
