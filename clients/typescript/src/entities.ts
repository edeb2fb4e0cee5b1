// Entities whose documents and messages have the application's own types.
import type { HandlerCall } from "./commit.js";
import { changed, declaredPart, Origins } from "./documents.js";
import { copy, type HandlerEntity, type HandlerFunction, isObject, Refuse } from "./handling.js";
import { type Json, type JsonObject, stringify } from "./json.js";
import { checkCount } from "./requests.js";
import {
  checkNoTransform,
  type FieldType,
  fieldsOf,
  merged,
  Misfit,
  type Schema,
  typeOf,
  validated,
} from "./schemas.js";

/** Any other member is a setting of `[handler.NAME]`, spelt as in TOML. */
export interface HandlerSettings<Input = JsonObject, Data = Input, Reply = unknown> extends JsonObject {
  params?: Schema<Input, Data>;
  reply?: Schema<Reply, unknown>;
  create?: boolean;
  /** The number of entities for which one worker runs it at once. The default is the worker's. */
  concurrency?: number;
}

/** Call it with a key and data to make a message for `invoke`, `call` or `send`. */
export interface DeclaredHandler<D, Input, Data, Reply> {
  (key: string, ...data: Record<never, never> extends Input ? [data?: Input] : [data: Input]): HandlerCall<Json<Reply>>;
  readonly service: string;
  readonly action: string;
  /** The declared function, for unit tests. */
  readonly function: HandlerFunction<D, Data, Reply>;
}

/** A service that `App.entity` has declared. */
export class EntityType<D = JsonObject> {
  readonly name: string;
  /** @internal */
  readonly functions = new Map<string, HandlerFunction>();
  /** @internal */
  readonly concurrency = new Map<string, number | undefined>();
  readonly #schema: Schema<unknown, D>;
  readonly #type: FieldType;
  readonly #settings: JsonObject;
  readonly #handlers = new Map<string, JsonObject>();

  /** @internal */
  constructor(name: string, schema: Schema<unknown, D>, settings: JsonObject) {
    this.name = name;
    this.#schema = schema;
    this.#type = { type: "object", fields: fieldsOf(schema, name) };
    this.#settings = settings;
    checkNoTransform(schema, name);
  }

  /** Converts a document that a client has read. */
  parse(document: unknown): Promise<D> {
    return this.#parse(document, `the document does not fit the type of ${this.name}`);
  }

  /** Declares a handler. `params` gives its data a type, and `reply` makes the cluster check its reply. */
  handler<Input = JsonObject, Data = Input, Declared = unknown, Reply extends Declared = Declared>(
    name: string,
    settings: HandlerSettings<Input, Data, Declared>,
    handle: HandlerFunction<D, Data, Reply>,
  ): DeclaredHandler<D, Input, Data, Reply> {
    const place = `${this.name}.${name}`;
    if (!isObject(settings) || typeof handle !== "function") {
      throw new TypeError("handler takes a name, settings and a function");
    }
    if (this.#handlers.has(name)) throw new TypeError(`${place} already has a function`);
    const { params, reply, concurrency, ...table } = settings as HandlerSettings<Input, Data, Declared>;
    if (concurrency !== undefined) checkCount("concurrency", concurrency, 1000);
    this.concurrency.set(name, concurrency);
    // The cluster makes the data of a handler for its own events, and that has no declaration.
    if (!Object.keys(table).some((setting) => setting.startsWith("on_"))) {
      const data = params && typeOf(params, place);
      if (data && !["object", "map", "json"].includes(data.type)) {
        throw new TypeError(`the params of ${place} must be an object, because a message's data is one`);
      }
      table.params = data?.fields;
      table.reply = reply && typeOf(reply, place).fields;
    }
    this.#handlers.set(name, table);
    this.functions.set(name, async (entity, message) => {
      if (params)
        message.data = (await validated(params, message.data, "the data is invalid").catch(refuse)) as JsonObject;
      return this.#withState(entity, (typed) => handle(typed, message as Parameters<typeof handle>[1]));
    });
    const call = (key: string, data?: unknown): HandlerCall<Json<Reply>> => {
      if (typeof key !== "string" || !key) throw new TypeError(`${place} takes an entity's key and the data`);
      const message = { to: `${this.name}/${key}`, action: name, data: data as object };
      return Object.defineProperty(message, "then", { value: rejectAwait });
    };
    return Object.assign(call, { service: this.name, action: name, function: handle });
  }

  /** @internal */
  schema(): JsonObject {
    const handler = this.#handlers.size > 0 ? Object.fromEntries(this.#handlers) : undefined;
    return merged({ service: this.name, fields: this.#type.fields, handler }, this.#settings);
  }

  #parse(document: unknown, failure: string): Promise<D> {
    return validated(this.#schema, declaredPart(document, this.#type), failure);
  }

  /** A stored state that does not fit is an error only when it is read, because a new entity may lack required fields. */
  async #withState(entity: HandlerEntity, handle: (typed: HandlerEntity<D>) => unknown): Promise<unknown> {
    const stored = entity.state;
    const failure = entity.exists
      ? `${this.name}/${entity.key} does not fit its type`
      : `assign the state of the new entity ${this.name}/${entity.key} before you read it`;
    let misfit: unknown;
    const given = await this.#parse(copy(stored), failure).catch((error: unknown) => void (misfit = error));
    const before = given && copy(given);
    const origins = new Origins();
    origins.record(given, stored, before);
    let state: D | undefined = given;
    const get = (): D | undefined => {
      if (state === undefined && misfit) throw misfit;
      return state;
    };
    Object.defineProperty(entity, "state", { get, set: (assigned: D) => (state = assigned) });
    const reply = await handle(entity as HandlerEntity<D>);
    entity.checkDelete();
    let value: unknown;
    if (state !== given || (given && stringify(given) !== stringify(before))) {
      value = copy(state ?? null);
      if (entity.exists)
        value = origins.follow(state, changed(stored, before ?? declaredPart(stored, this.#type), value), value);
      if (!entity.deleted) {
        const what = `the new state of ${this.name}/${entity.key}`;
        checkSame(copy(state), copy(await this.#parse(value, `${what} does not fit its type`)), what);
      }
    } else {
      // Items that look equal to this schema may have changed places.
      value = origins.follow(given, stored, before);
    }
    Object.defineProperty(entity, "state", { value, writable: true });
    return reply;
  }
}

/** A schema that converts values would convert the stored state again for each message. It may add defaults. */
function checkSame(stored: unknown, parsed: unknown, what: string, path = ""): void {
  const isList = Array.isArray(stored) && Array.isArray(parsed) && stored.length === parsed.length;
  if (isList || (isObject(stored) && isObject(parsed))) {
    for (const [name, member] of Object.entries(parsed)) {
      if (Object.hasOwn(stored, name)) checkSame((stored as JsonObject)[name], member, what, `${path}.${name}`);
    }
  } else if (stringify(stored) !== stringify(parsed)) {
    const [one, other] = [stored, parsed].map((value) => stringify(value).slice(0, 40));
    throw new Misfit(`${what} would not arrive as it is: ${path.slice(1)} is ${one}, and would become ${other}`);
  }
}

function rejectAwait(this: HandlerCall<unknown>): never {
  throw new TypeError(`awaiting the message ${this.action} does not send it: pass it to flow.call or client.invoke`);
}

function refuse(error: unknown): never {
  throw error instanceof Misfit ? new Refuse(error.message) : error;
}
