import assert from "node:assert/strict";
import { test } from "node:test";

import { connect, node, refusal } from "./mocks.js";

const HEAD = "HTTP/1.1 200 OK\r\nisx-request-id: r-1\r\ncontent-type: text/event-stream\r\n\r\n";
const STALLED = 'event: stalled\ndata: {"code":"ISX-1001","detail":"no leader"}\n\n';

const change = (version, id, members = "") =>
  `event: change\ndata: {"key":"a\u2028b","version":${version}${members}}\n${id ? `id: ${id}\n` : ""}\n`;
const watch = (nodes, options) => connect(nodes).service("s").watch(options);

test("a watch resumes without loss or duplicate", async () => {
  for (const [tail, then] of [
    ["event: cha", "close"],
    ["", "hang"],
    ["", "trickle"],
    ["garbage\n\n", "hang"],
    [STALLED, "hang"],
  ]) {
    const first = await node([`${HEAD}id: a\n\n:\n\n${change(1, "b")}${change(2)}${tail}`, then]);
    const second = await node([HEAD + change(2) + change(3, "c"), "hang"]);
    const [seen, stalls] = [[], []];
    const changes = await watch([first, second], { idleTimeoutMs: 500, onStall: ({ code }) => stalls.push(code) });
    for await (const { version, cursor } of changes) if (seen.push(version + cursor) === 3) break;
    assert.deepEqual(seen, ["1b", "2b", "3c"]);
    assert.deepEqual(stalls, [tail === STALLED ? "ISX-1001" : undefined]);
    assert.equal(second.requests[0].headers["last-event-id"], "b");
  }
});

test("a dropped service ends the watch", async () => {
  for (const tail of ["", 'event: error\ndata: {"code":"ISX-1304","detail":"dropped"}\n\n']) {
    const changes = await watch([await node([`${HEAD}id: a\n\n${tail}`, "close"], refusal(410, 1304))]);
    await assert.rejects(changes[Symbol.asyncIterator]().next(), { name: "NotFound" });
  }
});

test("gaps and old documents survive a reconnection", async () => {
  const broken = change(2, null, ',"afterGap":true');
  const rest = change(3, "b", ',"afterGap":false,"previousVersion":2,"old":null');
  const mock = await node([HEAD + broken, "close"], [HEAD + broken + rest, "hang"]);
  const [service, seen] = [connect([mock]).service("s"), []];
  for await (const { afterGap, previousVersion, old } of await service.watchVersions({ begin: "start" })) {
    if (seen.push({ afterGap, previousVersion, old }) === 2) break;
  }
  assert.deepEqual(seen, [
    { afterGap: true, previousVersion: undefined, old: undefined },
    { afterGap: false, previousVersion: 2, old: null },
  ]);
  assert.deepEqual(
    mock.requests.map(({ url }) => url),
    Array(2).fill("/v1/s?begin=start&document=both"),
  );
  await assert.rejects(service.watchVersions({ latest: true }), /unknown option "latest"/);
});

test("a watch from now opens only with a complete position", async () => {
  for (const start of ["", `${STALLED}id: partial\n\n`, change(1, "partial")]) {
    const mock = await node([HEAD + start, "close"], [`${HEAD}id: a\n\n`, "close"], [HEAD + change(2, "b"), "hang"]);
    const changes = await watch([mock]);
    assert.equal(mock.requests.length, 2);
    assert.equal((await changes[Symbol.asyncIterator]().next()).value.version, 2);
    changes.close();
    assert.deepEqual(
      mock.requests.map(({ headers }) => headers["last-event-id"]),
      [undefined, undefined, "a"],
    );
  }
});

test("close ends a waiting iteration", async () => {
  const changes = await watch([await node([`${HEAD}id: a\n\n`, "hang"])]);
  const next = changes[Symbol.asyncIterator]().next();
  changes.close();
  assert((await next).done);
});
