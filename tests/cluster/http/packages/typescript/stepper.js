// The twin of `Stepper` in test_generated.py. It answers each line of its input with one line.
import { createInterface } from "node:readline";

import { effects, execute as interpret } from "./interpreter.js";
import { Attempt } from "./node_modules/isx-client/dist/attempts.js";
import { execute } from "./node_modules/isx-client/dist/program.js";

let execution;

async function turn({ journal, events, now, postponed, pick }) {
  if (journal) {
    execution = execute(
      (flow, input) => interpret(Object.assign(flow, { declared: { fields: ["stage"] } }), input),
      "k",
    );
    for (const entry of journal) await execution.replay(entry);
  }
  Object.assign(execution, { now: () => now, postponed, canWithdraw: true });
  for (const event of events) execution.addEvent(event);
  await execution.proceed(now);
  const step = execution.runnable.get([...execution.runnable.keys()].sort()[pick]);
  if (step) await execution.finish(step, now, await new Attempt(step, null).ended);
  const { output, ending = null, published } = execution;
  return { output: output.splice(0).map((entry) => JSON.parse(entry)), ending, published, effects: effects.splice(0) };
}

for await (const line of createInterface({ input: process.stdin }))
  console.log(JSON.stringify(await turn(JSON.parse(line))));
