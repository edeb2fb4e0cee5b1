// The cluster's page: findings, handlers, charts, nodes, shards, operations and messages.
import { chart } from "./chart.js";
import { card, element, link, note, show, table, tiles, warning } from "./dom.js";
import { banner } from "./findings.js";
import { age, duration, latency, number, plural, rounded, size, sum } from "./format.js";
import { handlersCard } from "./handlers.js";
import { listLink } from "./messages.js";
import { shardCard, totals } from "./shards.js";

const NODE_COLUMNS = [
  "Node",
  "State",
  "Zone",
  "Reported",
  "Leads",
  "Store",
  "Disk free",
  "Slowest sync",
  "Uptime",
  "Version",
];
const PAIRS_PER_CAUSE = 5;

/** The values of the nodes that answer. @param {Overview} overview @param {Gauge} gauge */
const gauges = ({ nodes }, gauge) => nodes.flatMap(({ answers, status }) => (answers && status ? [status[gauge]] : []));

/** @param {Overview} overview @param {Gauge} gauge */
const total = (overview, gauge) => sum(gauges(overview, gauge), Number);

/** @param {Member} node */
function stateOf({ membership, intent, answers, status }) {
  if (!answers) return element("span.pill.bad", membership === "pending" ? membership : "silent");
  if (membership !== "active") return element("span.pill.warn", membership);
  if (intent === "stay") return element("span.pill.good", membership);
  const left = intent === "drain-all" ? status?.replicas : status?.leads;
  return element("span.pill.warn", left ? "draining" : "drained", intent === "drain-leaders" && " (leaders)");
}

/** @param {Member} node */
function nodeRow(node) {
  const { name, zone, answers, status } = node;
  const head = [element("b", name), stateOf(node), zone];
  if (!status) return [...head, "never"];
  const disk = [size(status.storeBytes), size(status.freeBytes), status.syncUs ? latency(status.syncUs) : "–"];
  const figures = [
    `${age(status.at)} ago`,
    `${status.leads} of ${status.replicas}`,
    ...disk,
    duration(status.uptimeMs),
    status.version,
  ];
  return [...head, ...figures.map((text) => element(answers ? "span" : "i.dim", text))];
}

/** @param {Operation} op */
function operation({ id, goal, state, by, done, total, limitedBy, blocked, endedAt, result }) {
  const title = element("h3", `${id}: ${goal}`);
  if (endedAt !== null) {
    const outcome = element(`span.pill.${state === "done" ? "good" : "warn"}`, state);
    return [title, note(outcome, ` ${age(endedAt)} ago, started by ${by}`, result && `: ${result}`)];
  }
  return [
    title,
    Object.assign(element("progress"), { max: total || 1, value: done }),
    note(
      `${blocked.length ? "blocked" : state}, ${done} of ${total} done, started by ${by}`,
      !blocked.length && limitedBy && `, limited by ${limitedBy}`,
    ),
    blocked.map(({ why, next }) => element("p.warn", why, " ", element("code", next))),
  ];
}

/** @param {Overview} overview */
function operations({ ops, opsAt, at }) {
  return [
    opsAt !== at && warning(`The directory does not answer.${opsAt ? ` This is ${age(opsAt)} old.` : ""}`),
    opsAt !== null && ops.every((op) => op.endedAt !== null) && note("None under way."),
    ops.map(operation),
  ];
}

/** @param {Overview} overview */
function messages(overview) {
  const oldest = Math.max(0, ...gauges(overview, "oldestMs"));
  const [waiting, parked] = [sum(overview.handlers, (one) => one.waiting), sum(overview.handlers, (one) => one.parked)];
  const unlisted = total(overview, "parked") - overview.parked.length;
  const pending = `${number(total(overview, "pending"))} pending${oldest ? `, the oldest for ${duration(oldest)}` : ""}`;
  return [
    overview.shards.some((shard) => shard.leader === null) && warning("Shards without a leader are not counted."),
    overview.handlers.length > 0 &&
      element(
        parked ? "p.warn" : "p.dim",
        `In inboxes: ${number(waiting)} waiting or running, ${number(parked)} parked.`,
      ),
    note(`Between entities: ${pending}; ${plural(total(overview, "tentative"), "open reservation")}.`),
    [...Map.groupBy(overview.parked, (pair) => pair.cause)].map(([cause, pairs]) => [
      element("h3.warn", `${plural(pairs.length, "pair")} parked: ${cause}`),
      pairs
        .slice(0, PAIRS_PER_CAUSE)
        .map((pair) =>
          element(
            "p",
            link(pair.from),
            " to ",
            link(pair.to),
            `, for ${age(pair.since)} · `,
            listLink(pair.from.split("/")[0], "refused", "list"),
          ),
        ),
    ]),
    unlisted > 0 && note(`${plural(unlisted, "more parked pair")}: isxctl activity list`),
  ];
}

/** @returns {View} */
export function overviewView() {
  const [source, figures, coverage] = [element("span.dim"), element("div#figures.tiles"), note()];
  const [found, handlers, nodes, ops, pending] = ["findings", "handlers", "nodes", "ops", "messages"].map((id) =>
    element(`div#${id}`),
  );
  const rates = chart(
    "Requests per second",
    [
      ["reads", "Reads", "read"],
      ["writes", "Writes", "write"],
      ["errors", "Failed or retried", "bad"],
    ],
    rounded,
  );
  const latencies = chart(
    "Latency at the slowest node",
    [
      ["readP50", "Read p50", "read"],
      ["readP99", "p99", "read.tail"],
      ["writeP50", "Write p50", "write"],
      ["writeP99", "p99", "write.tail"],
    ],
    latency,
  );
  const shards = shardCard();
  return {
    content: [
      element("div.title", element("h1", "Overview"), source),
      found,
      figures,
      handlers,
      element("div#charts.columns", rates.content, latencies.content),
      coverage,
      card("Nodes", nodes),
      shards.content,
      element("div.columns", card("Operations", ops), card("Messages", pending)),
    ],
    update(overview) {
      const [up, all] = [overview.nodes.filter((node) => node.answers).length, overview.nodes.length];
      show(source, `Seen from ${location.host}, ${age(overview.at)} ago`);
      show(found, overview.health.findings.map(banner));
      show(handlers, handlersCard(overview));
      show(figures, tiles({ "Nodes up": `${up} of ${all}`, ...totals(overview) }));
      show(
        coverage,
        overview.timelineNodes < all && `The newest points include only ${overview.timelineNodes} of ${all} nodes.`,
      );
      show(nodes, table(NODE_COLUMNS, overview.nodes.map(nodeRow)));
      show(ops, operations(overview));
      show(pending, messages(overview));
      for (const part of [rates, latencies, shards]) part.update(overview);
    },
  };
}
