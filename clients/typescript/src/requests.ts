// Turns arguments into paths, headers and bodies.
import { randomInt } from "node:crypto";

import { type Condition, predicate } from "./commit.js";
import { InvalidRequest } from "./errors.js";
import type { Answer } from "./http.js";
import { type JsonObject, shaped, stringify } from "./json.js";
import type { PutOptions, Query } from "./options.js";
import type { Entity, TimelineEntry, TimelinePage, Written } from "./results.js";
import type { Request } from "./transport.js";

export const MAX_ITEMS = 1000;
export const MAX_BODY_BYTES = 1 << 20;
export const REQUEST_OPTIONS = ["idempotencyKey", "waitSeconds", "dryRun", "traceparent"] as const;

// isx remembers the keys of this library for ten minutes.
const RETRY_MS = 540_000;
const TIMED_ID = 0x6973c2;
const DIGITS = "0123456789abcdefghjkmnpqrstvwxyz";
const TRACEPARENT = /^[0-9a-f]{2}-[0-9a-f]{32}-[0-9a-f]{16}-[0-9a-f]{2}(-[!-~]{0,200})?$/;

/** JavaScript callers have no type checker, and a misspelt condition must not be ignored. */
export function checkNames<T extends object>(options: T, known: readonly (keyof T)[]): void {
  const unknown = Object.keys(options).find((name) => !known.includes(name as keyof T));
  if (unknown !== undefined) throw new TypeError(`unknown option "${unknown}"; the options are ${known.join(", ")}`);
}

export function checkCount(name: string, value: number, most: number): void {
  if (!Number.isInteger(value) || value < 1 || value > most) {
    throw new RangeError(`${name} must be a whole number from 1 to ${most}, not ${value}`);
  }
}

export function pathOf(...segments: string[]): string {
  for (const segment of segments) {
    if (typeof segment !== "string" || !segment) {
      throw new TypeError(`a key or name must be a non-empty string, not ${JSON.stringify(segment)}`);
    }
  }
  return `/v1/${segments.map(encodeURIComponent).join("/")}`;
}

export function withQuery(path: string, parameters: JsonObject): string {
  const pairs = [];
  for (const name in parameters) {
    const values = parameters[name] ?? [];
    for (const value of Array.isArray(values) ? values : [values])
      pairs.push(`${name}=${encodeURIComponent(String(value))}`);
  }
  return pairs.length > 0 ? `${path}?${pairs.join("&")}` : path;
}

export function conditionsOf(where: Query["where"] = []): Condition[] {
  return Array.isArray(where) ? where : Object.entries(where).map(([path, value]) => [path, "=", value]);
}

export function predicates(where: Query["where"]): string[] {
  return conditionsOf(where).map(predicate);
}

export function queryParameters(query: Query): JsonObject {
  checkNames(query, ["where", "sort", "prefix", "fromKey", "toKey", "fields", "indexOnly", "limit", "cursor"]);
  const { where, sort, prefix, fromKey, toKey, fields, indexOnly, limit, cursor } = query;
  return {
    where: predicates(where),
    sort: sort?.toString() || undefined,
    prefix,
    from: fromKey,
    to: toKey,
    fields: fields?.toString(),
    indexOnly: indexOnly || undefined,
    limit,
    continue: cursor,
  };
}

