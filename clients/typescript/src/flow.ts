// The operations that a workflow's function awaits.
import { createHash } from "node:crypto";

import { Arguments } from "./arguments.js";
import { retryOf } from "./attempts.js";
import { type Branch, Context, Restart, Wait } from "./branches.js";

import type { HandlerCall, Message } from "./commit.js";
import { milliseconds } from "./durations.js";
import { type Entry, type Execution, type Operation, roundTrip, type Step } from "./execution.js";
import { Group, Mapping, shielded } from "./groups.js";
import { isEmpty } from "./handling.js";
import { checkText, type Integer, type Json, type JsonObject } from "./json.js";
import type { Duration, StepOptions } from "./options.js";
import { CallFailed, StepFailed, TimedOut } from "./outcomes.js";
import { never } from "./promises.js";
import { type Contender, enter } from "./races.js";
import { checkCount, checkNames } from "./requests.js";
import type { Reservation } from "./results.js";
import { parsed, type Schema } from "./schemas.js";
import { type Declarations, type InputAnd, nameOf, type Workflow } from "./workflow.js";

const BRANCHES_MAX = 1000;
/** An operation that continues when it loses a `Promise.race`. */
const BYSTANDER: Contender = { isWait: false, abandon: () => false, reclaim: () => {}, hasSucceeded: () => false };

type Body = () => unknown;
type ResultOf<F> = F extends () => infer Result ? Awaited<Result> : never;
type Winner<Bodies extends readonly Body[]> = {
  [At in keyof Bodies]: { index: At extends `${infer N extends number}` ? N : number; value: ResultOf<Bodies[At]> };
}[number];
type MessageParts = [service: string | Message, key?: string, action?: string, data?: object];
type Limit = Pick<Operation, "duration" | "members">;

export interface FlowCallOptions {
  /** The call fails, and has no effect, unless it is handled within this time. */
  deadline?: Duration | Date;
}

/** The first argument of a workflow. A replay runs the function again, so it must await only these operations. */
export class Flow {
  readonly key: string;
  /** Tells this run from others of the same key. */
  readonly id: string;
  /** @internal */
  readonly compensations: { id: string; undo: Body; context: Context }[] = [];
  /** @internal */
  declared: Declarations = {};
  readonly #execution: Execution;

  /** @internal */
  constructor(execution: Execution, key: string) {
    this.#execution = execution;
    this.key = key;
    this.id = execution.run;
  }

