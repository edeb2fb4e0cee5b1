// Handles of queued calls: they wait for the reply, say why there is none, and cancel.
import { setTimeout as sleep } from "node:timers/promises";

import { IsxError, NO_SERVICE, NotFound, Refused, Unavailable, unknownOutcome } from "./errors.js";
import type { Answer } from "./http.js";
import { shaped } from "./json.js";
import { checkNames, pathOf, replyWait } from "./requests.js";
import type { Transport } from "./transport.js";

/** A parked call is noticed after one request, which waits this long. */
export const POLL_SECONDS = 1;

/** The members that a queued call has if the cluster says why. */
interface Progress {
  cause?: string;
  parked?: boolean;
}

/** The cluster's answer about a call. */
export interface CallState extends Progress {
  request: string;
  state: "replied" | "queued";
  reply?: unknown;
}

export function decodeCall({ body }: Answer): CallState {
  return shaped<CallState>(body, { request: "string", state: "string" });
}

/** The call has no reply yet, and may still be handled. */
export class CallPending<Reply = unknown> extends IsxError {
  /** Why, with the handler's last error. */
  override readonly cause: string | undefined;
  /** It needs an operator. */
  readonly parked: boolean;

  /** @internal */
  constructor(
    /** Waits again, or cancels the call. */
    readonly handle: CallHandle<Reply>,
    { cause, parked = false }: Progress,
  ) {
    super(`${String(handle)} has no reply yet${cause ? `: ${cause}` : ""}`);
    this.cause = cause;
    this.parked = parked;
  }
}

/** A call that was queued. `service.callHandle(key, request)` makes another handle of it, in any process. */
export class CallHandle<Reply = unknown> {
  readonly key: string;
  readonly request: string;
  readonly #transport: Transport;
  readonly #service: string;

  /** @internal */
  constructor(transport: Transport, service: string, key: string, request: string) {
    this.#transport = transport;
    this.#service = service;
    this.key = key;
    this.request = request;
  }

  /** Returns the reply. Throws `Refused`, or `CallPending` after `waitSeconds` (20) or once the call is parked. */
  async result(options: { waitSeconds?: number } = {}): Promise<Reply> {
    checkNames(options, ["waitSeconds"]);
    return this.finish(null, deadlineOf(options.waitSeconds));
  }

  /** Makes sure that no result of the call is committed. False means that it already has another outcome. */
  async cancel(): Promise<boolean> {
    try {
      return await this.#transport.call({
        method: "DELETE",
        path: pathOf(this.#service, this.key, "calls", this.request),
        entity: [this.#service, this.key],
        isWrite: true,
        decode: ({ body }) => body?.state === "cancelled",
      });
    } catch (error) {
      if (error instanceof Refused) return false;
      throw error;
    }
  }

  toString(): string {
    return `call ${this.request} of ${this.#service}/${this.key}`;
  }

  /** @internal */
  async finish(known: CallState | null, deadline: number): Promise<Reply> {
    while (!known || (known.state === "queued" && !known.parked && performance.now() < deadline)) {
      const waitSeconds = Math.ceil(Math.min(POLL_SECONDS, Math.max(0, deadline - performance.now()) / 1000));
      try {
        known = await this.#read(waitSeconds);
      } catch (error) {
        if (!(error instanceof Unavailable)) throw error;
        // This error would claim that the call has changed nothing.
        known = { request: this.request, state: "queued", cause: `its outcome cannot be read: ${error.message}` };
        await sleep(50);
      }
    }
    if (known.state === "replied") return known.reply as Reply;
    throw new CallPending(this, known);
  }

  async #read(waitSeconds: number): Promise<CallState> {
    const [path, entity] = [
      pathOf(this.#service, this.key, "calls", this.request),
      [this.#service, this.key] as [string, string],
    ];
    try {
      return await this.#transport.call({ method: "GET", path, entity, decode: decodeCall, ...replyWait(waitSeconds) });
    } catch (error) {
      if (!(error instanceof NotFound) || error.code === NO_SERVICE) throw error;
      throw unknownOutcome(new IsxError(`${String(this)} is unknown, or its reply has expired`));
    }
  }
}

export function deadlineOf(waitSeconds = 20): number {
  if (typeof waitSeconds !== "number" || !(waitSeconds >= 0)) {
    throw new RangeError(`waitSeconds must be a number of seconds, not ${waitSeconds}`);
  }
  return performance.now() + 1000 * waitSeconds;
}
