// Numbers and times as text.
import { now } from "./api.js";

/** @template T @param {T[]} items @param {(item: T) => number} of */
export const sum = (items, of) => items.reduce((total, item) => total + of(item), 0);

/** @param {number | bigint} value */
export const number = (value) => value.toLocaleString("en");

/** @param {number} value */
export const rounded = (value) => value.toLocaleString("en", { notation: "compact", maximumSignificantDigits: 3 });

/** @param {number} count @param {string} noun */
export const plural = (count, noun) => `${number(count)} ${noun}${count === 1 ? "" : "s"}`;

/** @param {number} us */
export const latency = (us) => (us < 999_500 ? `${rounded(us / 1e3)} ms` : `${rounded(us / 1e6)} s`);

/** @param {number | string} at */
export const clock = (at) => new Date(at).toLocaleTimeString("en-GB");

/** Local time, in the order of ISO 8601. @param {string | number} at */
export const instant = (at) => new Date(at).toLocaleString("sv");

/** @param {number} at */
export const age = (at) => duration(Math.max(0, now() - at));

/** @param {number} bytes */
export function size(bytes) {
  const power = Math.min(4, Math.floor(Math.log2(bytes || 1) / 10));
  const value = bytes / 1024 ** power;
  return `${value.toFixed(power && value < 10 ? 1 : 0)} ${["B", "KiB", "MiB", "GiB", "TiB"][power]}`;
}

/** @param {number} ms */
export function duration(ms) {
  const [unit, length] = Object.entries({ d: 864e5, h: 36e5, min: 6e4 }).find(([, length]) => ms >= 2 * length) ?? [
    "s",
    1e3,
  ];
  return `${Math.floor(ms / length)} ${unit}`;
}
