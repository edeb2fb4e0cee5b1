// Handles of queued calls: they wait for the reply, say why there is none, and cancel.
import { setTimeout as sleep } from "node:timers/promises";

import { IsxError, Refused, Unavailable, unknownOutcome } from "./errors.js";
import { checkNames, pathOf } from "./requests.js";
import type { CallResult } from "./results.js";
import type { Service } from "./service.js";
import type { Transport } from "./transport.js";

/** A parked call is noticed after one request, which waits this long. */
export const POLL_SECONDS = 1;

/** The members that a queued call has if the cluster says why. */
interface Progress {
  cause?: string;
  parked?: boolean;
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
  readonly #service: Pick<Service, "name" | "callResult">;

  /** @internal */
  constructor(transport: Transport, service: Pick<Service, "name" | "callResult">, key: string, request: string) {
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
        path: pathOf(this.#service.name, this.key, "calls", this.request),
        entity: [this.#service.name, this.key],
        isWrite: true,
        decode: ({ body }) => body?.state === "cancelled",
      });
    } catch (error) {
      if (error instanceof Refused) return false;
      throw error;
    }
  }

  toString(): string {
    return `call ${this.request} of ${this.#service.name}/${this.key}`;
  }

  /** @internal */
  async finish(known: (CallResult<Reply> & Progress) | null, deadline: number): Promise<Reply> {
    while (!known || (known.state === "queued" && !known.parked && performance.now() < deadline)) {
      const waitSeconds = Math.ceil(Math.min(POLL_SECONDS, Math.max(0, deadline - performance.now()) / 1000));
      try {
        known = await this.#service.callResult<Reply>(this.key, this.request, { waitSeconds });
      } catch (error) {
        if (!(error instanceof Unavailable)) throw error;
        // This error would claim that the call has changed nothing.
        known = { request: this.request, state: "queued", cause: `its outcome cannot be read: ${error.message}` };
        await sleep(50);
      }
      if (!known) throw unknownOutcome(new IsxError(`${String(this)} is unknown, or its reply has expired`));
    }
    if (known.state === "replied") return known.reply;
    throw new CallPending(this, known);
  }
}

export function deadlineOf(waitSeconds = 20): number {
  if (typeof waitSeconds !== "number" || !(waitSeconds >= 0)) {
    throw new RangeError(`waitSeconds must be a number of seconds, not ${waitSeconds}`);
  }
  return performance.now() + 1000 * waitSeconds;
}
