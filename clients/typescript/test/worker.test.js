import assert from "node:assert/strict";
import { EventEmitter, on, once } from "node:events";
import { test } from "node:test";

import {
  AccessDenied,
  add as sum,
  App,
  Commit,
  FakeEntity,
  fakeMessage,
  handler,
  parse,
  Refuse,
  stringify,
  Worker,
} from "isx-client";
import { z } from "zod";

import { connect, FAULTS, node, problem, refusal, reply } from "./mocks.js";

const REPLIED = { request: "r-1", state: "replied", version: 2, reply: { n: 1 } };

function task(data, members = {}) {
  const messages = data.map((each, at) => ({ id: `m${at}`, handler: "h", data: each, attempt: 1 }));
  return { entity: "s/k", version: 3, state: {}, leaseSeconds: 5, timeoutSeconds: 30, messages, ...members };
}

/** Runs a worker against a node that hands out these tasks, and collects what the worker sends. */
async function serve(handle, tasks, { faults = [], receipts = [], onPull = () => {}, ...options } = {}) {
  const [sent, pulls] = [new EventEmitter(), []];
  const [results, extensions] = [on(sent, "results"), on(sent, "extend")];
  const answer = async (request) => {
    const body = parse(request.body);
    for (const member of ["results", "extend"]) for (const item of body[member] ?? []) sent.emit(member, item);
    if (body.handlers) await onPull(pulls.push(body));
    return reply({
      tasks: tasks.splice(0, body.maxTasks ?? 0),
      receipts: body.results?.map(() => receipts.shift() ?? { committed: 1 }),
      extended: body.extend?.map(() => true),
    });
  };
  const extension = async () => (await extensions.next()).value[0];
  const parts = [connect([await node(...faults, answer)]), { onError() {}, ...options }];
  const worker =
    handle instanceof App
      ? handle.worker(...parts)
      : new Worker(...parts).handler("s", "h", (entity, message) => handle(entity, message, extension));
  const running = worker.run();
  return {
    pulls,
    running,
    async outcomes() {
      return (await results.next()).value[0].messages.map(({ id, attempt, ...outcome }, at) => {
        assert.deepEqual([id, attempt], [`m${at}`, 1]);
        return outcome;
      });
    },
    stop() {
      worker.stop();
      return running;
    },
  };
}

async function outcomesOf(handle, data, members) {
  const work = await serve(handle, [task(data, members)]);
  return work.outcomes().finally(work.stop);
}

function add(entity, { data }) {
  entity.send("log", "k", "note", entity.state);
  entity.state.n += data.by;
  if (data.by < 0) throw new Refuse("negative");
  if (data.by === 0) throw new RangeError("zero");
  return entity.state.n;
}

test("a refusal and an error discard only their own changes", async () => {
  const done = (old, n) => ({
    commit: { send: [{ to: "log/k", action: "note", data: { n: old } }], patch: { n } },
    reply: n,
  });
  const data = [1, -5, 2, 0, 3].map((by) => ({ by }));
  const expected = [done(0, 1), { refuse: "negative" }, done(1, 3), { error: "RangeError: zero" }];
  assert.deepEqual(await outcomesOf(add, data, { state: { n: 0 } }), expected);
});

test("a change is exact and keeps the time to live", async () => {
  for (const [state, after, commit] of [
    [{ a: 1, b: { c: null } }, { b: { c: null }, a: 1 }, undefined],
    [{ a: 1, b: 2 }, { a: true, b: undefined }, { patch: { a: true, b: null } }],
    [{ a: { b: 1, c: 2, d: 3 } }, { a: { b: 1, c: {} } }, { patch: { a: { c: {}, d: null } } }],
    [{}, { "a.b": { c: null } }, { ops: [{ op: "set", path: '["a.b"]', value: { c: null } }] }],
    [{ constructor: 1 }, parse('{"__proto__":{}}'), { patch: parse('{"constructor":null,"__proto__":{}}') }],
    [null, {}, { put: {} }],
  ]) {
    const [outcome] = await outcomesOf((entity) => void (entity.state = after), [{}], { state });
    assert.deepEqual(outcome.commit, commit);
  }
});

test("untouched numbers keep their value", async () => {
  const numbers = "0.12345678901234567890123,9007199254740993";
  const [{ commit }] = await outcomesOf(({ state }) => state.a.push(1), [{}], { state: parse(`{"a":[${numbers}]}`) });
  assert.equal(stringify(commit), `{"patch":{"a":[${numbers},1]}}`);
});

