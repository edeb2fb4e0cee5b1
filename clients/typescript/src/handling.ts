// What a handler gets, and how its changes become a commit. It does no I/O.
import { Effects, type Message } from "./commit.js";
import { type JsonObject, parse, stringify } from "./json.js";
import type { HandlerMessage } from "./results.js";

export type HandlerFunction<D = JsonObject, Data = JsonObject, Reply = unknown> = (
  entity: HandlerEntity<D>,
  message: HandlerMessage<Data>,
) => Reply | Promise<Reply>;

/** Throw it in a handler to consume the message without a change. The sender or caller gets the text. */
export class Refuse extends Error {
  override name = "Refuse";
}

/**
 * Change or replace `state`. That and everything requested here is committed when the handler returns.
 *
 * If the entity does not exist, `state` starts with the schema's defaults, and any change or request creates it.
 */
export class HandlerEntity<D = JsonObject> extends Effects {
  readonly service: string;
  readonly key: string;
  readonly exists: boolean;
  state: D;
  readonly #given: D;
  #isDeleted = false;
  #lastState: [unknown, string] | undefined;

  constructor(name: string, state: D | null = null) {
    super();
    const slash = name.indexOf("/");
    this.service = name.slice(0, slash);
    this.key = name.slice(slash + 1);
    this.exists = state !== null;
    this.state = this.#given = state ?? ({} as D);
  }

  get deleted(): boolean {
    return this.#isDeleted;
  }

  /** Sends a message exactly once. `action` is a handler, a call, put, merge or delete. */
  send(service: string, key: string, action: string, data?: object): this;
  send(message: Message): this;
  send(service: string | Message, key?: string, action?: string, data?: object): this {
    if (typeof service !== "string") return this.addItem("send", service);
    if (!key || typeof action !== "string")
      throw new TypeError("send takes a service, a key, an action and optionally data");
    return this.addItem("send", { to: `${service}/${key}`, action, data });
  }

  /** Deletes the entity and cancels its timers. */
  delete(): void {
    [this.#isDeleted, this.#lastState] = [true, this.#stateMark()];
  }

  /** @internal */
  checkDelete(): void {
    const now = this.#lastState && this.#stateMark();
    if (now?.some((part, at) => part !== this.#lastState?.[at])) {
      throw new Error("the handler changes the state after delete(), so that change would be lost");
    }
    this.#lastState = undefined;
  }

  #stateMark(): [unknown, string] {
    try {
      return [this.state, stringify(this.state)];
    } catch {
      return [undefined, ""];
    }
  }

  /** The data may be a part of `state`, which the handler can still change. */
  protected override addItem(name: string, item: unknown): this {
    return super.addItem(name, copy(item));
  }

  /** @internal The arguments are parsed JSON, which the handler cannot reach. */
  commit(before: JsonObject | null, after: unknown, defaults: JsonObject = {}): JsonObject {
    this.checkDelete();
    if (this.#isDeleted) return before ? { ...this.body, delete: true } : this.body;
    if (!isObject(after)) throw new TypeError("state must be an object");
    if (!before) {
      const isCreated = stringify(after) !== stringify(defaults) || !isEmpty(this.body) || this.state !== this.#given;
      return isCreated ? { ...this.body, put: after } : {};
    }
    // A put would remove the time to live, and a merge patch cannot store null.
    const changes = Object.entries(mergePatch(before, after));
    const isInexact = ([name]: [string, unknown]) => Object.hasOwn(after, name) && hasNull(after[name]);
    const patch = Object.fromEntries(changes.filter((change) => !isInexact(change)));
    const ops = changes
      .filter(isInexact)
      .map(([name]) => ({ op: "set", path: `[${stringify(name)}]`, value: after[name] }));
    return { ...this.body, ...(!isEmpty(patch) && { patch }), ...(ops.length > 0 && { ops }) };
  }
}

export function copy<T>(value: T): T {
  return parse(stringify(value)) as T;
}

export function isEmpty(value: object): boolean {
  return Object.keys(value).length === 0;
}

function mergePatch(before: JsonObject, after: JsonObject): JsonObject {
  const removed = Object.keys(before).filter((name) => !Object.hasOwn(after, name));
  const patch = new Map<string, unknown>(removed.map((name) => [name, null]));
  for (const [name, value] of Object.entries(after)) {
    const old = Object.hasOwn(before, name) ? before[name] : undefined;
    if (isObject(old) && isObject(value)) {
      const inner = mergePatch(old, value);
      if (!isEmpty(inner)) patch.set(name, inner);
    } else if (old === undefined || stringify(old) !== stringify(value)) patch.set(name, value);
  }
  return Object.fromEntries(patch);
}

function hasNull(value: unknown): boolean {
  return value === null || (isObject(value) && Object.values(value).some(hasNull));
}

/** False for a list and for a `Decimal`. */
export function isObject(value: unknown): value is JsonObject {
  return typeof value === "object" && value !== null && Object.getPrototypeOf(value) === Object.prototype;
}
