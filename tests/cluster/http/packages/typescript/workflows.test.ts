// The operations of workflows, and the client's control of runs.
import assert from "node:assert/strict";
import { test } from "node:test";

import * as isx from "isx-client";
import { z } from "zod";

import { act, block, broken, done, keysOf, listOf, sameType, start, until } from "./support.js";

const app = new isx.App();
const amount = z.object({ amount: z.int() });
const stocks = app.entity("stock", z.object({ units: z.int().default(0) }), {
  pool: { units: {} },
  accept: [{ call: "empty", from: "caller", set: { units: 0 } }],
});

const restock = stocks.handler("restock", { create: true, params: amount, reply: amount }, (stock, { data }) => {
  if (data.amount < 0) throw new isx.Refuse("negative");
  return { amount: (stock.state.units += data.amount) };
});

const notify = stocks.handler("notify", { create: true, params: amount }, (stock, { data }) => {
  stock.send("saga", stock.key, "start", { input: "from a handler" });
  stock.send("saga", stock.key, "signal", { name: "approve", value: data.amount });
});

const saga = app.workflow(
  "saga",
  { input: z.string(), signals: ["approve"], keep: { days: 30 } },
  async (flow, last) => {
    for (const part of ["a", last]) {
      flow.compensate(() => flow.step({ attempts: 2 }, act, `${flow.key} undo ${part.replace("refuse", "b")}`));
      await flow.step({ attempts: 3, backoffSeconds: 60 }, act, `${flow.key} ${part}`);
    }
    return flow.signal("approve", { timeout: { days: 2 } });
  },
);

function reasonOf(error: unknown): string {
  if (error instanceof isx.CallFailed || error instanceof isx.StepFailed) return error.reason;
  throw error;
}

const caller = app.workflow("caller", async (flow) => {
  const seen: unknown[] = [(await flow.call(restock(flow.key, { amount: 5 }))).amount];
  const messages = [["restock", { amount: -1 }], ["restock", { amount: "x" }], ["misspelt"], ["empty"]] as const;
  for (const [action, data] of messages) seen.push(await flow.call("stock", flow.key, action, data).catch(reasonOf));
  await flow.send(restock(flow.key, { amount: 2 }));
  return seen;
});

const buyer = app.workflow("buyer", async (flow, holder: string) => {
  const taken = await flow.confirm(await flow.reserve(holder, "units", 5), 4);
  const { refunded } = await flow.refund(taken, 1);
  const { state } = await flow.release(await flow.reserve(holder, "units", 1));
  const late = await flow.reserve(holder, "units", 1, { ttlSeconds: 60 });
  await flow.sleep({ minutes: 2 });
  const errors = [await flow.confirm(late).catch(reasonOf), await flow.reserve(holder, "units", 99).catch(reasonOf)];
  await flow.reserve(holder, "units", 2, { ttlSeconds: 86_400 });
  return { amounts: [taken.confirmed, refunded], state, errors };
});

const parent = app.workflow("parent", async (flow, lasts: string[]) =>
  flow.map(lasts, (last) => flow.child(saga, last, { key: `${flow.key}-${last}` })),
);

const blocked = app.workflow("blocked", async (flow) => {
  flow.compensate(() => flow.step(act, `${flow.key} undo`));
  await flow.step(block, `${flow.key} block`);
});

const misspelt = app.workflow("misspelt", { signals: ["approve"] }, async (flow) => flow.signal("aprove"));

const slow = app.workflow("slow", async (flow) =>
  flow.step({ name: "hang", attempts: 2, timeoutSeconds: 0.01 }, () => new Promise(() => {})).catch(reasonOf),
);

const racer = app.workflow("racer", async (flow) => {
  const yes = () => flow.signal("yes", { schema: z.int() });
  const first = await flow.race([() => flow.step(block, "race"), yes, () => flow.signal("no", { schema: z.string() })]);
  if (first.index === 2) sameType<typeof first.value, string>();
  return [first, await yes()];
});

