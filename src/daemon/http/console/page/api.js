// Requests to the node that serves this page.
const TIMEOUT_MS = 8000;
const UNKNOWN = "The action may or may not have taken effect.";

/** A proxy may serve the gateway under a prefix. @param {string} path */
export const url = (path) => new URL(`../${path}`, import.meta.url);

/** @param {string[]} segments */
export const v1 = (...segments) => ["v1", ...segments.map(encodeURIComponent)].join("/");

/** @param {unknown} error */
export const messageOf = (error) => (error instanceof Error ? error.message : String(error));

/** An error that the node has answered. */
export class Problem extends Error {
  code = "";
}

export class NotFound extends Problem {}

let clockOffset = 0;

/** The node's time, because the browser's clock may be wrong. */
export const now = () => Date.now() + clockOffset;

// Kept only in memory, and sent only for the lists of messages and their actions.
let token = "";

export const hasToken = () => Boolean(token);

/** @param {string} secret Empty to forget it. */
export function useToken(secret) {
  token = secret;
}

/** @returns {Record<string, string>} */
const authorization = () => (token ? { authorization: `Bearer ${token}` } : {});

/** @param {string} path @param {Record<string, string>} headers @param {string} [body] Makes it a POST. */
async function request(path, headers, body) {
  const options = { method: body ? "POST" : "GET", headers, body, signal: AbortSignal.timeout(TIMEOUT_MS) };
  const answer = await fetch(url(path), { ...options, cache: "no-store" }).catch(() => null);
  if (!answer) throw new Error(`This node does not answer${body ? `. ${UNKNOWN}` : ""}`);
  if (answer.status === 401 && !headers.authorization)
    throw new Error("The login has ended. Get a new link: isxctl console");
  if (!answer.ok) {
    const ofProxy = { detail: `The proxy answered ${answer.status}`, outcome: "unknown" };
    const { detail, code, outcome } = await answer.json().catch(() => ofProxy);
    const text = body && outcome === "unknown" ? `${detail}. ${UNKNOWN}` : detail;
    throw Object.assign(answer.status === 404 ? new NotFound(text) : new Problem(text), { code });
  }
  if (answer.headers.has("isx-now")) clockOffset = Number(answer.headers.get("isx-now")) - Date.now();
  return answer.text();
}

/** Returns text, because parsing would round large numbers. @param {string} path */
export const get = (path) => request(path, { prefer: "wait=2" });

/** @param {string} path */
export const getWithToken = (path) => request(path, { prefer: "wait=4", ...authorization() });

/** @param {string} path @param {object} body */
export async function post(path, body) {
  const headers = { "content-type": "application/json", "isx-timeout-ms": "6000", ...authorization() };
  return JSON.parse(await request(path, headers, JSON.stringify(body)));
}

/** @param {string} service @returns {Promise<Schema>} */
export const schemaOf = async (service) => JSON.parse(await get(`console/schema/${encodeURIComponent(service)}`));

/**
 * Repeats a task while the page is visible.
 * @param {number} pauseMs @param {AbortSignal | null} signal @param {() => Promise<unknown>} task
 */
export async function repeat(pauseMs, signal, task) {
  while (!signal?.aborted) {
    if (!document.hidden) await task();
    await new Promise((resolve) => setTimeout(resolve, pauseMs));
  }
}
