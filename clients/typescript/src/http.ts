// One HTTP exchange with one gateway.
import net from "node:net";
import { Readable } from "node:stream";
import tls from "node:tls";

import { Client, type Dispatcher } from "undici";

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
  headers: Partial<Record<string, string>>;
  /** Plain text is in the member `text`. */
  body?: JsonObject;
  /** An event stream in place of the body, which the receiver must destroy. */
  stream?: Readable;
}

/** It carries one request at a time, and reconnects when it is needed again. */
class Connection {
  readonly client: Client;
  readonly prefix: string;
  socket?: net.Socket;
  isBackground = false;

  constructor(address: string, settings: Settings) {
    const url = new URL(address);
    this.prefix = url.pathname.replace(/\/$/, "");
    this.client = new Client(url.origin, {
      connect: (_, done) => this.#connect(url, settings, done),
      // Nodes close a connection after 30 idle seconds.
      keepAliveTimeout: 15_000,
      keepAliveMaxTimeout: 15_000,
      // An attempt has one deadline for all its phases.
      headersTimeout: 0,
      bodyTimeout: 0,
      // The Link header repeats a whole query.
      maxHeaderSize: 128 << 10,
    });
  }

  destroy(): void {
    this.socket?.destroy();
    void this.client.destroy();
  }

  #connect(url: URL, settings: Settings, done: (...result: [null, net.Socket] | [Error, null]) => void): void {
    const [host, isSecure] = [url.hostname.replace(/^\[|]$/g, ""), url.protocol === "https:"];
    const port = Number(url.port) || (isSecure ? 443 : 80);
    const servername = settings.serverName ?? (net.isIP(host) ? undefined : host);
    const socket = isSecure
      ? tls.connect({ host, port, servername, secureContext: settings.tls })
      : net.connect(port, host);
    const fail = (error: Error): void => done(error, null);
    this.socket = socket.setNoDelay().once("error", fail);
    // A TLS alert leaves the socket open, and undici would report its later end instead.
    socket.once("error", (error: Error) => socket.destroy(error));
    socket.once(isSecure ? "secureConnect" : "connect", () => done(null, socket.off("error", fail)));
    if (this.isBackground) socket.unref();
  }
}

export class Connections {
  readonly #idle = new Map<string, Connection[]>();
  readonly #all = new Set<Connection>();

  constructor(readonly settings: Settings) {}

  close(): void {
    for (const connection of this.#all) this.#destroy(connection);
    this.#idle.clear();
  }

  /** `added` has names and values of further headers, in turn. */
  exchange(attempt: Attempt, outgoing: Outgoing, added: string[] = []): Promise<Answer> {
    const { method, path, body, headers: own = {}, isBackground = false } = outgoing;
    const headers = [...added];
    for (const given of [own, attempt.authorization]) for (const name in given) headers.push(name, given[name]!);
    const { url } = attempt.gateway;
    const idle = this.#idle.get(url) ?? [];
    const connection = idle.pop() ?? new Connection(url, this.settings);
    this.#idle.set(url, idle);
    this.#all.add(connection);
    connection.isBackground = isBackground;
    return new Promise((resolve, reject) => {
      const receiver = new Receiver(attempt, connection, own.accept, {
        answered: resolve,
        ended: () => idle.push(connection),
        failed: (cause) => {
          reject(withCertificate(cause, attempt, connection.socket));
          this.#destroy(connection);
        },
      });
      const verb = method as Dispatcher.HttpMethod;
      // Otherwise undici could repeat it unasked.
      const options = { method: verb, path: connection.prefix + path, headers, body, idempotent: false };
      connection.client.dispatch(options, receiver);
    });
  }

  #destroy(connection: Connection): void {
    this.#all.delete(connection);
    connection.destroy();
  }
}

interface Ends {
  answered(answer: Answer): void;
  /** The connection is free again. */
  ended(): void;
  failed(cause: Error): void;
}

/** Takes in one answer. What one of its methods throws comes back to `onError`. */
class Receiver implements Dispatcher.DispatchHandlers {
  readonly #timer: NodeJS.Timeout;
  readonly #chunks: Buffer[] = [];
  #length = 0;
  #answer?: Answer;
  #isText = false;

  constructor(
    readonly attempt: Attempt,
    readonly connection: Connection,
    readonly accepted: string | undefined,
    readonly ends: Ends,
  ) {
    const leftMs = Math.max(0, Math.ceil(attempt.deadline - performance.now()));
    this.#timer = setTimeout(() => ends.failed(new Error("timed out")), leftMs);
    if (connection.isBackground) this.#timer.unref();
  }

  onConnect(): void {
    this.attempt.isSent = true;
    if (this.connection.isBackground) this.connection.socket?.unref();
    else this.connection.socket?.ref();
  }

  onHeaders(status: number, pairs: Buffer[], resume: () => void): boolean {
    const [headers, { gateway }]: [Answer["headers"], Attempt] = [{}, this.attempt];
    for (let at = 0; at < pairs.length; at += 2) {
      headers[pairs[at]!.toString("latin1").toLowerCase()] = pairs[at + 1]!.toString("latin1");
    }
    const kind = headers["content-type"]?.split(";")[0];
    if (!headers["isx-request-id"] && kind !== "application/problem+json") {
      if ([413, 414, 431].includes(status))
        throw new InvalidRequest(`the request is too large for ${gateway.url}`, { status });
      throw new Error(`status ${status}, not from isx`);
    }
    this.#answer = { gateway, status, headers };
    this.#isText = kind === "text/plain" && kind === this.accepted;
    if (status === 200 && kind === EVENT_STREAM && kind === this.accepted) {
      clearTimeout(this.#timer);
      this.#answer.stream = new Readable({ read: resume })
        .on("error", () => undefined)
        .on("close", () => this.ends.failed(new Error("the stream is closed")));
      this.ends.answered(this.#answer);
    }
    return true;
  }

  onData(chunk: Buffer): boolean {
    if (this.#answer?.stream) return this.#answer.stream.push(chunk);
    this.#length += chunk.length;
    if (this.#length > MAX_ANSWER_BYTES) throw new Error("the answer exceeds 64 MiB");
    this.#chunks.push(chunk);
    return true;
  }

  onComplete(): void {
    const answer = this.#answer!;
    if (answer.stream) return void answer.stream.push(null);
    const text = UTF8.decode(this.#chunks.length === 1 ? this.#chunks[0] : Buffer.concat(this.#chunks));
    answer.body = this.#isText ? { text } : shaped(parse(text));
    clearTimeout(this.#timer);
    this.ends.ended();
    this.ends.answered(answer);
  }

  onError(cause: Error): void {
    clearTimeout(this.#timer);
    this.#answer?.stream?.destroy(cause);
    this.ends.failed(cause);
  }
}

function withCertificate(cause: Error, attempt: Attempt, socket?: net.Socket): Error {
  const isUntrusted = socket instanceof tls.TLSSocket && Boolean(socket.authorizationError);
  if (!isUntrusted && !CERTIFICATE_ALERT.test((cause as NodeJS.ErrnoException).code ?? "")) return cause;
  attempt.isSent = false;
  return new CertificateError(`TLS with ${attempt.gateway.url} failed: ${String(cause)}`, {}, cause);
}

export function describe(gateway: Gateway, cause: unknown): IsxError {
  if (cause instanceof IsxError) return cause;
  return new Unavailable(`no usable answer from ${gateway.url}: ${String(cause).slice(0, 300)}`, {}, cause);
}