const guarded = app.workflow("guarded", async (flow) => {
  await flow.step(act, `${flow.key} ${await flow.shield(() => flow.signal("go"))}`).catch(async (error: unknown) => {
    await flow.step(act, `${flow.key} cleanup`);
    throw error;
  });
});

const counter = app.workflow("counter", { input: z.int().default(0) }, async (flow, total) => {
  const amount = await flow.signal("add", { schema: z.int() });
  if (amount === 0) return total;
  await flow.step(act, `${flow.key} add`);
  try {
    return await flow.all([() => flow.sleep({ days: 1 }), () => flow.continueAsNew(total + amount)]);
  } catch {
    return -1;
  }
});

const restarting = app.workflow("restarting", async (flow) => {
  flow.compensate(() => flow.step(act, `${flow.key} undo`));
  const round = async () => {
    await flow.signal("go");
    await flow.continueAsNew();
  };
  if (flow.key === "both") await flow.all([() => flow.shield(round), () => flow.continueAsNew()]);
  await (flow.key === "shielded" ? flow.shield(round) : round());
});

const tidy = app.workflow("tidy", async (flow) => {
  const part = async (name: string) => {
    try {
      await flow.signal("never");
    } catch (error) {
      for (const step of name === "a" ? [0] : [0, 1]) await flow.step(act, `${flow.key} ${name}${step}`);
      throw error;
    }
  };
  const stream = async () => {
    for await (const one of flow.map(["", "d"], (name) => name && part(name))) await flow.signal(`never${one}`);
  };
  await flow.all([
    () => part("a"),
    () => part("b"),
    () => flow.sleep({ days: 900 }),
    () => flow.map(["c"], part),
    stream,
    () => flow.race([() => flow.shield(() => flow.signal("late")), () => part("e")]),
  ]);
});

const chatty = app.workflow("chatty", async (flow, isFirst: boolean): Promise<unknown> => {
  if (!isFirst) return flow.signal("go", { timeout: { minutes: 1 } });
  // The step ends before the worker's next poll, so the first of the following turns brings the signal.
  await flow.step(async function signal() {
    await client.run("chatty", flow.key).signal("go", 7);
  });
  for (let count = 0; count <= 1000; count++) await flow.send("stock", "chatty", "merge", {});
  return flow.continueAsNew(false);
});

const square = (number: number) => number * number;

const squares = app.workflow("squares", async (flow, count: number) => {
  let total = 0;
  for await (const one of flow.map(Array(count).keys(), (number) => flow.step(square, number), { limit: 200 })) {
    total += one;
  }
  await flow.signal("go");
  return total;
});

// It ends on the first of a month, so the test may look for its result a month later.
const billing = app.workflow("billing", { keep: { days: 60 } }, async (flow) => {
  const [due, months] = [flow.now(), [] as number[]];
  due.setUTCDate(1);
  while (months.length < 12) {
    due.setUTCMonth(due.getUTCMonth() + 1);
    await flow.sleep(due);
    await flow.step(act, `${flow.key} charge`);
    months.push(flow.now().getUTCMonth());
  }
  return months;
});

const isxd = await start(app);
const { client } = isxd;

test("a key is started once, and keeps early signals", async () => {
  const run = client.run(saga, "once");
  for (const value of ["first", "second", "first"])
    await run.signal("approve", value, { idempotencyKey: value, early: true });
  const { state, entries } = await run.status();
  assert.deepEqual([state, entries], ["pending", 2]);
  await assert.rejects(run.result({ waitSeconds: 0 }), /RunPending: saga\/once is pending/);
  await assert.rejects(run.signal("aprove", null, { early: true }), /no signal `aprove`/);
  // @ts-expect-error The input is a string.
  await assert.rejects(client.start(saga, "once", 7), /the input does not fit the function/);
  await assert.rejects(client.start("saga", "once", 7), isx.InvalidDocument);
  for (const isNew of [true, false]) assert.equal((await client.start(saga, "once", "b")).isNew, isNew);
  assert.deepEqual([await run.result(), done("once")], ["first", ["a", "b"]]);
  await assert.rejects(client.start(saga, "once", "c"), isx.Conflict);
  await assert.rejects(run.signal("approve"), /has ended/);
  assert.equal(await run.cancel(), false);
  await until(async () => (await listOf(client.runs(saga, "completed"))).some(({ key }) => key === "once"));

  await isxd.advance({ days: 31 });
  await assert.rejects(run.status(), isx.NotFound);
  await (await client.start(saga, "once", "b")).signal("approve", "again");
  assert.equal(await run.result(), "again");
  assert.equal(keysOf("once ").size, 4);
});

