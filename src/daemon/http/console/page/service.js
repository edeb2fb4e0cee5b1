// A service's page: its entities, live changes, schema and shards.
import { get, repeat, schemaOf, url, v1 } from "./api.js";
import { address, card, element, link, note, show, table, tiles, warning } from "./dom.js";
import { clock, instant } from "./format.js";
import { handlersCard } from "./handlers.js";
import { members } from "./json.js";
import { tabs } from "./messages.js";
import { stateLinks } from "./runs.js";
import { shardCard, totals } from "./shards.js";

const REFRESH_MS = 3000;
const PAGE_SIZE = 15;
const FIELDS_SHOWN = 5;
const CELL_CHARACTERS = 28;
const CHANGES_SHOWN = 10;
// Nobody can read more, and each change costs the node work.
const CHANGES_PER_SECOND_MAX = 200;

/** A JSON value, shortened. @param {string} [json] */
function cell(json) {
  if (json === undefined) return undefined;
  const isString = json.startsWith('"');
  const text = isString ? JSON.parse(json) : json;
  return element(
    isString ? "span" : "code",
    text.length > CELL_CHARACTERS ? `${text.slice(0, CELL_CHARACTERS)}…` : text,
  );
}

/**
 * One page of entities, with a column for each of their most common fields.
 * @param {string} service @param {Record<string, string>} parameters
 */
export async function listEntities(service, parameters) {
  const query = new URLSearchParams(Object.entries(parameters).filter(([, value]) => value));
  const text = await get(`${v1(service)}?${query}`);
  /** @type {{items: {key: string, version: number, updated: string}[], continue: string | null}} */
  const page = JSON.parse(text);
  const documents = [...members(members(text).get("items")).values()].map((item) =>
    members(members(item).get("document")),
  );
  const uses = [
    ...Map.groupBy(
      documents.flatMap((found) => [...found.keys()]),
      String,
    ).values(),
  ];
  const fields = uses
    .sort((one, other) => other.length - one.length)
    .slice(0, FIELDS_SHOWN)
    .map(([name]) => name);
  const rows = page.items.map(({ key, version, updated }, index) => [
    link(`${service}/${key}`, key),
    ...fields.map((field) => cell(documents[index].get(field))),
    element("span.dim", String(version)),
    element("span.dim", instant(updated)),
  ]);
  return { rows: table(["Key", ...fields, "Version", "Updated"], rows), next: page.continue };
}

/** @param {string} service @param {Record<string, string>} parameters @param {AbortSignal} signal */
function entitiesCard(service, { prefix = "", where = "", after = "" }, signal) {
  /** @param {string} id @param {string} label @param {string} value */
  const input = (id, label, value) =>
    Object.assign(element(`input#${id}`), { placeholder: label, ariaLabel: label, value, autocapitalize: "off" });
  const [prefixInput, whereInput] = [
    input("prefix", "Key prefix", prefix),
    input("where", "Indexed field=value", where),
  ];
  const form = element("form", prefixInput, whereInput, element("button", "Filter"));
  form.onsubmit = (event) => {
    event.preventDefault();
    location.hash = address(service, { prefix: prefixInput.value, where: whereInput.value });
  };
  async function load() {
    const { rows, next } = await listEntities(service, { prefix, where, continue: after, limit: String(PAGE_SIZE) });
    const pages = [
      after && link(service, "First page", { prefix, where }),
      next && link(service, "Next page", { prefix, where, after: next }),
    ];
    return [rows || note(next ? "No entities on this page." : "No entities."), element("div.pages", pages)];
  }
  const list = element("div#entities", note("Loading"));
  repeat(REFRESH_MS, signal, async () => show(list, await load().catch(warning)));
  return card("Entities", list, form);
}

