// Calls every route through generated types. The argument lists credentials that must be rejected.
import assert from "node:assert/strict";
import { EventEmitter, once } from "node:events";

import { CallPending, Commit, Decimal, Refuse, Worker } from "isx-client";

import { batch_add, Client, tally_add, tally_slow } from "./schema.js";

async function all<T>(items: AsyncIterable<T>): Promise<T[]> {
  const found = [];
  for await (const item of items) found.push(item);
  return found;
}

const client = new Client({ timeoutMs: 60_000 });
const { batch_: typed, campaign, profile, free } = client;
const key = "ts/ +%ü?#😀";
const wait = { waitSeconds: 30 };

const changes = await typed.watch({ key });
assert((await typed.put(key, {}, { dryRun: true })).dryRun);
assert.deepEqual(
  [await typed.get(key), await typed.details(key), await typed.outcome(key, "mine")],
  [null, null, null],
);
const price = new Decimal("0.10000000000000000001");
await typed.put(key, { count: 2n ** 60n, price, address: { city: "a" } }, { ttlSeconds: 600, idempotencyKey: "mine" });
assert.equal((await typed.outcome(key, "mine"))?.version, 1);
await typed.commit("ts", new Commit().put({}).send(batch_add(key, { amount: 1 })), wait);
await Promise.all(
  [1, 2, 3].map((n) => typed.update(key, (old) => ({ ...old, small: old.small + n, address: undefined }))),
);
await Promise.all(Array.from({ length: 200 }, () => typed.commit(key, new Commit().inc("count"))));
const found = await typed.get(key);
assert.deepEqual(found?.document, { count: 2n ** 60n + 201n, price, small: 6 });
assert(found.expires);
for await (const change of changes) if (change.version === found.version) break;

const [versions, trace] = [await client.tally.watchVersions({ key }), "a".repeat(32)];
for (const n of [1, 2]) await client.tally.put(key, { n }, { traceparent: `00-${trace}-${"b".repeat(16)}-01` });
for await (const { old, document } of versions) {
  assert.equal(old && old.n, document?.n === 1 ? null : 1);
  if (old) break;
}
const [latest] = await all(client.tally.timeline(key, { documents: true, diff: true }));
assert.deepEqual([latest.traceId, latest.old?.n, latest.changes], [trace, 1, [{ path: "n", old: 1, new: 2 }]]);
assert.equal((await client.tally.getAt(key, new Date(latest.time)))?.document.n, 2);
assert.equal((await client.tally.getVersion(key, 1))?.document.n, 1);
assert.equal(await client.tally.eraseHistory(key), 2);
await assert.rejects(client.tally.getVersion(key, 1), { name: "NotRetained" });

await client.tally.put("ts", { note: price }, { ttlSeconds: 600 });
const calls = await Promise.all([1, 2, 0, 3].map((by) => client.tally.submit(tally_add("ts", { by }))));
assert.equal((await client.tally.inbox("ts")).waiting, 4);
const worker = new Worker(client).handler(tally_add, ({ state }, { data }) => {
  if (data.by === 0) throw new Refuse("zero");
  state.n += data.by;
  state.note = { was: null, price };
  return { n: state.n };
});
const running = worker.run();
await assert.rejects(calls[2].result(wait), { name: "Refused", reason: "zero" });
assert.deepEqual(await client.tally.invoke(tally_add("ts", { by: 4 })), { n: 10 });
worker.stop();
await running;
await client.tally.commit("ts", new Commit().setTimer("add", { at: new Date(4e12), data: { by: 1 } }));
assert.deepEqual(
  (await client.tally.timers("ts")).map(({ next }) => Date.parse(next ?? "")),
  [4e12],
);
const tally = await client.tally.get("ts");
assert.deepEqual([tally?.document, Boolean(tally?.expires)], [{ n: 10, note: { was: null, price } }, true]);

const unserved = await client.tally
  .invoke(tally_slow("ts-slow", {}), { waitSeconds: 1 })
  .catch((error: unknown) => error);
assert(unserved instanceof CallPending && unserved.cause?.includes("no worker"));
const quick = unserved.handle;
await client.tally.put("ts-slow", {});
const endless = await client.tally.submit(tally_slow("ts-slow", { endless: true }));
const events = new EventEmitter();
const [started, aborted] = [once(events, "started"), once(events, "aborted")];
const slow = new Worker(client).handler(tally_slow, async ({ state }, { data, signal }) => {
  state.n += 1;
  if (data.endless && signal) {
    events.emit("started");
    await once(signal, "abort");
    events.emit("aborted");
  }
  return { n: state.n };
});
const serving = slow.run();
// Both calls are in one batch.
assert.deepEqual(await quick.result(wait), { n: 1 });
await started;
assert.deepEqual([await endless.cancel(), await quick.cancel()], [true, false]);
await aborted;
const late = client.tally.invoke(tally_slow("ts-slow", { endless: true }), { deadlineSeconds: 0.5, ...wait });
await assert.rejects(late, { name: "Refused", message: /deadline/ });
slow.stop();
await serving;
assert.equal((await client.tally.get("ts-slow"))?.document.n, 1);

// @ts-expect-error: the reply is a number.
new Worker(client).handler(tally_add, () => ({ n: "1" }));
// @ts-expect-error: the parameter is required.
await assert.rejects(client.tally.invoke(tally_add("ts", {})), { name: "InvalidDocument" });

// @ts-expect-error: the city is required.
await assert.rejects(typed.patch(key, { address: { city: null } }), { name: "InvalidDocument" });
// @ts-expect-error: the amount is required.
batch_add(key, {});
await assert.rejects(typed.delete(key, { ifVersion: 1 }), { name: "Conflict", version: found.version });
await typed.delete((await typed.post({})).key);

const edits = new Commit().initial({ x: 1 }).require("x", "exists").remove("x").inc("n", 0.3).dec("n", 0.1);
edits.min("low", 1).max("high", 2).append("list", 1).add("list", 2).discard("list", 1).returning();
assert.deepEqual((await free.commit(key, edits)).document, { n: 0.2, low: 1, high: 2, list: [2] });

await campaign.put(key, { name: "a", budget: 100 });
await campaign.patch(key, { profiles: [{ reach: 5 }] }, wait);
const [child] = await all(campaign.children(key, "profiles"));
const [held] = (await profile.commit(child.key, new Commit().reserve(`campaign/${key}`, "budget", 40), wait))
  .reservations;
assert.equal((await all(campaign.ledger(key)))[0].amount, 40);
await profile.commit(child.key, new Commit().cancel(held), wait);
assert.equal((await profile.reservations(child.key)).items[0].state, "cancelled");
assert.equal((await campaign.messages(key)).partners.length, 1);
assert((await campaign.history(key)).versions.length >= 2);
await assert.rejects(campaign.page({ where: { channel: "tv" }, indexOnly: true }), /does not include `channel`/);

const keys = Array.from({ length: 1100 }, (_, n) => `ts-${1000 + n}`);
for (const part of [keys.slice(0, 1000), keys.slice(1000)])
  await client.batch(part.map((key) => [`free/${key}`, new Commit().put({})]));
for (const entities of [await free.getMany(keys), await all(free.list({ prefix: "ts-" }))]) {
  assert.equal(entities.map((entity) => entity?.key).join(), keys.join());
}
assert((await client.openapi()).paths && (await client.metrics()).includes("isx_"));

for (const files of JSON.parse(process.argv[2])) {
  const options = { ...files, timeoutMs: 3_600_000 };
  await assert.rejects(new Client(options).free.post({}), { name: "CertificateError" });
}