test("failures, timeouts and cancellations compensate", async () => {
  broken.add("down b");
  for (const key of ["down", "no", "late", "stop"]) await client.start(saga, key, key === "no" ? "refuse" : "b");
  await isxd.settle();
  assert.match(await isxd.isxctl("why", "saga/down"), /attempt 1 failed: RangeError: down b is down/);
  assert(await client.run(saga, "stop").cancel({ reason: "a test" }));
  await assert.rejects(client.run(saga, "stop").result(), /RunCancelled: .*a test/);
  await isxd.advance({ days: 1.9 });
  assert.equal((await client.run(saga, "late").status()).state, "running");
  await isxd.advance({ days: 0.2 });
  await assert.rejects(client.run(saga, "down").result(), /RunFailed: .*down b is down/);
  await assert.rejects(client.run(saga, "no").result(), /RunFailed: .*step act failed: no/);
  await assert.rejects(client.run(saga, "late").result(), /RunFailed: .*did not arrive/);
  assert.deepEqual(done("down"), ["a", "b", "b", "b", "undo b", "undo a"]);
  assert.deepEqual(done("no"), ["a", "refuse", "undo b", "undo a"]);
  for (const key of ["late", "stop"]) assert.deepEqual(done(key), ["a", "b", "undo b", "undo a"]);
  assert.equal(keysOf("down b").size, 1);
});

test("a cancellation beside a restart compensates", async () => {
  const [go, cancel] = [
    { action: "signal", data: { name: "go" } },
    { action: "cancel", data: { reason: "stop" } },
  ];
  // The worker gets both events at once.
  for (const [key, events] of Object.entries({ overtaken: [go, cancel], shielded: [cancel, go], both: [cancel, go] })) {
    const run = await client.start(restarting, key);
    const send = events.map((event) => ({ to: `restarting/${key}`, ...event }));
    await isxd.isxctl("entity", "stock", "commit", "sender", "--data", JSON.stringify({ put: {}, send }));
    await assert.rejects(run.result(), /RunCancelled: .*stop/);
    assert.deepEqual(done(key), ["undo"]);
  }
});

test("a cancellation interrupts no cleanup of a branch", async () => {
  const run = await client.start(tidy, "tidy");
  await isxd.settle();
  const send = [{ action: "cancel" }, { action: "signal", data: { name: "late" } }].map((one) => ({
    to: "tidy/tidy",
    ...one,
  }));
  await isxd.isxctl("entity", "stock", "commit", "sender", "--data", JSON.stringify({ put: {}, send }));
  await assert.rejects(run.result(), isx.RunCancelled);
  assert.deepEqual(done("tidy").sort(), ["a0", "b0", "b1", "c0", "c1", "d0", "d1", "e0", "e1"]);
});

test("a restart in several turns keeps a signal", async () => {
  assert.equal(await (await client.start(chatty, "chatty", true)).result(), 7);
});

test("a compensation that fails parks the run", async () => {
  broken.add("stuck undo b");
  const run = await client.start(saga, "stuck", "refuse");
  await assert.rejects(run.result(), /RunPending: .*is parked: step act failed: RangeError/);
  broken.clear();
  await isxd.isxctl("handler", "retry", "saga", "--key", "stuck");
  await assert.rejects(run.result(), isx.RunFailed);
  assert.deepEqual(done("stuck"), ["a", "refuse", "undo b", "undo b", "undo b", "undo a"]);
});

