// Requests to the node that serves this page.
const TIMEOUT_MS = 8000;

/** A proxy may serve the gateway under a prefix. @param {string} path */
export const url = (path) => new URL(`../${path}`, import.meta.url);

/** @param {string[]} segments */
export const v1 = (...segments) => ["v1", ...segments.map(encodeURIComponent)].join("/");

/** @param {unknown} error */
export const messageOf = (error) => (error instanceof Error ? error.message : String(error));

export class NotFound extends Error {}

let clockOffset = 0;

/** The node's time, because the browser's clock may be wrong. */
export const now = () => Date.now() + clockOffset;

/** Returns text, because parsing would round large numbers. @param {string} path */
export async function get(path) {
  const options = { headers: { prefer: "wait=2" }, signal: AbortSignal.timeout(TIMEOUT_MS) };
  const answer = await fetch(url(path), { ...options, cache: "no-store" }).catch(() => null);
  if (!answer) throw new Error("This node does not answer");
  if (answer.status === 401) throw new Error("The login has ended. Get a new link: isxctl console");
  if (!answer.ok) {
    const { detail } = await answer.json().catch(() => ({ detail: `The proxy answered ${answer.status}` }));
    throw answer.status === 404 ? new NotFound(detail) : new Error(detail);
  }
  if (answer.headers.has("isx-now")) clockOffset = Number(answer.headers.get("isx-now")) - Date.now();
  return answer.text();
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