  /** The cluster's time when the last operation ended. A replay gets the same. */
  now(): Date {
    return new Date(this.#execution.clock);
  }

  /** Sets declared fields of the run's document, by which queries find it. Null removes a field. */
  publish(fields: JsonObject): void {
    if (!this.#execution.scheduler.branch()) return;
    const { fields: known = [] } = this.declared;
    for (const [name, value] of Object.entries(fields)) {
      if (!known.includes(name))
        this.#park(new RangeError(`the workflow has no field ${name}: its fields are ${JSON.stringify(known)}`));
      this.#execution.published[name] = this.#recordable(value, `the field ${name}`);
    }
  }

  /** False in a run that passed a place with this name before the code had it, and true in all other runs. */
  patched(name: string): boolean {
    checkName(name, "a patch");
    return this.#execution.scheduler.branch() !== undefined && this.#execution.patched(name);
  }

  /** Calls a function until it succeeds, and records its result as JSON. Each attempt gets a copy of the arguments. */
  step<Parts extends unknown[], T>(run: (...parts: Parts) => T, ...parts: Parts): Promise<Json<Awaited<T>>>;
  step<Parts extends unknown[], T>(
    options: StepOptions,
    run: (...parts: Parts) => T,
    ...parts: Parts
  ): Promise<Json<Awaited<T>>>;
  step(...given: unknown[]): Promise<unknown> {
    const [options, run, ...parts] = (typeof given[0] === "function" ? [{}, ...given] : given) as [
      StepOptions,
      ...unknown[],
    ];
    if (typeof run !== "function") {
      throw new TypeError("flow.step takes optional settings, a function and its arguments, not the result of a call");
    }
    const [retry, name] = [retryOf(options), options.name ?? run.name];
    if (typeof name !== "string" || !name) throw new TypeError("this function has no name: pass { name } before it");
    checkText(name, "the name of a step");
    return this.#operation(`step ${name}`, async (branch) => {
      const count = (branch.steps.get(name) ?? 0) + 1;
      branch.steps.set(name, count);
      const key = createHash("sha256").update(`${this.id}/${branch.path}/${name}/${count}`).digest("hex").slice(0, 32);
      retry.park ||= branch.isCompensation;
      const copied = new Arguments(parts);
      const attempts = { run: () => run(...copied.copy()), context: new Context(), retry, failures: 0 };
      const step: Step = { id: branch.nextId(), kind: "step", name, key, arguments: copied, ...attempts };
      const outcome = await this.#wait(branch, step, () => {
        step.isCancelled = true;
        if (!this.#execution.runnable.has(step.id)) this.#execution.resolve(step, { cancelled: true });
      });
      if (outcome?.error !== undefined) throw new StepFailed(name, outcome.error, outcome.causes);
      return outcome?.value ?? null;
    });
  }

  /** Waits for a duration, or until a time. No worker is needed meanwhile. */
  sleep(duration: Duration | Date): Promise<void> {
    const limit = this.#limit(duration, "a sleep");
    const promise = this.#operation("sleep", async (branch) => {
      await this.#waitUntil(branch, { id: branch.nextId(), kind: "sleep", ...limit });
    });
    enter(promise, { ...BYSTANDER, isWait: true });
    return promise;
  }

  /** Returns the value of the oldest signal of this name, or waits for one. The default `schema` is the declared one. */
  signal<T = unknown>(
    name: string,
    options: { schema?: Schema<unknown, T>; timeout?: Duration | Date } = {},
  ): Promise<T> {
    checkName(name, "a signal");
    const { signals } = this.declared;
    if (signals?.has(name) === false) {
      this.#park(
        new RangeError(`the workflow has no signal ${name}: its signals are ${JSON.stringify([...signals.keys()])}`),
      );
    }
    checkNames(options, ["schema", "timeout"]);
    const { schema = signals?.get(name), timeout } = options;
    const limit = timeout === undefined ? {} : this.#limit(timeout, "a timeout");
    const check = schema && ((value: unknown) => parsed(schema, value, `the signal ${name}`));
    const wait: Operation = { id: "", kind: "wait", name, parse: check, ...limit };
    const promise = this.#operation(`signal ${name}`, async (branch) => {
      wait.id = branch.nextId();
      wait.outcome = this.#execution.signals.take(wait);
      if (wait.outcome) this.#execution.record(wait);
      const outcome = wait.outcome ?? (await this.#waitUntil(branch, wait));
      if (!outcome)
        throw new TimedOut(`the signal ${name} did not arrive in time${wait.ignored ? `; it ${wait.ignored}` : ""}`);
      for (const deeds of branch.races)
        deeds.putBack.push(() => this.#execution.receiveSignal(name, outcome.json, true));
      return outcome.value as T;
    });
    enter(promise, this.#listener(wait, name));
    return promise;
  }

  /**
   * Sends a message exactly once, and returns its reply.
   *
   * Throws `CallFailed` if the entity refuses it, or has not handled it by the deadline. It then has had no effect.
   */
  call<Reply>(message: HandlerCall<Reply>, options?: FlowCallOptions): Promise<Reply>;
  call<Reply = unknown>(
    service: string,
    key: string,
    action: string,
    data?: object,
    options?: FlowCallOptions,
  ): Promise<Reply>;
  call(...parts: unknown[]): Promise<unknown> {
    const options = (parts[typeof parts[0] === "string" ? 4 : 1] ?? {}) as FlowCallOptions;
    checkNames(options, ["deadline"]);
    const call = this.#message("call", parts as MessageParts);
    const [execution, label] = [this.#execution, `call ${call.to} ${call.name}`];
    if (options.deadline !== undefined) {
      const { duration, members } = this.#limit(options.deadline, "a deadline");
      [call.duration, call.members] = [duration, { ...call.members, ...members }];
      if (execution.isLive && !execution.canWithdraw) {
        this.#park(new Error(`${label} has a deadline, which needs the cluster's upgrade to 0.4.0 to be finalized`));
      }
    }
    let isAbandoned = false;
    const promise = this.#operation(label, async (branch) => {
      call.id = branch.nextId();
      const answer = this.#wait(branch, call);
      if (call.wait) call.wait.withdraw = () => execution.withdraw(call, "it has lost a race");
      const outcome = await answer;
      if (outcome?.error !== undefined && call.withdrawal && branch.scheduler.hasCurrentRules()) {
        if (isAbandoned)
          throw new Error(`${label} has lost a Promise.race, and was withdrawn: put it into flow.shield to keep it`);
        branch.throwIfCancelled();
      }
      return answerOf(branch, call.to, outcome);
    });
    const abandon = (mayWithdraw: boolean): boolean => {
      isAbandoned = mayWithdraw && execution.isOpen(call) && execution.scheduler.hasCurrentRules();
      if (isAbandoned) execution.withdraw(call, "it has lost a race");
      return isAbandoned;
    };
    enter(promise, { ...BYSTANDER, abandon, hasSucceeded: () => call.outcome?.error === undefined });
    return promise;
  }

  /** Sends a message exactly once, without waiting for it. If it is refused, it is parked at the run. */
  send(message: Message): Promise<void>;
  send(service: string, key: string, action: string, data?: object): Promise<void>;
  send(...parts: MessageParts): Promise<void> {
    const message = this.#message("send", parts);
    return this.#operation(`send ${message.to} ${message.name}`, async (branch) =>
      this.#record(branch, { ...message, id: branch.nextId() }),
    );
  }

  /** Starts another run, and returns its result. Throws `CallFailed` if it fails. A cancellation is passed on. */
  child<Input = unknown, Result = unknown>(
    workflow: Workflow<Input, Result> | string,
    ...rest: InputAnd<NoInfer<Input>, { key?: string }>
  ): Promise<Result>;
  child(workflow: Workflow | string, input?: unknown, options: { key?: string } = {}): Promise<unknown> {
    checkNames(options, ["key"]);
    checkText(options.key ?? "", "the key of a child");
    const service = nameOf(workflow);
    const data = { input: this.#recordable(input, `the input of child ${service}`) };
    return this.#operation(`child ${service}`, async (branch) => {
      const id = branch.nextId();
      const start = this.key.slice(0, new TextEncoder().encodeInto(this.key, new Uint8Array(280)).read);
      const to = `${service}/${options.key || `${start}.${this.id.slice(0, 16)}.${id}`}`;
      const child = { id, kind: "child", to, members: { data }, arguments: new Arguments([data]) };
      const outcome = await this.#wait(branch, child, (reason) =>
        this.#execution.record({ id: `${id}.c`, kind: "send", name: "cancel", to, members: { data: { reason } } }),
      );
      if (outcome?.error !== undefined) branch.throwIfCancelled();
      return answerOf(branch, to, outcome);
    });
  }

  /** Sets an amount of a pool aside, for 600 seconds by default. The run's end releases it unless it is confirmed. */
  reserve(
    holder: string,
    resource: string,
    amount: Integer,
    options: { ttlSeconds?: number } = {},
  ): Promise<Reservation> {
    checkNames(options, ["ttlSeconds"]);
    const ttlSeconds = Math.ceil(milliseconds({ seconds: options.ttlSeconds ?? 600 }, "ttlSeconds") / 1000);
    const members = { amount: checkAmount(amount), ttlSeconds };
    return this.#reservation({ kind: "reserve", name: resource, to: holder }, members, "tentative");
  }

  /** Takes the reserved amount, or a part of it. Throws `CallFailed` if the reservation has expired. */
  confirm(reservation: Reservation, amount?: Integer): Promise<Reservation> {
    return this.#decide("confirm", reservation, amount, "confirmed");
  }

  /** Gives back a reservation that is not confirmed. */
  release(reservation: Reservation): Promise<Reservation> {
    return this.#decide("release", reservation);
  }

  /** Gives back the confirmed amount, or a part of it. */
  refund(reservation: Reservation, amount?: Integer): Promise<Reservation> {
    return this.#decide("refund", reservation, amount, "confirmed");
  }

  /** Runs each function as a branch, and returns their results in order. A failure cancels the others. */
  all<const Bodies extends readonly Body[]>(
    branches: Bodies,
  ): Promise<{ -readonly [At in keyof Bodies]: ResultOf<Bodies[At]> }>;
  all(branches: readonly Body[]): Promise<unknown[]> {
    checkBranches("all", branches, 0);
    return this.#operation("all", async (parent) => (await joined(new Group(parent), branches)).takeAll());
  }

  /**
   * Returns the index and the result of the branch that ends first, once the others have been cancelled.
   *
   * A losing call is withdrawn. If it is too late for that, the call wins over a sleep or a signal.
   */
  race<const Bodies extends readonly Body[]>(branches: Bodies): Promise<Winner<Bodies>>;
  race(branches: readonly Body[]): Promise<unknown> {
    checkBranches("race", branches, 1);
    return this.#operation("race", async (parent) => {
      const { results } = await joined(new Group(parent, true), branches);
      return [...results].map(([index, value]) => ({ index, value }))[0];
    });
  }

  /**
   * Runs `body` as a branch for each item, `limit` (32) at a time. The results are in the items' order.
   *
   * Await it for a list, or pass it directly to `for await` to keep only `limit` results in memory.
   */
  map<Item, T>(
    items: Iterable<Item>,
    body: (item: Item, index: number) => T,
    options: { limit?: number } = {},
  ): Promise<Awaited<T>[]> & AsyncIterable<Awaited<T>> {
    checkNames(options, ["limit"]);
    const { limit = 32 } = options;
    checkCount("limit", limit, BRANCHES_MAX);
    if (typeof items?.[Symbol.iterator] !== "function" || typeof body !== "function") {
      throw new TypeError("flow.map takes a list or a generator that is not async, and a function");
    }
    let isIterated = false;
    let stream: AsyncIterable<Awaited<T>> | undefined;
    const list = this.#begin("map", async (branch) => {
      const mapping = new Mapping<Item, Awaited<T>>(branch, items[Symbol.iterator](), body, limit);
      // `for await` asks for the first result before this continues.
      await Promise.resolve();
      if (!isIterated) return mapping.list();
      stream = mapping.stream();
      return [];
    });
    return Object.assign(list, {
      async *[Symbol.asyncIterator]() {
        isIterated = true;
        const results = await list;
        yield* stream ?? results;
      },
    });
  }

  /** Runs a function to its end. A cancellation is thrown by the next operation instead. */
  shield<T>(body: () => T): Promise<Awaited<T>> {
    checkBranches("shield", [body], 1);
    return this.#begin("shield", (parent) => shielded(parent, body));
  }

  /** Keeps a function, to run if the run fails or is cancelled. The last one runs first. */
  compensate(undo: () => unknown): void {
    checkBranches("compensate", [undo], 1);
    const branch = this.#execution.scheduler.branch();
    if (branch) this.compensations.push({ id: branch.nextCompensationId(), undo, context: new Context() });
  }

  /** Starts the function again with this input and an empty journal. Return or await it; it never settles. */
  continueAsNew(input?: unknown): Promise<never> {
    const restart = new Restart(this.#recordable(input, "the new input"));
    return this.#operation("continueAsNew", (branch) => {
      if (branch.isCompensation) throw new TypeError("a compensation cannot call flow.continueAsNew");
      if (!branch.isShieldedFromCancellation) this.#execution.cancellation = undefined;
      branch.return({ error: restart });
      return never();
    });
  }

  /** Like `#begin`, but it throws a pending cancellation instead. */
  #operation<T>(label: string, run: (branch: Branch) => Promise<T>): Promise<T> {
    return this.#begin(label, (branch) => {
      const { cancellation } = branch;
      if (cancellation === undefined) return run(branch);
      // It stays pending for a moment, so that all operations of a `Promise.all` get it.
      return Promise.resolve().then(() => branch.throwIfCancelled(cancellation) as never);
    });
  }

  #begin<T>(label: string, run: (branch: Branch) => Promise<T>): Promise<T> {
    const branch = this.#execution.scheduler.branch();
    if (!branch || (label !== "shield" && !branch.enter(label))) return never();
    const promise = run(branch);
    branch.promises.label(promise, label);
    if (label !== "sleep" && !label.startsWith("signal ")) enter(promise, BYSTANDER);
    return promise;
  }

  #record(branch: Branch, operation: Operation): void {
    for (const deeds of branch.races) deeds.hasActed ||= operation.kind !== "sleep" && operation.kind !== "wait";
    this.#execution.record(operation);
  }

  /** Records the operation's beginning, and returns the entry that ends it. */
  async #wait(
    branch: Branch,
    operation: Operation,
    interrupt?: (reason: string) => void,
  ): Promise<Partial<Entry> | undefined> {
    this.#execution.open(operation);
    this.#record(branch, operation);
    const step = operation.kind === "step" ? operation.name : undefined;
    await new Promise<void>((resolve) => (operation.wait = new Wait(branch, resolve, interrupt, step)));
    if (operation.outcome?.cancelled) branch.throwIfCancelled(branch.cancellation ?? "the step was cancelled");
    return operation.outcome;
  }

  #waitUntil(branch: Branch, operation: Operation): Promise<Partial<Entry> | undefined> {
    const outcome = this.#wait(branch, operation, () => this.#execution.resolve(operation, { cancelled: true }));
    if (operation.wait) operation.wait.isIdle = true;
    return outcome;
  }

  /** A wait that has lost a `Promise.race` takes no signal, until something awaits it again. */
  #listener(wait: Operation, name: string): Contender {
    const execution = this.#execution;
    let isIdle = false;
    const hasSucceeded = (): boolean => wait.outcome !== undefined && "json" in wait.outcome;
    const abandon = (): boolean => {
      isIdle = (execution.isOpen(wait) || hasSucceeded()) && execution.scheduler.hasCurrentRules();
      if (isIdle) execution.signals.listeners.delete(wait);
      if (isIdle && hasSucceeded()) execution.receiveSignal(name, wait.outcome?.json, true);
      return false;
    };
    const reclaim = (): void => {
      if (isIdle && hasSucceeded()) execution.signals.takeAgain(name, wait.outcome?.json);
      const outcome = isIdle && execution.isOpen(wait) && execution.signals.take(wait);
      if (outcome) execution.resolve(wait, outcome);
      isIdle = false;
    };
    return { isWait: true, abandon, reclaim, hasSucceeded };
  }

  #limit(end: Duration | Date, what: string): Limit {
    if (!(end instanceof Date)) return { duration: Math.max(1, milliseconds(end, what)) };
    if (Number.isNaN(end.getTime())) throw new RangeError(`${what} has an invalid date`);
    return { members: { until: Math.max(this.#execution.clock + 1, end.getTime()) } };
  }

  /** The data is a copy, because the entry may be written after the function has changed it. */
  #message(kind: string, [service, key, action, data]: MessageParts): Operation & { to: string } {
    const message = typeof service === "string" ? { to: `${service}/${key}`, action, data } : service;
    const parts = typeof service === "string" ? [service, key, action] : [message?.to, message?.action];
    if (!parts.every((part) => typeof part === "string" && part)) {
      throw new TypeError("pass a service, a key, an action and optionally data; none of them may be empty");
    }
    checkText(parts.join(), "the address of a message");
    const [to, name] = [String(message.to), String(message.action)];
    const copied = this.#recordable(message.data ?? {}, `the data of ${kind} ${to} ${name}`) as object;
    const members = { data: isEmpty(copied) ? undefined : copied };
    return { id: "", kind, to, name, members, arguments: new Arguments([members.data]) };
  }

  #recordable(value: unknown, what: string): unknown {
    try {
      return roundTrip(value);
    } catch (cause) {
      return this.#park(new TypeError(`${what} cannot be recorded: ${String(cause)}`, { cause }));
    }
  }

  /** Throws an error that parks the run, even if the function catches it. */
  #park(error: Error): never {
    if (this.#execution.scheduler.branch()) this.#execution.scheduler.fail(error);
    throw error;
  }

  #decide(
    kind: "confirm" | "release" | "refund",
    held: Reservation,
    amount?: Integer,
    wanted?: string,
  ): Promise<Reservation> {
    if (typeof held?.holder !== "string") throw new TypeError(`flow.${kind} takes the awaited result of flow.reserve`);
    const members = { reservation: held.reservation, amount: amount === undefined ? undefined : checkAmount(amount) };
    return this.#reservation({ kind, to: held.holder }, members, wanted);
  }

  #reservation(
    names: { kind: string; name?: string; to: string },
    members: JsonObject,
    wanted?: string,
  ): Promise<Reservation> {
    const { kind, to } = names;
    return this.#operation(`${kind} ${to}`, async (branch) => {
      const operation: Operation = {
        id: branch.nextId(),
        ...names,
        members,
        arguments: new Arguments([members.amount]),
      };
      const known = answerOf(branch, to, await this.#wait(branch, operation)) as Reservation;
      if (wanted && known.state !== wanted) {
        throw new CallFailed(to, `the reservation is ${known.state}${known.reason ? `: ${known.reason}` : ""}`);
      }
      if (kind === "refund" && known.refunded === operation.refundedBefore) {
        throw new CallFailed(to, "the refund was declined, because the pool has been reset");
      }
      return known;
    });
  }
}

