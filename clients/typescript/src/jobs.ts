// Counts, and jobs: changes of many entities that the cluster makes by itself.
import { setTimeout as sleep } from "node:timers/promises";

import type { Commit } from "./commit.js";
import type { Answer } from "./http.js";
import { type JsonObject, shaped, stringify } from "./json.js";
import type { JobOptions, Selection } from "./options.js";
import { checkNames, pathOf, predicates, writeRequest } from "./requests.js";
import type { Job, SkippedEntity } from "./results.js";
import type { Transport } from "./transport.js";

const headers = { "content-type": "application/json" };
const COUNT_MS = 55_000;

export function count(transport: Transport, service: string, selection: Selection): Promise<number> {
  checkNames(selection, ["where", "prefix"]);
  return transport.call({
    method: "POST",
    path: "/v1/_count",
    headers,
    body: stringify(selected(service, selection)),
    waitMs: COUNT_MS,
    decode: ({ body }) => shaped<{ count: number }>(body, { count: "number" }).count,
  });
}

export function commitWhere(transport: Transport, service: string, commit: Commit, options: JobOptions): Promise<Job> {
  checkNames(options, ["where", "prefix", "all", "rate", "idempotencyKey"]);
  const { all = false, rate = null, idempotencyKey } = options;
  return start(transport, { ...selected(service, options), all, rate, commit: commit.body }, idempotencyKey);
}

export function start(transport: Transport, body: JsonObject, idempotencyKey?: string): Promise<Job> {
  return transport.call(writeRequest("POST", "/v1/_jobs", body, { idempotencyKey }, decode));
}

export function read(transport: Transport, job: string): Promise<Job> {
  return transport.call({ method: "GET", path: pathOf("_jobs", job), decode });
}

export async function wait(transport: Transport, job: string, signal?: AbortSignal): Promise<Job> {
  for (let pause = 10; ; pause = Math.min(1.5 * pause, 400)) {
    const found = await read(transport, job);
    if (found.ended !== null) return found;
    await sleep(pause, undefined, { signal });
  }
}

export function control(transport: Transport, job: string, action: string): Promise<Job> {
  if (!["pause", "resume", "cancel"].includes(action)) {
    throw new RangeError(`action must be pause, resume or cancel, not ${action}`);
  }
  return transport.call({ method: "POST", path: pathOf("_jobs", job, action), headers, body: "{}", decode });
}

export async function skipped(transport: Transport, job: string): Promise<SkippedEntity[]> {
  const found: SkippedEntity[] = [];
  for (;;) {
    const { items } = await transport.call({
      method: "GET",
      path: `${pathOf("_jobs", job, "skipped")}?skip=${found.length}`,
      decode: ({ body }) => shaped<{ items: SkippedEntity[] }>(body, { items: "array" }),
    });
    if (items.length === 0) return found;
    found.push(...items);
  }
}

function selected(service: string, { prefix, where }: Selection): JsonObject {
  return { service, prefix: prefix ?? null, where: predicates(where) };
}

function decode({ body }: Answer): Job {
  return shaped(body, { id: "string", state: "string", ended: "string null" });
}
