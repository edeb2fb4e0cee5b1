// The HTTP interface of the ad service. It has no authentication, and listens only on loopback.
import { once } from "node:events";
import { createServer, type IncomingMessage } from "node:http";
import type { AddressInfo } from "node:net";

import { IsxError, stringify } from "isx-client";

import { addSamples, click, client, extend, report, reset, show, worker } from "./ads.js";

const ROUTES = new Map([
  ["POST show", show],
  ["POST click", click],
  ["GET report", report],
  ["POST reset", reset],
  ["POST extend", extend],
]);

async function answer({ method, url = "" }: IncomingMessage): Promise<[status: number, body: object]> {
  const [, action, argument] = url.split("/");
  try {
    const body = argument && (await ROUTES.get(`${method} ${action}`)?.(decodeURIComponent(argument)));
    return body ? [200, body] : [404, { error: "not found" }];
  } catch (error) {
    if (error instanceof IsxError) return [error.status ?? 503, { error: error.message }];
    return [error instanceof URIError ? 400 : 500, { error: String(error) }];
  }
}

await addSamples();
const changes = await client.ad.watch({ latest: true });
const server = createServer(async (request, response) => {
  const [status, body] = await answer(request);
  response.writeHead(status, { "content-type": "application/json" }).end(`${stringify(body)}\n`);
});
await once(server.listen(Number(process.env.PORT ?? 8080), "127.0.0.1"), "listening");
// SIGINT and SIGTERM stop the worker, which first commits what it is running.
void worker.run().then(() => process.exit());

const base = `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
console.log(`Listening on ${base}
  curl -X POST ${base}/show/hiking
  curl -X POST ${base}/click/ID
  curl ${base}/report/boots
  curl -X POST ${base}/reset/boots
  curl -X POST ${base}/extend/boots`);

for await (const { key, document } of changes) {
  if (document) console.log(`${key}: ${document.status}, clicks ${document.clicks}`);
}
