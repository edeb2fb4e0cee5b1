// An entity's page. It polls, because pools and sums change without a new version, and so without an event.
import { NotFound, get, repeat, schemaOf, url, v1 } from "./api.js";
import { card, element, link, note, show, table, tiles, warning } from "./dom.js";
import { instant, number } from "./format.js";
import { formatted, members } from "./json.js";
import { entityMessages } from "./messages.js";
import { runCard } from "./runs.js";
import { timelineLoader, versionCard } from "./timeline.js";

const REFRESH_MS = 1000;
// History, children and partners are read when the entity changes, and at least this often.
const RELATED_REFRESH_MS = 5000;

/** @typedef {Record<string, string>} Row */

/** @param {string} [json] */
const amount = (json = "null") => (/^-?\d+$/.test(json) ? number(BigInt(json)) : json === "null" ? "–" : json);

/** @param {[string, string]} entry */
function pool([name, json]) {
  const values = members(json);
  const parts = Object.entries({ confirmed: "read", reserved: "write", available: "free" });
  const bars = parts.map(([part, style]) => {
    const bar = element(`div.${style}`);
    bar.style.flexGrow = values.get(part) ?? "0";
    return bar;
  });
  return [
    element("div.title", element("h3", name), element("span.dim", `${amount(values.get("total"))} in total`)),
    element("div.meter", bars),
    element(
      "div.legend",
      parts.map(([part, style]) =>
        element("span", element(`i.${style}`), part, element("b", amount(values.get(part)))),
      ),
    ),
  ];
}

/** @param {Map<string, string>} details */
function computed(details) {
  const pools = [...members(details.get("pools"))].map(pool);
  const sums = tiles(
    Object.fromEntries([...members(details.get("aggregates"))].map(([name, value]) => [name, amount(value)])),
  );
  const rebuilding = details.get("rebuilding") === "true" && element("span.pill.warn", "being rebuilt");
  return [
    pools.length > 0 && card("Pools", element("div#pools", pools)),
    sums.length > 0 && card("Sums over children", element("div#sums.tiles", sums), rebuilding),
  ];
}

/**
 * A card for the first page of a list, unless the list is empty.
 * @param {string} title @param {string} path @param {string} member
 * @param {Record<string, (row: Row, page: Row) => Content>} columns
 */
