// A worker for the runs that a release leaves open. `workflows.py` describes them.
import { appendFileSync, writeFileSync } from "node:fs";
import { App, Client, currentStep } from "isx-client";

const { PHASE, GATEWAY, TOKEN } = process.env;
const app = new App();

async function note(run, what) {
  if (what === "visa" && currentStep().attempt === 1) throw new Error("the office is closed");
  appendFileSync(`ts-${PHASE}-steps`, `${run} ${what}\n`);
  return `${what} by ${PHASE}`;
}

async function interrupted() {
  if (PHASE === "released") {
    writeFileSync("ts-step-key", currentStep().key);
    await new Promise(() => {});
  }
  return currentStep().key;
}

const leg = app.workflow("ts-leg", {}, async (flow, run) => [
  await flow.step(note, run, "depart"),
  await flow.signal("arrive"),
]);

app.workflow("ts-trip", {}, async (flow, run) => {
  flow.compensate(() => flow.step(note, run, "undo"));
  const before = await flow.all([() => flow.step(note, run, "flight"), () => flow.step(note, run, "hotel")]);
  before.push((await flow.race([() => flow.signal("never"), () => flow.step(note, run, "car")])).value);
  before.push(...(await flow.map(["visa"], (what) => flow.step(note, run, what))));
  if (flow.patched("insurance")) before.push(await flow.step(note, run, "insure"));
  await flow.confirm(await flow.reserve("wallet/fares", "budget", 1));
  let middle = "awake";
  if (run === "timer") await flow.sleep({ seconds: 60 });
  else if (run === "child") middle = await flow.child(leg, run, { key: "leg" });
  else if (run === "step") middle = await flow.step(interrupted);
  else middle = await flow.signal("approve");
  return [before, middle, await flow.step(note, run, "pay")];
});

await app.worker(new Client(GATEWAY ? { addresses: [GATEWAY], token: TOKEN } : {})).run();
