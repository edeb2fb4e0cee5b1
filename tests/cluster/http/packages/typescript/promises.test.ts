// What JavaScript adds to workflows: eager promises, Promise.all and Promise.race, and mistakes with `await`.
import assert from "node:assert/strict";
import { once } from "node:events";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { setFlagsFromString } from "node:v8";
import { runInNewContext } from "node:vm";

import * as isx from "isx-client";
import { z } from "zod";

import { act, block, broken, done, listOf, reports, sameType, start, until } from "./support.js";

const app = new isx.App();

/** A promise that the test resolves. */
function gate(): { opened: Promise<void>; open: () => void } {
  let open = (): void => {};
  return { opened: new Promise((resolve) => (open = resolve)), open };
}

const gates = { slow: gate(), late: gate() };

const together = app.workflow("together", async (flow) => {
  const order: string[] = [];
  async function chain(name: string, first: () => unknown): Promise<string> {
    await flow.step({ name }, first);
    order.push(name);
    await flow.send("together", flow.key, "signal", { name: "echo", value: name });
    return flow.step(act, `${flow.key} ${name}`);
  }
  const results = await Promise.all([chain("slow", () => gates.slow.opened), chain("fast", () => {})]);
  const [a, b] = [flow.step(act, "a"), flow.step(act, "refuse")];
  const settled = (await Promise.allSettled([a, b])).map(({ status }) => status);
  await flow.signal("go");
  return { order, results, settled };
});

const several = app.workflow("several", async (flow) => {
  flow.compensate(() => flow.step(act, `${flow.key} undo`));
  const helper = async () => void (await flow.step(block, `${flow.key} b`));
  await Promise.all([flow.step(block, `${flow.key} a`), helper(), flow.sleep({ days: 1 }), flow.signal("never")]);
});

const stale = app.workflow("stale", async (flow) => {
  const timeOut = async () => flow.sleep({ days: 1 });
  await Promise.race([flow.signal("go"), timeOut()]);
  await flow.step(
    { name: "survive" },
    () => (act(`${flow.key} survive`), once(isx.currentStep().signal, "abort").then(() => {})),
  );
  await flow.step(act, `${flow.key} after`);
});

const losers = app.workflow("losers", async (flow) => {
  const helper = async () => flow.step(block, `${flow.key} block`);
  return Promise.race([helper(), flow.sleep({ days: 1 }), flow.signal("go")]);
});

const values = app.workflow("values", async (flow) => {
  const make = () => ({ at: new Date(0), big: 2n ** 60n, gone: undefined, method() {}, list: [new Date(0)] });
  const made = await flow.step(make);
  sameType<typeof made, { at: string; big: isx.Integer; gone: undefined; list: string[] }>();
  const nothing = await flow.step({ name: "nothing" }, async () => {});
  sameType<typeof nothing, null>();
  const pair = await flow.all([() => flow.step(act, "x"), async () => 1]);
  sameType<typeof pair, [string, number]>();
  const numbered = flow.map([10, 20], (item, index) => flow.step({ name: "add" }, () => item + index));
  await flow.step(act, "between");
  const sleeps = await flow.map([0], (seconds) => flow.sleep({ seconds }));
  return { sleeps, made, nothing, pair, numbered: await listOf(numbered), now: flow.now() };
});

const nest = (depth: number): unknown => (depth === 0 ? 0 : [nest(depth - 1)]);

const extremes = app.workflow("extremes", async (flow) => {
  await flow.step(nest, 60);
  await flow.step({ name: "fail", attempts: 1 }, () => {
    throw new Error("😀".slice(0, 1), { cause: new Error("why") });
  });
});

