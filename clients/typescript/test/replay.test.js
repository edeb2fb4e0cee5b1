// Random workflows under random schedules: a replay of each journal must bring the function to the same state.
import assert from "node:assert/strict";
import { test } from "node:test";

import { Cancelled, Refuse } from "../dist/index.js";
import { execute } from "../dist/program.js";

const GROUPS = ["all", "race", "map", "stream", "shield", "catch", "sequence", "Promise.all", "Promise.race"];
const LEAVES = ["step", "step", "sleep", "signal", "call", "compensate"];

function random(seed) {
  return (count) => Math.floor(((seed = (Math.imul(seed, 1664525) + 1013904223) >>> 0) / 2 ** 32) * count);
}

function tree(draw, depth) {
  if (depth === 0 || draw(5) === 0) return { kind: LEAVES[draw(LEAVES.length)], size: 1 + draw(3) };
  const parts = Array.from({ length: 1 + draw(3) }, () => tree(draw, depth - 1));
  return { kind: GROUPS[draw(GROUPS.length)], parts };
}

/** `trace` gets each result in the order in which the function sees it. */
function programOf(root, trace) {
  // A Promise.race of async functions refuses other calls.
  const shieldsCalls = JSON.stringify(root).includes("Promise.race");
  return (flow) => {
    const call = () => flow.call("a", "b", "c");
    const run = async (node) => {
      const result = await begin(node);
      trace.push([node.kind, result, flow.now().getTime()]);
      return result;
    };
    async function begin({ kind, size, parts }) {
      const bodies = parts?.map((part) => () => run(part));
      const step = () => flow.step({ name: `s${size}`, attempts: size, backoffSeconds: 1 }, () => {});
      const results = [];
      if (kind === "step") return step();
      if (kind === "sleep") return flow.sleep({ seconds: size });
      if (kind === "signal") return flow.signal("s", { timeout: { seconds: 5 * size } });
      if (kind === "call") return shieldsCalls ? flow.shield(call) : call();
      if (kind === "compensate") return flow.compensate(step);
      if (kind === "all" || kind === "race") return flow[kind](bodies);
      if (kind === "map") return flow.map(parts, run, { limit: 2 });
      if (kind === "shield") return flow.shield(bodies[0]);
      if (kind === "catch")
        return run(parts[0]).catch((error) => (assert(error instanceof Refuse || error instanceof Cancelled), step()));
      if (kind.startsWith("Promise.")) return Promise[kind.slice(8)](parts.map(run));
      if (kind === "stream")
        for await (const one of flow.map(parts, run, { limit: 2 })) results.push(one, await step());
      else for (const part of parts) results.push(await run(part));
      return results;
    }
    return run(root);
  };
}

/** Plays the cluster and the steps, and returns the journal. */
async function live(execution, draw) {
  const [journal, calls] = [[], []];
  let now = 1000;
  const event = (entry) => {
    journal.push({ ...entry, at: now });
    execution.addEvent(journal.at(-1));
  };
  event({ kind: "start", run: "r", input: null });
  for (let round = 0; !execution.ending; round++, now += draw(700)) {
    assert(round < 2000, "the run does not end");
    if (draw(4) === 0) event({ kind: "signal", name: "s", value: round });
    if (draw(30) === 0) event({ kind: "cancel", reason: "stop" });
    if (calls.length > 0 && draw(2)) event({ kind: "reply", id: calls.splice(draw(calls.length), 1)[0], value: round });
    await execution.proceed(now);
    const step = [...execution.runnable.values()][draw(execution.runnable.size + 1)];
    if (step) await execution.finish(step, now, draw(4) ? { value: round } : { error: "down", isFinal: false });
    const written = execution.output.splice(0).map((text) => JSON.parse(text));
    journal.push(...written);
    calls.push(...written.filter(({ kind }) => kind === "call").map(({ id }) => id));
  }
  return journal;
}

test("a replay sees what the run has seen, in the same order", async () => {
  for (let seed = 1; seed <= Number(process.env.ISX_SEEDS ?? 200); seed++) {
    const draw = random(Math.imul(seed, 2654435761));
    const [root, first, second] = [tree(draw, 4), [], []];
    const [original, replay] = [first, second].map((trace) => execute(programOf(root, trace), "key"));
    try {
      for (const entry of await live(original, draw)) await replay.replay(entry);
      await replay.proceed(0);
    } catch (cause) {
      throw new Error(`seed ${seed}: ${cause}`, { cause });
    }
    assert.deepEqual([second, replay.ending, replay.output], [first, original.ending, []], `seed ${seed}`);
  }
});

test("a cancellation that arrives while a restart waits for a step is kept", async () => {
  const slow = () => {};
  const execution = execute((flow) => flow.all([() => flow.step(slow), () => flow.continueAsNew()]), "key");
  execution.addEvent({ kind: "start", at: 1, run: "r", input: null });
  execution.addEvent({ kind: "cancel", at: 2, reason: "stop" });
  await execution.proceed(2);
  await execution.finish(execution.runnable.get("1.0.1"), 3, { value: null });
  assert.deepEqual(execution.ending, { then: "cancelled", error: "stop" });
});

test("a compensation cannot restart the run", async () => {
  const execution = execute((flow) => {
    flow.compensate(() => flow.continueAsNew());
    throw new Refuse("no");
  }, "key");
  execution.addEvent({ kind: "start", at: 1, run: "r", input: null });
  await assert.rejects(execution.proceed(1), /a compensation cannot call flow.continueAsNew/);
});

test("a step in flight keeps its key under a patch, and a new name is a mismatch", async () => {
  const charge = () => {};
  const check = () => {};
  const start = { kind: "start", at: 1, run: "r", input: null };
  const original = execute((flow) => flow.step(charge), "key");
  original.addEvent(start);
  await original.proceed(1);
  const written = original.output.map((text) => JSON.parse(text));
  assert.deepEqual(written, [{ kind: "begin", id: "1", name: "charge", at: 1, seen: 1 }]);
  async function replayed(program) {
    const execution = execute(program, "key");
    for (const entry of [start, ...written]) await execution.replay(entry);
    await execution.proceed(2);
    return execution;
  }

  const patched = await replayed(async (flow) => {
    if (flow.patched("check")) await flow.step(check);
    await flow.step(charge);
  });
  assert.deepEqual([patched.runnable.get("1").key, patched.output], [original.runnable.get("1").key, []]);
  await assert.rejects(
    replayed((flow) => flow.step({ name: "pay" }, charge)),
    /the journal has step charge \(operation 1\), but the code has step pay/,
  );
});
