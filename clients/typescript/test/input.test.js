import assert from "node:assert/strict";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { test } from "node:test";

import { Client, Commit, Decimal, parse, stringify } from "isx-client";

import { connect, node, reply, WRITTEN } from "./mocks.js";

test("numbers stay exact, and text stays text", () => {
  const decimals = ["0.10000000000000001", "1e400", "-1e-400", "9007199254740993.0"].map((text) => new Decimal(text));
  for (const value of [0.1, 0.1 + 0.2, 1e21, 5e-324, 2 ** 53 - 1, 2n ** 53n + 1n, -(2n ** 63n), ...decimals]) {
    const text = `{"__proto__":[${value}],"\\"${value}\\\\":"${value}"}`;
    assert.deepEqual(Object.values(parse(text)), [[value], String(value)]);
    assert.equal(stringify(parse(text)), text);
  }
  assert.deepEqual(parse("[1.50e2,0.000000000000000000]"), [150, 0]);
  assert.equal(parse(`["${"\\n".repeat(500_000)}",1e1]`)[1], 10);
});

test("bad input is named and not sent", async () => {
  const only = await node(reply(WRITTEN));
  const service = connect([only]).service("s");
  for (const [call, message] of [
    [() => service.put("k", {}, { ifVerison: 1 }), /ifVerison/],
    [() => service.put(undefined, {}), /non-empty/],
    [() => service.patch("k", { n: NaN }), /n is NaN/],
    [() => service.patch("k", { t: new Date("never") }), /t is Invalid Date/],
    [() => service.put("k", { m: new Map() }), /m is/],
    [() => service.put("k", { n: new Decimal('1,"a":2') }), /not a JSON number/],
    [() => service.put("k", { t: "x".repeat(2 ** 20) }), /limit/],
    [() => service.put("k", {}, { idempotencyKey: "a\r\nb: c" }), /idempotencyKey/],
    [() => service.put("k", {}, { waitSeconds: 61 }), /waitSeconds/],
    [() => service.page({ where: { owner: undefined } }), /owner/],
    [() => service.watch({ cursor: "a\nb" }), /cursor/],
    [() => service.commit("k", new Commit().ifVersion(undefined)), /ifVersion/],
    [() => service.commit("k", new Commit().inc("n", undefined)), /n is undefined/],
  ]) {
    await assert.rejects(async () => call(), message);
  }
  assert.deepEqual(only.requests, []);
});

test("configuration errors say what is missing", async (context) => {
  const folder = mkdtempSync(`${tmpdir()}/isx-`);
  context.after(() => rmSync(folder, { recursive: true }));
  Object.assign(process.env, { ISX_CONFIG: `${folder}/contexts.toml`, ISX_CONTEXT: "" });
  for (const [message, file, text] of [
    [/dev up/, "toml", "["],
    [/cannot load/, "toml", "current = 'a'"],
    [/no context "a"/, "toml", "current = 'a'\ncontexts.a = {ca = 'ca.pem', certificate = 'c', key = 'k'}"],
    [/context refresh/, "gateways.json", '{"a":["nonsense"]}'],
    [/not an address/, "gateways.json", JSON.stringify({ a: [(await node()).url] })],
    [/cannot load .*isx-.*ca.pem/, "toml", ""],
  ]) {
    assert.throws(() => new Client(), { name: "ConfigurationError", message });
    writeFileSync(`${folder}/contexts.${file}`, text);
  }
});

test("only a well-formed traceparent is sent", async () => {
  const valid = `00-${"a".repeat(32)}-${"b".repeat(16)}-01`;
  const body = { ...WRITTEN, items: [WRITTEN], request: "r-1", state: "replied" };
  for (const traceparent of [
    valid,
    null,
    "",
    "00-ü",
    `${valid}\n`,
    `${valid}-\r\nx: y`,
    `${valid}-${"x".repeat(999)}`,
  ]) {
    const mock = await node(reply(body));
    const client = connect([mock]);
    const service = client.service("s");
    await service.update("k", () => ({}), { traceparent });
    await service.put("k", {}, { traceparent });
    await client.batch([["s/k", new Commit()]], { traceparent });
    for (const call of ["invoke", "submit"]) await service[call]("k", "h", {}, { traceparent });
    const sent = mock.requests.slice(1).map(({ headers }) => headers.traceparent);
    assert.deepEqual(sent, Array(5).fill(traceparent === valid ? valid : undefined));
    await assert.rejects(service.put("k", {}, { traceparent: [valid] }), /traceparent must be a string/);
  }
});

test("a commit copies the data that it is given", () => {
  const [commit, data] = [new Commit(), {}];
  for (const amount of [1, 2n ** 60n]) {
    data.amount = amount;
    commit.send("s/k", "add", data).append("amounts", data).setTimer(`t${amount}`, { afterSeconds: 1, data });
  }
  for (const items of [commit.body.send, commit.body.ops, commit.body.timers]) {
    const given = items.map((item) => item.data ?? item.value);
    assert.deepEqual(given, [{ amount: 1 }, { amount: 2n ** 60n }]);
  }
});
