// Lists of messages with their actions: a service's page for each state, and the card on an entity's page.
import { actionButton, perform, switchToken } from "./actions.js";
import { getWithToken, hasToken, repeat } from "./api.js";
import { card, element, link, note, show, table, warning } from "./dom.js";
import { age, number, plural } from "./format.js";

const REFRESH_MS = 3000;
// A page can be empty and still continue. This many are read before the user must ask for more.
const EMPTY_PAGES_MAX = 5;
const STYLES = { parked: ".bad", refused: ".bad", held: ".warn", failing: ".warn", running: ".good", waiting: ".dim" };

/** @type {Record<string, {label: string, about: string}>} */
const LISTS = {
  parked: { label: "Parked", about: "Their handlers have failed every attempt." },
  failing: { label: "Failing", about: "An attempt has failed, and another follows automatically." },
  running: { label: "Running", about: "A worker is handling them. The list has the first message of each batch." },
  waiting: { label: "Waiting", about: "The first message of each inbox that no worker holds." },
  refused: {
    label: "Parked at senders",
    about: "A receiver has refused them, or an operator has stopped the sending.",
  },
};

/** @param {string} service @param {string} state @param {Content} [label] */
export const listLink = (service, state, label = LISTS[state].label) => link(service, label, { messages: state });

/** The tabs of a service's pages. @param {string} service @param {string} [current] A state, or none for the entities. */
export function tabs(service, current = "") {
  const all = [["", "Entities"], ...Object.entries(LISTS).map(([state, { label }]) => [state, label])];
  return element(
    "div.tabs",
    all.map(([state, label]) =>
      Object.assign(listLink(service, state, label), { ariaCurrent: state === current ? "page" : null }),
    ),
  );
}

/** @param {MessageRow} row */
function origin({ state, partner, timer, more }) {
  if (partner) return [state === "refused" || state === "held" ? "to " : "from ", link(partner)];
  return timer ? `timer ${timer}` : !more && "from a client";
}

/** @param {MessageRow} row @returns {Content[]} */
function cells(row) {
  const { entity, state, name, more, data, since, failures, error, actions } = row;
  const what = name || (state === "held" ? plural(more, "message") : `${number(more)} more`);
  const subject = `${name || "messages"} at ${entity}${row.partner ? ` (${row.partner})` : ""}`;
  return [
    link(entity),
    [element("b", what), " ", element("span.dim", origin(row)), data !== "{}" && element("code.dim.line", data)],
    element(`span.pill${STYLES[state]}`, state),
    since === null ? null : element("span.whole", age(since)),
    failures ? String(failures) : null,
    error && element("span.warn.lines", error),
    element(
      "div.actions",
      actions.map((action) => actionButton(action, subject, data)),
    ),
  ];
}

/** @param {string} path @param {Record<string, string>} parameters @returns {Promise<MessagePage>} */
async function read(path, parameters) {
  for (let left = EMPTY_PAGES_MAX, after = parameters.continue; ; left--) {
    const query = Object.entries({ ...parameters, continue: after }).filter(([, value]) => value);
    /** @type {MessagePage} */
    const page = JSON.parse(await getWithToken(`console/${path}?${new URLSearchParams(query)}`));
    if (page.items.length || !page.continue || left === 1) return page;
    after = page.continue;
  }
}

/**
 * A card that keeps a list up to date, and runs its actions.
 * @param {string} title @param {AbortSignal} signal @param {() => Promise<MessagePage>} load
 * @param {(page: MessagePage, rows: Content) => Content} frame Returns false to hide the card.
 * @param {number} [firstColumn]
 */
function listCard(title, signal, load, frame, firstColumn = 0) {
  const [list, caller, outcome] = [element("div#list"), element("span#caller.dim"), element("div#outcome")];
  const token = element("button#token", "Use a token");
  outcome.role = "status";
  const made = card(title, [outcome, list], element("div", caller, " ", token));
  made.hidden = true;
  const heads = ["Entity", "Message", "State", "Age", "Failures", "Last error", ""].slice(firstColumn);
  let latest = 0;

  async function refresh() {
    const round = ++latest;
    const page = await load().catch(warning);
    if (round !== latest) return;
    show(token, hasToken() ? "Forget the token" : "Use a token");
    if (page instanceof HTMLElement) {
      made.hidden = token.hidden = false;
      show(caller);
      return show(list, page);
    }
    const rows = page.items.map((row) => cells(row).slice(firstColumn));
    const content = frame(page, table(heads, rows, ".wrapped"));
    const isRestricted = page.items.some((row) => row.restricted);
    made.hidden = !content && !outcome.hasChildNodes();
    token.hidden = !isRestricted && !hasToken();
    show(caller, `Acting as ${page.user} (${page.role})`, isRestricted && ", so some actions are hidden");
    show(list, content);
  }

  token.onclick = () => switchToken().then(refresh);
  list.onclick = async ({ target }) => {
    if (!(target instanceof HTMLButtonElement)) return;
    // A second click must not reach the row that takes this one's place.
    list.inert = true;
    const result = await perform(target);
    if (result) show(outcome, result);
    await refresh();
    list.inert = false;
  };
  repeat(REFRESH_MS, signal, refresh);
  return made;
}

/** The entity's inbox, and the messages that are parked at it as their sender. @param {string} service @param {string} key @param {AbortSignal} signal */
export function entityMessages(service, key, signal) {
  async function load() {
    const lists = ["inboxes", "senders"].map((list) => read(`${list}/${encodeURIComponent(service)}`, { key }));
    const [inbox, sent] = await Promise.all(lists);
    return { ...inbox, items: [...inbox.items, ...sent.items] };
  }
  return listCard("Unfinished messages", signal, load, (_, rows) => rows, 1);
}

/** @param {string} service @param {Record<string, string>} parameters @param {AbortSignal} signal @returns {View} */
export function messagesView(service, { messages, after = "" }, signal) {
  const state = Object.hasOwn(LISTS, messages) ? messages : "parked";
  const [list, filter] = state === "refused" ? ["senders", ""] : ["inboxes", state];
  const load = () => read(`${list}/${encodeURIComponent(service)}`, { state: filter, continue: after });
  /** @param {MessagePage} page @param {Content} rows */
  const frame = ({ continue: next }, rows) => [
    note(LISTS[state].about),
    rows || element("p", next ? "None among the entities searched so far." : after ? "No more." : "None."),
    element(
      "div.pages",
      after && listLink(service, state, "First page"),
      next && link(service, "Next page", { messages: state, after: next }),
    ),
  ];
  return {
    content: [element("h1", service), tabs(service, state), listCard(LISTS[state].label, signal, load, frame)],
  };
}
