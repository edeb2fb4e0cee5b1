// An entity's timeline: each event with its cause, its changes, and links to the other ends of its messages.
import { Problem, get, v1 } from "./api.js";
import { card, element, link, note, show, warning } from "./dom.js";
import { instant, number, plural } from "./format.js";
import { formatted, members } from "./json.js";

const PAGE_SIZE = 25;
// The most requests for one view. Pages can be empty, and a linked message can be far back.
const PAGES_MAX = 20;
// Of a long text that has changed, this much is shown before and after the part that differs.
const CONTEXT_CHARACTERS = 60;
const NO_HISTORY = "ISX-1210";
/** @type {Record<string, string>} */
const STYLES = { applied: "good", refused: "warn", failed: "warn", parked: "bad" };

/** An entry, and the text of its members, in which numbers keep their spelling. @typedef {{entry: Entry, raw: Map<string, string>}} Item */

/** Cuts the start and the end that two texts share. @param {string} old @param {string} now */
function differences(old, now) {
  const shortest = Math.min(old.length, now.length);
  let [start, end] = [0, 0];
  while (start < shortest && old[start] === now[start]) start++;
  while (start + end < shortest && old.at(-end - 1) === now.at(-end - 1)) end++;
  [start, end] = [start, end].map((shared) => Math.max(0, shared - CONTEXT_CHARACTERS));
  return [old, now].map((text) => `${start ? "…" : ""}${text.slice(start, text.length - end)}${end ? "…" : ""}`);
}

/** The data or reply of an event or a message, which may have been cut. @param {Map<string, string>} raw @param {string} name */
function payload(raw, name) {
  const [whole, cut] = [raw.get(name), raw.get(`${name}Excerpt`)];
  if (!cut) return whole !== undefined && whole !== "{}" && whole !== "null" && element("code", whole);
  const { text, bytes } = JSON.parse(cut);
  return [element("code", `${text}…`), element("span.dim", ` (${number(bytes)} bytes)`)];
}

/** @param {string | undefined} json */
const items = (json) => [...members(json).values()].filter(Boolean).map((item) => members(item));

/** @param {Map<string, string>} change */
function changeLine(change) {
  const [old, now] = differences(change.get("old") ?? "", change.get("new") ?? "");
  const path = element("code", JSON.parse(change.get("path") ?? '""'));
  return element("div", path, " ", old && element("del", old), old && now && " → ", now && element("ins", now));
}

/** @param {string} self @param {Entry["sent"][number]} sent @param {Map<string, string>} raw */
function sentLine(self, { to, action, message }, raw) {
  const [service, ...key] = to.split("/");
  const receiver = key.join("/") === "*" ? ["all children in ", link(service)] : link(to, to, { from: self, message });
  return element("div", element("b", action), " to ", receiver, " ", payload(raw, "data"));
}

/** @param {string} self @param {Entry} entry */
function cause(self, { from, message, timer, user, kind }) {
  if (from) return ["from ", link(from, from, { to: self, message: message ?? "" })];
  if (timer) return `timer ${timer.name}`;
  return kind === "expiry" ? "by its time to live" : user && `by ${user}`;
}

/** Whether the entry has received or sent the message that the address names. @param {Entry} entry @param {Record<string, string>} parameters */
function isLinked(entry, { from, to, message }) {
  if (!message) return false;
  if (from) return entry.from === from && entry.message === message;
  const children = `${to?.split("/")[0]}/*`;
  return entry.sent.some((sent) => sent.message === message && (sent.to === to || sent.to === children));
}

