// The findings of `isxctl health`, which the node computes with the same rules.
import { element } from "./dom.js";
import { duration } from "./format.js";

export const STYLES = { OK: "good", NOTE: "dim", WARN: "warn", CRITICAL: "bad" };

/** @param {Finding} finding */
export const banner = ({ code, severity, sinceMs, what, next }) =>
  element(
    `div.finding.${STYLES[severity]}`,
    element("b", severity === "NOTE" ? `Note: ${code}` : code),
    element("span", what, sinceMs !== null && element("small", ` · for ${duration(sinceMs)}`)),
    element(next.startsWith("isxctl") ? "code" : "i", next),
  );
