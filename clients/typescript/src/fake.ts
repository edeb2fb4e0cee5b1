// An entity and a message for unit tests of handlers.
import { randomUUID } from "node:crypto";

import type { Message, TimerOptions } from "./commit.js";
import { HandlerEntity } from "./handling.js";
import type { Integer, JsonObject } from "./json.js";
import type { HandlerMessage } from "./results.js";

/**
 * Pass it to a handler with a `fakeMessage`, and then inspect it. It has no schema, and undoes nothing.
 *
 * `new FakeEntity("account/a", { balance: 5 })` exists, and `new FakeEntity("account/a")` does not.
 */
export class FakeEntity<D = JsonObject> extends HandlerEntity<D> {
  get sent(): Message[] {
    return this.#list("send");
  }

  get reserved(): { holder: string; resource: string; amount: Integer; ttlSeconds?: number }[] {
    return this.#list("reserve");
  }

  get confirmed(): number[] {
    return this.#numbers("confirm");
  }

  get cancelled(): number[] {
    return this.#numbers("cancel");
  }

  get refunded(): number[] {
    return this.#numbers("refund");
  }

  /** The timers that were set, by name. */
  get timers(): Record<string, TimerOptions> {
    return Object.fromEntries(
      this.#list<TimerOptions & { name: string }>("timers").map((timer) => [timer.name, timer]),
    );
  }

  get cancelledTimers(): string[] {
    return this.#list("cancelTimers");
  }

  #numbers(decision: string): number[] {
    return this.#list<{ reservation: number }>(decision).map((item) => item.reservation);
  }

  #list<T>(name: string): T[] {
    return (this.body[name] ?? []) as T[];
  }
}

export function fakeMessage<Data>(data: Data, members: Partial<HandlerMessage<Data>> = {}): HandlerMessage<Data> {
  const origin = { from: null, timer: null, traceparent: null };
  return { id: randomUUID(), handler: "", data, attempt: 1, queuedAt: new Date().toISOString(), ...origin, ...members };
}
