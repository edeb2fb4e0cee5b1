// Handlers, with their backlogs.
import { card, element, link, note, table } from "./dom.js";
import { age, number, plural } from "./format.js";
import { listLink } from "./messages.js";

const SHOWN_ON_OVERVIEW = 8;

/** @param {HandlerStats} stats */
const worker = ({ hasWorker, waiting }) =>
  hasWorker ? element("span.pill.good", "yes") : element(waiting ? "span.pill.bad" : "span.dim.whole", "no worker");

/** @param {HandlerStats} stats */
const lastError = ({ service, lastError: error }) =>
  error && [
    link(`${service}/${error.key}`, error.key),
    `, ${age(error.at)} ago`,
    
    element("span.warn.line", error.text),
  ];

/** @param {HandlerStats} stats @param {"waiting" | "running" | "parked"} state */
const count = (stats, state) =>
  stats[state]
    ? listLink(stats.service, state, element(state === "parked" ? "b.bad" : "span", number(stats[state])))
    : "0";

/** Higher for a handler that needs attention. @param {HandlerStats} stats */
const urgency = ({ parked, waiting, hasWorker, lastError }) =>
  [true, waiting, lastError, waiting && !hasWorker, parked].findLastIndex(Boolean);

/**
 * The handlers of a service, or the most urgent ones of all services. Returns false if no node reports any.
 * @param {Overview} overview @param {string} [service]
 */
export function handlersCard({ handlers, handlersComplete }, service) {
  const shown = service
    ? handlers.filter((stats) => stats.service === service)
    : handlers.toSorted((one, other) => urgency(other) - urgency(one)).slice(0, SHOWN_ON_OVERVIEW);
  const rows = shown.map((stats) => [
    element("span.whole", !service && [link(stats.service), "."], stats.handler),
    worker(stats),
    count(stats, "waiting"),
    count(stats, "running"),
    count(stats, "parked"),
    stats.oldestAt === null ? null : element("span.whole", age(stats.oldestAt)),
    lastError(stats),
  ]);
  const heads = ["Handler", "Worker", "Waiting", "Running", "Parked", "Oldest", "Last error"];
  const gap = !handlersComplete && element("span.pill.warn", "incomplete");
  const others = service ? 0 : handlers.length - shown.length;
  const rest = others > 0 && note(`The services' pages have ${plural(others, "more handler")}.`);
  return rows.length > 0 && card("Handlers", [table(heads, rows, ".wrapped"), rest], gap);
}
