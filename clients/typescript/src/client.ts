import { Batch, getMany } from "./bulk.js";
import type { Commit } from "./commit.js";
import type { IsxError, UnknownOutcome } from "./errors.js";
import { type JsonObject, shaped } from "./json.js";
import type { ClientOptions, ReadOptions, RequestOptions } from "./options.js";
import type { Cluster, Entity, Written } from "./results.js";
import { Service } from "./service.js";
import { Settings } from "./settings.js";
import { Transport } from "./transport.js";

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
