// Multi-get and batch, whose items succeed or fail separately.
import type { Commit } from "./commit.js";
import {
  fromProblem,
  IsxError,
  NO_ENTITY,
  precedesTheLog,
  settlesAllAttempts,
  Unavailable,
  UnknownOutcome,
  unknownOutcome,
} from "./errors.js";
import type { Answer } from "./http.js";
import { type JsonObject, shaped } from "./json.js";
import type { ReadOptions, RequestOptions } from "./options.js";
import {
  checkEntity,
  checkNames,
  decodeWritten,
  MAX_BODY_BYTES,
  MAX_ITEMS,
  REQUEST_OPTIONS,
  writeRequest,
} from "./requests.js";
import type { Entity, Written } from "./results.js";
import type { Request, Transport } from "./transport.js";

type Outcome = Written | IsxError;

export async function getMany<D>(
  transport: Transport,
  names: readonly string[],
  options: ReadOptions,
): Promise<(Entity<D> | null)[]> {
  checkNames(options, ["fields"]);
  const found = new Map<string, Entity<D> | null>();
  const fetch = (keys: string[]): Promise<void> => {
    const body = JSON.stringify({ keys, ...options });
    if (Buffer.byteLength(body) > MAX_BODY_BYTES && keys.length > 1) return fetch(keys.slice(0, keys.length / 2));
    const decode = (answer: Answer): void => {
      const items = itemsOf(answer, keys.length);
      const hasProgress = items.some((item) => item.status === 200);
      for (const [index, item] of items.entries()) {
        if (item.status === 200) found.set(keys[index]!, checkEntity(item));
        else if (item.code === NO_ENTITY) found.set(keys[index]!, null);
        // The next request fetches what did not fit into this answer, or into its time.
        else if (!hasProgress) throw fromProblem(item);
      }
    };
    return transport.call({
      method: "POST",
      path: "/v1/_get",
      headers: { "content-type": "application/json" },
      body,
      decode,
    });
  };
  for (let start = 0; start < names.length;) {
    const missing = names.slice(start, start + MAX_ITEMS).filter((name) => !found.has(name));
    if (missing.length > 0) await fetch(missing);
    else start += MAX_ITEMS;
  }
  return names.map((name) => found.get(name) ?? null);
}

/** Resends the whole request, because an item's request id depends on its position. Keeps each final outcome. */
export class Batch {
  readonly #transport: Transport;
  readonly #request: Request<void>;
  readonly #outcomes: (Outcome | undefined)[];

  constructor(transport: Transport, commits: Iterable<readonly [string, Commit]>, options: RequestOptions) {
    checkNames(options, REQUEST_OPTIONS);
    const items = Array.from(commits, ([entity, commit]) => ({ entity, commit: commit.body }));
    this.#transport = transport;
    this.#request = writeRequest("POST", "/v1/_batch", { items }, options, (answer, key) => this.#decode(answer, key));
    this.#outcomes = items.map(() => undefined);
  }

  async run(): Promise<Outcome[]> {
    let failure: unknown;
    try {
      if (!this.#outcomes.every(isFinal)) await this.#transport.call(this.#request);
    } catch (error) {
      if (!(error instanceof UnknownOutcome) && !this.#outcomes.some(Boolean)) throw error;
      failure = error instanceof UnknownOutcome ? error.cause : error;
    }
    return this.#outcomes.map((outcome, index) => outcome ?? this.#unknown(index, failure));
  }

  #decode(answer: Answer, key: string): void {
    let transient: Unavailable | undefined;
    for (const [index, body] of itemsOf(answer, this.#outcomes.length).entries()) {
      if (isFinal(this.#outcomes[index])) continue;
      const outcome: Outcome =
        body.status === 200 ? decodeWritten({ ...answer, body }, key) : this.#failure(index, body);
      this.#outcomes[index] = outcome;
      if (outcome instanceof UnknownOutcome && outcome.cause instanceof Unavailable) transient = outcome.cause;
    }
    this.#request.mayBeApplied = this.#request.isWrite;
    if (transient) throw new Unavailable(transient.message, { ...transient.problem, outcome: "unknown" });
  }

  #failure(index: number, problem: JsonObject): IsxError {
    const error = fromProblem(problem);
    const isRefused = settlesAllAttempts(error) || (precedesTheLog(error) && !this.#request.mayBeApplied);
    return !this.#request.isWrite || (isRefused && !(error instanceof Unavailable))
      ? error
      : this.#unknown(index, error);
  }

  #unknown(index: number, cause: unknown): UnknownOutcome {
    return unknownOutcome(cause, this.#request.headers?.["idempotency-key"], async () => {
      const outcome = (await this.run())[index];
      if (outcome instanceof IsxError) throw outcome;
      return outcome;
    });
  }
}

function isFinal(outcome: Outcome | undefined): boolean {
  return outcome !== undefined && !(outcome instanceof UnknownOutcome);
}

function itemsOf({ body }: Answer, count: number): JsonObject[] {
  const { items } = shaped<{ items: JsonObject[] }>(body, { items: "array" });
  if (items.length !== count) throw new TypeError(`the answer has ${items.length} items instead of ${count}`);
  return items;
}