const MISTAKES: Record<string, [error: RegExp, make: (flow: isx.Flow) => unknown]> = {
  bug: [/SyntaxError/, (flow) => flow.all([() => flow.sleep({ days: 1 }), () => JSON.parse("{")])],
  body: [
    /SyntaxError/,
    async (flow) => {
      for await (const one of flow.map([0, 1], (item) => item && flow.sleep({ days: 1 }))) JSON.parse(`{${one}`);
    },
  ],
  timer: [/only the operations of its flow/, () => sleep(1)],
  endless: [/only the operations of its flow/, () => new Promise(() => {})],
  branch: [/only the operations of its flow/, (flow) => flow.all([() => flow.sleep({ days: 1 }), () => sleep(1)])],
  rejection: [/only the operations of its flow/, () => sleep(1).then(() => JSON.parse("{"))],
  forgotten: [/step act was never awaited/, (flow) => void flow.step(act, "refuse")],
  map: [/map was never awaited/, (flow) => void flow.map([1], () => flow.step(act, "forgotten"))],
  helper: [
    /an async function was never awaited/,
    (flow) => void (async () => void (await flow.step(act, "forgotten")))(),
  ],
  caught: [/step act was never awaited/, (flow) => void flow.step(act, "forgotten").catch(console.error)],
  chained: [/step act was never awaited/, (flow) => void flow.step(act, "one").then(() => flow.step(act, "two"))],
  wrapped: [/step act was never awaited/, (flow) => void (async () => flow.step(act, "one"))().finally(() => {})],
  thrown: [/never awaited, and has failed: SyntaxError/, () => void (async () => JSON.parse("{"))()],
  eager: [/flow.all needs a function/, (flow) => flow.all([flow.step(act, "forgotten") as never])],
  unnamed: [/has no name/, (flow) => flow.step(() => 1)],
  number: [/a sleep must have days, hours, minutes or seconds/, (flow) => flow.sleep(5 as never)],
  empty: [/a sleep must have days/, (flow) => flow.sleep({ days: undefined })],
  data: [/lone surrogate/, (flow) => flow.send("mistaken", "k", "signal", { ["😀".slice(0, 1)]: 1 })],
  service: [/no service `nowhere`/, (flow) => flow.call("nowhere", "k", "add")],
};

const mistaken = app.workflow("mistaken", async (flow) => {
  flow.compensate(() => flow.step(act, `${flow.key} undo`));
  await flow.step(act, `${flow.key} first`);
  if (broken.has(flow.key)) await MISTAKES[flow.key]?.[1](flow);
  return "mended";
});

const RESULTS: Record<string, [error: RegExp, value: unknown]> = {
  set: [/\[object Set]/, new Set()],
  surrogate: [/lone surrogate/, "😀".slice(0, 1)],
  deep: [/more than 60 levels/, nest(61)],
  response: [/has the type Response/, new Response("")],
  error: [/has the type RangeError/, [new RangeError("")]],
};

const unrecordable = app.workflow("unrecordable", async (flow, isStep: boolean) => {
  const name = flow.key.replace(/-.*/, "");
  const get = () => (broken.has(flow.key) ? RESULTS[name]?.[1] : "mended");
  return isStep ? flow.step(get) : get();
});

const nested = app.workflow("nested", async (flow) => {
  await flow.step({ name: "outer", attempts: 1 }, () => flow.sleep({ days: 1 }));
});

const typed = app.workflow("typed", async (flow) =>
  flow.signal("n", { schema: z.object({ n: z.int() }), timeout: { days: 1 } }),
);

const late = app.workflow("late", async (flow) => {
  await Promise.all([flow.signal("go"), gates.late.opened.then(() => flow.step(act, `${flow.key} foreign`))]);
});

const polling = app.workflow("polling", async (flow) => {
  const tick = () => flow.sleep({ hours: 1 }).then(() => "tick");
  const seen: unknown[] = [];
  while (seen.at(-1) !== 1) seen.push(await Promise.race([flow.signal("a").then((value) => value), tick()]));
  const kept = flow.signal("b");
  while (seen.at(-1) !== 2) seen.push(await Promise.race([kept, tick()]));
  // No worker has this handler.
  return [...seen, await Promise.race([flow.call("stuck", "i", "wait"), tick()])];
});

const mailing = app.workflow("mailing", async (flow) => {
  flow.compensate(() => flow.step(act, `${flow.key} undo`));
  for (let number = 0; number < 10; number++) {
    try {
      await (flow.key === "steps" ? flow.step(block, "steps mail") : flow.sleep({ hours: 1 }));
      await flow.step(act, `${flow.key} mail`);
    } catch {
      // One bad address must not stop the others.
    }
  }
});

app.entity("stuck", z.object({})).handler("wait", { create: true, attempts: 1 }, () => JSON.parse("{"));

