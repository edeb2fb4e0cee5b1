// Schemas from Zod, typed handlers, the command line and the test cluster.
import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { randomUUID } from "node:crypto";
import { existsSync } from "node:fs";
import { test } from "node:test";

import * as isx from "isx-client";
import { cluster, NotQuiet } from "isx-client/testing";
import { parse } from "smol-toml";
import { z } from "zod";

import { sameType, start, until } from "./support.js";

const line = z.strictObject({ sku: z.string(), count: z.int().positive() });
const cart = z.strictObject({
  owner: z.string().min(1).max(20),
  state: z.enum(["open", "paid"]).default("open"),
  id: z.string().default(randomUUID),
  paid: z.iso.datetime().optional(),
  lines: z.array(line).max(9).default([]),
  notes: z.record(z.string(), z.number().min(0.5)).optional(),
  either: z.union([z.string(), z.int()]).optional(),
});

function declare(schema: z.ZodType<z.output<typeof cart>>) {
  const app = new isx.App();
  const carts = app.entity("cart", schema, { fields: { owner: { index: true } } });
  const open = carts.handler("open", { create: true, params: z.object({ owner: z.string() }) }, (entity, { data }) => {
    entity.state = cart.parse(data);
  });
  const look = carts.handler("look", { create: true, attempts: 1, parked: "refuse" }, ({ state }) => state.owner);
  const params = line.extend({
    count: z
      .int()
      .default(1)
      .refine((count) => count !== 13, "unlucky"),
  });
  const add = carts.handler("add", { params, reply: z.object({ lines: z.int() }) }, async ({ state }, { data }) => {
    sameType<typeof data, { sku: string; count: number }>();
    const known = state.lines.find(({ sku }) => sku === data.sku);
    if (known) known.count += data.count;
    else state.lines.unshift(data);
    return { lines: state.lines.length };
  });
  const spoil = carts.handler("spoil", { attempts: 1, parked: "refuse" }, ({ state }) => {
    state.either = true as never;
  });
  return { app, carts, open, look, add, spoil };
}

const { app, carts, open, look, add, spoil } = declare(cart);
const isxd = await start(app);
const { client } = isxd;

test("a schema follows from Zod", () => {
  const [text, count] = [
    { type: "string", required: true },
    { type: "integer", min: 1, required: true },
  ];
  const { fields, handler } = JSON.parse(JSON.stringify(parse(app.schemas().cart ?? "")));
  assert.deepEqual(fields, {
    owner: { ...text, min_length: 1, max_length: 20, index: true },
    state: { type: "enum", values: ["open", "paid"], default: "open" },
    id: { type: "string" },
    paid: { type: "timestamp" },
    lines: { type: "list", items: { type: "object", fields: { sku: text, count } }, max_length: 9, default: [] },
    notes: { type: "map", items: { type: "number", min: 0.5 } },
    either: { type: "json" },
  });
  assert.deepEqual(handler.add, {
    params: { sku: text, count: { type: "integer" } },
    reply: { lines: { type: "integer", required: true } },
  });
});

test("a declaration that isx cannot store is an error", () => {
  const other = new isx.App();
  assert.throws(() => other.entity("a", z.object({ b: z.string().nullable() })), /a\.b can be null/);
  assert.throws(() => other.entity("a", z.object({ b: z.date() })), /a: Date cannot be represented/);
  assert.throws(() => other.entity("a", z.array(z.int())), /must be an object/);
  assert.throws(() => other.entity("a", {} as never), /Standard JSON Schema/);
  assert.throws(() => other.entity("a", z.object({ b: z.int().transform((b) => 100 * b) })), /cannot have a transform/);
  assert.throws(() => other.entity("A", z.object({})), /lower-case/);
  assert.throws(() => app.workflow("cart", async () => {}), /already has a service cart/);
  assert.throws(() => carts.handler("add", {}, () => {}), /already has a function/);
  assert.throws(() => carts.handler("list", { params: z.array(z.int()) }, () => {}), /must be an object/);
  // @ts-expect-error The reply does not fit.
  other.entity("b", z.object({})).handler("c", { reply: z.object({ d: z.int() }) }, () => ({ d: "" }));
  // @ts-expect-error The data is required.
  add("key");
});

test("handlers have typed state, data and replies", async () => {
  await assert.rejects(client.invoke(look("c")), /assign the state of the new entity cart\/c before you read it/);
  assert.equal(await client.read(carts, "c"), null);
  const nothing = await client.invoke(open("c", { owner: "Ada" }));
  sameType<typeof nothing, null>();
  const reply = await client.invoke(add("c", { sku: "a" }));
  sameType<typeof reply, { lines: number }>();
  assert.deepEqual([nothing, reply, await client.invoke(look("c"))], [null, { lines: 1 }, "Ada"]);
  await assert.rejects(
    client.invoke(add("c", { sku: "a", count: 13 })),
    /Refused: .*the data is invalid: count: unlucky/,
  );
  await assert.rejects(client.invoke(spoil("c")), /the new state of cart\/c does not fit its type: either/);
  await assert.rejects(async () => add("c", { sku: "a" }), /pass it to flow.call or client.invoke/);
  assert.deepEqual((await client.read(carts, "c"))?.lines, [{ sku: "a", count: 1 }]);

  const fake = new isx.FakeEntity("cart/f", cart.parse({ owner: "Ada" }));
  assert.deepEqual(await add.function(fake, isx.fakeMessage({ sku: "a", count: 1 })), { lines: 1 });
});

