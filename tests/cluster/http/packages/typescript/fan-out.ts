// Streams a map over many items, replays it in a new worker, and prints the time and the memory of both as JSON.
import assert from "node:assert/strict";

import { App } from "isx-client";
import { cluster } from "isx-client/testing";

const COUNT = Number(process.argv[2]);
const app = new App();
const double = (number: number) => 2 * number;
const megabytes = (bytes: number) => Math.round(bytes / 2 ** 20);
let samples: { heap: number; rss: number }[] = [];

function* numbers(): Generator<number> {
  for (let number = 1; number <= COUNT; number++) {
    if (number % (COUNT / 10) === 0) {
      globalThis.gc?.();
      const { heapUsed, rss } = process.memoryUsage();
      samples.push({ heap: megabytes(heapUsed), rss: megabytes(rss) });
    }
    yield number;
  }
}

const total = app.workflow("total", async (flow) => {
  let sum = 0;
  for await (const one of flow.map(numbers(), (number) => flow.step(double, number), { limit: 200 })) sum += one;
  await flow.signal("go");
  return sum;
});

async function measure(phase: string, work: () => Promise<unknown>): Promise<void> {
  const began = performance.now();
  samples = [];
  await work();
  const seconds = Math.round((performance.now() - began) / 100) / 10;
  console.log(
    JSON.stringify({ phase, seconds, heap: samples.map(({ heap }) => heap), rss: samples.map(({ rss }) => rss) }),
  );
}

const isxd = await cluster(app);
const run = await isxd.client.start(total, "t");
await measure("run", () => isxd.settle({ timeoutSeconds: 600 }));
await isxd.deploy(app);
await run.signal("go");
await measure("replay", async () => assert.equal(await run.result({ waitSeconds: 600 }), COUNT * (COUNT + 1)));
await isxd.close();
