import { inspect } from "node:util";

import { isObject } from "./handling.js";
import type { Duration } from "./options.js";

const UNITS = new Map([
  ["days", 86_400_000],
  ["hours", 3_600_000],
  ["minutes", 60_000],
  ["seconds", 1000],
]);
const LONGEST_MS = 1e13;

/** Rounds up. A bare number is rejected, because it could mean seconds or milliseconds. */
export function milliseconds(duration: Duration, what: string): number {
  let sum = isObject(duration) && Object.values(duration).some((count) => count !== undefined) ? 0 : NaN;
  for (const [unit, count = 0] of Object.entries(duration ?? {})) {
    sum += typeof count === "number" ? count * (UNITS.get(unit) ?? NaN) : NaN;
  }
  if (Math.abs(sum) < LONGEST_MS) return Math.ceil(sum);
  throw new RangeError(
    `${what} must have days, hours, minutes or seconds, of at most 300 years, and is not ${inspect(duration)}`,
  );
}
