import type { Condition } from "./commit.js";
import type { IsxError } from "./errors.js";
import type { JsonObject } from "./json.js";

export interface ClientOptions {
  /** Gateways, such as `https://10.0.0.1:8401`. Default: those of the context. */
  addresses?: readonly string[];
  /** An isxctl context. Without addresses, the default is $ISX_CONTEXT or the current context. */
  context?: string;
  /** The path of a PEM file, like `certificate` and `key`. */
  ca?: string;
  certificate?: string;
  key?: string;
  /** A function is called before each attempt. */
  token?: string | (() => string);
  /** The name in the server's certificate. Default: isx.internal with `ca`, otherwise the address's host. */
  serverName?: string;
  /** The time for all attempts of a call. Default: 10,000. */
  timeoutMs?: number;
  /** False restricts the client to the given addresses. */
  discover?: boolean;
}

export interface ReadOptions {
  /** Return only these top-level fields. */
  fields?: readonly string[];
}

export interface RequestOptions {
  /** For a day, the same write under the same key takes effect once. Default: a random key. */
  idempotencyKey?: string;
  /** Wait up to this long (1 to 60) for the outcome of messages and reservations. */
  waitSeconds?: number;
  dryRun?: boolean;
  /** A W3C trace context. A malformed one is dropped. */
  traceparent?: string | null;
}

export interface CallOptions {
  /** For a day, the same call under the same key is queued once. Default: a random key. */
  idempotencyKey?: string;
  /** Wait up to this long (0 to 50) for the reply. Default: 20. With `invoke` it has no upper limit. */
  waitSeconds?: number;
  /** The cluster refuses the call if it has no outcome after this time. */
  deadlineSeconds?: number;
  /** A W3C trace context. A malformed one is dropped. */
  traceparent?: string | null;
}

export type SubmitOptions = Omit<CallOptions, "waitSeconds">;

export interface WorkerOptions {
  /** The number of entities that are handled at once. Default: 16. */
  concurrency?: number;
  /** The most messages of an entity per write. Default: 32. */
  batch?: number;
  /** False leaves SIGINT and SIGTERM to the application, which calls `stop`. */
  signals?: boolean;
  /** Gets failed attempts and lost connections. Default: `console.error`. */
  onError?: (error: Error) => void;
}

export interface StartOptions {
  /** Also wait up to this long (0 to 50) for the run's end, which saves `result` a request. */
  waitSeconds?: number;
  /** A W3C trace context. A malformed one is dropped. */
  traceparent?: string | null;
}

/** The parts are added up. */
export interface Duration {
  days?: number;
  hours?: number;
  minutes?: number;
  seconds?: number;
}

export interface StepOptions {
  /** Default: the name of the function. */
  name?: string;
  /** By default it never fails: 20 attempts park the run. */
  attempts?: number;
  /** The wait after the first failure. It doubles after each further one. Default: 0.1. */
  backoffSeconds?: number;
  /** Default: 60. */
  maxBackoffSeconds?: number;
  /** An attempt fails after this time, and its result is dropped. Default: 600. */
  timeoutSeconds?: number;
  /** After the last attempt, park the run instead of throwing `StepFailed`. */
  park?: boolean;
}

export interface PostOptions extends RequestOptions {
  ttlSeconds?: number;
}

export interface DeleteOptions extends RequestOptions {
  ifVersion?: number;
}

export interface PatchOptions extends PostOptions, DeleteOptions {}

export interface PutOptions extends PatchOptions {
  ifAbsent?: boolean;
}

export interface Selection {
  /** As in `Query`, but no field needs an index. */
  where?: JsonObject | readonly Condition[];
  prefix?: string;
}

export interface JobOptions extends Selection {
  /** Selects every entity of the service. A job needs this, `where` or `prefix`. */
  all?: boolean;
  /** Entities per second. Default: 10,000. */
  rate?: number;
  /** The same job under the same key starts once. Default: a random key. */
  idempotencyKey?: string;
}

export interface Query extends ReadOptions {
  /** `{ status: "active" }` for equality, or `[["spend", ">=", 5]]`. */
  where?: JsonObject | readonly Condition[];
  /** Field names. A leading `-` sorts in descending order. */
  sort?: string | readonly string[];
  prefix?: string;
  fromKey?: string;
  toKey?: string;
  /** Answer from the fields that an index includes. They may lag, and the documents have no other fields. */
  indexOnly?: boolean;
  limit?: number;
  cursor?: string | null;
}

export interface WatchOptions {
  key?: string;
  prefix?: string;
  begin?: "now" | "start";
  cursor?: string | null;
  /** Skip superseded changes, so that every change but a delete has its document. */
  latest?: boolean;
  /** Called before each reconnection. If it throws, the watch ends. */
  onStall?: (error: IsxError) => void;
  /** The silence after which a node counts as broken. Default: 25,000. */
  idleTimeoutMs?: number;
}

export type VersionWatchOptions = Omit<WatchOptions, "latest">;

export interface TimelineQuery {
  /** Add `old` and `document` to each entry that made a version. */
  documents?: boolean;
  /** Add the `changes` between these documents. */
  diff?: boolean;
  limit?: number;
  /** The cursor of a page, or the id of an entry. Only older entries follow. */
  cursor?: string | null;
}
