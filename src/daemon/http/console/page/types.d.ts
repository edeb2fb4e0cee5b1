// What the node sends. Instants are milliseconds since 1970, unless they are strings.

interface Overview {
  at: number;
  health: Health;
  services: string[];
  nodes: Member[];
  shardCount: number;
  shards: Shard[];
  opsAt: number | null;
  ops: Operation[];
  parked: { from: string; to: string; cause: string; since: number }[];
  timeline: Point[];
  timelineNodes: number;
  handlers: HandlerStats[];
  handlersComplete: boolean;
}

interface Health {
  verdict: "OK" | "WARN" | "CRITICAL";
  findings: Finding[];
}

interface Finding {
  code: string;
  severity: "NOTE" | "WARN" | "CRITICAL";
  sinceMs: number | null;
  what: string;
  next: string;
}

interface HandlerStats {
  service: string;
  handler: string;
  hasWorker: boolean;
  waiting: number;
  running: number;
  parked: number;
  oldestAt: number | null;
  lastError: { key: string; at: number; text: string } | null;
}

type Gauge =
  | "pending"
  | "oldestMs"
  | "parked"
  | "tentative"
  | "replicas"
  | "leads"
  | "storeBytes"
  | "freeBytes"
  | "syncUs"
  | "uptimeMs";

interface Member {
  id: number;
  name: string;
  zone: string;
  membership: string;
  intent: "stay" | "drain-leaders" | "drain-all";
  answers: boolean;
  status: ({ at: number; version: string; findings: string[] } & Record<Gauge, number>) | null;
}

interface Shard {
  id: string;
  service: string;
  from: string | null;
  voters: number[];
  leader: number | null;
  frozen: boolean;
  reported: boolean;
  estimated: boolean;
  bytes: number;
  entities: number;
  rate: number;
}

interface Operation {
  id: string;
  goal: string;
  state: string;
  by: string;
  done: number;
  total: number;
  limitedBy: string;
  endedAt: number | null;
  result: string;
  blocked: { why: string; next: string }[];
}

type Figure = "reads" | "writes" | "errors" | "readP50" | "readP99" | "writeP50" | "writeP99";
type Point = { at: number } & Record<Figure, number | null>;
type Schema = { version: number; by: string; text: string; relations: string[]; isWorkflow: boolean } | null;

type Verb = "retry" | "skip" | "cancel" | "resend" | "drop" | "resume" | "stop" | "rerun";

/** A run's document. */
interface Run {
  state: string;
  entries: number;
  waiting?: string;
  error?: string;
  cancelling?: boolean;
}

/** The page posts it back unchanged, except for the reason. */
interface Action {
  verb: Verb;
  id?: string | null;
  because?: string;
}

interface MessageRow {
  entity: string;
  partner: string | null;
  timer: string | null;
  state: "parked" | "failing" | "running" | "waiting" | "refused" | "held";
  name: string;
  more: number;
  data: string;
  since: number | null;
  failures: number;
  error: string | null;
  actions: Action[];
  restricted: boolean;
}

interface MessagePage {
  items: MessageRow[];
  continue: string | null;
  user: string;
  role: string;
}

/** An entry of a timeline, without the members that hold users' JSON. */
interface Entry {
  time: string;
  version: number;
  previousVersion: number | null;
  deleted: boolean;
  kind: string;
  action: string;
  outcome: string;
  error: string | null;
  user: string | null;
  from: string | null;
  message: string | null;
  timer: { name: string } | null;
  failures: number;
  lastError: string | null;
  traceId: string | null;
  sent: { to: string; message: string; action: string }[];
  sentTotal: number;
  timers: { name: string; schedule: string | null }[];
  expires: string | null;
}

// The page's own types.

type Content = Node | string | false | null | undefined | Content[];

interface View {
  content: Content;
  /** Called with each new overview. */
  update?: (overview: Overview) => void;
}
