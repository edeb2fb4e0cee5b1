import assert from "node:assert/strict";
import { test } from "node:test";

import { Commit } from "isx-client";

import { connect, FAULTS, node, problem, refusal, reply, WRITTEN } from "./mocks.js";

const service = (nodes, options) => connect(nodes, options).service("s");
const sent = ({ requests }, header) => requests.map(({ headers }) => headers[header]);

for (const [name, fault] of Object.entries(FAULTS)) {
  test(`a call passes a broken node and the next avoids it: ${name}`, async () => {
    const [refused, broken, good] = [await node(), await node(fault), await node(reply(WRITTEN))];
    const entities = service([refused, broken, good], { timeoutMs: 2000 });
    const { idempotencyKey } = await entities.post({});
    await entities.get("k");
    assert.deepEqual(sent(broken, "idempotency-key"), [idempotencyKey]);
    assert.deepEqual(sent(good, "idempotency-key"), [idempotencyKey, undefined]);
    assert.deepEqual((await service([broken, good], { timeoutMs: 2000 }).get("k")).document, WRITTEN);
  });
}

test("a write that was never sent is not applied", async () => {
  await assert.rejects(service([await node()], { timeoutMs: 200 }).post({}), { name: "Unavailable" });
});

test("the most telling error is kept", async () => {
  const nodes = [await node(FAULTS.leaderless), await node()];
  await assert.rejects(service(nodes, { timeoutMs: 1000 }).get("k"), { name: "Unavailable", code: "ISX-1001" });
  assert(sent(nodes[0], "isx-timeout-ms")[0] < 250);
});

test("only the log settles a lost attempt", async () => {
  for (const [name, ...replies] of [
    ["AccessDenied", refusal(403, 1401, "unknown")],
    ["AccessDenied", refusal(401, 1505, "unknown")],
    ["UnknownOutcome", FAULTS.reset, refusal(403, 1401, "unknown")],
    ["Conflict", FAULTS.reset, refusal(412, 1201)],
  ]) {
    await assert.rejects(service([await node(...replies)]).post({}), { name });
  }
  await assert.rejects(service([await node(refusal(403, 1401))]).outcome("k", "mine"), { name: "UnknownOutcome" });
});

test("resolve keeps the key and stops before isx forgets it", async ({ mock }) => {
  const only = await node(FAULTS.reset, refusal(401, 1505, "unknown"), reply(WRITTEN));
  const client = connect([only], { token: () => `t${only.requests.length}` });
  const unknown = await client
    .service("s")
    .post({}, { idempotencyKey: "mine" })
    .catch((error) => error);
  assert.equal((await client.resolve(unknown)).version, 1);
  const later = Date.now() + 540_000;
  mock.method(Date, "now", () => later);
  await assert.rejects(client.resolve(unknown), { name: "UnknownOutcome", idempotencyKey: "mine" });
  assert.deepEqual(sent(only, "idempotency-key"), ["mine", "mine", "mine"]);
  assert.deepEqual(sent(only, "authorization"), ["Bearer t0", "Bearer t1", "Bearer t2"]);
});

test("a dry run never reaches a node that would commit it", async () => {
  const old = await node(refusal(400, 1303));
  await service([old, await node(reply(WRITTEN))]).delete("k", { dryRun: true });
  assert.equal(old.requests.map(({ url }) => url).join(), "/v1/_cluster");
});

test("it learns gateways and goes to the leader", async () => {
  for (const [order, starts, key] of [
    ["hashed", ["", "#5b216de8", "#5b216de9"], "c-1001"],
    ["ordered", ["", "\uffff", "😁"], "😀"],
  ]) {
    const leader = await node(reply({ nodes: [], services: {} }), reply({ at: "leader" }));
    const shards = starts.map((from, index) => ({ from, leader: `n${index % 2}` }));
    const seed = await node(() => reply({ nodes, services: { s: { order, shards } } }));
    const nodes = [seed, leader].map(({ url }, index) => ({ id: `n${index}`, url }));
    const client = connect([seed], { discover: true });
    await client.cluster();
    assert.deepEqual((await client.service("s").get(key)).document, { at: "leader" });
    assert((await client.service("s").get("a")).document.nodes);
  }
});

test("a batch keeps final outcomes and resolves the rest", async () => {
  const lost = problem(503, 1001, "unknown");
  const only = await node(
    reply({ items: [WRITTEN, problem(412, 1240), lost] }),
    refusal(403, 1401, "unknown"),
    reply({ items: [lost, lost, WRITTEN] }),
  );
  const client = connect([only]);
  const [a, b, c] = await client.batch(["s/a", "s/b", "s/c"].map((name) => [name, new Commit().inc("n")]));
  assert.deepEqual([a.version, b.name, c.name], [1, "ConditionFailed", "UnknownOutcome"]);
  assert.equal((await client.resolve(c)).version, 1);
  assert.equal(new Set(sent(only, "idempotency-key")).size, 1);
});

test("a multi-get fetches what did not fit", async () => {
  const item = { ...WRITTEN, document: {} };
  const only = await node(reply({ items: [item, problem(404, 1203), problem(413, 1302)] }), reply({ items: [item] }));
  assert.deepEqual(await service([only]).getMany(["a", "b", "c"]), [item, null, item]);
  assert.equal(only.requests[1].body, '{"keys":["s/c"]}');
});
