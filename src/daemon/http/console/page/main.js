// Chooses the view from the address, and keeps the header and the list of services up to date.
import { get, messageOf, repeat } from "./api.js";
import { address, element, link, show } from "./dom.js";
import { entityView } from "./entity.js";
import { STYLES } from "./findings.js";
import { messagesView } from "./messages.js";
import { overviewView } from "./overview.js";
import { searchView } from "./search.js";
import { serviceView } from "./service.js";
import { isIndex, totals } from "./shards.js";

const POLL_MS = 2000;

/** @param {string} id */
const byId = (id) => /** @type {HTMLElement} */ (document.getElementById(id));
const query = /** @type {HTMLInputElement} */ (byId("query"));

/** @type {Overview | undefined} */
let overview;
/** @type {View} */
let view;
let viewLifetime = new AbortController();
let problem = "";

/** Reads `#SERVICE/KEY?PARAMETERS`, in which every part is optional. */
function route() {
  const [encoded, search] = location.hash.slice(1).split("?");
  // Unlike decodeURIComponent, this accepts a stray percent sign.
  const name = new URLSearchParams(`name=${encoded.replace(/[+&]/g, encodeURIComponent)}`).get("name") ?? "";
  const [service, ...key] = name.split("/");
  return { service, key: key.join("/"), parameters: Object.fromEntries(new URLSearchParams(search)) };
}

/** @param {Overview} cluster */
function navigation(cluster) {
  const { service, parameters } = route();
  /** @param {string} name @param {Content} label */
  const item = (name, label) =>
    Object.assign(link(name, label), { ariaCurrent: name === service && !parameters.search ? "page" : null });
  const services = cluster.services.filter((name) => !isIndex(name));
  const items = services.map((name) =>
    item(name, [element("span", name), element("small", totals(cluster, name).Entities)]),
  );
  return [item("", "Overview"), element("h2", "Services"), items];
}

function draw() {
  byId("view").classList.toggle("stale", Boolean(problem && overview));
  if (problem) show(byId("verdict"), element("span.pill.bad", problem));
  if (!overview) return;
  const { verdict } = overview.health;
  if (!problem) show(byId("verdict"), element(`span.pill.${STYLES[verdict]}`, `Health: ${verdict}`));
  show(byId("services"), navigation(overview));
  view.update?.(overview);
}

function navigate() {
  viewLifetime.abort();
  document.querySelector("dialog")?.close();
  viewLifetime = new AbortController();
  const { service, key, parameters } = route();
  if (key) view = entityView(service, key, parameters, viewLifetime.signal);
  else if (service && parameters.messages) view = messagesView(service, parameters, viewLifetime.signal);
  else if (service) view = serviceView(service, parameters, viewLifetime.signal);
  else view = parameters.search ? searchView(parameters.search) : overviewView();
  document.title = [key, service, "isx console"].filter(Boolean).join(" · ");
  query.value = parameters.search ?? "";
  byId("view").replaceChildren(element("div.stack", view.content));
  scrollTo(0, 0);
  draw();
}

byId("search").onsubmit = (event) => {
  event.preventDefault();
  query.value = query.value.trim();
  const isName = overview?.services.includes(query.value.split("/")[0]) ?? query.value.includes("/");
  history.pushState(null, "", isName ? address(query.value) : address("", { search: query.value }));
  navigate();
};
addEventListener("keydown", (event) => {
  if (event.key !== "/" || event.target instanceof HTMLInputElement) return;
  event.preventDefault();
  query.focus();
});
addEventListener("hashchange", navigate);
addEventListener("resize", draw);
navigate();
repeat(POLL_MS, null, async () => {
  try {
    overview = JSON.parse(await get("console/overview"));
    problem = "";
  } catch (error) {
    problem = messageOf(error);
  }
  draw();
});