type Cleanup = (flow: isx.Flow, note: (what: string) => Promise<unknown>) => Promise<unknown>;
const twice: Cleanup = async (_, note) => [await note("one"), await note("two")];
/** What a run does that is cancelled in its wait, and the steps that it then runs. */
const CLEANUPS: Record<string, [string[], Cleanup]> = {
  settled: [
    [],
    async (flow, note) => [await Promise.allSettled([flow.signal("a"), flow.signal("b")]), await note("pay")],
  ],
  fallback: [
    [],
    async (flow, note) => {
      try {
        await flow.signal("a");
      } catch {
        await note("pay");
      }
    },
  ],
  chained: [
    [],
    (flow, note) =>
      flow
        .signal("a")
        .catch(() => {})
        .then(() => note("pay")),
  ],
  wrapped: [
    ["undo"],
    async (flow, note) => {
      try {
        await flow.signal("a");
      } catch (cause) {
        await note("undo");
        throw new Error("wrapped", { cause });
      }
    },
  ],
  helper: [
    ["one", "two"],
    async (flow, note) => {
      try {
        await flow.signal("a");
      } finally {
        await twice(flow, note);
      }
    },
  ],
  together: [
    ["one", "two"],
    async (flow, note) => {
      try {
        await flow.signal("a");
      } finally {
        await Promise.all([twice(flow, note)]);
      }
    },
  ],
  callback: [
    ["one", "two"],
    async (flow, note) => {
      await flow.signal("a").finally(() => twice(flow, note));
    },
  ],
  returned: [["one", "two"], (flow, note) => flow.signal("a").finally(() => twice(flow, note))],
  named: [
    ["one", "two"],
    async (flow, note) => {
      const unlock = () => twice(flow, note);
      await flow.signal("a").finally(unlock);
    },
  ],
  left: [
    ["one", "two"],
    async (flow, note) => {
      try {
        try {
          await flow.signal("a");
        } finally {
          await twice(flow, note);
        }
      } catch {
        await note("pay");
      }
    },
  ],
  sequence: [
    ["one", "two"],
    async (flow, note) => {
      try {
        await flow.signal("a");
      } finally {
        await note("one").then(() => note("two"));
      }
    },
  ],
  tested: [
    ["undo"],
    async (flow, note) => {
      const inner = async () => {
        try {
          await flow.signal("a");
        } catch (error) {
          if (error instanceof isx.Cancelled) await note("undo");
          throw error;
        }
      };
      return [await Promise.allSettled([inner()]), await note("pay")];
    },
  ],
  passed: [
    ["undo"],
    async (flow, note) => {
      const inner = async () => {
        try {
          await flow.signal("a");
        } catch (error) {
          if (error instanceof isx.Cancelled) {
            await note("undo");
            throw error;
          }
        }
      };
      return [await inner().catch(() => {}), await note("pay")];
    },
  ],
  either: [
    ["undo"],
    async (flow, note) => {
      try {
        await flow.signal("a");
      } catch (error) {
        await note("undo");
        if (flow.key) throw new isx.Refuse("no");
        else throw error;
      }
    },
  ],
  second: [
    ["undo"],
    (flow, note) =>
      flow.signal("a").then(String, async (error) => {
        await note("undo");
        throw error;
      }),
  ],
  retried: [
    [],
    async (flow, note) => {
      try {
        await flow.signal("a");
      } catch (error) {
        if (await note("pay").catch(() => false)) return;
        throw error;
      }
    },
  ],
  shielded: [["undo"], (flow, note) => flow.signal("a").catch(() => flow.shield(() => note("undo")))],
  loop: [
    ["unlock"],
    async (flow, note) => {
      for (;;) {
        try {
          try {
            await flow.signal("a");
          } finally {
            await note("unlock");
          }
        } catch {
          continue;
        }
      }
    },
  ],
};
const cleaned: string[] = [];
const cleaning = app.workflow("cleaning", async (flow) =>
  CLEANUPS[flow.key]?.[1](flow, (what) => flow.step({ name: "note" }, () => cleaned.push(what))),
);

const passing = app.workflow("passing", async (flow) => {
  const value = () => flow.step({ name: "value" }, () => 7);
  return [
    await value().finally(() => flow.sleep({ seconds: 0 })),
    await new Promise((resolve, reject) => void value().then(resolve, reject)),
  ];
});

const hiding = app.workflow("hiding", async (flow) => {
  const pay = async () => [
    flow.key === "later" && (await flow.sleep({ seconds: 1 })),
    await flow.call("stuck", flow.key, "wait"),
  ];
  return Promise.race([flow.key === "shielded" ? flow.shield(pay) : pay(), flow.sleep({ hours: 1 })]).then(() =>
    flow.signal("end"),
  );
});

