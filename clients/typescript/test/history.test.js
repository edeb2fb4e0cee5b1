import assert from "node:assert/strict";
import { test } from "node:test";

import { NotFound, NotRetained } from "isx-client";

import { connect, node, refusal, reply } from "./mocks.js";

const serviceOf = async (...replies) => connect([await node(...replies)]).service("s");

function page(cursor, ...versions) {
  const items = versions.map((version) => ({ id: String(version), version }));
  return reply({ version: 9, reachesBackTo: "2026-01-01T00:00:00Z", continue: cursor, items });
}

test("times and versions are checked and encoded", async () => {
  const mock = await node(reply({ key: "k", version: 1, document: {} }));
  const service = connect([mock]).service("s");
  for (const time of [new Date(0), "2h/?"]) assert.equal((await service.getAt("k", time)).version, 1);
  for (const time of [new Date(NaN), 7, ""]) await assert.rejects(service.getAt("k", time));
  for (const version of [-1, 1.5, true, "1"]) await assert.rejects(service.getVersion("k", version), /whole number/);
  const times = mock.requests.map(({ url }) => decodeURIComponent(url.split("/").at(-1)));
  assert.deepEqual(times, ["1970-01-01T00:00:00.000Z", "2h/?"]);
});

test("missing history is not a missing entity", async () => {
  const service = await serviceOf(refusal(404, 1203), refusal(404, 1203), refusal(410, 1210));
  assert.deepEqual([await service.getAt("k", "1h"), await service.getVersion("k", 1)], [null, null]);
  const isNotRetained = (error) => error instanceof NotRetained && !(error instanceof NotFound);
  await assert.rejects(service.getAt("k", "1h"), isNotRetained);
  await assert.rejects(service.getVersion("k", 1), isNotRetained);
});

test("a timeline continues after an empty page", async () => {
  const [mock, seen] = [await node(page("8", 9), page("7"), page("5", 6, 5)), []];
  for await (const { version } of connect([mock]).service("s").timeline("k", { limit: 3 })) seen.push(version);
  assert.deepEqual(seen, [9, 6, 5]);
  const queries = mock.requests.map(({ url }) => url.split("?")[1]);
  assert.deepEqual(queries, ["limit=3", "limit=2&continue=8", "limit=2&continue=7"]);
});

test("an erase stays unknown if only its retry is refused", async () => {
  const [lost, refused] = [["", "close"], refusal(409, 1209)];
  assert.equal(await (await serviceOf(lost, reply({ erased: 2 }))).eraseHistory("k"), 2);
  await assert.rejects((await serviceOf(refused)).eraseHistory("k"), { name: "NotApplied" });
  await assert.rejects((await serviceOf(lost, refused)).eraseHistory("k"), { name: "UnknownOutcome" });
});
