// Drives the runs of workflows in a worker: it reads their journals, runs their steps, and writes their turns.
import { setImmediate, setTimeout as sleep } from "node:timers/promises";

import { Attempt, shortened } from "./attempts.js";
import { fromProblem, NotApplied, NotFound, type Problem, Unavailable } from "./errors.js";
import { type Attempted, type Ending, type Entry, type Execution, isEvent, Mismatch, type Step } from "./execution.js";
import { isEmpty } from "./handling.js";
import { type JsonObject, shaped, stringify } from "./json.js";
import { execute, type Program } from "./program.js";
import { JournalCopy, reasonOf } from "./replay.js";
import { MAX_ITEMS } from "./requests.js";
import { type JournalPage, readJournal } from "./runs.js";
import type { Transport } from "./transport.js";
import { Batcher, type Task } from "./work.js";

const CACHED_RUNS = 1000;
const TURN_BYTES = 512 << 10;
// While steps run, the worker looks for signals and replies after these pauses.
const POLL_MS = { first: 50, last: 1000 };
const WRITE_MS = 60_000;
// The feature level at which a cluster withdraws calls, and takes the fields of a turn.
const FIELDS_LEVEL = 4;
// The cluster answers the same turn with these statuses again.
const FINAL_REFUSALS = [400, 403, 409, 413, 422];

/** Only a task's page has `level`. */
type Page = JournalPage<Entry> & { level?: number };

/** A run in memory, and how far it has read its journal. */
interface Loaded {
  execution: Execution;
  cursor: string;
  copy: JournalCopy | undefined;
}

interface Receipt {
  state: "leased" | "suspended" | "closed" | "stale";
  events?: Page;
  problem?: Problem;
}

/** Another worker has written to the run, or it no longer needs one. */
class Stale extends Error {}

/** The function has thrown its cause. */
class Bug extends Error {}

/** What the drivers of one worker share. */
export class Drivers {
  readonly turns: Batcher<Receipt>;
  readonly attempts = new Set<Attempt>();
  /** Runs that need no replay at their next task. The least recently used is first. */
  readonly suspended = new Map<string, Loaded>();

  constructor(
    readonly transport: Transport,
    private readonly programs: ReadonlyMap<string, Program>,
    readonly isStopping: () => boolean,
    readonly report: (text: string, cause?: unknown) => void,
    /** With it, each turn is compared with a replay. */
    readonly onDifference?: (text: string) => void,
  ) {
    this.turns = new Batcher(
      transport,
      "turns",
      (body) => shaped<{ turns: Receipt[] }>(body, { turns: "array" }).turns,
    );
  }

  serves(task: Task): boolean {
    return this.programs.has(partsOf(task)[0]);
  }

  /** Returns whether the lease has ended, or the error of a failed attempt. An outdated task waited for another. */
  async drive(task: Task, isOutdated: boolean): Promise<boolean | string> {
    const program = this.programs.get(partsOf(task)[0]);
    if (!program || this.isStopping()) return false;
    const driver = new Driver(this, program, task);
    try {
      return await driver.run(isOutdated);
    } catch (error) {
      if (error instanceof Stale || error instanceof NotFound) return false;
      throw error;
    } finally {
      await driver.close();
    }
  }

  abandon(): void {
    for (const attempt of this.attempts) attempt.abandon("the worker has stopped");
  }

  /** A run that is dropped needs no closing: its promises never settle, so none of its code runs again. */
  keep(entity: string, loaded: Loaded): void {
    this.suspended.set(entity, loaded);
    loaded.execution.now = () => 0;
    loaded.execution.scheduler.onLateBug = (error) =>
      this.report(`${entity} has a bug, and is parked when it wakes`, error);
    for (const oldest of this.suspended.keys()) {
      if (this.suspended.size <= CACHED_RUNS) break;
      this.suspended.delete(oldest);
    }
  }
}

class Driver {
  readonly #attempts = new Map<Step, Attempt>();
  readonly #finished: [Step, Attempted][] = [];
  #execution: Execution;
  #cursor: string;
  #copy: JournalCopy | undefined;
  #hasFields = false;
  readonly #document: JsonObject;
  #clockOffset = 0;
  #waiting: unknown;
  #wake = (): void => {};