let watched: WeakRef<object> | undefined;
let finallyBlocks = 0;

const dropped = app.workflow("dropped", async (flow) => {
  const local = {};
  watched = new WeakRef(local);
  try {
    await flow.all([() => flow.step(block, `${flow.key} block`), () => flow.sleep({ days: 1 })]);
    return local;
  } finally {
    finallyBlocks++;
  }
});

const isxd = await start(app);
const { client } = isxd;

test("Promise.all keeps the order of its steps in a replay", async () => {
  const run = await client.start(together, "t");
  await until(() => done("t").length === 1);
  gates.slow.open();
  await isxd.settle();
  await isxd.deploy(app);
  await run.signal("go");
  const expected = { order: ["fast", "slow"], results: ["t slow", "t fast"], settled: ["fulfilled", "rejected"] };
  assert.deepEqual([await run.result(), done("t")], [expected, ["fast", "slow"]]);
});

test("a cancellation reaches all operations of a Promise.all, before the compensations", async () => {
  const run = await client.start(several, "all");
  await until(() => done("all").length === 2);
  await run.cancel();
  await assert.rejects(run.result(), isx.RunCancelled);
  const steps = (await listOf(run.journal())).filter(({ kind }) => kind === "step");
  assert.deepEqual(steps.map(({ id, cancelled }) => [id, cancelled]).sort(), [
    ["1", true],
    ["2", true],
    ["c1.0.1", undefined],
  ]);
  assert.equal(steps.at(-1)?.id, "c1.0.1");
});

test("the loser of a Promise.race does not consume a cancellation", async () => {
  const run = await client.start(stale, "stale");
  await run.signal("go");
  await until(() => done("stale").length === 1);
  await run.cancel();
  await assert.rejects(run.result(), isx.RunCancelled);
  assert.deepEqual(done("stale"), ["survive"]);
});

test("the loser of a Promise.race takes no signal until it is awaited again, and its call is withdrawn", async () => {
  const run = await client.start(polling, "p");
  await isxd.advance({ hours: 1.5 });
  await run.signal("a", 1);
  await isxd.advance({ hours: 1.5 });
  await run.signal("b", 2);
  await isxd.advance({ hours: 1.5 });
  assert.deepEqual(await run.result(), ["tick", 1, "tick", 2, "tick"]);
  assert.deepEqual((await client.service("stuck").inbox("i")).messages, []);
});

test("after a cancellation, only cleanup begins operations", async () => {
  for (const [key, [steps]] of Object.entries(CLEANUPS)) {
    const run = await client.start(cleaning, key);
    await isxd.settle();
    await run.cancel();
    await assert.rejects(run.result(), isx.RunCancelled);
    assert.deepEqual([key, cleaned.splice(0)], [key, steps]);
  }
  for (const key of ["fallback", "settled"])
    assert.match(`${(await client.run(cleaning, key).status()).error}`, /; step note was not begun$/);
});

test("finally and a promise's own resolvers pass the value on", async () => {
  assert.deepEqual(await (await client.start(passing, "p")).result(), [7, 7]);
});

test("a call that a Promise.race cannot withdraw parks the run", async () => {
  for (const key of ["first", "later", "shielded"]) await client.start(hiding, key);
  await isxd.advance({ hours: 2 });
  for (const key of ["first", "later"])
    await assert.rejects(
      client.run(hiding, key).result(),
      /is parked: .*cannot withdraw a call inside an async function/,
    );
  assert.deepEqual((await client.service("stuck").inbox("first")).messages, []);
  assert.match(`${(await client.run(hiding, "shielded").status()).waiting}`, /signal end/);
});

test("a sender must give a generated field", () => {
  const [own, input] = [
    new isx.App(),
    z.object({ id: z.string().default(() => String(Math.random())), n: z.int().default(1) }),
  ];
  own.workflow("order", { input }, async () => {});
  assert.deepEqual(own.schemas().order?.match(/required/g), ["required"]);
});

test("a catch in a loop does not swallow a cancellation", async () => {
  for (const [key, effects] of Object.entries({ sleeps: ["undo"], steps: ["mail", "undo"] })) {
    const run = await client.start(mailing, key);
    await until(async () => (await run.status()).waiting);
    await run.cancel();
    await assert.rejects(run.result(), isx.RunCancelled);
    assert.deepEqual(done(key), effects);
  }
});

