// The twin of the workflow in test_typescript_workflows.py. It serves the cluster of its environment until SIGTERM.
import { App, currentStep, type Flow, Refuse, type Workflow } from "isx-client";

const app = new App();
const note = (what: string) => ["typescript", what, currentStep().key];
const leaf: Workflow<number, number> = app.workflow("leaf", async (_, number: number) => 2 * number);

async function leg(flow: Flow, name: string): Promise<unknown[]> {
  const seen: unknown[] = [await flow.step(note, name)];
  if (flow.patched("both")) seen.push(await flow.all([() => flow.sleep({ seconds: 1 }), () => flow.child(leaf, 1)]));
  const { index, value } = await flow.race([() => flow.signal("never"), () => flow.shield(() => flow.child(leaf, 2))]);
  seen.push([index, value]);
  seen.push(await flow.map([1, 2, 3], (number) => flow.child(leaf, number), { limit: 2 }));
  for await (const one of flow.map([1, 2, 3], (number) => flow.child(leaf, number), { limit: 2 })) seen.push(one);
  await flow.release(await flow.reserve("store/s", "units", 1));
  return [...seen, await flow.signal(name, { timeout: { days: 1 } })];
}

app.workflow("relay", async (flow) => {
  async function legs(): Promise<void> {
    for (const name of ["first", "second", "third"]) await leg(flow, name);
  }
  await flow.shield(() => flow.compensate(legs));
  throw new Refuse("undo");
});

await app.main(["work"]);
