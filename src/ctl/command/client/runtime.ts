// A client for an isx cluster, written by `isxctl client generate`. Generate it again when a schema changes. Needs Node.js 18.
import { randomUUID } from "node:crypto";
import { readFileSync } from "node:fs";
import type { IncomingHttpHeaders, IncomingMessage } from "node:http";
import { Agent, request as send } from "node:https";
import { json } from "node:stream/consumers";
import { setTimeout as sleep } from "node:timers/promises";
import type { TLSSocket } from "node:tls";

const ATTEMPT_SECONDS = 3;
// isx remembers a request for ten minutes. A later repeat could take effect twice.
const REPEAT_MS = 540_000;
// A node gives these before it passes a request on.
const AT_THE_DOOR = [400, 401, 403, 413, 415];
const WORTH_A_RETRY = [429, 502, 503, 504];
const CERTIFICATE_ALERT = /ALERT_.*(CERTIFICATE|UNKNOWN_CA|DECRYPT_ERROR|ACCESS_DENIED)/;

export interface Entity<D> { key: string; version: number; document: D }
/** `repeated`: an earlier attempt had taken effect, and this is its answer. */
export interface Written { key: string; version: number; repeated: boolean }
/** Paths of PEM files, and the time for all attempts of a call. */
export interface Options { ca: string; certificate: string; key: string; timeoutMs?: number }
export interface Condition { ifVersion?: number; ifAbsent?: boolean }
/** The entity expires after this time. */
export interface Lifetime { ttlSeconds?: number }

interface Problem { detail: string; code?: string; version?: number; outcome?: string; requestId?: string; status?: number; badCertificate?: boolean }
interface Call { method: string; path: string; headers?: Record<string, string>; body?: string; expires?: number; mayBeApplied?: boolean }
interface Answer { status: number; headers: IncomingHttpHeaders; body: any }

/** The request has changed nothing, and never will. `code` is for `isxctl explain`, and absent if no node answered. */
export class NotApplied extends Error {
  readonly code?: string;
  readonly version?: number;
  constructor(problem: Problem) {
    super(problem.detail);
    this.name = "NotApplied";
    this.code = problem.code;
    this.version = problem.version;
  }
}

/** The write may have taken effect. `resolve()` repeats it under the same id, for nine minutes from its first attempt. */
export class UnknownOutcome extends Error {
  readonly resolve: () => Promise<Written>;
  readonly code?: string;
  constructor(detail: string, resolve: () => Promise<Written>, code?: string) {
    super(`the write may have taken effect: ${detail}`);
    this.name = "UnknownOutcome";
    this.resolve = resolve;
    this.code = code;
  }
}

/** Connections to the gateways at `addresses` (`https://HOST:PORT`). */
export class Transport {
  readonly #addresses: URL[];
  readonly #agent: Agent;
  readonly #timeoutMs: number;
  #turn = 0;

  constructor(addresses: string[], { ca, certificate, key, timeoutMs = 10_000 }: Options) {
    this.#addresses = addresses.map((address) => new URL(address));
    if (addresses.length === 0 || this.#addresses.some((url) => url.protocol !== "https:")) {
      throw new TypeError("addresses is a list such as ['https://10.0.0.1:8401']");
    }
    const tls = { ca: readFileSync(ca), cert: readFileSync(certificate), key: readFileSync(key), servername: "isx.internal" };
    this.#agent = new Agent({ ...tls, keepAlive: true, maxSockets: 64 });
    this.#timeoutMs = timeoutMs;
  }

  /** Closes the connections. A later call opens new ones. */
  close(): void {
    this.#agent.destroy();
  }

