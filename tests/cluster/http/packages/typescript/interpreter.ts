// The twin of interpreter.py, which describes the programs.
import { AsyncLocalStorage } from "node:async_hooks";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { appendFileSync } from "node:fs";

import * as isx from "isx-client";
import { z } from "zod";

type Program = [string, ...unknown[]];

const { CODE, EFFECTS, REPLAY } = process.env;
const [app, tenant, isNew] = [new isx.App(), new AsyncLocalStorage<string>(), CODE === "new"];
export const effects: unknown[] = [];

class Declined extends isx.Refuse {}

const tills = app.entity("till", z.object({ units: z.int().default(0) }), { pool: { units: {} } });
tills.handler("add", { create: true }, ({ state }) => ++state.units);
tills.handler("stuck", { create: true, attempts: 1 }, () => Promise.reject(new Error("the message is parked")));
tills.handler("repaired", { create: true, attempts: 1, parked: "refuse" }, () => {
  if (!isNew) throw new isx.Refuse("not yet");
  return "repaired";
});

function act(run: string, what: unknown, cart: { total: number }, failure: unknown): unknown {
  const step = isx.currentStep();
  effects.push([run, what, tenant.getStore() ?? "nobody", cart.total, step.key]);
  if (EFFECTS) appendFileSync(EFFECTS, `${JSON.stringify(effects.at(-1))}\n`);
  cart.total -= 10;
  if (failure === "declined" && !isNew) throw new Declined("no", { cause: new Error("reset") });
  if ((failure === "down" && !isNew) || (failure === "once" && step.attempt === 1)) throw new Error("down");
  return what;
}

async function hang(): Promise<void> {
  await once(isx.currentStep().signal, "abort");
}

export async function execute(flow: isx.Flow, root: Program): Promise<unknown> {
  const cart = { total: 100 };
  const limit = (seconds: unknown) => (seconds === null ? undefined : { seconds: Number(seconds) });

  async function run(program: unknown): Promise<unknown> {
    const [name, ...parts] = program as Program;
    const [first, second, third] = parts;
    const [bodies, results] = [parts.map((part) => () => run(part)), [] as unknown[]];
    switch (name) {
      case "step":
        return flow.step({ attempts: third as number, backoffSeconds: 0 }, act, flow.key, first, cart, second);
      case "hang":
        return flow.step(hang);
      case "sleep":
        return flow.sleep({ seconds: Number(first) });
      case "signal":
        return flow.signal(String(first), { timeout: limit(second) });
      case "number":
        return flow.signal(String(first), { schema: z.int(), timeout: limit(second) });
      case "decision":
        return (await flow.signal<{ approved: boolean }>("decision")).approved;
      case "call":
        return flow.call("till", flow.key, String(first), {}, { deadline: limit(second) });
      case "send":
        return flow.send("till", flow.key, "add", { text: "x".repeat(Number(first)) });
      case "child":
        return flow.child("script", second, { key: (first as string) ?? undefined });
      case "reserve":
        return (await flow.confirm(await flow.reserve("till/pool", "units", 1))).state;
      case "then":
        for (const part of parts) results.push(await run(part));
        return results;
      case "all":
        return flow.all(bodies);
      case "race":
        return Object.values(await flow.race(bodies));
      case "map":
        return flow.map(parts, run, { limit: 2 });
      case "stream":
        for await (const result of flow.map(parts, run, { limit: 2 })) results.push(result);
        return results;
      case "shield":
        return flow.shield(() => run(first));
      case "undo":
        return flow.compensate(() => run(first));
      case "repeat":
        while (results.length < Number(first)) results.push(await run(second));
        return results;
      case "swallow":
        return run(first).catch(() => "caught");
      case "try":
      case "cause":
      case "on-cancel":
        try {
          return await run(first);
        } catch (error) {
          if (name === "try" && error instanceof isx.Refuse) return "caught";
          if (name === "on-cancel" && error instanceof isx.Cancelled) return await run(second);
          if (name !== "cause" || !(error instanceof isx.StepFailed)) throw error;
          const cause = error.cause as Error;
          return [error.type, cause.message, (cause.cause as Error).message];
        }
      case "finally":
        try {
          return await run(first);
        } finally {
          await run(second);
        }
      case "tenant":
        return tenant.run(String(first), () => run(second));
      case "code":
        return run(isNew ? second : first);
      case "patch":
        return run(isNew && flow.patched(String(first)) ? third : second);
      case "publish":
        return flow.publish({ stage: first });
      case "again":
        return flow.continueAsNew(first);
      case "random":
        return randomUUID();
      case "refuse":
        throw new isx.Refuse("refused");
    }
    throw new Error("a bug");
  }

  return run(root);
}

const signals = { a: z.unknown(), b: z.unknown(), decision: z.object({ approved: z.boolean() }) };
app.workflow("script", { signals, fields: z.object({ stage: z.string() }), keep: { days: 30 } }, execute);
app.workflow("narrow", { concurrency: 5 }, execute);

if (REPLAY) {
  const worker = app.worker(new isx.Client());
  await Object.assign(worker, { onDifference: REPLAY === "on" ? console.log : undefined }).run();
} else if (process.argv[1]?.endsWith("interpreter.js")) await app.main();