  constructor(
    private readonly shared: Drivers,
    private readonly program: Program,
    private readonly task: Task,
  ) {
    const cached = shared.suspended.get(task.entity);
    shared.suspended.delete(task.entity);
    this.#copy = cached?.copy;
    this.#document = { ...task.state };
    this.#execution = cached?.execution ?? this.#newExecution();
    this.#execution.scheduler.onLateBug = () => {};
    this.#cursor = cached?.cursor ?? "";
    this.#waiting = task.state?.waiting ?? "";
  }

  /** Waits for the running steps, so that this worker does not run one twice at once. */
  async close(): Promise<void> {
    const attempts = [...this.#attempts.values()];
    this.#attempts.clear();
    for (const attempt of attempts) attempt.interrupt();
    for (const attempt of attempts) await attempt.ended;
  }

  async run(isOutdated: boolean): Promise<boolean | string> {
    try {
      const page = shaped<Page>(this.task.messages[0].data, { entries: "array" });
      this.#hasFields = (page.level ?? 3) >= FIELDS_LEVEL;
      await this.#catchUp(page, isOutdated);
      return await this.#proceed();
    } catch (bug) {
      if (!(bug instanceof Bug)) throw bug;
      const { cause } = bug;
      const isMismatch = cause instanceof Mismatch;
      const error = reasonOf(cause);
      // A worker with newer code may be able to continue.
      if (isMismatch && this.#execution.hasUnknownPatch)
        return `${error}; the journal has a patch that this code lacks`;
      await this.#write(this.#park(error, isMismatch ? undefined : cause), isMismatch ? "" : undefined);
      return true;
    }
  }

  #newExecution(): Execution {
    this.#copy = this.shared.onDifference && new JournalCopy();
    return execute(this.program, partsOf(this.task)[1]);
  }

  #park(error: string, cause?: unknown): Ending {
    this.shared.report(`${this.task.entity} is parked: ${error}`, cause);
    return { then: "park", error };
  }

  /** The cluster's clock. It differs from this machine's in a test that skips time. */
  #now(): number {
    return Math.floor(performance.now() + this.#clockOffset);
  }