test("each call has one answer", async () => {
  const [five, negative, invalid, misspelt, accepted] = await (await client.start(caller, "c")).result();
  assert.deepEqual([five, negative, accepted], [5, "negative", null]);
  assert.match(`${invalid} ${misspelt}`, /data\.amount.*no call `misspelt`/);
  await client.invoke(notify("by-message", { amount: 3 }));
  await isxd.settle();
  assert.deepEqual(await client.read(stocks, "c"), { units: 2 });
  assert.equal(await client.run(saga, "by-message").result(), 3);
});

test("reservations settle, and are released at the end", async () => {
  await client.invoke(restock("pool", { amount: 10 }));
  const run = await client.start(buyer, "b", "stock/pool");
  await isxd.advance({ minutes: 3 });
  const { amounts, state, errors } = await run.result();
  assert.deepEqual([amounts, state], [[4, 1], "cancelled"]);
  assert.match(errors.join(), /expired.*declined/);
  const pool = (await client.service("stock").details("pool"))?.pools.units;
  assert.deepEqual([pool?.reserved, pool?.confirmed], [0, 3]);
});

test("children end with their parents", async () => {
  for (const key of ["p1", "p2", "p3"]) await client.start(parent, key, ["x", "y"]);
  await isxd.settle();
  for (const last of ["y", "x"]) await client.run(saga, `p1-${last}`).signal("approve", last);
  assert.deepEqual(await client.run(parent, "p1").result(), ["x", "y"]);
  await client.run(parent, "p2").cancel();
  await assert.rejects(client.run(parent, "p2").result(), isx.RunCancelled);
  assert.deepEqual(done("p2-y"), ["a", "y", "undo y", "undo a"]);
  await client.service("saga").delete("p3-x");
  await assert.rejects(client.run(parent, "p3").result(), /RunFailed: .*saga\/p3-x: the run was deleted/);
  for (const key of ["p2-x", "p2-y", "p3-y"]) {
    const status = await client.run(saga, key).status();
    assert.deepEqual([status.state, status.parent], ["cancelled", `parent/${key.slice(0, 2)}`]);
  }
});

test("a long step is cancelled, and a slow one times out", async () => {
  const run = await client.start(blocked, "long");
  await until(async () => (await run.status()).waiting === "step block");
  await run.cancel();
  await assert.rejects(run.result(), isx.RunCancelled);
  assert.deepEqual(done("long"), ["block", "undo"]);
  assert.equal(await (await client.start(slow, "s")).result(), "Error: the step ran for more than 0.01 s");
});

test("a wait for an undeclared signal parks the run", async () => {
  await assert.rejects((await client.start(misspelt, "m")).result(), /is parked: .*has no signal aprove/);
});

test("the loser of a race takes no signal", async () => {
  const run = await client.start(racer, "r");
  await run.signal("no", "1");
  await run.signal("yes", 2);
  assert.deepEqual(await run.result(), [{ index: 2, value: "1" }, 2]);
});

test("a shield defers a cancellation to the next operation, which throws it once", async () => {
  const run = await client.start(guarded, "g");
  await run.cancel();
  await isxd.settle();
  await run.signal("go", "next");
  await assert.rejects(run.result(), isx.RunCancelled);
  assert.deepEqual(done("g"), ["cleanup"]);
});

test("a restart keeps signals, changes keys, and cannot be caught", async () => {
  const run = await client.start(counter, "n");
  for (let amount = 20; amount >= 0; amount--) await run.signal("add", amount);
  assert.equal(await run.result(), 210);
  assert.equal(keysOf("n add").size, 20);
  assert((await run.status()).entries <= 3);
});

