// The handlers of a service, with their backlogs.
import { card, element, link, table } from "./dom.js";
import { age, number } from "./format.js";

/** @param {HandlerStats} stats */
const worker = ({ hasWorker, waiting }) =>
  hasWorker ? element("span.pill.good", "yes") : element(waiting ? "span.pill.bad" : "span.dim", "no worker");

/** @param {HandlerStats} stats */
const lastError = ({ service, lastError: error }) =>
  error && [link(`${service}/${error.key}`, error.key), `, ${age(error.at)} ago: `, element("span.warn", error.text)];

/** Returns false if no node reports a handler of the service. @param {Overview} overview @param {string} service */
export function handlersCard({ handlers, handlersComplete }, service) {
  const rows = handlers
    .filter((stats) => stats.service === service)
    .map((stats) => [
      stats.handler,
      worker(stats),
      number(stats.waiting),
      number(stats.running),
      element(stats.parked ? "span.bad" : "span", number(stats.parked)),
      stats.oldestAt === null ? null : age(stats.oldestAt),
      lastError(stats),
    ]);
  const heads = ["Handler", "Worker", "Waiting", "Running", "Parked", "Oldest", "Last error"];
  const gap = !handlersComplete && element("span.pill.warn", "incomplete");
  return rows.length > 0 && card("Handlers", table(heads, rows), gap);
}