test("the losers of a Promise.race are cancelled when the function ends", async () => {
  const run = await client.start(losers, "losers");
  await until(() => done("losers").length === 1);
  await run.signal("go", 1);
  assert.equal(await run.result(), 1);
});

test("results are what JSON makes of them, and branches number their own operations", async () => {
  const run = await client.start(values, "v");
  const { now, ...result } = await run.result();
  assert.equal(now satisfies string, new Date(now).toISOString());
  const at = new Date(0).toISOString();
  sameType<typeof result.sleeps, null[]>();
  assert.deepEqual(result, {
    sleeps: [null],
    made: { at, big: 2n ** 60n, list: [at] },
    nothing: null,
    pair: ["x", 1],
    numbered: [10, 21],
  });
  const ids = (await listOf(run.journal())).flatMap(({ kind, id }) => (kind === "step" ? [] : (id ?? [])));
  assert.deepEqual(ids.sort(), ["1", "2", "3.0.1", "4.0.1", "4.1.1", "5", "6.0.1"]);
});

for (const [name, [error]] of Object.entries(MISTAKES)) {
  test(`the mistake "${name}" parks the run until it is mended`, async () => {
    broken.add(name);
    const run = await client.start(mistaken, name);
    await assert.rejects(run.result(), (pending: isx.RunPending) => {
      assert.equal(pending.run.state, "parked");
      assert.match(pending.message, error);
      return true;
    });
    broken.clear();
    await isxd.isxctl("handler", "retry", "mistaken", "--key", name);
    assert.deepEqual([await run.result(), done(name)], ["mended", ["first"]]);
  });
}

test("a result that cannot be recorded parks the run until it is mended", async () => {
  for (const [name, [error]] of Object.entries(RESULTS)) {
    for (const isStep of [true, false]) {
      const key = `${name}-${isStep}`;
      broken.add(key);
      const run = await client.start(unrecordable, key, isStep);
      await assert.rejects(run.result(), new RegExp(`is parked: .*result cannot be recorded: .*${error.source}`));
      broken.clear();
      await isxd.isxctl("handler", "retry", "unrecordable", "--key", key);
      assert.equal(await run.result(), "mended");
    }
  }
});

test("a step cannot use the flow", async () => {
  await assert.rejects((await client.start(nested, "n")).result(), /RunFailed: .*and not in a step/);
  assert.throws(isx.currentStep, /only in a function that flow.step runs/);
});

test("a step's error is well-formed, and has its cause", async () => {
  const run = await client.start(extremes, "e");
  await assert.rejects(run.result(), /RunFailed: .*Error: \ufffd; caused by Error: why/);
});

test("a signal that does not fit is skipped, and reported once", async () => {
  const run = client.run(typed, "t");
  await run.signal("n", "early", { early: true });
  await client.start(typed, "t");
  await isxd.settle();
  const [deadline] = `${(await run.status()).waiting}`.split(" (");
  await run.signal("n", { n: "1" });
  await isxd.settle();
  assert((await run.status()).waiting?.startsWith(`${deadline} (ignored one that does not fit: n: `));
  await isxd.deploy(app);
  await run.signal("n", { n: 2 });
  assert.deepEqual(await run.result(), { n: 2 });
  assert.equal(reports.filter((text) => text.startsWith("signal n of typed/t: ignored")).length, 2);
});

test("code that continues after a foreign promise begins nothing", async () => {
  const run = await client.start(late, "late");
  await until(async () => (await run.status()).waiting === "signal go");
  await isxd.settle();
  gates.late.open();
  await run.signal("go");
  await assert.rejects(run.result(), /is parked: .*only the operations of its flow/);
  assert.deepEqual(done("late"), []);
  assert(reports.some((text) => text.startsWith("late/late ")));
});

test("a run that the worker drops is garbage, and none of its code runs", async () => {
  setFlagsFromString("--expose-gc");
  const collect = runInNewContext("gc") as () => void;
  const run = await client.start(dropped, "dropped");
  await until(() => done("dropped").length === 1);
  await run.cancel({ force: true });
  await until(() => (collect(), !watched?.deref()));
  assert.equal(finallyBlocks, 0);
});
