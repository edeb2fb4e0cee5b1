// Addresses and credentials, from options or an isxctl context.
import { X509Certificate } from "node:crypto";
import { existsSync, readFileSync } from "node:fs";
import { homedir } from "node:os";
import path from "node:path";
import { createSecureContext, type SecureContext } from "node:tls";

import { parse as parseToml } from "smol-toml";

import { ConfigurationError } from "./errors.js";
import type { ClientOptions } from "./options.js";
import { checkNames } from "./requests.js";

const NODE_NAME = "isx.internal";

interface Contexts {
  current?: string;
  contexts?: Record<string, { ca: string; certificate: string; key: string }>;
}

export class Settings {
  readonly addresses: string[];
  readonly timeoutMs: number;
  readonly serverName?: string;
  readonly discover: boolean;
  readonly tls: SecureContext;
  readonly #token: ClientOptions["token"];

  constructor(given: ClientOptions) {
    checkNames(given, [
      "addresses",
      "context",
      "ca",
      "certificate",
      "key",
      "token",
      "serverName",
      "timeoutMs",
      "discover",
    ]);
    const options = given.addresses && !given.context ? given : withContext(given);
    this.addresses = [options.addresses ?? []].flat().map(checkAddress);
    if (this.addresses.length === 0) throw new ConfigurationError("the list of addresses is empty");
    this.timeoutMs = options.timeoutMs ?? 10_000;
    if (!(Number.isFinite(this.timeoutMs) && this.timeoutMs > 0 && this.timeoutMs <= 1e9)) {
      throw new ConfigurationError(`timeoutMs must be a positive number up to 1e9, not ${this.timeoutMs}`);
    }
    this.serverName = options.serverName ?? (options.ca ? NODE_NAME : undefined);
    this.discover = options.discover ?? this.serverName === NODE_NAME;
    this.tls = loadTls(options);
    this.#token = options.token;
  }

  authorization(): Record<string, string> {
    if (this.#token === undefined) return {};
    const token = (typeof this.#token === "function" ? this.#token() : this.#token).trim();
    if (!/^[!-~]+$/.test(token)) throw new ConfigurationError("the token must be one word of printable ASCII");
    return { authorization: `Bearer ${token}` };
  }
}

function checkAddress(address: string): string {
  if (URL.canParse(address) && !/[?#@\s]/.test(address)) {
    const { protocol, hostname } = new URL(address);
    const isLocal = protocol === "http:" && /^(localhost|127\.[\d.]+|\[::1\])$/.test(hostname);
    if (protocol === "https:" || isLocal) return address.replace(/\/+$/, "");
  }
  throw new ConfigurationError(
    `"${address}" is not an address such as https://10.0.0.1:8401; http:// is only for loopback`,
  );
}

export function withContext(options: ClientOptions, environment = process.env): ClientOptions {
  const { ISX_CONFIG, ISX_CONTEXT, XDG_CONFIG_HOME: folder = "" } = environment;
  const file = ISX_CONFIG || path.join(path.isAbsolute(folder) ? folder : `${homedir()}/.config`, "isx/contexts.toml");
  if (!existsSync(file))
    throw new ConfigurationError(`${file} does not exist; run \`isxctl dev up\`, or pass addresses`);
  const { current, contexts } = load(file, () => parseToml(readFileSync(file, "utf8")) as Contexts);
  const name = options.context || ISX_CONTEXT || current;
  const context = name && contexts?.[name];
  if (!context) {
    const missing = name ? `context "${name}"` : "current context";
    throw new ConfigurationError(`${file} has no ${missing}; see \`isxctl context list\``);
  }
  const find = (part: keyof typeof context): string =>
    options[part] ?? load(`${part} in ${file}`, () => path.resolve(path.dirname(file), context[part]));
  const identity = options.token === undefined ? { certificate: find("certificate"), key: find("key") } : {};
  return { ...options, ...identity, ca: find("ca"), addresses: options.addresses ?? readGateways(file, name) };
}

function readGateways(contexts: string, name: string): string[] {
  const file = path.format({ ...path.parse(contexts), base: "", ext: ".gateways.json" });
  const gateways: unknown = existsSync(file) && load(file, () => JSON.parse(readFileSync(file, "utf8"))[name]);
  if (Array.isArray(gateways) && gateways.length > 0) return gateways.map(String);
  throw new ConfigurationError(`${file} lists no HTTP gateway for "${name}"; run \`isxctl context refresh\``);
}

function loadTls(options: ClientOptions): SecureContext {
  if (!options.certificate !== !options.key) throw new ConfigurationError("pass both certificate and key, or neither");
  const [ca, cert, key] = [options.ca, options.certificate, options.key].map((file) =>
    file ? load(file, () => readFileSync(file)) : undefined,
  );
  // Node.js would silently ignore a CA file without a certificate.
  if (ca) load(`${options.ca}`, () => new X509Certificate(ca));
  return load(`${options.certificate} and ${options.key}`, () => createSecureContext({ ca, cert, key }));
}

function load<T>(what: string, read: () => T): T {
  try {
    return read();
  } catch (cause) {
    throw new ConfigurationError(`cannot load ${what}: ${String(cause)}`, {}, cause);
  }
}
