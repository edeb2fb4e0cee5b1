// Splits and formats valid JSON as text. JSON.parse would round large numbers and reorder numeric names.
import { element } from "./dom.js";

const TOKEN = /("[^"\\]*(?:\\.[^"\\]*)*")(\s*:)?|\{\s*\}|\[\s*\]|[{}[\],]|[^\s{}[\],]+/g;
const TOKENS_SHOWN = 20_000;

/** @param {string} token */
const nesting = (token) => (token === "{" || token === "[" ? 1 : token === "}" || token === "]" ? -1 : 0);

/**
 * The text of each member of an object by name, or of each item of an array by index.
 * @param {string} [text] @returns {Map<string, string>}
 */
export function members(text = "") {
  const found = new Map();
  let [depth, start] = [0, 0];
  let name;
  for (const { 0: token, 1: string, 2: colon, index } of text.matchAll(TOKEN)) {
    const endsValue = depth === 1 && (token === "," || nesting(token) < 0);
    const isName = depth === 1 && colon;
    if (endsValue) found.set(name ?? String(found.size), text.slice(start, index).trim());
    if (isName) name = JSON.parse(string);
    if (depth === 0 || endsValue || isName) start = index + token.length;
    depth += nesting(token);
  }
  return found;
}

/** Indents and colours a document. @param {string} text */
export function formatted(text) {
  /** @type {Content[]} */
  const parts = [];
  let depth = 0;
  for (const [token, string, colon] of text.matchAll(TOKEN)) {
    if (parts.length === TOKENS_SHOWN)
      return element("pre", parts, element("span.warn", "\n… The rest is under “Raw”."));
    depth += nesting(token);
    const newLine = `\n${"  ".repeat(depth)}`;
    if (colon) parts.push([element("span.name", string), ": "]);
    else if (token === "," || nesting(token) > 0) parts.push(token + newLine);
    else if (nesting(token) < 0) parts.push(newLine + token);
    else parts.push(element(string ? "span.string" : "span.literal", token));
  }
  return element("pre", parts);
}