/** @param {string} service @param {string} prefix @param {AbortSignal} signal */
function changesCard(service, prefix, signal) {
  const [state, toggle, list] = [element("p#feed.dim"), element("button#toggle"), element("div#changes")];
  /** @type {EventSource | undefined} */
  let stream;
  /** @type {{key: string, version: number, deleted: boolean, updated: string}[]} */
  let changes = [];
  /** @type {number[]} */
  let arrivals = [];

  /** @param {string} why */
  function stop(why) {
    stream?.close();
    stream = undefined;
    show(toggle, "Follow");
    show(state, why);
  }

  /** @param {MessageEvent<string>} event */
  function add({ data, timeStamp }) {
    changes = [JSON.parse(data), ...changes].slice(0, CHANGES_SHOWN);
    const rows = changes.map((one) => [
      link(`${service}/${one.key}`, one.key),
      one.deleted ? "deleted" : String(one.version),
      clock(one.updated),
    ]);
    show(list, table(["Key", "Version", "Time"], rows));
    arrivals = [...arrivals.filter((at) => timeStamp - at < 1000), timeStamp];
    if (arrivals.length > CHANGES_PER_SECOND_MAX)
      stop(`Paused at ${CHANGES_PER_SECOND_MAX} changes per second. Filter by a longer prefix.`);
  }

  function follow() {
    stream?.close();
    stream = new EventSource(url(`${v1(service)}?prefix=${encodeURIComponent(prefix)}`));
    show(toggle, "Pause");
    show(state, "Connecting");
    for (const type of ["open", "resumed"])
      stream.addEventListener(type, () => show(state, `Following ${service}/${prefix}*`));
    stream.addEventListener("stalled", ({ data }) =>
      show(state, element("span.warn", `Stalled: ${JSON.parse(data).detail}`)),
    );
    stream.addEventListener("change", add);
    stream.onerror = (event) => {
      if (event instanceof MessageEvent) stop(JSON.parse(event.data).detail);
      else if (stream?.readyState === EventSource.CLOSED) stop("The changes are not available.");
      else show(state, "Reconnecting");
    };
  }

  // All tabs of a browser share six connections to a node.
  const followIfVisible = () => (document.hidden ? stop("Paused") : follow());
  document.addEventListener("visibilitychange", followIfVisible, { signal });
  signal.addEventListener("abort", () => stream?.close());
  toggle.onclick = () => (stream ? stop("Paused") : follow());
  followIfVisible();
  return card("Live changes", [state, list], toggle);
}

/** @param {Schema} schema */
function schemaText(schema) {
  if (!schema) return note("No schema: the service accepts any JSON object.");
  const styleOf = (/** @type {string} */ line) =>
    line.startsWith("#") ? "span.dim" : line.startsWith("[") ? "b.name" : "span";
  const lines = schema.text.split(/^/m).map((line) => element(styleOf(line), line));
  return [note(`Version ${schema.version}, applied by ${schema.by}`), element("pre", lines)];
}

/** @param {string} service @param {Record<string, string>} parameters @param {AbortSignal} signal @returns {View} */
export function serviceView(service, parameters, signal) {
  const [figures, schema, shards] = [element("div.tiles"), element("div#schema"), shardCard(service)];
  const [handlers, states] = [element("div#handlers"), element("div")];
  /** @param {Schema} found */
  function draw(found) {
    show(states, found?.isWorkflow && stateLinks(service, parameters.where));
    return schemaText(found);
  }
  repeat(5 * REFRESH_MS, signal, async () => show(schema, await schemaOf(service).then(draw, warning)));
  return {
    content: [
      element("h1", service),
      tabs(service),
      figures,
      handlers,
      states,
      entitiesCard(service, parameters, signal),
      element("div.columns.uneven", card("Schema", schema), changesCard(service, parameters.prefix ?? "", signal)),
      shards.content,
    ],
    update(overview) {
      show(figures, tiles(totals(overview, service)));
      show(handlers, handlersCard(overview, service));
      shards.update(overview);
    },
  };
}
