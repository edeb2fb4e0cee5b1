import assert from "node:assert/strict";
import { test } from "node:test";
import { cluster } from "isx-client/testing";

import { app, take } from "./limiter.js";

test("a burst is limited, and the bucket refills", async (t) => {
  const isx = await cluster(app, { test: t });
  const allowedOf = async (count: number, key: string) =>
    (await Promise.all(Array.from({ length: count }, () => isx.client.invoke(take(key))))).filter(Boolean).length;

  assert.equal(await allowedOf(30, "ada"), 10);
  assert.equal(await allowedOf(1, "grace"), 1);
  await isx.advance({ minutes: 3 });
  assert.equal(await allowedOf(30, "ada"), 3);
});
