// Finds a key or a key prefix in all services.
import { get, v1 } from "./api.js";
import { card, element, link, note, show, table, warning } from "./dom.js";
import { listEntities } from "./service.js";
import { description, isIndex } from "./shards.js";

const SERVICES_MAX = 50;
const MATCHES_SHOWN = 5;

/** @param {string} service @param {string} prefix */
async function matches(service, prefix) {
  const { rows, next } = await listEntities(service, { prefix, limit: String(MATCHES_SHOWN) });
  if (!next) return rows;
  // The first page of a hashed service may lack the exact key.
  const isKey = await get(v1(service, prefix)).then(Boolean, () => false);
  const exact = isKey && note("Exact match: ", link(`${service}/${prefix}`));
  return [
    exact,
    rows || note("No match on the first page."),
    element("div.pages", link(service, "Browse this prefix", { prefix })),
  ];
}

/** @param {string[]} services @param {string} text */
async function search(services, text) {
  const named = table(
    ["Name"],
    services.filter((name) => name.includes(text)).map((name) => [link(name)]),
  );
  const found = await Promise.all(
    services.slice(0, SERVICES_MAX).map((service) => matches(service, text).catch(warning)),
  );
  return [
    named && card("Services", named),
    found.map((content, index) => content && card(services[index], content)),
    !found.some(Boolean) && note("No key starts with this text."),
    services.length > SERVICES_MAX &&
      warning(`Only the first ${SERVICES_MAX} services were searched. Enter service/key for the others.`),
  ];
}

/** @param {string} text @returns {View} */
export function searchView(text) {
  const [shard, results] = [element("div#found-shard"), element("div#results.stack", note("Searching"))];
  let hasStarted = false;
  return {
    content: [element("h1", `Search for “${text}”`), shard, results],
    async update(overview) {
      const { services, shards } = overview;
      const found = shards.find(({ id }) => id === text);
      show(shard, found && card(`Shard ${text}`, element("p", link(found.service), ", ", description(overview, found))));
      if (hasStarted) return;
      hasStarted = true;
      show(
        results,
        await search(
          services.filter((name) => !isIndex(name)),
          text,
        ),
      );
    },
  };
}
