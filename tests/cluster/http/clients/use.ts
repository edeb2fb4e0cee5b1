// Uses the generated TypeScript client. Arguments: a gateway behind a proxy that cuts large writes while the file `cut` exists, and PEM files.
import assert from "node:assert/strict";
import { rmSync } from "node:fs";

import { Client, NotApplied, UnknownOutcome } from "./isx.js";

const [address, ca, certificate, key] = process.argv.slice(2);
const DEAD = "https://127.0.0.1:1";
const client = new Client([DEAD, address], { ca, certificate, key, timeoutMs: 5000 });
const NAME = "a/b +%ü?";

async function main() {
  assert.equal(await client.campaign.get(NAME), null);
  const campaign = { name: "spring", note: "x".repeat(30_000), profiles: [{ key: "p-1", reach: 5 }, { key: "p-2" }] };
  const unknown = await client.campaign.put(NAME, campaign).catch((error) => error);
  assert(unknown instanceof UnknownOutcome, "the answer was not lost");
  rmSync("cut");
  const written = await unknown.resolve();
  assert.deepEqual([written.key, written.version, written.repeated], [NAME, 1, true]);

  const made = await client.advertiser.post({ name: "acme" });
  assert.equal((await client.advertiser.patch(made.key, { name: "apex" }, { ifVersion: 1 })).version, 2);
  await assert.rejects(client.advertiser.delete(made.key, { ifVersion: 1 }), { code: "ISX-1201", version: 2 });
  const found = await client.advertiser.get(made.key);
  assert.deepEqual([found?.version, found?.document.name], [2, "apex"]);

  const listed = [];
  for (const n of [0, 1, 2]) await client.class_.put(`k +${n}`, { n }, { ifAbsent: true });
  for await (const entity of client.class_.list("k +", { page: 2 })) listed.push(entity.document.n);
  assert.deepEqual(listed, [0, 1, 2]);
  await client.class_.put("brief", {}, { ttlSeconds: 3600 });
  await client.class_.post({}, { ttlSeconds: 3600 });

  // @ts-expect-error
  await assert.rejects(client.campaign.patch(NAME, { status: "lost" }), NotApplied);
  await assert.rejects(client.campaign.patch(NAME, { budget: NaN }), RangeError);
  await assert.rejects(new Client([DEAD], { ca, certificate, key, timeoutMs: 300 }).campaign.delete(NAME), NotApplied);
  client.close();
}

main();
