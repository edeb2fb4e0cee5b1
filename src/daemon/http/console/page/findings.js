// What is wrong with the cluster, as far as an overview shows it.
import { plural, sum } from "./format.js";

/** @param {Overview} overview @param {number[]} ids */
export const names = ({ nodes }, ids) =>
  ids.map((id) => nodes.find((node) => node.id === id)?.name ?? `n${id}`).join(", ");

/** The values of the nodes that answer. @param {Overview} overview @param {Gauge} gauge */
export const gauges = ({ nodes }, gauge) =>
  nodes.flatMap(({ answers, status }) => (answers && status ? [status[gauge]] : []));

/** @param {Overview} overview @param {Gauge} gauge */
export const total = (overview, gauge) => sum(gauges(overview, gauge), Number);

/** @param {Finding["level"]} level @param {string} what @param {string} why @param {string} command @returns {Finding} */
const finding = (level, what, why, command) => ({ level, what, why, command });

/** @param {Overview} overview @param {Shard} shard */
export function troubleOf(overview, shard) {
  const silent = shard.voters.filter((id) => !overview.nodes.some((node) => node.id === id && node.answers));
  const why = `No answer from the voters on ${names(overview, silent)}.`;
  const command = `isxctl why ${shard.id}`;
  if (2 * silent.length >= shard.voters.length) return finding("bad", "without a majority", why, command);
  if (shard.leader === null)
    return finding("bad", "without a leader", silent.length ? why : "An election has not ended yet.", command);
  if (shard.frozen) return finding("warn", "frozen", "An operator or a merge has stopped writes.", command);
  return silent.length ? finding("warn", "with a silent replica", why, command) : null;
}

/** @param {Member} node */
function ofNode({ name, membership, answers, status }) {
  const command = `isxctl why ${name}`;
  if (membership === "pending")
    return finding("warn", `${name} waits to join`, "It needs an approval.", `isxctl node approve ${name}`);
  if (answers && status)
    return status.findings.map((text) => finding("warn", `${name} reports a problem`, text, command));
  return finding(
    "warn",
    `${name} is silent`,
    "It is down, too busy, or cut off from the node that serves this page.",
    command,
  );
}

/** The most serious first. @param {Overview} overview */
export function findings(overview) {
  const troubles = overview.shards.flatMap((shard) => troubleOf(overview, shard) ?? []);
  const groups = [...Map.groupBy(troubles, ({ what, why }) => what + why).values()];
  const found = [
    ...groups.map((group) => ({ ...group[0], what: `${plural(group.length, "shard")} ${group[0].what}` })),
    ...overview.nodes.flatMap(ofNode),
    ...overview.ops.flatMap(({ id, blocked }) =>
      blocked.map(({ why, next }) => finding("warn", `${id} is blocked`, why, next)),
    ),
  ];
  const parked = total(overview, "parked");
  if (parked)
    found.push(
      finding(
        "warn",
        `${plural(parked, "pair")} with parked messages`,
        "See the causes below.",
        "isxctl activity list",
      ),
    );
  return found.sort((one, other) => one.level.localeCompare(other.level));
}
