// Retries a request across gateways, and tracks whether a write may have taken effect.
import { setTimeout as sleep } from "node:timers/promises";

import {
  CertificateError,
  ConfigurationError,
  fromProblem,
  IsxError,
  precedesTheLog,
  settlesAllAttempts,
  Unavailable,
  unknownOutcome,
} from "./errors.js";
import { type Answer, type Attempt, Connections, describe, type Outgoing } from "./http.js";
import { shaped } from "./json.js";
import type { Cluster } from "./results.js";
import { type Gateway, Router } from "./routing.js";
import type { Settings } from "./settings.js";
import { Slots } from "./slots.js";

const ATTEMPT_MS = 2500;
const CLUSTER: Request<Cluster> = {
  method: "GET",
  path: "/v1/_cluster",
  decode: ({ body }) => shaped(body, { nodes: "array", services: "object" }),
};

export interface Request<T> extends Outgoing {
  /** Runs within the attempt, so a malformed answer leads to the next gateway. */
  decode: (answer: Answer) => T;
  entity?: [service: string, key: string];
  waitMs?: number;
  isWrite?: boolean;
  needsCurrentNode?: boolean;
  mayBeApplied?: boolean;
  /** The cluster does not link its attempts, so a refusal of one proves nothing about an earlier one. */
  hasSeparateAttempts?: boolean;
  /** The wall-clock time after which it must not be sent. */
  expires?: number;
}

export class Transport {
  readonly router: Router;
  readonly #connections: Connections;
  readonly #slots = new Slots();
  readonly #current = new WeakSet<Gateway>();
  #refreshedAt = -Infinity;
  #isRefreshing = false;
  #isClosed = false;

  constructor(readonly settings: Settings) {
    this.router = new Router(settings.addresses);
    this.#connections = new Connections(settings);
  }

  close(): void {
    this.#isClosed = true;
    this.#connections.close();
  }

  async call<T>(request: Request<T>): Promise<T> {
    this.#refreshIfDue();
    const timeoutMs = this.settings.timeoutMs + (request.waitMs ?? 0);
    const deadline = performance.now() + timeoutMs;
    try {
      return await this.#slots.run(timeoutMs, () => this.#retry(request, deadline));
    } catch (error) {
      const key = request.headers?.["idempotency-key"];
      if (request.mayBeApplied) throw unknownOutcome(error, key, () => this.call(request));
      if (error instanceof IsxError) error.idempotencyKey = key;
      throw error;
    }
  }