test("a batch ends when the entity is created or deleted, or the write is full", async () => {
  assert.deepEqual(await outcomesOf((entity) => entity.delete(), [{}, {}]), [{ commit: { delete: true } }]);
  const merge = ({ state }, { data }) => void Object.assign(state, data);
  assert.deepEqual(await outcomesOf(merge, [{}, { a: 1 }, {}], { state: null }), [{}, { commit: { put: { a: 1 } } }]);
  assert.equal((await outcomesOf(({ state }, { id }) => void (state.a = id.repeat(200_000)), [{}, {}, {}])).length, 2);
});

test("an unusable result is a failed attempt", async () => {
  for (const [handle, reason] of [
    [() => new Set(), /JSON cannot hold/],
    [() => "x".repeat(2 ** 21), /the limit is/],
    [(entity) => (entity.state = []), /must be an object/],
    [(entity) => entity.send("s/k", "h", {}), /a service, a key/],
  ]) {
    const outcomes = await outcomesOf(handle, [{}, {}]);
    assert.equal(outcomes.length, 1);
    assert.match(outcomes[0].error, reason);
  }
});

test("a lease is renewed while the handler runs", async () => {
  const outcomes = await outcomesOf(async (_, __, next) => [await next(), await next()], [{}], { leaseSeconds: 0.1 });
  assert.deepEqual(outcomes, [{ reply: Array(2).fill({ entity: "s/k", id: "m0", seconds: 0.1 }) }]);
});

test("a timeout keeps the earlier results", async () => {
  const outcomes = await outcomesOf((_, { id }) => id === "m0" || new Promise(() => {}), [{}, {}], {
    timeoutSeconds: 0.2,
  });
  assert.deepEqual(outcomes, [{ reply: true }, { error: "Error: the handler ran for more than 0.2 s" }]);
});

test("it runs entities concurrently, and pulls only for free slots", async () => {
  const waiting = [];
  const meet = () =>
    new Promise((resolve) => waiting.push(resolve) === 3 && waiting.splice(0).forEach((go) => go(true)));
  const work = await serve(
    meet,
    [..."abcdef"].map((key) => task([{}], { entity: `s/${key}` })),
    { concurrency: 3, batch: 7 },
  );
  for (let count = 0; count < 6; count++) assert.deepEqual(await work.outcomes(), [{ reply: true }]);
  await work.stop();
  assert.deepEqual(work.pulls[0], { handlers: ["s.h"], maxTasks: 3, maxMessages: 7, waitSeconds: 2, leaseSeconds: 5 });
  assert.ok(work.pulls.every(({ maxTasks }) => maxTasks >= 1 && maxTasks <= 3));
});

test("it outlasts faults, resends results, and fails an attempt whose result is rejected", async () => {
  const receipts = [{ problem: problem(503, 1001, "unknown") }, { problem: problem(413, 1302) }];
  const work = await serve(() => 1, [task([{}])], { faults: [FAULTS.reset, FAULTS["wrong members"]], receipts });
  assert.deepEqual([await work.outcomes(), await work.outcomes()], [[{ reply: 1 }], [{ reply: 1 }]]);
  assert.match((await work.outcomes())[0].error, /ISX-1302/);
  await work.stop();
});

test("a permanent error ends the worker", async () => {
  await assert.rejects((await serve(add, [], { faults: [refusal(403, 1502)] })).running, AccessDenied);
});

test("a signal lets the running message commit, and returns the other tasks", async () => {
  const tasks = [task([{}, {}], { leaseSeconds: 600 })];
  const onPull = async (count) => {
    if (count !== 2) return;
    await Promise.all([once(process, "SIGTERM"), process.kill(process.pid, "SIGTERM")]);
    tasks.push(task([{}], { entity: "s/late" }));
  };
  const work = await serve((_, __, extension) => extension(), tasks, { onPull });
  await work.running;
  assert.deepEqual(await work.outcomes(), [{ reply: { entity: "s/late", id: "m0", seconds: 0 } }]);
  assert.deepEqual([work.pulls.length, process.listenerCount("SIGTERM")], [2, 0]);
});

test("a call is retried under one key", async () => {
  const mock = await node(FAULTS.reset, reply(REPLIED));
  assert.deepEqual(
    await connect([mock])
      .service("s")
      .invoke(handler("s", "h")("a/b", { x: 1 })),
    REPLIED.reply,
  );
  const [first, second] = mock.requests.map(({ url, headers, body }) => [
    url,
    headers.prefer,
    body,
    headers["idempotency-key"],
  ]);
  assert.deepEqual([first, first.slice(0, 3)], [second, ["/v1/s/a%2Fb/call/h", "wait=1", '{"x":1}']]);
});

