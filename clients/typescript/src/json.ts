// JSON that never rounds a number.
import { randomUUID } from "node:crypto";

export type JsonObject = Record<string, unknown>;
/** Read as a bigint only beyond `Number.MAX_SAFE_INTEGER`. */
export type Integer = number | bigint;
export type Numeric = number | bigint | Decimal;

/** What a `T` becomes when it is written as JSON and read again. A `Date` is a string, and `undefined` is null. */
export type Json<T> = unknown extends T ? T : T extends void ? null : JsonValue<T>;
type JsonValue<T> = unknown extends T
  ? T
  : T extends string | number | boolean | null | undefined
    ? T
    : T extends bigint
      ? Integer
      : [T, keyof Decimal] extends [Decimal, keyof T]
        ? Numeric
        : T extends { toJSON(): infer Written }
          ? Written
          : T extends Dropped | ReadonlyMap<unknown, unknown> | ReadonlySet<unknown>
            ? never
            : T extends readonly unknown[]
              ? { -readonly [At in keyof T]: Json<T[At]> }
              : { [Name in keyof T as Kept<Name, T[Name]>]: JsonValue<T[Name]> };
type Dropped = symbol | ((...parts: never[]) => unknown);
type Kept<Name, Value> = Name extends symbol
  ? never
  : unknown extends Value
    ? Name
    : Value extends Dropped
      ? never
      : Name;

