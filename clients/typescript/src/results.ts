// What calls return. Times are RFC 3339 text.
import type { Integer, JsonObject } from "./json.js";

export interface Entity<D = JsonObject> {
  key: string;
  version: number;
  document: D;
  updated: string;
  expires: string | null;
}

export interface Page<D = JsonObject> {
  items: Entity<D>[];
  /** Pass it to the same query for the next page. Only the last page has none; any page may be short. */
  cursor: string | null;
}

export interface Written<D = JsonObject> {
  key: string;
  version: number;
  committed?: string;
  /** An earlier attempt took effect, and this is its answer. */
  repeated: boolean;
  idempotencyKey: string;
  requestId: string;
  messages: number;
  /** Needs `Commit.returning`. */
  document?: D | null;
  /** Needs the option `waitSeconds`. */
  deliveries: Delivery[];
  reservations: Reservation[];
  dryRun?: boolean;
  wouldSend?: { to: string; action: string }[];
}

export interface HandlerMessage<Data = JsonObject> {
  /** The same on every run, so it can be the idempotency key of an outside call. */
  id: string;
  handler: string;
  data: Data;
  attempt: number;
  queuedAt: string;
  /** `SERVICE/KEY`, or null for a call or a timer. */
  from: string | null;
  timer: { name: string; due: string } | null;
  traceparent: string | null;
  /** In a worker, aborted when the call is cancelled, its deadline or timeout passes, or the lease is lost. */
  signal?: AbortSignal;
}

export interface Inbox {
  waiting: number;
  parked: number;
  bytes: number;
  messages: (HandlerMessage & { parked: boolean; error: string | null })[];
}

/** It has one of `afterSeconds`, `at` and `cron`. */
export interface Timer {
  name: string;
  action: string;
  data: JsonObject;
  next: string | null;
  /** The schema has set it. */
  declared: boolean;
  afterSeconds?: number;
  at?: string;
  cron?: string;
  zone?: string;
  missed?: "once" | "all" | "skip";
}

export interface Delivery {
  to: string;
  action: string;
  /** `delivered`: the message arrived, but its outcome is no longer known. */
  state: "applied" | "rejected" | "cancelled" | "pending" | "delivered";
  reason: string | null;
}

export interface Reservation {
  reservation: number;
  holder: string;
  resource: string;
  amount: Integer;
  /** `tentative`: the holder has granted it. `unknown`: it could not be read, and has only its number. */
  state:
    | "asked"
    | "tentative"
    | "declined"
    | "confirming"
    | "confirmed"
    | "cancelling"
    | "cancelled"
    | "expired"
    | "unknown";
  until: string | null;
  reason: string;
  confirmed: Integer;
  refunded: Integer;
}

export interface Reservations {
  items: Reservation[];
  /** The number of finished reservations that are no longer listed. */
  forgotten: number;
}

/** An open reservation, as its holder stores it. */
export interface LedgerItem {
  requester: string;
  reservation: number;
  resource: string;
  amount: Integer;
  since: string;
  until: string;
}

/** `total` and `available` are null while the document lacks the field. */
export interface Pool {
  total: Integer | null;
  reserved: Integer;
  confirmed: Integer;
  available: Integer | null;
  open: number;
}

export interface Details<D = JsonObject> extends Entity<D> {
  aggregates: Record<string, Integer>;
  pools: Record<string, Pool>;
  schemaVersion: number;
  /** The aggregates may be incomplete. */
  rebuilding: boolean;
}

export interface Child {
  service: string;
  key: string;
  attached: boolean;
  /** The list of children may be incomplete. */
  rebuilding: boolean;
}

export interface Change<D = JsonObject> {
  key: string;
  version: number;
  deleted: boolean;
  updated: string;
  /** Earlier changes of this entity may be missing. */
  afterGap: boolean;
  cause: string | null;
  document?: D;
  /** Store it after you have handled this change. A watch that starts there misses no later change. */
  cursor: string | null;
}

/** Every change but a delete has its `document`. */
export interface VersionChange<D = JsonObject> extends Change<D> {
  /** Absent, like `old`, if the replaced version is not retained. */
  previousVersion?: number;
  /** Null if the entity did not exist. */
  old?: D | null;
  user?: string;
}

