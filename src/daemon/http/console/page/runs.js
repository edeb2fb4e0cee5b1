// A workflow's runs: the links to those in each state, and the card with one run's steps.
import { actionButton, perform, switchToken } from "./actions.js";
import { get, hasToken, v1 } from "./api.js";
import { card, element, link, note, show, table, warning } from "./dom.js";
import { instant } from "./format.js";
import { members } from "./json.js";

/** @type {Record<string, string>} */
const STATES = { pending: "dim", running: "good", parked: "bad", completed: "good", failed: "bad", cancelled: "warn" };
const STEPS_SHOWN = 200;
/** The members of an entry that have a column of their own, or that only a replay needs. */
const NO_DETAILS = ["at", "id", "kind", "to", "name", "args", "seen", "run"];

/** @param {string} service @param {string} [where] The list's current condition. */
export const stateLinks = (service, where = "") =>
  element(
    "div#states.tabs",
    ["", ...Object.keys(STATES)].map((state) => {
      const own = state && `state=${state}`;
      return Object.assign(link(service, state || "All runs", { where: own }), {
        ariaCurrent: own === where ? "page" : null,
      });
    }),
  );

/** @param {number} number @param {string} json @returns {Content[]} */
function step(number, json) {
  const { at, id, kind, to, name, error } = JSON.parse(json);
  const details = [...members(json)].filter(
    ([member, value]) => !NO_DETAILS.includes(member) && !["null", "false", "{}"].includes(value),
  );
  return [
    String(number),
    at ? element("span.whole", instant(at)) : null,
    id,
    [element("b", kind), " ", to && [link(to), " "], name],
    element(
      error ? "code.warn.lines" : "code.lines",
      details
        .map(([member, value]) => `${member}: ${member === "until" ? instant(JSON.parse(value)) : value}`)
        .join("\n"),
    ),
  ];
}

/** @param {string} service @param {string} key */
export function runCard(service, key) {
  const [body, outcome, buttons] = [element("div#steps"), element("div#run-outcome"), element("div.actions")];
  const content = card("Run", [outcome, body], buttons);
  content.id = "run";
  content.hidden = true;
  /** @type {Content[][]} */
  let steps = [];
  let cursor = "";

  /** Reads only the new entries. Returns whether the run needs a worker. */
  async function readJournal() {
    for (;;) {
      const text = await get(`${v1(service, key, "run", "journal")}${cursor && `?after=${cursor}`}`);
      const page = JSON.parse(text);
      const entries = [...members(members(text).get("entries")).values()].filter(Boolean);
      const added = entries.map((json, index) => step(page.from + index + 1, json));
      steps = [...(page.from ? steps : []), ...added].slice(-STEPS_SHOWN);
      cursor = page.cursor;
      if (!page.more) return page.awake;
    }
  }

  /** @param {Run} run @param {boolean} hasWorker */
  async function draw({ state, waiting, error, cancelling, entries }, hasWorker) {
    const isAwake = await readJournal();
    const isOpen = ["pending", "running", "parked"].includes(state);
    const forWorker = hasWorker ? "is with a worker" : "waits for a worker, and none is running";
    const detail = error ?? (isOpen && isAwake ? forWorker : waiting && `waits for ${waiting}`);
    const action = { service, key, verb: /** @type {Verb} */ (isOpen ? "stop" : "rerun") };
    show(
      buttons,
      ((isOpen && !cancelling) || state === "failed") && actionButton(action, `${service}/${key}`, ""),
      element("button", hasToken() ? "Forget the token" : "Use a token"),
    );
    // `show` moves the children of what it gets, and the steps are drawn again.
    const rows = table(["Entry", "Time", "Operation", "What", "Detail"], steps, ".wrapped");
    return [
      element("p", element(`span.pill.${STATES[state]}`, state), cancelling && " asked to stop", " ", detail),
      entries > steps.length && note(`The last ${steps.length} entries. isxctl workflow show lists more.`),
      rows && rows.cloneNode(true),
    ];
  }

  buttons.onclick = async ({ target }) => {
    if (!(target instanceof HTMLButtonElement)) return;
    show(outcome, await (target.dataset.action ? perform(target) : switchToken().then(() => null)));
  };
  return {
    content,
    /** @param {Run | undefined} run @param {boolean} hasWorker */
    async update(run, hasWorker) {
      content.hidden = !run;
      if (run) show(body, await draw(run, hasWorker).catch(warning));
    },
  };
}