async function joined(group: Group, bodies: readonly Body[]): Promise<Group> {
  bodies.forEach((body, index) => group.spawn(index, body));
  await group.join();
  return group;
}

function answerOf(branch: Branch, to: string, outcome: Partial<Entry> | undefined): unknown {
  if (outcome?.error !== undefined) throw new CallFailed(to, outcome.error);
  for (const deeds of branch.races) deeds.hasEffect = true;
  return outcome?.value ?? null;
}

function checkBranches(method: string, bodies: readonly Body[], least: number): void {
  if (!Array.isArray(bodies)) throw new TypeError(`flow.${method} takes a list of functions`);
  if (bodies.some((body) => typeof body !== "function")) {
    throw new TypeError(`a promise has already begun, so flow.${method} needs a function: write () => flow.step(...)`);
  }
  if (bodies.length < least || bodies.length > BRANCHES_MAX) {
    throw new RangeError(`flow.${method} takes ${least} to ${BRANCHES_MAX} branches; flow.map takes any number`);
  }
}

function checkAmount(amount: Integer): Integer {
  if ((typeof amount === "bigint" || Number.isSafeInteger(amount)) && amount > 0) return amount;
  throw new RangeError(`an amount must be a whole number above 0, not ${amount}`);
}

function checkName(name: string, what: string): void {
  if (typeof name !== "string" || !/^[\w-]{1,64}$/.test(name)) {
    throw new RangeError(
      `the name of ${what} has 1 to 64 letters, digits, _ and -, and is not ${JSON.stringify(name)}`,
    );
  }
}