  async #attempt(call: Call, turn: number, timeoutMs: number): Promise<Answer> {
    const { method, path } = call;
    // The node must give up first, so that its reason arrives.
    const headers = { ...call.headers, "isx-timeout-ms": String(Math.max(1, Math.floor(0.8 * timeoutMs))) };
    const options = { method, path, headers, agent: this.#agent, signal: AbortSignal.timeout(Math.ceil(timeoutMs)) };
    const response = await new Promise<IncomingMessage>((resolve, reject) => {
      const request = send(this.#addresses[turn % this.#addresses.length]!, options, resolve);
      request.on("error", (error: NodeJS.ErrnoException) => {
        const badCertificate = Boolean((request.socket as TLSSocket | null)?.authorizationError) || CERTIFICATE_ALERT.test(error.code ?? "");
        reject(Object.assign(error, { badCertificate }));
      });
      request.end(call.body);
    });
    return { status: response.statusCode!, headers: response.headers, body: await json(response) };
  }

  /** @internal */
  async _call(call: Call): Promise<Answer> {
    const deadline = performance.now() + this.#timeoutMs;
    const left = () => Math.max(0, Math.min(deadline - performance.now(), (call.expires ?? Infinity) - Date.now()));
    let problem: Problem = { detail: "its time is up" };
    let best = problem;
    let unreachable = 0;
    for (let turn = this.#turn; left() > 0; this.#turn = ++turn) {
      const wasOpen = call.mayBeApplied;
      let pause = 20 + 180 * Math.random();
      call.mayBeApplied = call.method !== "GET";
      try {
        const answer = await this.#attempt(call, turn, Math.min(left(), 1000 * ATTEMPT_SECONDS));
        if (answer.status < 300) return answer;
        problem = answer.body?.outcome ? answer.body : { detail: `status ${answer.status}, not from isx` };
        if (problem.outcome === "not-applied" && problem.requestId) call.mayBeApplied = false;
        else if (problem.outcome && AT_THE_DOOR.includes(answer.status)) call.mayBeApplied = wasOpen;
        if (!WORTH_A_RETRY.includes(answer.status)) {
          best = problem;
          break;
        }
        pause += 1000 * (Number(answer.headers["retry-after"]) || 0);
      } catch (error) {
        const { syscall, badCertificate } = error as { syscall?: string; badCertificate?: boolean };
        const isUnsent = badCertificate || syscall === "connect" || syscall === "getaddrinfo";
        if (isUnsent) call.mayBeApplied = wasOpen;
        if (badCertificate) pause = 0;
        unreachable = isUnsent ? unreachable + 1 : 0;
        problem = { detail: `${badCertificate ? "TLS failed" : "no answer"}: ${error}`, badCertificate };
      }
      if (rank(problem) >= rank(best)) best = problem;
      if (best.badCertificate && unreachable >= this.#addresses.length) break;
      if (pause >= left()) break;
      await sleep(pause);
    }
    if (call.mayBeApplied) throw new UnknownOutcome(best.detail, async () => (await this._call(call)).body, best.code);
    throw new NotApplied(best);
  }
}

/** The entities of one service. Each call may throw `NotApplied`, and a write `UnknownOutcome`. */
export class Service<D, P> {
  readonly #transport: Transport;
  readonly #path: string;

  constructor(transport: Transport, name: string) {
    this.#transport = transport;
    this.#path = `/v1/${name}`;
  }

  /** The entity, or null if there is none. */
  async get(key: string): Promise<Entity<D> | null> {
    try {
      const { headers, body } = await this.#transport._call({ method: "GET", path: this.#at(key) });
      return { key, version: Number(headers.etag!.slice(1, -1)), document: body };
    } catch (error) {
      if (error instanceof NotApplied && error.code === "ISX-1203") return null;
      throw error;
    }
  }

  /** All entities whose keys begin with `prefix`, in order. */
  async *list(prefix = "", { page = 100 } = {}): AsyncGenerator<Entity<D>> {
    const first = `${this.#path}?prefix=${encodeURIComponent(prefix)}&limit=${page}`;
    for (let path = first; ; ) {
      const { body } = await this.#transport._call({ method: "GET", path });
      yield* body.items;
      if (body.continue === null) return;
      path = `${first}&continue=${encodeURIComponent(body.continue)}`;
    }
  }

  /** Creates an entity under a new key. */
  post(document: D, lifetime?: Lifetime): Promise<Written> {
    return this.#write("POST", withTtl(this.#path, lifetime), document);
  }

  /** Replaces or creates an entity. Without `ttlSeconds`, it removes a time to live. */
  put(key: string, document: D, options?: Condition & Lifetime): Promise<Written> {
    return this.#write("PUT", withTtl(this.#at(key), options), document, options);
  }

  /** Changes some fields. Null removes a field. */
  patch(key: string, patch: P, condition?: { ifVersion?: number }): Promise<Written> {
    return this.#write("PATCH", this.#at(key), patch, condition);
  }

  /** Deletes an entity. */
  delete(key: string, condition?: { ifVersion?: number }): Promise<Written> {
    return this.#write("DELETE", this.#at(key), undefined, condition);
  }

  #at(key: string): string {
    return `${this.#path}/${encodeURIComponent(key)}`;
  }

  async #write(method: string, path: string, document: unknown, { ifVersion, ifAbsent }: Condition = {}): Promise<Written> {
    const kind = method === "PATCH" ? "application/merge-patch+json" : "application/json";
    const headers: Record<string, string> = { "idempotency-key": randomUUID(), "content-type": kind };
    if (ifVersion !== undefined) headers["if-match"] = `"${ifVersion}"`;
    if (ifAbsent) headers["if-none-match"] = "*";
    const call = { method, path, headers, body: JSON.stringify(document, onlyFinite), expires: Date.now() + REPEAT_MS };
    return (await this.#transport._call(call)).body;
  }
}

function withTtl(path: string, { ttlSeconds }: Lifetime = {}): string {
  return ttlSeconds === undefined ? path : `${path}?ttlSeconds=${encodeURIComponent(ttlSeconds)}`;
}

/** Orders problems by how much they explain. */
function rank({ code, status, badCertificate }: Problem): number {
  if (code) return status === 504 ? 2 : 3;
  return badCertificate ? 1 : 0;
}

/** JSON would make null of NaN, and in a patch that removes the field. */
function onlyFinite(name: string, value: unknown): unknown {
  if (typeof value === "number" && !Number.isFinite(value)) throw new RangeError(`${name} is ${value}, which JSON can't hold`);
  return value;
}
