// One run of a workflow in a worker's memory. It replays a journal and produces the next entries, without I/O.
//
// docs/build/worker-protocol.md describes the entries. The function's state depends only on them and on their order.
import type { Arguments } from "./arguments.js";
import { Branch, type Context, Scheduler, type Wait } from "./branches.js";
import { type Integer, type JsonObject, parse, stringify, stringifyRecord } from "./json.js";
import type { StepOptions } from "./options.js";
import type { RecordedError } from "./outcomes.js";
import type { Reservation } from "./results.js";
import type { Parsed } from "./schemas.js";
import { SignalQueue } from "./signals.js";

const EVENTS = new Set(["start", "signal", "cancel", "reply", "reservation"]);
const VALUE_BYTES_MAX = 256 << 10;
// A signal that is this late is still in time, unless the timeout is recorded. The cluster has the same bound.
const GRACE_MS = 1000;
// The patch from which on a journal follows the rules of this release, where those of 0.3.0 differ.
const RULES = "isx.0.4";
const KIND_LABELS: Record<string, string> = { wait: "signal", begin: "step", retry: "step", time: "the end of a wait" };

export interface Entry {
  kind: string;
  at: number;
  seen?: number;
  id?: string;
  name?: string;
  to?: string;
  until?: number;
  value?: unknown;
  error?: string;
  cancelled?: boolean;
  run?: string;
  input?: unknown;
  reason?: string;
  pending?: boolean;
  args?: string;
  postponed?: number;
  signals?: string[];
  causes?: RecordedError[];
  retried?: boolean;
  /** Only in the outcome of a wait: the signal's value before it was parsed. */
  json?: unknown;
}

/** How a turn ends. */
export interface Ending extends JsonObject {
  then: "continue" | "suspend" | "complete" | "fail" | "cancelled" | "restart" | "park";
  error?: string;
}

/** An operation that the function has begun. */
export interface Operation {
  id: string;
  kind: string;
  name?: string;
  to?: string;
  /** The further members of the entry that begins it. */
  members?: JsonObject;
  arguments?: Arguments;
  /** Its time limit in milliseconds, which counts from the moment at which it is recorded. */
  duration?: number;
  until?: number;
  /** The part of the run's postponement that `until` includes. It is absent if a restore does not move `until`. */
  postponed?: number;
  /** Why the run no longer wants this call. */
  withdrawal?: string;
  wait?: Wait;
  /** The entry that has ended it. It is absent after a timeout. */
  outcome?: Partial<Entry>;
  refundedBefore?: Integer;
  /** Checks a signal's value against the schema of this wait. */
  parse?: (value: unknown) => Parsed;
  /** Describes the last signal that this wait has skipped. */
  ignored?: string;
}

export interface Step extends Operation {
  name: string;
  key: string;
  run: () => unknown;
  context: Context;
  /** Without `canFail`, the last attempt parks the run unless it is refused. */
  retry: Required<Omit<StepOptions, "name">> & { canFail: boolean };
  failures: number;
  error?: string;
  isCancelled?: boolean;
}

/** How an attempt has ended. After `isFinal`, no further one can help. */
export type Attempted =
  { value: unknown; error?: undefined } | { error: string; isFinal: boolean; causes?: RecordedError[] };

/** The function does not do what its journal has recorded. */
export class Mismatch extends Error {}