async function listCard(title, path, member, columns) {
  try {
    const text = await get(path);
    const page = JSON.parse(text);
    const rows = [...members(members(text).get(member)).values()].map((item) => {
      // Numbers and objects stay text, so that numbers stay exact.
      const row = Object.fromEntries(
        [...members(item)].map(([name, json]) => [name, /^[-\d{]/.test(json) ? json : JSON.parse(json)]),
      );
      return Object.values(columns).map((column) => column(row, page));
    });
    const gaps = [
      page.continue && `the first ${rows.length}`,
      page.forgotten && `${page.forgotten} forgotten`,
      page.rebuilding && "being rebuilt",
    ].filter(Boolean);
    return (
      rows.length + gaps.length > 0 &&
      card(title, table(Object.keys(columns), rows, ".wrapped"), element("span.dim", gaps.join(", ")))
    );
  } catch (error) {
    return !(error instanceof NotFound) && card(title, warning(error));
  }
}

/** @param {string} path */
const historyCard = (path) =>
  listCard("History", `${path}/history`, "versions", {
    Version: (row) => row.version,
    Updated: (row) => instant(row.updated),
    How: (row) => row.how,
    Cause: (row) => row.cause && element("code.dim", row.cause),
  });

/** @param {string} service */
const historyHint = (service) =>
  note(
    "For a timeline with changes and messages: ",
    element("code", `isxctl service set ${service} --keep-history 30d`),
  );

/** @param {string} path */
const timersCard = (path) =>
  listCard("Timers", `${path}/timers`, "timers", {
    Name: (row) => row.name,
    Action: (row) => row.action,
    Schedule: (row) => (row.cron ? `${row.cron} (${row.zone})` : "once"),
    Next: (row) => row.next && instant(row.next),
  });

/** @param {string} path @param {Schema} schema */
function relatedCards(path, schema) {
  const children = (schema?.relations ?? []).map((relation) =>
    listCard(`Children: ${relation}`, `${path}/children/${encodeURIComponent(relation)}`, "items", {
      Entity: (row, page) => link(`${page.service}/${row.key}`),
      State: (row) => (row.attached ? "attached" : "not attached"),
    }),
  );
  const reservations = listCard("Reservations", `${path}/reservations`, "items", {
    Holder: (row) => link(row.holder),
    Pool: (row) => row.resource,
    Amount: (row) => amount(row.amount),
    State: (row) => row.state,
  });
  const partners = listCard("Messages", `${path}/messages`, "partners", {
    With: (row) => link(row.with),
    Sent: (row) => row.sent,
    Pending: (row) => row.pending,
    Parked: (row) => row.parked,
    Received: (row) => row.received,
  });
  const work = schema ? [timersCard(path)] : [];
  return Promise.all([...work, ...children, reservations, partners]);
}

/**
 * @param {string} service @param {string} key @param {Record<string, string>} parameters @param {AbortSignal} signal
 * @returns {View}
 */
export function entityView(service, key, parameters, signal) {
  if (key === "." || key === "..") return { content: warning("A browser cannot request this key. Use isxctl.") };
  const path = v1(service, key);
  const [state, problem, body] = [element("span#version.dim"), element("div"), element("div#document")];
  const [figures, history, related] = ["computed", "history", "related"].map((id) => element(`div#${id}.stack`));
  const [shard, run] = [element("span#holder"), runCard(service, key)];
  /** @type {Schema} */
  let schema = null;
  let hasWorker = true;
  const loadTimeline = timelineLoader(service, key, parameters);
  let shown = "";
  let relatedDue = 0;
  let hasScrolled = Boolean(parameters.version);

  /** @param {string} text Empty if the entity does not exist. */
  function draw(text) {
    if (text && text === shown) return;
    if (text !== shown) relatedDue = 0;
    shown = text;
    const details = members(text);
    const json = details.get("document");
    show(
      body,
      json ? formatted(json) : note(link(service, `Browse the keys that start with “${key}”`, { prefix: key })),
    );
    show(figures, computed(details));
  }

  repeat(REFRESH_MS, signal, async () => {
    try {
      draw(await get(`${path}/details`));
      const { version, updated, expires } = JSON.parse(shown);
      const times = `updated ${instant(updated)}${expires ? `, expires ${instant(expires)}` : ""}`;
      show(state, `Version ${version}, ${times} `, element("span.pill.good", "live"));
      show(problem);
    } catch (error) {
      if (error instanceof NotFound) draw("");
      show(state, element("span.pill.warn", error instanceof NotFound ? "not found" : "not up to date"));
      show(problem, warning(error));
      if (!(error instanceof NotFound)) return;
    }
    const isDue = performance.now() >= relatedDue;
    if (isDue) schema = await schemaOf(service).catch(() => schema);
    await run.update(schema?.isWorkflow && shown ? JSON.parse(shown).document : undefined, hasWorker);
    if (!isDue) return;
    relatedDue = performance.now() + RELATED_REFRESH_MS;
    const id = await get(`console/shard/${encodeURIComponent(service)}/${encodeURIComponent(key)}`).then(
      JSON.parse,
      () => null,
    );
    show(shard, id && link("", `Shard ${id}`, { search: id }));
    const timeline = await loadTimeline();
    show(history, timeline ?? [await historyCard(path), historyHint(service)]);
    // The short history leaves space in its column.
    const column = columns[timeline ? 1 : 0];
    if (related.parentNode !== column) column.append(related);
    if (!hasScrolled) history.querySelector(".linked")?.scrollIntoView({ block: "nearest" });
    hasScrolled = true;
    show(related, await relatedCards(path, schema));
  });

  const raw = Object.assign(element("a", "Raw"), { href: url(path) });
  const old = parameters.version && versionCard(service, key, parameters);
  const columns = [
    element("div.stack", history),
    element("div.stack", old, card("Document", [problem, body], raw), figures),
  ];
  return {
    content: [
      element("div.title", element("h1", link(service), element("span.dim", " / "), key), shard, state),
      run.content,
      entityMessages(service, key, signal),
      element("div#entity.columns.uneven", columns),
    ],
    update({ handlers }) {
      hasWorker = handlers.some((stats) => stats.service === service && stats.hasWorker);
    },
  };
}
