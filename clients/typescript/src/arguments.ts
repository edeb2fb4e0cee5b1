// The arguments of a workflow's operations: a copy for each attempt, and a fingerprint for the journal.
import { createHash } from "node:crypto";

import { isObject } from "./handling.js";
import { Decimal } from "./json.js";

const COLUMNS_MAX = 32;
const HASH_DIGITS = 6;

/** Data is copied. A resource is not: a function, an instance of a class, or an object that has one of those. */
export class Arguments {
  readonly #resources = new Set<unknown>();
  readonly #values: unknown[];
  /** The path of each hash. */
  readonly #hashes: Map<string, string>;

  constructor(values: unknown[]) {
    const leaves: [string, unknown][] = [];
    values.forEach((value, index) => this.#visit(value, String(index + 1), leaves, new Set()));
    this.#hashes = hashesOf(leaves);
    this.#values = this.#copy(values, new Map()) as unknown[];
  }

  /** docs/build/worker-protocol.md defines it. */
  get fingerprint(): string | undefined {
    return [...this.#hashes.keys()].join("") || undefined;
  }

  copy(): unknown[] {
    return this.#copy(this.#values, new Map()) as unknown[];
  }

  /** The place of a value that has changed. Places may have been added, or removed. */
  difference(recorded = ""): string | undefined {
    const known = new Set(recorded.match(new RegExp(`.{${HASH_DIGITS}}`, "g")));
    if ([...known].every((hash) => this.#hashes.has(hash))) return undefined;
    return [...this.#hashes].find(([hash]) => !known.has(hash))?.[1];
  }

  /** Returns whether the value is free of resources. */
  #visit(value: unknown, path: string, leaves: [string, unknown][], open: Set<unknown>): boolean {
    if (value === undefined || value === null || open.has(value)) return true;
    if (value instanceof Date || value instanceof Decimal || typeof value === "bigint") value = Number(value);
    if (["string", "number", "boolean"].includes(typeof value)) return leaves.push([path, value]) > 0;
    const before = leaves.length;
    let parts: [string, unknown][] | undefined;
    if (Array.isArray(value) || value instanceof Set) {
      parts = [...value].map((item) => [`${path}[]`, item]);
      leaves.push([`${path}#`, parts.length]);
    } else if (value instanceof Map || isObject(value)) {
      parts = (value instanceof Map ? [...value] : Object.entries(value)).map(([name, item]) => [
        `${path}.${String(name)}`,
        item,
      ]);
    }
    open.add(value);
    const isData = parts?.map(([place, item]) => this.#visit(item, place, leaves, open)).every(Boolean) ?? false;
    open.delete(value);
    if (!isData && (!parts || isObject(value))) {
      this.#resources.add(value);
      leaves.length = before;
    }
    return isData;
  }

  #copy(value: unknown, copies: Map<unknown, unknown>): unknown {
    if (typeof value !== "object" || value === null || value instanceof Decimal || this.#resources.has(value))
      return value;
    if (copies.has(value)) return copies.get(value);
    const inner = (item: unknown): unknown => this.#copy(item, copies);
    const begin = <T>(empty: T): T => (copies.set(value, empty), empty);
    if (value instanceof Date) return new Date(value);
    if (Array.isArray(value)) return Object.assign(begin([]), value.map(inner));
    if (value instanceof Set) return [...value].reduce((set, item) => set.add(inner(item)), begin(new Set()));
    if (value instanceof Map)
      return [...value].reduce((map, [key, item]) => map.set(key, inner(item)), begin(new Map()));
    const object = begin({});
    const members = Object.fromEntries(Object.entries(value).map(([name, item]) => [name, inner(item)]));
    return Object.defineProperties(object, Object.getOwnPropertyDescriptors(members));
  }
}

function hashesOf(leaves: [string, unknown][]): Map<string, string> {
  const columns = new Map<string, unknown[]>();
  for (const [path, value] of leaves) (columns.get(path) ?? columns.set(path, []).get(path))?.push(value);
  let texts = [...columns.keys()]
    .sort()
    .map((path): [string, string] => [path, path + JSON.stringify(columns.get(path))]);
  if (texts.length > COLUMNS_MAX) texts = [["", texts.map(([, text]) => text).join("")]];
  return new Map(
    texts.map(([path, text]) => [createHash("sha256").update(text).digest("hex").slice(0, HASH_DIGITS), path]),
  );
}
