// One HTTP exchange with one gateway.
import http from "node:http";
import https from "node:https";
import { TLSSocket } from "node:tls";

import { CertificateError, InvalidRequest, IsxError, Unavailable } from "./errors.js";
import { type JsonObject, parse, shaped } from "./json.js";
import type { Gateway } from "./routing.js";
import type { Settings } from "./settings.js";

export const MAX_ANSWER_BYTES = 64 << 20;
export const EVENT_STREAM = "text/event-stream";

const CERTIFICATE_ALERT = /ALERT_.*(CERTIFICATE|UNKNOWN_CA|DECRYPT_ERROR|ACCESS_DENIED)/;
const UTF8 = new TextDecoder("utf-8", { fatal: true });

export interface Outgoing {
  method: string;
  path: string;
  headers?: Record<string, string>;
  body?: string;
  /** It does not keep the process alive. */
  isBackground?: boolean;
}

export interface Attempt {
  gateway: Gateway;
  authorization: Record<string, string>;
  deadline: number;
  isSent?: boolean;
  retryAfterMs?: number;
}

export interface Answer {
  gateway: Gateway;
  status: number;
  response: http.IncomingMessage;
  /** Absent for an event stream, which the receiver must destroy. Plain text is in the member `text`. */
  body?: JsonObject;
}

export class Connections {
  readonly #plain: http.Agent;
  readonly #secure: https.Agent;

  constructor({ tls, serverName }: Settings) {
    // Nodes close a connection after 30 idle seconds.
    const pooling = { keepAlive: true, timeout: 15_000 };
    this.#plain = new http.Agent(pooling);
    this.#secure = new https.Agent({ ...pooling, secureContext: tls, ...(serverName && { servername: serverName }) });
  }

  close(): void {
    this.#plain.destroy();
    this.#secure.destroy();
  }

  async exchange(attempt: Attempt, { method, path, headers, body, isBackground }: Outgoing): Promise<Answer> {
    const url = new URL(attempt.gateway.url);
    const isSecure = url.protocol === "https:";
    const request = (isSecure ? https : http).request(url, {
      method,
      path: url.pathname.replace(/\/$/, "") + path,
      headers: { ...headers, ...attempt.authorization },
      agent: isSecure ? this.#secure : this.#plain,
      // The Link header repeats a whole query.
      maxHeaderSize: 128 << 10,
    });
    request.on("socket", (socket) => {
      if (isBackground) socket.unref();
      if (socket.connecting) socket.once(isSecure ? "secureConnect" : "connect", () => (attempt.isSent = true));
      else attempt.isSent = true;
    });
    let timer: NodeJS.Timeout | undefined;
    try {
      return await new Promise<Answer>((resolve, reject) => {
        timer = setTimeout(() => reject(new Error("timed out")), Math.max(0, attempt.deadline - performance.now()));
        if (isBackground) timer.unref();
        request.on("response", (response) => read(attempt.gateway, response, headers?.accept).then(resolve, reject));
        request.on("error", reject).end(body);
      });
    } catch (cause) {
      const isUntrusted = request.socket instanceof TLSSocket && Boolean(request.socket.authorizationError);
      request.destroy();
      if (!isUntrusted && !CERTIFICATE_ALERT.test((cause as NodeJS.ErrnoException).code ?? "")) throw cause;
      attempt.isSent = false;
      throw new CertificateError(`TLS with ${attempt.gateway.url} failed: ${String(cause)}`, {}, cause);
    } finally {
      clearTimeout(timer);
    }
  }
}

async function read(gateway: Gateway, response: http.IncomingMessage, accept?: string): Promise<Answer> {
  const status = response.statusCode ?? 0;
  const kind = response.headers["content-type"]?.split(";")[0];
  if (!response.headers["isx-request-id"] && kind !== "application/problem+json") {
    if ([413, 414, 431].includes(status))
      throw new InvalidRequest(`the request is too large for ${gateway.url}`, { status });
    throw new Error(`status ${status}, not from isx`);
  }
  if (status === 200 && kind === EVENT_STREAM && kind === accept) return { gateway, status, response };
  const chunks: Buffer[] = [];
  let length = 0;
  for await (const chunk of response as AsyncIterable<Buffer>) {
    chunks.push(chunk);
    length += chunk.length;
    if (length > MAX_ANSWER_BYTES) throw new Error("the answer exceeds 64 MiB");
  }
  const text = UTF8.decode(Buffer.concat(chunks));
  return { gateway, status, response, body: kind === "text/plain" && kind === accept ? { text } : shaped(parse(text)) };
}

export function describe(gateway: Gateway, cause: unknown): IsxError {
  if (cause instanceof IsxError) return cause;
  return new Unavailable(`no usable answer from ${gateway.url}: ${String(cause).slice(0, 300)}`, {}, cause);
}
