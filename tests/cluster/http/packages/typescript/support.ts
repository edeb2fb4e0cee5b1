// What the tests of workflows share: a step that records its calls, and a cluster for one file.
import assert from "node:assert/strict";
import { once } from "node:events";
import { after } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import { type App, currentStep, Refuse } from "isx-client";
import { cluster, type TestCluster } from "isx-client/testing";

export const calls: { what: string; key: string }[] = [];
export const broken = new Set<string>();
export const reports: string[] = [];

export function act(what: string): string {
  calls.push({ what, key: currentStep().key });
  if (broken.has(what)) throw new RangeError(`${what} is down`);
  if (what.includes("refuse")) throw new Refuse("no");
  return what;
}

/** Runs until it is cancelled. */
export async function block(what: string): Promise<never> {
  act(what);
  const { signal } = currentStep();
  await once(signal, "abort");
  throw signal.reason;
}

export function done(key: string): string[] {
  return calls.filter(({ what }) => what.startsWith(`${key} `)).map(({ what }) => what.slice(key.length + 1));
}

export function keysOf(prefix: string): Set<string> {
  return new Set(calls.filter(({ what }) => what.startsWith(prefix)).map(({ key }) => key));
}

export function start(app: App): Promise<TestCluster> {
  return cluster(app, { test: { after }, onError: (error) => reports.push(error.message) });
}

export async function until(condition: () => unknown): Promise<void> {
  for (const deadline = performance.now() + 120_000; !(await condition()); await sleep(10)) {
    assert(performance.now() < deadline, "the state was not reached");
  }
}

export async function listOf<T>(items: AsyncIterable<T>): Promise<T[]> {
  const list: T[] = [];
  for await (const item of items) list.push(item);
  return list;
}

/** It compiles only if both types are the same. */
export function sameType<A, B>(
  ...proof: (<T>() => T extends A ? 1 : 2) extends <T>() => T extends B ? 1 : 2 ? [] : [never]
): void {
  void proof;
}