  #accept(page: Page): void {
    this.#cursor = page.cursor;
    this.#clockOffset = page.now - performance.now();
  }

  async #read(): Promise<Page> {
    const page = await readJournal<Entry>(this.shared.transport, partsOf(this.task), this.#cursor || undefined);
    if (!page.awake) throw new Stale();
    return page;
  }

  async #catchUp(page: Page, isOutdated: boolean): Promise<void> {
    let isCached = this.#cursor !== "";
    let bug: Bug | undefined;
    if (page.after !== this.#cursor && (page.from > 0 || isOutdated)) page = await this.#read();
    for (; ; page = await this.#read()) {
      if (page.from === 0 && this.#cursor) [this.#execution, isCached, bug] = [this.#newExecution(), false, undefined];
      this.#accept(page);
      this.#copy?.add(page.entries);
      try {
        for (const entry of bug ? [] : page.entries) await this.#execution.replay(entry);
      } catch (cause) {
        if (isCached) {
          // Newer code may have recorded what this execution passed without a record.
          [this.#execution, this.#cursor, isCached] = [this.#newExecution(), "", false];
          continue;
        }
        bug = new Bug("", { cause });
      }
      if (!page.more) break;
    }
    // Only a turn at the journal's end can park the run.
    if (bug) throw bug;
  }

  async #proceed(): Promise<boolean> {
    const execution = this.#execution;
    execution.now = () => this.#now();
    [execution.postponed, execution.canWithdraw] = [Number(this.#document.postponed ?? 0), this.#hasFields];
    for (let pause = POLL_MS.first; ;) {
      const ending = await this.#advance().catch((cause: unknown) => Promise.reject(new Bug("", { cause })));
      this.#reportIgnored();
      if (ending || execution.output.length > 0) {
        if (ending?.then !== "park") await this.#compareWithReplay();
        const state = await this.#write(ending ?? { then: "continue" });
        if (state === "suspended")
          this.shared.keep(this.task.entity, { execution, cursor: this.#cursor, copy: this.#copy });
        if (state !== "leased") return true;
      }
      this.#startSteps();
      if (this.shared.isStopping() && this.#attempts.size === 0) return false;
      if (this.#attempts.size === 0 || (await this.#wait(pause))) {
        pause = POLL_MS.first;
        // A signal may have arrived after the last poll, and before its timeout.
        if (this.#attempts.size > 0 && (execution.deadline ?? Infinity) <= this.#now()) await this.#poll();
        continue;
      }
      pause = Math.min(2 * pause, POLL_MS.last);
      if (execution.describe() !== this.#waiting || !isEmpty(this.#newFields())) {
        if ((await this.#write({ then: "continue" })) !== "leased") return true;
      } else {
        await this.#poll();
      }
    }
  }

  async #compareWithReplay(): Promise<void> {
    const difference = await this.#copy?.difference(this.#execution, execute(this.program, partsOf(this.task)[1]));
    if (!difference) return;
    this.shared.onDifference?.(`${this.task.entity}: ${difference}`);
    throw new Bug("", { cause: `the function is not deterministic: ${difference}` });
  }

  async #poll(): Promise<void> {
    await this.#readEvents(0).catch((error: unknown) => {
      if (!(error instanceof Unavailable)) throw error;
    });
  }

  /** A replay skips the last signals again, because no entry follows them. The run's `waiting` shows that. */
  #reportIgnored(): void {
    const ignored = this.#execution.ignored.splice(0);
    const known = ignored.findLastIndex(({ text }) => String(this.#waiting).includes(text));
    for (const { name, text } of ignored.slice(known + 1)) {
      this.shared.report(`signal ${name} of ${this.task.entity}: ${text}`);
    }
  }

  /** Gives the function all news. Returns how the turn ends, or nothing if the run has steps to run. */
  async #advance(): Promise<Ending | undefined> {
    // One time for all, so that a wait does not end in the turn that begins it.
    const [execution, now] = [this.#execution, this.#now()];
    await execution.proceed(now);
    for (const [step, attempted] of this.#finished.splice(0)) {
      this.#attempts.delete(step);
      const reason = await execution.finish(step, now, attempted);
      if (reason) return this.#park(reason);
    }
    for (;;) {
      const unstarted = [...execution.runnable.values()].filter(
        (step) => step.isCancelled && !this.#attempts.has(step),
      );
      if (unstarted.length === 0) break;
      for (const step of unstarted) await execution.finish(step, now, { error: "", isFinal: true });
    }
    return (
      execution.ending ?? (execution.runnable.size > 0 ? undefined : { then: "suspend", until: execution.deadline })
    );
  }

  /** Returns whether there is news: an event, the end of a step, or the end of a wait of the function. */
  async #wait(pause: number): Promise<boolean> {
    if (this.#finished.length > 0 || this.#execution.hasEvents) return true;
    const left = Math.min(pause, (this.#execution.deadline ?? Infinity) - this.#now() + 1);
    let timer: NodeJS.Timeout | undefined;
    await new Promise<void>((resolve) => (timer = setTimeout((this.#wake = resolve), Math.max(0, left))));
    clearTimeout(timer);
    // Steps that end together share a turn.
    await setImmediate();
    return this.#finished.length > 0 || left < pause;
  }

  #startSteps(): void {
    const { attempts, isStopping, report } = this.shared;
    for (const step of this.#execution.runnable.values()) {
      if (step.isCancelled) this.#attempts.get(step)?.interrupt();
      if (this.#attempts.has(step) || isStopping()) continue;
      const attempt = new Attempt(step, this.task.messages[0].traceparent);
      this.#attempts.set(step, attempt);
      attempts.add(attempt);
      void attempt.ended.then(({ cause, ...attempted }) => {
        attempts.delete(attempt);
        this.#finished.push([step, attempted]);
        this.#wake();
        if (attempted.error === undefined || attempted.isFinal || step.isCancelled || !this.#attempts.has(step)) return;
        report(`step ${step.name} of ${this.task.entity} failed, attempt ${step.failures + 1}`, cause);
      });
    }
  }

  #newFields(): JsonObject {
    const isNew = ([name, value]: [string, unknown]) => stringify(this.#document[name] ?? null) !== stringify(value);
    return Object.fromEntries(Object.entries(this.#execution.published).filter(isNew));
  }

  /** Like `#writeTurns`. If the cluster refuses a turn for good, it parks the run with the reason. */
  async #write(ending: Ending, description = this.#execution.describe()): Promise<Receipt["state"]> {
    const { output } = this.#execution;
    try {
      return await this.#writeTurns(ending, description);
    } catch (error) {
      if (!(error instanceof NotApplied && FINAL_REFUSALS.includes(error.status ?? 0))) throw error;
      const park = this.#park(`the cluster has refused a turn: ${error.message}`);
      // The results of steps are kept if they can be, so that those steps do not run again.
      const end = output.findIndex((entry) => !/^{"kind":"(step|retry|time|patch)"/.test(entry));
      output.splice(end < 0 ? output.length : end);
      Object.assign(this.#document, this.#execution.published);
      return this.#writeTurns(park, "").catch((cause: unknown) => {
        if (!(cause instanceof NotApplied)) throw cause;
        output.length = 0;
        return this.#writeTurns(park, "");
      });
    }
  }

  /** Writes all new entries, in several turns if they are many. Returns the state of the last receipt. */
  async #writeTurns(ending: Ending, description: string): Promise<Receipt["state"]> {
    const { output } = this.#execution;
    const waiting = shortened((this.#waiting = description));
    const last = { ...ending, error: ending.error && shortened(ending.error) };
    for (;;) {
      let bytes = 0;
      const end = output.findIndex((entry, at) => (bytes += Buffer.byteLength(entry)) > TURN_BYTES || at === MAX_ITEMS);
      const entries = output.slice(0, end < 0 ? Infinity : Math.max(1, end));
      // An earlier turn's receipt may have brought events that the function must see first.
      const isOutdated = ["suspend", "restart"].includes(last.then) && this.#execution.hasEvents;
      const members: JsonObject = output.length === entries.length && !isOutdated ? { ...last } : { then: "continue" };
      const report = { fields: this.#newFields(), untaken: this.#execution.untaken(members.then === "restart") };
      for (const [name, part] of Object.entries(report)) if (this.#hasFields && !isEmpty(part)) members[name] = part;
      const head = stringify({ entity: this.task.entity, after: this.#cursor, waiting, ...members }).slice(0, -1);
      const { state, events } = await this.#send(`${head},"entries":[${entries.join()}]}`);
      Object.assign(this.#document, report.fields);
      output.splice(0, entries.length);
      this.#copy?.entries.push(...entries);
      if (state === "stale") throw new Stale();
      if (state === "closed" || (state === "suspended" && !events)) return "closed";
      if (events) this.#addEvents(events);
      else await this.#readEvents(entries.length);
      if (output.length === 0) return state;
    }
  }

  async #send(turn: string): Promise<Receipt> {
    const { turns, isStopping, transport } = this.shared;
    let deadline = performance.now() + WRITE_MS;
    for (let pause = 100; ; pause = Math.min(2 * pause, 1000)) {
      try {
        const receipt = await turns.send(turn);
        if (!receipt.problem) return receipt;
        throw fromProblem(receipt.problem);
      } catch (error) {
        if (!(error instanceof Unavailable) || performance.now() > deadline) throw error;
      }
      if (isStopping()) deadline = Math.min(deadline, performance.now() + transport.settings.timeoutMs);
      await sleep(pause);
    }
  }

  /** Reads to the journal's end. It has `own` entries of this worker after the cursor, and none of another. */
  async #readEvents(own: number): Promise<void> {
    for (;;) {
      const page = await this.#read();
      own -= page.entries.filter((entry) => !isEvent(entry)).length;
      if (page.after !== this.#cursor || own < 0 || (own > 0 && !page.more)) throw new Stale();
      this.#addEvents(page);
      if (!page.more) return;
    }
  }

  #addEvents(page: Page): void {
    this.#accept(page);
    const events = page.entries.filter(isEvent);
    this.#copy?.add(events);
    for (const event of events) this.#execution.addEvent(event);
  }
}

function partsOf({ entity }: Task): [service: string, key: string] {
  const slash = entity.indexOf("/");
  return [entity.slice(0, slash), entity.slice(slash + 1)];
}
