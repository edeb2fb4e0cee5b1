// Replays a run without running its steps: after each turn in a test cluster, and before a deployment.
import { textOf } from "./attempts.js";
import type { Client } from "./client.js";
import { NotFound } from "./errors.js";
import { type Entry, type Execution, Mismatch } from "./execution.js";
import { parse, stringify } from "./json.js";
import { execute, type Program } from "./program.js";

// Replaying a long journal after every turn would take quadratic time. Each replay covers all earlier turns anyway.
const SHORT_ENTRIES = 300;

/** The entries that an execution has read or written. */
export class JournalCopy {
  readonly entries: string[] = [];
  #checked = 0;

  add(entries: Entry[]): void {
    for (const entry of entries) this.entries.push(stringify(entry));
  }

  /** How a replay into `fresh` differs from the execution that has stayed in memory. */
  async difference(live: Execution, fresh: Execution): Promise<string | undefined> {
    const entries = [...this.entries, ...live.output];
    if (entries.length > SHORT_ENTRIES && entries.length < 2 * this.#checked && !live.ending) return undefined;
    this.#checked = entries.length;
    try {
      for (const entry of entries) await fresh.replay(parse(entry) as Entry);
      await fresh.proceed(0);
    } catch (bug) {
      return reasonOf(bug);
    }
    if (fresh.output[0]) return `a replay also begins ${fresh.output[0].slice(0, 300)}`;
    const [first, second] = [viewOf(live), viewOf(fresh)];
    const name = Object.keys(first).find((part) => first[part] !== second[part]);
    return name && `its ${name} is ${first[name]?.slice(0, 300)}, and in a replay ${second[name]?.slice(0, 300)}`;
  }
}

function viewOf({
  ending = null,
  openIds,
  published,
}: Omit<Execution, "ending"> & { ending?: unknown }): Record<string, string> {
  return { end: stringify(ending), "list of open operations": stringify(openIds.sort()), data: stringify(published) };
}

/** Why a run is parked. */
export function reasonOf(bug: unknown): string {
  return bug instanceof Mismatch ? `the code no longer matches the run: ${bug.message}` : textOf(bug);
}

/** Maps each open run of a workflow to why this code would park it, or to null. */
export async function checkRuns(client: Client, name: string, program: Program): Promise<[string, string | null][]> {
  const verdicts: [string, string | null][] = [];
  const unlessMissing = (error: unknown): void => {
    if (!(error instanceof NotFound)) throw error;
  };
  const check = async (key: string): Promise<void> => {
    const [entries, execution] = [await client.run(name, key).wholeJournal<Entry>(), execute(program, key)];
    let verdict: string | null = null;
    try {
      for (const entry of entries) await execution.replay(entry);
    } catch (bug) {
      verdict = reasonOf(bug);
    }
    verdicts.push([`${name}/${key}`, verdict]);
  };
  try {
    // Not by the index of states, which may lack the newest runs.
    for await (const { key, document } of client.service(name).list({ fields: ["state"] })) {
      if (document.state === "running" || document.state === "parked") await check(key).catch(unlessMissing);
    }
  } catch (error) {
    unlessMissing(error);
  }
  return verdicts;
}