export class Execution {
  readonly scheduler = new Scheduler(() => (this.isLive || this.#patches.has(RULES)) && this.#takePatch(RULES));
  readonly signals = new SignalQueue((name, text) => this.isLive && this.ignored.push({ name, text }));
  readonly published: JsonObject = {};
  /** The cluster's time. */
  now = (): number => 0;
  /** The sum of the outages that restores have bridged for this run, in milliseconds. */
  postponed = 0;
  canWithdraw = false;
  isLive = false;
  run = "";
  /** Milliseconds since 1970, as of the last entry. */
  clock = 0;
  /** The steps that have an attempt to make. */
  readonly runnable = new Map<string, Step>();
  /** Reservations that are granted and not confirmed, with their holders. */
  readonly held = new Map<number, string>();
  /** Entries that the cluster does not have yet. */
  readonly output: string[] = [];
  /** Skipped signals that the driver has yet to report. */
  readonly ignored: { name: string; text: string }[] = [];
  /** The reason of a cancellation that has arrived since the last `continueAsNew`. */
  cancellation: string | undefined;
  #root: Branch | undefined;
  #ending: Ending | undefined;
  #appliedPostponement = 0;
  #seen = 0;
  readonly #events: Entry[] = [];
  readonly #pending = new Map<string, Operation>();
  /** The calls whose withdrawal the journal lacks. */
  readonly #withdrawals = new Map<string, Operation>();
  /** The patches that were false. */
  readonly #declined = new Set<string>();
  readonly #settling = new Map<number, Operation[]>();
  /** Sorted by `until`, and then by age. */
  readonly #deadlines: Operation[] = [];
  /** What the function has begun in a replay, and the journal has yet to confirm. */
  readonly #unmatched: Operation[] = [];
  /** The journal's markers, and whether the function has asked for each. */
  readonly #patches = new Map<string, boolean>();
  /** The state before the current delivery. */
  #marker = { index: 0, at: 0, seen: 0 };
  /** The length of `output` before the function ran in the current delivery. */
  #kept = 0;

  constructor(private readonly main: (execution: Execution, input: unknown) => Promise<Ending>) {}

  get hasUnknownPatch(): boolean {
    return [...this.#patches.values()].includes(false);
  }

  get hasEvents(): boolean {
    return this.#events.length > 0;
  }

  get openIds(): string[] {
    return [...this.#pending.keys()];
  }

  /** How many signals of each name the function has not taken. A restart takes all but the skipped ones along. */
  untaken(isRestart: boolean): JsonObject {
    const counts = new Map(this.signals.skipped);
    const add = (name = "", count = 1): unknown => isRestart || counts.set(name, (counts.get(name) ?? 0) + count);
    for (const [name, values] of this.signals.kept) add(name, values.length);
    for (const { kind, name } of this.#events) if (kind === "signal") add(name);
    return Object.fromEntries(counts);
  }

  get deadline(): number | undefined {
    return this.#deadlines[0]?.until;
  }

  get ending(): Ending | undefined {
    if (this.#ending?.then !== "restart") return this.#ending;
    const signals = [...this.signals.kept].flatMap(([name, values]) => values.map((value) => ({ name, value })));
    return { ...this.#ending, signals };
  }

  set ending(ending: Ending | undefined) {
    this.#ending = ending;
  }

  /** Takes the journal's next entry. */
  async replay(entry: Entry): Promise<void> {
    if (isEvent(entry)) return this.addEvent(entry);
    this.isLive = false;
    while (this.#seen < (entry.seen ?? 0) && this.hasEvents) await this.#deliverEvent();
    if (this.#seen !== entry.seen) {
      throw new Mismatch(`${labelOf(entry)} follows ${entry.seen} events, and the run has had ${this.#seen}`);
    }
    if (entry.kind === "patch") this.#patches.set(entry.name ?? "", entry.name === RULES);
    else if (entry.kind === "withdraw") this.#withdrawals.delete(entry.id ?? "");
    else if (!["time", "step", "retry"].includes(entry.kind)) this.#match(entry);
    // The entries of a failure that was retried precede what the function has begun in its place.
    else if (this.#unmatched[0] && !entry.retried) throw this.#mismatch(entry, this.#unmatched[0]);
    else await this.#deliver(entry);
  }

  addEvent(event: Entry): void {
    this.#events.push(event);
  }

  /** Goes beyond the journal's end: delivers the new events, and ends the waits that are over. */
  async proceed(now: number): Promise<void> {
    this.scheduler.throwIfFailed();
    this.isLive = true;
    for (const operation of this.#unmatched.splice(0)) this.record(operation);
    this.#mark();
    this.#writeWithdrawals();
    while (this.hasEvents) {
      this.#mark();
      await this.#deliverEvent();
    }
    const { deadline = Infinity, postponed } = this;
    if (this.#appliedPostponement < postponed) await this.#writeAndDeliver({ kind: "time", postponed }, now);
    else if (deadline <= now) {
      // With these members, the cluster takes the turn only if no such signal has arrived in time.
      const canYield = this.signals.listeners.size > 0 && this.output.length + this.runnable.size === 0;
      const guard = canYield ? { until: deadline, signals: this.signals.awaitedNames } : {};
      await this.#writeAndDeliver({ kind: "time", ...guard }, now);
    }
  }

  /** Records an attempt. Returns why the run must be parked, if it must. */
  async finish(step: Step, now: number, attempted: Attempted): Promise<string | undefined> {
    await this.proceed(now);
    const entry: Omit<Entry, "at"> = { kind: "step", id: step.id, name: step.name };
    let reason: string | undefined;
    if (attempted.error === undefined) {
      try {
        entry.value = roundTrip(attempted.value);
      } catch (cause) {
        return `step ${step.name}: its result cannot be recorded: ${String(cause)}`;
      }
    } else if (step.isCancelled) entry.cancelled = true;
    else {
      const { attempts, backoffSeconds, maxBackoffSeconds, park, canFail } = step.retry;
      const failures = (step.failures % attempts) + 1;
      const isLast = attempted.isFinal || failures === attempts;
      entry.error = attempted.error;
      if (isLast && !park && (canFail || attempted.isFinal)) entry.causes = attempted.causes;
      else {
        const doubled = backoffSeconds * 2 ** Math.min(failures - 1, 40);
        const seconds = isLast ? 0 : Math.min(doubled, Math.max(backoffSeconds, maxBackoffSeconds));
        Object.assign(entry, { kind: "retry", until: now + Math.ceil(1000 * seconds) });
        if (isLast) reason = `step ${step.name} failed: ${attempted.error}`;
      }
    }
    await this.#writeAndDeliver(entry, now);
    return reason;
  }

  /** What the run waits for. */
  describe(): string {
    const texts: string[] = [];
    for (const operation of this.#pending.values()) {
      if (texts.length === 3) return `${texts.join(", ")}, and ${this.#pending.size - 3} more`;
      let text = nameOf(operation);
      if (operation.until !== undefined) text += ` until ${new Date(operation.until).toISOString().slice(0, -5)}Z`;
      if (operation.ignored) text += ` (${operation.ignored})`;
      if (isStep(operation) && operation.failures > 0) {
        text += ` (attempt ${operation.failures} failed: ${operation.error?.slice(0, 200)})`;
      }
      texts.push(text);
    }
    return texts.join(", ");
  }

  /** Notes that the function waits for an operation. */
  open(operation: Operation): void {
    this.#pending.set(operation.id, operation);
    if (isStep(operation)) this.runnable.set(operation.id, operation);
  }

  isOpen(operation: Operation): boolean {
    return this.#pending.get(operation.id) === operation;
  }

  /** Journals the beginning of an operation. A replay takes its deadline from the journal. */
  record(operation: Operation): void {
    if (!this.isLive) return void this.#unmatched.push(operation);
    const entry: Partial<Entry> = {
      ...identityOf(operation),
      args: operation.arguments?.fingerprint,
      ...operation.members,
    };
    if (operation.duration !== undefined) {
      [entry.until, entry.postponed] = [Math.max(this.clock, this.now()) + operation.duration, this.postponed];
    }
    this.#write(entry);
    this.#arm(operation, entry);
  }

  resolve(operation: Operation, outcome?: Partial<Entry>): void {
    this.#pending.delete(operation.id);
    this.#withdrawals.delete(operation.id);
    this.signals.listeners.delete(operation);
    this.#disarm(operation);
    operation.outcome = outcome;
    operation.wait?.resume();
  }

  receiveSignal(name: string, value: unknown, isOldest = false): void {
    const taken = this.signals.receive(name, value, isOldest);
    if (taken) this.resolve(...taken);
  }

  /** Asks the receiver to refuse the call. The call still ends with an answer, which may be its reply. */
  withdraw(call: Operation, reason: string): void {
    if (call.withdrawal === undefined) this.#withdrawals.set(call.id, call);
    call.withdrawal ??= reason;
  }

  /** A run that has taken the old path at one place takes it at all places. */
  patched(name: string): boolean {
    if (this.#patches.has(name) || (this.isLive && !this.#declined.has(name))) return this.#takePatch(name);
    this.#declined.add(name);
    return false;
  }

  #takePatch(name: string): boolean {
    if (!this.#patches.has(name)) {
      // The marker precedes the entry that led here, so a replay needs no look-ahead.
      const { index, at, seen } = this.#marker;
      this.output.splice(index, 0, stringify({ kind: "patch", name, at, seen }));
      this.#kept++;
    }
    this.#patches.set(name, true);
    return true;
  }

  #writeWithdrawals(): void {
    if (this.#withdrawals.size === 0 || !this.isLive || !this.canWithdraw || !this.scheduler.hasCurrentRules()) return;
    for (const { id, to, withdrawal } of this.#withdrawals.values())
      this.#write({ kind: "withdraw", id, to, reason: withdrawal });
    this.#withdrawals.clear();
  }

  #write(entry: object): void {
    this.output.push(stringify({ ...entry, at: this.clock, seen: this.#seen }));
  }

  #mark(): void {
    this.#marker = { index: this.output.length, at: this.clock, seen: this.#seen };
  }

  #writeAndDeliver(entry: Omit<Entry, "at">, now: number): Promise<void> {
    this.#mark();
    this.clock = Math.max(this.clock, now);
    this.#write(entry);
    return this.#deliver({ ...entry, at: this.clock });
  }

  #deliverEvent(): Promise<void> {
    this.#seen++;
    return this.#deliver(this.#events.shift() as Entry);
  }

  async #deliver(entry: Entry): Promise<void> {
    this.#kept = this.output.length;
    try {
      this.clock = Math.max(this.clock, entry.at);
      this.#postpone(entry.postponed ?? 0);
      const isFirst = this.#isJustInTime(entry);
      if (!isFirst) await this.#expire(entry);
      this.#apply(entry);
      await this.scheduler.run();
      if (isFirst) await this.#expire(entry);
      this.#writeWithdrawals();
    } catch (error) {
      // What the function began before its bug may not be what the mended one begins.
      this.output.length = this.#kept;
      throw error;
    }
  }

  #isJustInTime({ kind, name = "", at }: Entry): boolean {
    const lateness = at - (this.deadline ?? Infinity);
    if (kind !== "signal" || lateness < 0 || lateness > GRACE_MS) return false;
    return this.signals.awaitedNames.includes(name) && this.scheduler.hasCurrentRules();
  }

  #postpone(total: number): void {
    if (total <= this.#appliedPostponement) return;
    this.#appliedPostponement = total;
    for (const operation of this.#pending.values()) {
      const { until, postponed = total } = operation;
      if (until !== undefined && postponed < total)
        this.#arm(operation, { until: until + total - postponed, postponed: total });
    }
  }

  async #expire(cause: Entry): Promise<void> {
    for (let first; (first = this.#deadlines[0]) && (first.until ?? 0) <= this.clock;) {
      this.#disarm(first);
      if (isStep(first)) this.runnable.set(first.id, first);
      else if (first.kind === "call") this.withdraw(first, "its deadline has passed");
      else if (first.kind === "wait" && first.duration && cause.retried) this.record(first);
      else this.resolve(first);
      await this.scheduler.run();
    }
  }

  #apply(entry: Entry): void {
    const operation = this.#pending.get(entry.id ?? "");
    switch (entry.kind) {
      case "start": {
        this.run = entry.run ?? "";
        const main = async () => void (this.#ending = await this.main(this, entry.input));
        this.#root = new Branch(this.scheduler, "", undefined, main, () => {});
        return;
      }
      case "signal":
        return this.receiveSignal(entry.name ?? "", entry.value);
      case "cancel":
        this.cancellation = entry.reason ?? "";
        return this.#root?.cancel(this.cancellation);
      case "reply":
        return operation && this.#answer(operation, entry);
      case "reservation":
        return this.#settle(entry, operation);
      case "step":
      case "retry":
        return this.#endAttempt(entry, operation);
    }
  }

  #answer(operation: Operation, entry: Entry): void {
    const isRepeatable = ["call", "child"].includes(operation.kind) && operation.wait?.cancellation === undefined;
    if (!entry.retried || entry.error === undefined || !isRepeatable) return this.resolve(operation, entry);
    this.#disarm(operation);
    this.#withdrawals.delete(operation.id);
    operation.withdrawal = undefined;
    this.record(operation);
  }

  #endAttempt(entry: Entry, operation: Operation | undefined): void {
    const step = this.runnable.get(entry.id ?? "");
    if (!step || step.name !== entry.name) throw this.#mismatch(entry, operation);
    const isRetried = entry.kind === "step" && entry.retried && !("value" in entry) && !step.isCancelled;
    if (!isRetried) this.runnable.delete(step.id);
    if (entry.kind === "step" && !isRetried) return this.resolve(step, entry);
    if (entry.error !== undefined) [step.failures, step.error] = [step.failures + 1, entry.error];
    this.#arm(step, entry);
  }

  /** An event with an id starts an operation's wait for its holder. The first that is not pending ends it. */
  #settle(entry: Entry, operation: Operation | undefined): void {
    const { reservation, refunded, state, holder } = entry.value as Reservation;
    if (operation) {
      operation.refundedBefore = entry.pending ? refunded : undefined;
      this.#settling.set(reservation, [...(this.#settling.get(reservation) ?? []), operation]);
    }
    const isKnown = this.held.delete(reservation) || this.#settling.has(reservation);
    if (isKnown && state === "tentative") this.held.set(reservation, holder);
    if (entry.pending) return;
    for (const settled of this.#settling.get(reservation) ?? []) this.resolve(settled, entry);
    this.#settling.delete(reservation);
  }

  #match(entry: Entry): void {
    const operation = this.#unmatched.shift();
    if (!operation) throw this.#mismatch(entry, this.#pending.get(entry.id ?? ""));
    const [members, begun] = [["id", "kind", "name", "to"] as const, identityOf(operation)];
    if (members.some((member) => entry[member] !== begun[member])) throw this.#mismatch(entry, operation);
    const place = operation.arguments?.difference(entry.args);
    if (place !== undefined)
      throw new Mismatch(`the journal has ${labelOf(entry)} with another value of argument ${place}`.trimEnd());
    this.#arm(operation, entry);
  }

  #mismatch(entry: Entry, found: Operation | undefined): Mismatch {
    found ??= this.#pending.values().next().value;
    return new Mismatch(`the journal has ${labelOf(entry)}, but the code has ${found ? labelOf(found) : "ended"}`);
  }

  #arm(operation: Operation, { until, postponed }: Partial<Entry>): void {
    if (until === undefined || !this.#pending.has(operation.id)) return;
    this.#disarm(operation);
    [operation.until, operation.postponed] = [until, postponed];
    const before = this.#deadlines.findLastIndex((other) => (other.until ?? 0) <= until);
    this.#deadlines.splice(before + 1, 0, operation);
  }

  #disarm(operation: Operation): void {
    if (operation.until !== undefined) this.#deadlines.splice(this.#deadlines.indexOf(operation), 1);
    operation.until = undefined;
  }
}

export function isEvent({ kind }: Entry): boolean {
  return EVENTS.has(kind);
}

/** The value as a replay will see it. */
export function roundTrip(value: unknown): unknown {
  if (typeof value === "function" || typeof value === "symbol")
    throw new TypeError(`JSON cannot hold a ${typeof value}`);
  const text = stringifyRecord(value);
  const bytes = Buffer.byteLength(text);
  if (bytes > VALUE_BYTES_MAX) throw new RangeError(`it has ${bytes} bytes; the limit is ${VALUE_BYTES_MAX}`);
  return parse(text);
}

function isStep(operation: Operation): operation is Step {
  return operation.kind === "step";
}

/** The members of the entry that begins an operation. An entry of the kind `step` ends a step. */
function identityOf({ kind, id, name, to }: Operation): Partial<Entry> {
  return { kind: kind === "step" ? "begin" : kind, id, name, to };
}

function nameOf({ kind, to, name }: Entry | Operation): string {
  return [KIND_LABELS[kind] ?? kind, to, name].filter(Boolean).join(" ");
}

function labelOf(one: Entry | Operation): string {
  return one.id ? `${nameOf(one)} (operation ${one.id})` : nameOf(one);
}