export function writeRequest<T>(
  method: string,
  path: string,
  content: unknown,
  options: PutOptions,
  decode: (answer: Answer, key: string) => T,
): Request<T> {
  const { idempotencyKey: key = newKey(), waitSeconds = 0, dryRun, ttlSeconds, ifVersion, ifAbsent } = options;
  if (typeof key !== "string" || !/^(?![ "])[ -~]{1,255}(?<![ "])$/.test(key)) {
    throw new RangeError(
      "idempotencyKey must be 1 to 255 printable ASCII characters, with no space or quote at either end",
    );
  }
  if (!Number.isInteger(waitSeconds) || waitSeconds < 0 || waitSeconds > 60) {
    throw new RangeError(`waitSeconds must be a whole number up to 60, not ${waitSeconds}`);
  }
  const kind = method === "PATCH" ? "application/merge-patch+json" : "application/json";
  const headers: Record<string, string> = {
    "idempotency-key": key,
    "content-type": kind,
    ...traceHeader(options.traceparent ?? ""),
  };
  // The cluster then does not judge the key's age by this machine's clock.
  if (options.idempotencyKey === undefined) headers["isx-fresh-key"] = "?1";
  if (ifVersion !== undefined) headers["if-match"] = `"${BigInt(ifVersion)}"`;
  if (ifAbsent) headers["if-none-match"] = "*";
  if (waitSeconds) headers.prefer = `wait=${waitSeconds}`;
  const body = method === "DELETE" ? undefined : stringify(content);
  const bytes = Buffer.byteLength(body ?? "");
  if (bytes > MAX_BODY_BYTES)
    throw new InvalidRequest(`the request has ${bytes} bytes; the limit is ${MAX_BODY_BYTES}`);
  const target = withQuery(path, { ttlSeconds, dryRun: dryRun || undefined });
  return {
    method,
    path: target,
    headers,
    body,
    decode: (answer) => decode(answer, key),
    waitMs: 1000 * waitSeconds,
    isWrite: !dryRun,
    needsCurrentNode: target !== path,
    expires: Date.now() + RETRY_MS,
  };
}

export function replyWait(seconds: number): { headers: { prefer: string }; waitMs: number } {
  if (!Number.isInteger(seconds) || seconds < 0 || seconds > 50) {
    throw new RangeError(`waitSeconds must be a whole number up to 50, not ${seconds}`);
  }
  return { headers: { prefer: `wait=${seconds}` }, waitMs: 1000 * seconds };
}

export function decodeWritten<D>({ body, headers }: Answer, idempotencyKey: string): Written<D> {
  const defaults = { requestId: headers["isx-request-id"], deliveries: [], reservations: [] };
  return shaped({ ...defaults, ...body, idempotencyKey }, { key: "string", version: "number", repeated: "boolean" });
}

export function decodeEntity<D>({ body, headers }: Answer, key: string): Entity<D> {
  const version = Number(headers["isx-version"] ?? headers.etag?.replace(/[W/"]/g, "")) || undefined;
  return checkEntity({
    key,
    version,
    document: body,
    updated: headers["isx-updated"],
    expires: headers["isx-expires"] ?? null,
  });
}

export function decodeTimeline<D>({ body }: Answer): TimelinePage<D> {
  const members = { items: "array", version: "number", reachesBackTo: "string", continue: "string null" };
  const page = shaped<TimelinePage<D> & { continue: string | null }>(body, members);
  const items = page.items.map((item) => shaped<TimelineEntry<D>>(item, { id: "string", version: "number" }));
  return { items, version: page.version, reachesBackTo: page.reachesBackTo, cursor: page.continue };
}

export function checkEntity<T>(value: unknown): T {
  return shaped(value, { key: "string", version: "number", document: "object" });
}

/** The value often comes from an outside request, so a malformed one must not fail the write. */
function traceHeader(traceparent: string): Record<string, string> {
  if (typeof traceparent !== "string") {
    throw new TypeError(`traceparent must be a string or null, not ${typeof traceparent}`);
  }
  return TRACEPARENT.test(traceparent) ? { traceparent } : {};
}

/**
 * A request id that starts with its time, so that the cluster refuses it once it may have forgotten it.
 * Unlike another key, it names the same write if the token changes between attempts.
 */
function newKey(): string {
  // Its 130 bits are 40 of the time, 64 random ones, the mark and two zeros.
  const parts: [number, number][] = [
    [Math.floor(Date.now() / 1000), 8],
    [randomInt(2 ** 40), 8],
    [randomInt(2 ** 24) * 2 ** 26 + TIMED_ID * 4, 10],
  ];
  let key = "r-";
  for (const [value, digits] of parts) {
    for (let unit = 32 ** (digits - 1); unit >= 1; unit /= 32) key += DIGITS[Math.floor(value / unit) % 32];
  }
  return key;
}