test("an old worker keeps the fields of newer code", async () => {
  const newer = cart.extend({
    coupon: z.string().optional(),
    lines: z
      .array(line.extend({ gift: z.boolean().optional() }))
      .max(9)
      .default([]),
  });
  Object.assign(process.env, isxd.environment);
  await declare(newer).app.apply();
  const document = { owner: "Ada", id: "1", state: "open", coupon: "x", lines: [{ sku: "a", count: 1, gift: true }] };
  await client.service("cart").put("old", document);
  for (const sku of ["a", "b"]) await client.invoke(add("old", { sku }));
  const lines = [
    { sku: "b", count: 1 },
    { sku: "a", count: 2, gift: true },
  ];
  assert.deepEqual((await client.service("cart").get("old"))?.document, { ...document, lines });
  await assert.rejects(app.apply(), (error) => error instanceof isx.SchemaRefused && error.message.includes("coupon"));
});

test("the fields of newer code follow their object", async (context) => {
  const declareBag = (item: z.ZodType<{ sku: string }>) => {
    const app = new isx.App();
    const bags = app.entity("bag", z.object({ lines: z.array(item), paid: z.array(item) }));
    const pay = bags.handler("pay", {}, ({ state }) => void state.paid.push(...state.lines.splice(0, 1)));
    const turn = bags.handler("turn", {}, ({ state }) => void state.lines.reverse());
    return { app, pay, turn };
  };
  const old = declareBag(z.object({ sku: z.string() }));
  const other = await cluster(old.app, { test: context });
  Object.assign(process.env, other.environment);
  await declareBag(z.object({ sku: z.string(), seat: z.int().optional() })).app.apply();
  const [bags, [first, second]] = [other.client.service("bag"), [1, 2].map((seat) => ({ sku: "a", seat }))];
  await bags.put("b", { lines: [first, second], paid: [] });
  await other.client.invoke(old.turn("b"));
  await other.client.invoke(old.pay("b"));
  assert.deepEqual((await bags.get("b"))?.document, { lines: [first], paid: [second] });
});

test("main prints and applies the schemas, and runs a worker", async () => {
  const program = `import { App } from "isx-client";
    const app = new App();
    app.workflow("quit", async (flow) => flow.step(function stop() { return process.kill(process.pid); }));
    await app.main(process.argv.slice(1));`;
  const main = (...parts: string[]) =>
    spawnSync(process.execPath, ["--input-type=module", "-e", program, "--", ...parts], {
      env: isxd.environment,
      encoding: "utf8",
    });
  assert.match(main("schema", "quit").stdout, /^service = "quit"\n+\[workflow]\n/);
  const { status, stderr } = main("work", "--dry-run");
  assert.deepEqual([status, stderr], [1, "error: work has no option --dry-run\n"]);
  assert.equal(main("apply").status, 0);
  const run = await client.start("quit", "q");
  await assert.rejects(isxd.settle({ timeoutSeconds: 0 }), NotQuiet);
  assert.equal(main("work").status, 0);
  assert.equal(await run.result(), true);
});

test("closing a cluster removes it, and does not wait for a step", async (context) => {
  const hanging = new isx.App();
  let signal: AbortSignal | undefined;
  const hang = () => new Promise(() => (signal = isx.currentStep().signal));
  const workflow = hanging.workflow("hang", async (flow) => flow.step(hang));
  const other = await cluster(hanging, { test: context });
  await other.client.start(workflow, "h");
  await until(() => signal);
  await other.close();
  assert.deepEqual([signal?.aborted, existsSync(`${other.environment.ISX_DEV_DIR}`)], [true, false]);
});

test("a job changes each match once, and is undone", async (context) => {
  const app = new isx.App();
  app.entity("tally", z.object({ n: z.int().max(14) }));
  const { client, environment } = await cluster(app, { test: context });
  const keep = ["service", "set", "tally", "--keep-history", "1d", "--timeout", "60s"];
  assert.equal(spawnSync(`${process.env.ISX_BIN}/isxctl`, keep, { env: environment }).status, 0);
  const tallies = client.service<{ n: number }>("tally");
  const values = async () => (await tallies.page()).items.map(({ document }) => document.n);
  for (const n of [0, 1, 4, 5]) await tallies.put(`t-${n}`, { n });
  assert.equal(await tallies.count({ where: [["n", ">=", 1]] }), 3);
  const { id } = await tallies.commitWhere(new isx.Commit().inc("n", 10), { where: [["n", ">=", 1]] });
  const { state, changed } = await client.waitForJob(id);
  const skipped = (await client.skippedByJob(id)).map(({ entity }) => entity);
  assert.deepEqual([state, changed, skipped, await values()], ["done", 2, ["tally/t-5"], [0, 11, 14, 5]]);
  await assert.rejects(client.controlJob(id, "pause"), isx.NotApplied);
  await client.waitForJob((await client.undoJob(id)).id);
  assert.deepEqual(await values(), [0, 1, 4, 5]);
});
