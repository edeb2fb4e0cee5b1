// Retries and discards messages. A login only reads, so this needs a client certificate or a token.
import { hasToken, messageOf, post, useToken } from "./api.js";
import { element, note } from "./dom.js";

/** A verb with a `warning` asks first. @type {Record<Verb, Wording>} */
const VERBS = {
  retry: { label: "Retry", done: "queued for a new attempt" },
  resend: { label: "Retry", done: "sent again; its receiver may refuse it again" },
  rerun: { label: "Retry run", done: "continues from its failed step" },
  stop: {
    label: "Cancel run",
    done: "asked to stop",
    warning: "The run's function gets a cancellation, and its compensations run.",
  },
  resume: { label: "Resume", done: "sending has resumed" },
  cancel: {
    label: "Cancel",
    done: "cancelled",
    warning: "The caller gets a refusal. A handler that is running is not stopped, but its result is discarded.",
  },
  skip: {
    label: "Skip",
    done: "skipped",
    warning: "The sender gets a refusal. A handler that is running is not stopped, but its result is discarded.",
  },
  drop: { label: "Drop", done: "dropped", warning: "The message is deleted, and never reaches its receiver." },
};

/** @typedef {{label: string, done: string, warning?: string}} Wording */

/** @param {Action} action @returns {Wording} */
const wording = ({ verb, id }) =>
  verb === "retry" && !id
    ? { ...VERBS.retry, label: "Retry all", warning: "Every parked message of this entity gets new attempts." }
    : VERBS[verb];

/** Why a call was not cancelled. @type {Record<string, string>} */
const OUTCOMES = {
  replied: "not cancelled, because its handler has already replied",
  refused: "not cancelled, because it was already refused",
  queued: "not cancelled; it is still queued",
  unknown: "not cancelled, because the entity no longer has this call",
};

/**
 * The action is an attribute, because a refresh reuses equal elements.
 * @param {Action} action @param {string} subject @param {string} data
 */
export function actionButton(action, subject, data) {
  const { label, warning } = wording(action);
  const button = element(warning ? "button.bad" : "button", label);
  Object.assign(button.dataset, { action: JSON.stringify(action), subject, data });
  return button;
}

/** Returns whether the user has agreed. @param {string} title @param {Content} content @param {Content} agree */
function ask(title, content, agree) {
  const back = Object.assign(element("button", "Back"), { type: "button", onclick: () => dialog.close() });
  const form = element("form.stack", element("h2", title), content, element("div.pages", back, agree));
  form.setAttribute("method", "dialog");
  const dialog = /** @type {HTMLDialogElement} */ (element("dialog", form));
  document.body.append(dialog);
  dialog.showModal();
  let hasAgreed = false;
  form.onsubmit = () => (hasAgreed = true);
  return new Promise((resolve) => (dialog.onclose = resolve)).then(() => {
    dialog.remove();
    return hasAgreed;
  });
}

/** @param {string} label @param {string} type */
const field = (label, type) =>
  Object.assign(/** @type {HTMLInputElement} */ (element("input")), {
    type,
    placeholder: label,
    ariaLabel: label,
    required: true,
    autocomplete: "off",
  });

/** Runs the action of a button. Returns its outcome, or null if the user went back. @param {HTMLElement} button */
export async function perform({ dataset: { action: json = "", subject, data } }) {
  /** @type {Action} */
  const action = JSON.parse(json);
  const { label, done, warning } = wording(action);
  if (warning) {
    const agree = label.includes(" ") ? label : `${label} message`;
    const reason = action.verb === "drop" && field("Reason", "text");
    const content = [data && element("pre", data), note(`${warning} This cannot be undone.`), reason];
    if (!(await ask(`${label} ${subject}?`, content, element("button.bad", agree)))) return null;
    if (reason) action.because = reason.value;
  }
  try {
    const { outcome, reason } = await post("console/act", action);
    if (outcome === "done") return element("p.good", `${subject}: ${done}.`);
    return element("p.warn", `${subject}: ${OUTCOMES[outcome]}${reason ? `: ${reason}` : "."}`);
  } catch (error) {
    return element("p.bad", `${subject}: ${messageOf(error)}`);
  }
}

/** Asks for a token, or forgets the present one. */
export async function switchToken() {
  if (hasToken()) return useToken("");
  const token = Object.assign(field("Token", "password"), { pattern: "\\s*[!-~]+\\s*" });
  const content = [
    note("A writer can retry messages and cancel calls. An admin can also skip and drop messages."),
    element("pre", "isxctl token create --http --role writer"),
    token,
    note("The page keeps the token until you reload or close it."),
  ];
  if (await ask("Act with a token", content, element("button", "Use token"))) useToken(token.value.trim());
}