  async cluster(isBackground = false): Promise<Cluster> {
    const decode = (answer: Answer): Cluster => {
      const cluster = CLUSTER.decode(answer);
      if (this.settings.discover) this.router.learn(cluster);
      return cluster;
    };
    this.#refreshedAt = performance.now();
    const cluster = await this.#retry(
      { ...CLUSTER, decode, isBackground },
      performance.now() + this.settings.timeoutMs,
    );
    const probes = this.router.dueForProbe().map((gateway) =>
      this.#attempt({ ...CLUSTER, isBackground }, this.#begin(gateway, 1000), 200).then(
        () => (gateway.isHealthy = true),
        () => this.router.failed(gateway),
      ),
    );
    await Promise.all(probes);
    return cluster;
  }

  async #retry<T>(request: Request<T>, deadline: number): Promise<T> {
    let best: IsxError | undefined;
    let patience = Math.min(ATTEMPT_MS, this.settings.timeoutMs / 4);
    let pause = 50;
    let round: Attempt[] = [];
    for (;;) {
      const left = Math.min(deadline - performance.now(), (request.expires ?? Infinity) - Date.now());
      // Timers may fire a millisecond early.
      if (left <= 2) throw best ?? new Unavailable("the time for this request has run out");
      const tried = round.map((attempt) => attempt.gateway);
      const gateway = this.router.choose(request.entity, tried);
      if (!gateway) {
        const hasConnected = round.some((attempt) => attempt.isSent);
        if (best?.status === 401 || (best instanceof CertificateError && !hasConnected)) throw best;
        const delay =
          Math.max(...round.map((attempt) => attempt.retryAfterMs ?? 0)) + (pause * (1 + Math.random())) / 2;
        // A busy leader would answer a late attempt after the deadline, and leave its outcome unknown.
        const isLate = best?.status === 429 && left - delay < Math.min(2000, this.settings.timeoutMs / 4);
        await sleep(isLate ? left : Math.min(left, delay), undefined, { ref: !request.isBackground });
        [round, patience, pause] = [[], Math.min(2 * patience, 60_000), Math.min(2 * pause, 1000)];
        continue;
      }
      const attempt = this.#begin(gateway, Math.min(left, patience + (request.waitMs ?? 0)));
      round.push(attempt);
      try {
        const result = await this.#attempt(request, attempt, Math.min(left, patience) / 5);
        this.router.answered(gateway);
        return result;
      } catch (cause) {
        const error = describe(gateway, cause);
        if (settlesAllAttempts(error)) request.mayBeApplied &&= request.hasSeparateAttempts;
        else if (attempt.isSent && request.isWrite && !precedesTheLog(error)) request.mayBeApplied = true;
        if (isFaultOfNode(error)) {
          this.router.failed(gateway);
          this.#current.delete(gateway);
        } else if (!attempt.retryAfterMs) {
          this.router.answered(gateway);
          throw error;
        }
        if (!best || rank(error) >= rank(best)) best = error;
      }
    }
  }

  #begin(gateway: Gateway, limitMs: number): Attempt {
    if (this.#isClosed) throw new ConfigurationError("the client is closed");
    return { gateway, authorization: this.settings.authorization(), deadline: performance.now() + limitMs };
  }

  /** The node gives up `marginMs` before the client, so that its reason arrives. */
  async #attempt<T>(request: Request<T>, attempt: Attempt, marginMs: number): Promise<T> {
    if (request.needsCurrentNode && !this.#current.has(attempt.gateway)) await this.#requireCurrent({ ...attempt });
    const limit = Math.min(60_000, Math.max(1, Math.floor(attempt.deadline - performance.now() - marginMs)));
    const answer = await this.#connections.exchange(attempt, request, ["isx-timeout-ms", String(limit)]);
    this.router.isStale ||= "isx-leader" in answer.headers;
    if (answer.status < 300) return request.decode(answer);
    attempt.retryAfterMs = 1000 * Math.max(0, Number(answer.headers["retry-after"]) || 0);
    throw fromProblem(answer.body);
  }

  /** Nodes without the cluster route ignore a write's parameters: they would commit a dry run. */
  async #requireCurrent(attempt: Attempt): Promise<void> {
    const { status, body } = await this.#connections.exchange(attempt, CLUSTER);
    if (status === 400 || status === 404) {
      throw new Unavailable(`${attempt.gateway.url} is too old for dryRun and ttlSeconds; upgrade it`);
    }
    if (status !== 200) throw fromProblem({ ...body, requestId: undefined });
    this.#current.add(attempt.gateway);
  }

  #refreshIfDue(): void {
    const isDue = performance.now() - this.#refreshedAt > (this.router.isStale ? 1000 : 30_000);
    if (!this.settings.discover || !isDue || this.#isRefreshing) return;
    this.#isRefreshing = true;
    this.router.isStale = false;
    // Calls work without the map, and report their own failures.
    void Promise.allSettled([this.cluster(true)]).then(() => (this.#isRefreshing = false));
  }
}

function isFaultOfNode(error: IsxError): boolean {
  // A node that is cut off may not have a new token yet.
  return error.status === 401 || error instanceof Unavailable || error instanceof CertificateError;
}

/** Orders errors by how much they explain. */
function rank(error: IsxError): number {
  if (!error.code) return error instanceof CertificateError ? 1 : 0;
  if (error.status === 401) return 2;
  return error.status === 504 ? 3 : 4;
}