test("a reply or a refusal is fetched later", async () => {
  const queued = { request: "r-1", state: "queued" };
  const refused = reply({ ...problem(409, 1205, "unknown"), state: "refused", reason: "why" }, 409);
  const mock = await node(reply(queued, 202), reply(REPLIED), refusal(404, 1203), FAULTS.reset, refused);
  const service = connect([mock]).service("s");
  assert.equal((await service.submit("k", "h")).request, "r-1");
  assert.equal(mock.requests[0].headers.prefer, "wait=0");
  assert.deepEqual(await service.callHandle("k", "r-1").result({ waitSeconds: 5 }), REPLIED.reply);
  await assert.rejects(service.callHandle("k", "r-2").result(), { name: "UnknownOutcome" });
  await assert.rejects(service.invoke("k", "h"), { name: "Refused", reason: "why" });
});

test("the last call for a timer wins", () => {
  const commit = new Commit().setTimer("a", { afterSeconds: 1 }).cancelTimer("a").cancelTimer("b");
  const { body } = commit.setTimer("b", { cron: "@daily" });
  assert.deepEqual(body, { cancelTimers: ["a", "b"], timers: [{ name: "b", cron: "@daily" }] });
});

test("a fake entity shows what a handler did", () => {
  const entity = new FakeEntity("s/k", { n: 1 });
  assert.equal(add(entity, fakeMessage({ by: 2 })), 3);
  assert.deepEqual(
    [entity.key, entity.state, entity.sent],
    ["k", { n: 3 }, [{ to: "log/k", action: "note", data: { n: 1 } }]],
  );
});

test("a message that is handed out again while it runs is not started twice", async () => {
  const again = (id, members) => task([], { messages: [{ id, handler: "h", data: {}, attempt: 2 }], ...members });
  const [started, pulled] = [[], new EventEmitter()];
  const hasAllTasks = once(pulled, "pull 2");
  const handle = async (_, { id, attempt }) => {
    started.push([id, attempt]);
    await hasAllTasks;
    pulled.emit(`run ${started.length}`);
  };
  const tasks = [task([{}]), task([{}]), again("m0"), again("m1", { version: 4 })];
  const work = await serve(handle, tasks, { onPull: (count) => pulled.emit(`pull ${count}`) });
  await once(pulled, "run 2");
  await work.stop();
  assert.deepEqual(started, [
    ["m0", 1],
    ["m1", 2],
  ]);
});

test("a change of the state after a delete fails the attempt", async () => {
  const [{ error }] = await outcomesOf((entity) => (entity.delete(), (entity.state.n = 1)), [{}]);
  assert.match(error, /after delete\(\)/);
});

test("a batch ends when a field is removed", async () => {
  const take = ({ state }) => [state.n, delete state.n][0];
  const outcomes = await outcomesOf(take, [{}, {}], { state: { n: 5 } });
  assert.deepEqual(outcomes, [{ commit: { patch: { n: null } }, reply: 5 }]);
});

test("fractions add exactly", () => {
  assert.deepEqual([sum(0.1, 0.2), sum(1.1, -1), sum(...Array(10).fill(0.1)), sum(1e21, -1e21)], [0.3, 0.1, 1, 0]);
  assert.equal(stringify(sum(10n ** 15n, 0.01)), "1000000000000000.01");
});

test("a generated model is stored as it is, or refused", async () => {
  let seed = 1;
  const pick = (options) => options[(seed = (seed * 48271) % 2147483647) % options.length];
  const cents = { decode: (units) => units * 100, encode: (value) => value / 100 };
  const scalars = [
    [z.int(), 5, true],
    [z.number(), 0.1, true],
    [z.string().default("d"), " a ", true],
    [z.string().trim(), "a", true],
    [z.union([z.object({ a: z.int() }), z.object({ b: z.int() })]), { b: 1 }, true],
    [z.string().trim(), " a ", false],
    [z.int().overwrite(cents.decode), 5, false],
    [z.int().transform(cents.decode), 5, false],
    [z.codec(z.int(), z.int(), cents), 5, false],
    [z.date(), new Date(0), false],
  ];
  const generate = (depth) => {
    if (depth === 0) return pick(scalars);
    const [[schema, value, isSafe], other] = [generate(depth - 1), generate(0)];
    return pick([
      [z.array(schema), [value, value], isSafe],
      [z.record(z.string(), schema), { key: value }, isSafe],
      [schema.optional(), value, isSafe],
      [z.object({ one: schema, other: other[0] }), { one: value, other: other[1] }, isSafe && other[2]],
    ]);
  };
  for (let round = 0; round < 60; round++) {
    const [[schema, value, isSafe], app] = [generate(round % 3), new App()];
    try {
      app.entity("s", z.object({ x: schema.optional() })).handler("h", {}, ({ state }) => void (state.x = value));
    } catch (error) {
      assert.ok(!isSafe && error instanceof TypeError, error);
      continue;
    }
    const [outcome] = await outcomesOf(app, [{}]);
    if (isSafe) assert.deepEqual(outcome, { commit: { patch: { x: value } } });
    else assert.deepEqual(Object.keys(outcome), ["error"], stringify(value));
  }
});
