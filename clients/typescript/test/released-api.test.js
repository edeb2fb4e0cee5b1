import assert from "node:assert/strict";
import { existsSync, mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { facts } from "./public-api.js";

const releases = new URL("../../../tests/compat/releases/", import.meta.url);
const lost = (released, current) => released.filter((fact) => !current.includes(fact));

test("released names and signatures remain", () => {
  const lines = (file) => readFileSync(file, "utf8").trimEnd().split("\n");
  const files = readdirSync(releases).map((name) => new URL(`${name}/typescript.txt`, releases));
  assert.ok(files.some(existsSync));
  for (const file of files.filter(existsSync)) {
    const broken = lines(new URL("broken.txt", file)).filter((line) => !line.startsWith("#"));
    const isBroken = (fact) => broken.some((pattern) => new RegExp(`^${pattern}`).test(fact));
    assert.deepEqual(
      lost(lines(file), facts()).filter((fact) => !isBroken(fact)),
      [],
    );
  }
});

test("only optional additions pass", (context) => {
  const folder = mkdtempSync(join(tmpdir(), "isx-"));
  context.after(() => rmSync(folder, { recursive: true }));
  const of = (method) => {
    writeFileSync(join(folder, "index.d.ts"), `export declare class A { ${method}; }`);
    return facts(join(folder, "index.d.ts"));
  };
  const released = of("get(key: string, limit?: number): number");
  assert.deepEqual(lost(released, of("get(name: string, limit?: number, stale?: boolean): number")), []);
  for (const method of [
    "get(key: string, limit: number): number",
    "get(key: number, limit?: number): number",
    "get(key: string): number",
    "get(key: string, limit?: number): string",
    "static get(key: string, limit?: number): number",
    "private get",
  ]) {
    assert.notDeepEqual(lost(released, of(method)), [], method);
  }
});