/** @param {string} self @param {Item} item @param {Record<string, string>} parameters */
function event(self, { entry, raw }, parameters) {
  const { time, version, previousVersion, deleted, action, outcome, error, failures, lastError, sentTotal } = entry;
  const [changes, sent] = [items(raw.get("changes")), items(raw.get("sent"))];
  /** @type {(count: number) => Content} */
  const more = (count) => count > 0 && element("div.dim", `and ${number(count)} more`);
  const hasDocument = raw.has("changes") && !deleted;
  const isQuiet = outcome === "applied" && !raw.has("changes") && !sentTotal;
  const details = {
    Error: error && element(`span.${STYLES[outcome]}.lines`, error),
    Earlier: failures > 0 &&
      lastError !== null &&
      lastError !== error && [`${plural(failures, "failed attempt")}: `, element("span.warn.lines", lastError)],
    Data: payload(raw, "data"),
    Changes: changes.length > 0 && element("div.changes", changes.map(changeLine)),
    Sent: sentTotal > 0 && [entry.sent.map((one, at) => sentLine(self, one, sent[at])), more(sentTotal - sent.length)],
    Timers:
      entry.timers.length > 0 &&
      entry.timers.map(({ name, schedule }) => element("div", `${name} ${schedule ? `set ${schedule}` : "cancelled"}`)),
    Expires: entry.expires,
    Reply: payload(raw, "reply"),
    Trace: entry.traceId && element("code.dim", entry.traceId),
  };
  const versionLink = link(self, `version ${version}`, { ...parameters, version: String(version) });
  return element(
    `li.${isQuiet ? "free" : (STYLES[outcome] ?? "dim")}${isLinked(entry, parameters) ? ".linked" : ""}`,
    element(
      "div.title",
      element(
        "span",
        element("b", action),
        " ",
        cause(self, entry),
        " ",
        outcome !== "applied" && element(`span.pill.${STYLES[outcome] ?? "dim"}`, outcome),
        deleted && element("span.pill.warn", "deleted"),
      ),
      element(
        "small",
        hasDocument && version !== previousVersion && [versionLink, " · "],
        `${entry.kind} · `,
        instant(time),
      ),
    ),
    element(
      "dl",
      Object.entries(details).map(([name, content]) => content && [element("dt", name), element("dd", content)]),
    ),
  );
}

/**
 * Reads the first page with entries, or with the linked message.
 * @param {string} path @param {string} start @param {Record<string, string>} linked
 */
async function read(path, start, linked) {
  /** @type {{found: Item[], start: string, next: string, reachesBackTo: string} | undefined} */
  let first;
  for (let left = PAGES_MAX; ; left--) {
    const query = start && `&continue=${encodeURIComponent(start)}`;
    const text = await get(`${path}/timeline?diff=true&limit=${PAGE_SIZE}${query}`);
    const page = JSON.parse(text);
    const found = items(members(text).get("items")).map((raw, at) => ({ entry: page.items[at], raw }));
    const result = { found, start, next: page.continue ?? "", reachesBackTo: page.reachesBackTo };
    if (found.some(({ entry }) => !linked.message || isLinked(entry, linked))) return result;
    if (found.length) first ??= result;
    if (!result.next || left === 1) return first ?? result;
    start = result.next;
  }
}

/** The card of an earlier version. @param {string} service @param {string} key @param {Record<string, string>} parameters */
export function versionCard(service, key, { version, ...others }) {
  const body = element("div#old", note("Loading"));
  get(v1(service, key, "versions", version))
    .then((text) => [
      note(`Written ${instant(JSON.parse(text).updated)}`),
      formatted(members(text).get("document") ?? ""),
    ])
    .catch(warning)
    .then((content) => show(body, content));
  return card(`Version ${version}`, body, link(`${service}/${key}`, "Close", others));
}

/**
 * Returns a function that reads the timeline and makes its card, or null if the service keeps no history.
 * @param {string} service @param {string} key @param {Record<string, string>} parameters
 */
export function timelineLoader(service, key, parameters) {
  const self = `${service}/${key}`;
  const absence = parameters.to
    ? "No recent event lists the linked message. Replies and refusals belong to the event that they answer."
    : "No recent event has received the linked message. It may still be pending, or be further back.";
  let [start, wanted] = [parameters.before ?? "", parameters];

  async function load() {
    const { found, next, reachesBackTo, start: foundAt } = await read(v1(service, key), start, wanted);
    const hasLinked = found.some(({ entry }) => isLinked(entry, parameters));
    // Only the first load searches.
    [start, wanted] = [hasLinked ? foundAt : start, {}];
    const events = found.map((item) => event(self, item, parameters));
    const content = [
      parameters.message && !hasLinked && element("p#missing.dim", absence),
      events.length ? element("ol#timeline", events) : note(next ? "No events on this page." : "No events."),
      element("div.pages", start && link(self, "Newest"), next && link(self, "Older", { before: next })),
    ];
    return card("Timeline", content, element("span.dim", `newest first, back to ${instant(reachesBackTo)}`));
  }
  return () =>
    load().catch((error) =>
      error instanceof Problem && error.code === NO_HISTORY ? null : card("Timeline", warning(error)),
    );
}