export interface TimelinePage<D = JsonObject> {
  items: TimelineEntry<D>[];
  /** The entity's current version, or 0. */
  version: number;
  reachesBackTo: string;
  /** Only the last page has none; any page may be empty. */
  cursor: string | null;
}

export interface TimelineEntry<D = JsonObject> {
  id: string;
  time: string;
  kind: "write" | "handler" | "message" | "timer" | "expiry";
  action: string;
  outcome: "applied" | "refused" | "failed" | "parked";
  version: number;
  /** Null if the event made no version. Then `version` is the one that it found. */
  previousVersion: number | null;
  deleted: boolean;
  error: string | null;
  user: string | null;
  request: string | null;
  from: string | null;
  message: string | null;
  timer: { name: string; due: string } | null;
  queuedAt: string | null;
  failures: number;
  lastError: string | null;
  traceId: string | null;
  /** The first 16 of `sentTotal` messages. */
  sent: SentMessage[];
  sentTotal: number;
  /** `schedule` says when the timer fires, such as `after 5m`. It is null if the timer was cancelled. */
  timers: { name: string; schedule: string | null }[];
  expires: string | null;
  data?: unknown;
  dataExcerpt?: Excerpt;
  reply?: unknown;
  replyExcerpt?: Excerpt;
  /** Needs the option `documents`, like `document`. */
  old?: D;
  document?: D;
  /** Needs the option `diff`. */
  changes?: FieldChange[];
}

/** The receiver's timeline has an entry with the same `message`. */
export interface SentMessage {
  to: string;
  message: string;
  action: string;
  data?: unknown;
  dataExcerpt?: Excerpt;
}

/** The start of a JSON text that was too long to retain. `bytes` is its full length. */
export interface Excerpt {
  text: string;
  bytes: number;
}

/** An added field has no `old`, and a removed one has no `new`. */
export interface FieldChange {
  path: string;
  old?: unknown;
  new?: unknown;
}

export interface Messages {
  pending: number;
  partners: { with: string; sent: number; pending: number; parked: number; cause: string | null; received: number }[];
  rejections: { by: string; action: string; code: string; reason: string; updated: string }[];
}

export interface History {
  versions: { version: number; updated: string; how: string; bytes: number; cause: string | null }[];
  messages: {
    sent: boolean;
    with: string;
    action: string | null;
    state: string;
    version: number | null;
    updated: string | null;
  }[];
  more: boolean;
}

export interface Cluster {
  cluster: string;
  node: string;
  nodes: { id: string; name: string; zone: string; url: string | null }[];
  services: Record<string, { order: "ordered" | "hashed"; shards: { from: string; leader: string | null }[] }>;
}

/** A pending run has signals, but has not been started. */
export type RunState = "pending" | "running" | "parked" | "completed" | "failed" | "cancelled";

export interface RunStatus<Result = unknown> {
  key: string;
  state: RunState;
  /** The length of its journal. */
  entries: number;
  /** Its id, which tells it from other runs of the same key. */
  run?: string;
  started?: string;
  ended?: string;
  parent?: string;
  waiting?: string;
  cancelling?: boolean;
  result?: Result;
  error?: string;
  /** How many signals of each name the function has not taken. */
  untaken: Record<string, number>;
  /** What the run has published. */
  fields: JsonObject;
}

/** `docs/build/worker-protocol.md` lists the members of each kind. Times are milliseconds since 1970. */
export interface JournalEntry extends JsonObject {
  kind: string;
  at: number;
  id?: string;
  name?: string;
}

/** A job at one moment. Of the `matched` entities, each was `changed`, `skipped`, or needed no change. */
export interface Job {
  id: string;
  kind: string;
  object: string;
  state: "running" | "paused" | "done" | "failed" | "cancelled";
  by: string;
  started: string;
  ended: string | null;
  rate: number;
  scanned: number;
  matched: number;
  changed: number;
  skipped: number;
  /** Why it has failed, or what it waits for. */
  detail: string;
}

export interface SkippedEntity {
  /** `SERVICE/KEY`. */
  entity: string;
  /** The kind of reason, which `detail` explains. */
  state: string;
  detail: string;
}
