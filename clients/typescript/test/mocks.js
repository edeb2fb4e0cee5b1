// Scripted nodes. A reply is the text to send and what happens next: close, reset, hang or trickle.
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createServer } from "node:http";
import { text } from "node:stream/consumers";

import { Client, stringify } from "isx-client";

export const FAULTS = JSON.parse(readFileSync(new URL("../../faults.json", import.meta.url), "utf8"));
export const WRITTEN = { status: 200, key: "k", version: 1, repeated: false };

export function reply(body, status = 200) {
  return [`HTTP/1.1 ${status} X\r\nisx-request-id: r-1\r\nisx-version: 1\r\n\r\n${stringify(body)}`, "close"];
}

export function problem(status, code, outcome = "not-applied") {
  return { status, code: `ISX-${code}`, detail: "no", outcome, requestId: "r-1" };
}

export const refusal = (status, ...rest) => reply(problem(status, ...rest), status);
export const connect = (nodes, options) => new Client({ addresses: nodes.map(({ url }) => url), ...options });

/** Gives its replies in turn, and then repeats the last. Without replies it refuses connections. */
export async function node(...replies) {
  const requests = [];
  const server = createServer(async (request) => {
    const { socket, url, headers } = request;
    requests.push({ url, headers, body: await text(request) });
    const step = replies.length > 1 ? replies.shift() : replies[0];
    const [bytes, then] = typeof step === "function" ? await step(requests.at(-1)) : step;
    if (then === "reset") return socket.resetAndDestroy();
    socket.unref().write(bytes);
    if (then === "close") socket.end();
    if (then === "trickle") setInterval(() => socket.writable && socket.write(" "), 20).unref();
  });
  // A closed port has an address of its own, so that no other mock can take it.
  await once(server.listen(0, replies.length > 0 ? "127.0.0.1" : "127.0.0.2"), "listening");
  const { address, port } = server.unref().address();
  if (replies.length === 0) server.close();
  return { url: `http://${address}:${port}`, requests };
}