const NUMBER = /^-?(0|[1-9]\d*)(?:\.(\d+))?(?:[eE]([+-]?\d+))?$/;
const STRING_OR_NUMBER = /"[^"\\]*(?:\\.[^"\\]*)*"|-?\d[\d.eE+-]*/g;
const LONE_SURROGATE = /\p{Surrogate}/u;
const DEPTH_MAX = 60;
const MAY_ROUND = /\d[\d.]{15}|\d[eE]/;
// Node.js 20 has no JSON.rawJSON, so exact numbers pass through JSON as strings with this unguessable prefix.
const MARK = randomUUID();
const MARKED = new RegExp(`"${MARK}([^"]*)"`, "g");

/** A number as text, for values that a `number` would round. `add` takes it, and a decimal library takes `text`. */
export class Decimal {
  constructor(readonly text: string) {
    if (!NUMBER.test(text)) throw new RangeError(`${JSON.stringify(text)} is not a JSON number`);
    Object.freeze(this);
  }

  toString(): string {
    return this.text;
  }
}

/** Like `JSON.parse`, but a number that would be rounded becomes a bigint or a `Decimal`. */
export function parse(text: string): unknown {
  const rounded: unknown = JSON.parse(text);
  if (!MAY_ROUND.test(text)) return rounded;
  const marked = text.replace(STRING_OR_NUMBER, (token) =>
    token.startsWith('"') || !MAY_ROUND.test(token) ? token : `"${MARK}${token}"`,
  );
  if (marked.length === text.length) return rounded;
  return JSON.parse(marked, (_, value: unknown) =>
    typeof value === "string" && value.startsWith(MARK) ? exact(value.slice(MARK.length)) : value,
  );
}

/** Like `JSON.stringify`, with bigint and `Decimal`. It throws where that would silently write `null` or `{}`. */
export function stringify(value: unknown): string {
  if (value === undefined) throw new TypeError("JSON cannot hold undefined");
  return JSON.stringify(value, encode).replace(MARKED, "$1");
}

/**
 * Like `stringify`, but it also throws for what the cluster rejects.
 *
 * Undefined is null, also in a list. A `map` over sleeps or sends returns such a list.
 */
export function stringifyRecord(value: unknown): string {
  const depths = new Map<unknown, number>();
  function replace(this: JsonObject, name: string, member: unknown): unknown {
    if (member === undefined && Array.isArray(this)) return null;
    const encoded = encode.call(this, name, member);
    checkText(name, "the name of a member");
    if (typeof encoded === "string") checkText(encoded, name || "the value");
    if (typeof encoded !== "object" || encoded === null) return encoded;
    const depth = (depths.get(this) ?? 0) + 1;
    if (depth > DEPTH_MAX) throw new RangeError(`the value is nested more than ${DEPTH_MAX} levels deep`);
    depths.set(encoded, depth);
    return encoded;
  }
  return JSON.stringify(value ?? null, replace).replace(MARKED, "$1");
}

export function checkText(text: string, what: string): void {
  if (LONE_SURROGATE.test(text)) throw new RangeError(`${what} has a lone surrogate, which is half of a character`);
}

function encode(this: JsonObject, name: string, value: unknown): unknown {
  const original = this[name];
  if (typeof original === "bigint" || original instanceof Decimal) return MARK + String(original);
  const isInvalid = (typeof value === "number" || original instanceof Date) && !Number.isFinite(Number(original));
  const isOpaque = value instanceof Map || value instanceof Set || value instanceof Promise;
  if (isInvalid || isOpaque || (value === undefined && Array.isArray(this))) {
    throw new RangeError(`${name || "the value"} is ${String(original)}, which JSON cannot hold`);
  }
  if (ArrayBuffer.isView(original) || value instanceof Error || hidesItsData(value)) {
    throw new RangeError(`${name || "the value"} has the type ${original?.constructor?.name}, which JSON cannot hold`);
  }
  return value;
}

/** JSON would write `{}` for an instance whose data is private or built in. */
function hidesItsData(value: unknown): boolean {
  if (typeof value !== "object" || value === null || Array.isArray(value)) return false;
  const prototype: unknown = Object.getPrototypeOf(value);
  return prototype !== null && Object.getPrototypeOf(prototype) !== null && Object.keys(value).length === 0;
}

/** Adds numbers as the decimals that they are written as, so `add(0.1, 0.2)` is 0.3. To subtract, add `-amount`. */
export function add(...terms: number[]): number;
export function add(...terms: Numeric[]): Numeric;
export function add(...terms: Numeric[]): Numeric {
  const parts = terms.map((term) => {
    const [, whole = "", fraction = "", exponent = "0"] = NUMBER.exec(String(term)) ?? [];
    if (!whole || Math.abs(Number(exponent)) > 1000) throw new RangeError(`${String(term)} is out of range`);
    const sign = String(term).startsWith("-") ? -1n : 1n;
    return { digits: sign * BigInt(whole + fraction), scale: fraction.length - Number(exponent) };
  });
  const scale = Math.max(0, ...parts.map((part) => part.scale));
  const sum = parts.reduce((total, part) => total + part.digits * 10n ** BigInt(scale - part.scale), 0n);
  const digits = String(sum < 0 ? -sum : sum).padStart(scale + 1, "0");
  const text = (sum < 0 ? "-" : "") + (scale > 0 ? `${digits.slice(0, -scale)}.${digits.slice(-scale)}` : digits);
  return terms.every((term) => typeof term === "number") ? Number(text) : exact(text);
}

function exact(text: string): Numeric {
  const near = Number(text);
  if (/^-?\d+$/.test(text)) return Number.isSafeInteger(near) ? near : BigInt(text);
  return Number.isFinite(near) && magnitude(String(near)) === magnitude(text) ? near : new Decimal(text);
}

/** One spelling for each absolute value. */
function magnitude(text: string): string {
  const [, whole = "", fraction = "", exponent = "0"] = NUMBER.exec(text) ?? [];
  const digits = /[1-9](?:\d*[1-9])?/.exec(whole + fraction);
  return digits ? `${digits[0]}e${Number(exponent) + whole.length - digits.index}` : "0";
}

/** Checks the members that identify an answer. */
export function shaped<T = JsonObject>(value: unknown, members: Record<string, string> = {}): T {
  if (kindOf(value) !== "object") throw new TypeError("the answer is not a JSON object");
  for (const [name, kinds] of Object.entries(members)) {
    if (!kinds.includes(kindOf((value as JsonObject)[name]))) throw new TypeError(`the answer has no valid "${name}"`);
  }
  return value as T;
}

function kindOf(value: unknown): string {
  if (Array.isArray(value)) return "array";
  return value === null ? "null" : typeof value;
}