test("a year of monthly billing needs no sleep", async () => {
  const run = await client.start(billing, "year");
  await isxd.advance({ days: 366 });
  assert.equal(new Set(await run.result({ waitSeconds: 0 })).size, 12);
  assert.deepEqual([done("year").length, keysOf("year ").size], [12, 12]);
});

test("a long journal is replayed and removed", async () => {
  const run = await client.start(squares, "s", 4500);
  await isxd.settle({ timeoutSeconds: 120 });
  await isxd.deploy(app);
  await run.signal("go");
  assert.equal(await run.result({ waitSeconds: 120 }), (4499 * 4500 * 8999) / 6);
  const kinds = (await listOf(run.journal())).map(({ kind }) => kind);
  const steps = ["begin", "step"].flatMap((kind) => Array<string>(4500).fill(kind));
  assert.deepEqual(kinds.sort(), [...steps, "start", "wait", "signal"].sort());
  await client.service("squares").delete("s");
  await (await client.start(squares, "s", 3)).signal("go");
  assert.equal(await run.result(), 5);
});

test("the timeline and the commands explain a run", async () => {
  await isxd.isxctl("service", "set", "saga", "--keep-history", "1d");
  await isxd.isxctl("workflow", "start", "saga", "told", "--data", '"b"');
  await isxd.settle();
  assert.match(await isxd.isxctl("why", "saga/told"), /waits for signal approve until 2\d+-\d\d-\d\dT\d\d:\d\d:\d\dZ/);
  await isxd.isxctl("workflow", "signal", "saga", "told", "approve", "--data", "12345678901234567890");
  assert.equal(await client.run(saga, "told").result(), 12345678901234567890n);
  const actions = (await listOf(client.service("saga").timeline("told"))).map(({ action }) => action);
  const turns = ["begin act", "step act, begin act", "step act, wait approve"];
  assert.deepEqual(actions.reverse(), ["start", ...turns, "signal", "complete"]);
  await assert.rejects(client.start("stock", "s"), /not a workflow/);
});

function version(names: string[], patch?: string): isx.App {
  const changed = new isx.App();
  changed.workflow("changing", async (flow) => {
    for (const name of names) {
      if (name === patch && !flow.patched(name)) continue;
      await (name.startsWith("wait") ? flow.signal(name) : flow.step({ name }, act, `${flow.key} ${name}`));
    }
  });
  return changed;
}

test("changed code parks a run, and a patch does not", async () => {
  const [old, newer] = [client.run("changing", "old"), client.run("changing", "new")];
  const extended = ["a", "new", "b", "wait1", "wait2"];
  async function retryWith(changed: isx.App): Promise<isx.RunStatus> {
    await isxd.deploy(changed);
    await isxd.isxctl("handler", "retry", "changing");
    await isxd.settle();
    return old.status();
  }

  await isxd.deploy(version(["a", "b", "wait1", "wait2"]));
  await client.start("changing", "old");
  await isxd.settle();
  await isxd.deploy(version(extended));
  await old.signal("wait1");
  await assert.rejects(old.result(), /has step b \(operation 2\), but the code has step new/);
  assert(!(await old.status()).waiting);
  assert.match(`${(await retryWith(version(["a", "wait1"]))).error}`, /but the code has signal wait1/);
  assert.match(`${(await retryWith(version(["a"]))).error}`, /but the code has ended/);
  assert.equal((await retryWith(version(extended, "new"))).waiting, "signal wait2");
  await client.start("changing", "new");
  await isxd.settle();

  await isxd.deploy(version(["a", "b", "wait1", "wait2"]));
  await newer.signal("wait1");
  await until(async () => (await client.service("changing").inbox("new")).messages[0]?.error?.includes("has a patch"));
  await isxd.deploy(version(extended, "new"));
  for (const run of [old, newer]) {
    await run.signal("wait2");
    await run.result();
  }
  assert.deepEqual(
    [done("old"), done("new")],
    [
      ["a", "b"],
      ["a", "new", "b"],
    ],
  );
});
