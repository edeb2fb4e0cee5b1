// Shards as bars in key order, and their totals.
import { card, element, note, show } from "./dom.js";
import { number, size, sum } from "./format.js";

// A cluster that is nearly idle has no hot shard.
const HOT_RATE_MIN = 100;

/** @param {Overview} overview @param {number[]} ids */
const names = ({ nodes }, ids) => ids.map((id) => nodes.find((node) => node.id === id)?.name ?? `n${id}`).join(", ");

/** Marks a shard's bar. The verdict comes from the node. @param {Overview} overview @param {Shard} shard */
function troubleOf({ nodes }, shard) {
  const silent = shard.voters.filter((id) => !nodes.some((node) => node.id === id && node.answers));
  if (2 * silent.length >= shard.voters.length) return { level: "bad", what: "without a majority" };
  if (shard.leader === null) return { level: "bad", what: "without a leader" };
  if (shard.frozen) return { level: "warn", what: "frozen" };
  return silent.length ? { level: "warn", what: "with a silent replica" } : null;
}

/** @param {string} service */
export const isIndex = (service) => service.includes(".");

/**
 * The totals of a service or of the cluster. "~" marks an estimate, and "≥" a sum over only some shards.
 * @param {Overview} overview @param {string} [service]
 */
export function totals(overview, service) {
  const shards = overview.shards.filter((shard) => !service || shard.service === service);
  const isCut = overview.shards.length < overview.shardCount;
  const bound = isCut || shards.some((shard) => !shard.reported) ? "≥ " : "";
  const mark = bound + (shards.some((shard) => shard.estimated) ? "~" : "");
  return {
    Entities: mark + number(sum(shards, (shard) => (!service && isIndex(shard.service) ? 0 : shard.entities))),
    Data: mark + size(sum(shards, (shard) => shard.bytes)),
    Shards: service ? (isCut ? "≥ " : "") + number(shards.length) : number(overview.shardCount),
    "Requests/s": bound + number(sum(shards, (shard) => shard.rate)),
  };
}

/** @param {Overview} overview @param {Shard} shard */
export const description = (overview, shard) =>
  [
    `from ${shard.from ? JSON.stringify(shard.from) : "the start"}`,
    `on ${names(overview, shard.voters)}`,
    shard.leader !== null && `led by ${names(overview, [shard.leader])}`,
    troubleOf(overview, shard)?.what,
  ]
    .filter(Boolean)
    .join(", ");

/** @param {Overview} overview @param {Shard} shard @param {number} width @param {number} heat From 0 to 1. */
function bar(overview, shard, width, heat) {
  const trouble = troubleOf(overview, shard);
  const bytes = shard.reported ? (shard.estimated ? "~" : "") + size(shard.bytes) : "size unknown";
  const label = `${shard.id} · ${bytes} · ${shard.leader === null ? "?" : number(shard.rate)}/s`;
  
  const made = element(trouble ? `div.${trouble.level}` : "div", element("span", label));
  made.title = `${label}, ${description(overview, shard)}`;
  Object.assign(made, { tabIndex: 0, role: "button" });
  made.dataset.shard = shard.id;
  made.style.flexGrow = String(100 * width);
  made.style.minWidth = `${shard.id.length + 2}ch`;
  made.style.setProperty("--heat", `${100 * heat}%`);
  return made;
}

/** @param {Overview} overview @param {Shard[]} shards */
function strips(overview, shards) {
  const hottest = Math.max(HOT_RATE_MIN, ...overview.shards.map((shard) => shard.rate));
  return [...Map.groupBy(shards, (shard) => shard.service)].map(([service, group]) => {
    const bytes = sum(group, (shard) => shard.bytes + 1);
    // A third of the width is shared evenly, so that empty shards are visible.
    const bars = group.map((shard) =>
      bar(overview, shard, 1 / group.length + (2 * (shard.bytes + 1)) / bytes, shard.rate / hottest),
    );
    return element("div.strip", element("span", service), element("div.bars", bars));
  });
}

/** @param {string} [service] The default is all services. */
export function shardCard(service) {
  const [own, indexes, summary, caption] = ["div", "div", "summary", "p#shard.dim"].map((selector) =>
    element(selector),
  );
  const folded = element("details#indexes", summary, indexes);
  const content = card("Shards", element("div#shards", own, folded, caption));
  let selected = "";

  function describe() {
    const title = content.querySelector(`[data-shard="${selected}"]`)?.getAttribute("title");
    show(caption, title ?? "Wider is larger, orange is busier, an outline is a finding. Select a shard for details.");
  }

  content.addEventListener("focusin", ({ target }) => {
    if (target instanceof HTMLElement) selected = target.dataset.shard ?? selected;
    describe();
  });
  return {
    content,
    /** @param {Overview} overview */
    update(overview) {
      const { shards, shardCount } = overview;
      const shown = shards.filter((shard) => !service || shard.service.split(".")[0] === service);
      const { plain = [], indexed = [] } = Object.groupBy(shown, (shard) =>
        isIndex(shard.service) ? "indexed" : "plain",
      );
      const limit = `The page has ${number(shards.length)} of ${number(shardCount)} shards: those without a leader, and the busiest.`;
      show(own, strips(overview, plain), shards.length < shardCount && note(limit));
      show(indexes, strips(overview, indexed));
      const hasTrouble = indexed.some((shard) => troubleOf(overview, shard));
      show(summary, `Indexes (${indexes.childElementCount})`, hasTrouble && element("span.warn", " with findings"));
      folded.hidden = indexed.length === 0;
      describe();
    },
  };
}
