// What the node sends. Instants are milliseconds since 1970, unless they are strings.

interface Overview {
  at: number;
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
  blocked: { why: string; next: string }[];
}

type Figure = "reads" | "writes" | "errors" | "readP50" | "readP99" | "writeP50" | "writeP99";
type Point = { at: number } & Record<Figure, number | null>;
type Schema = { version: number; by: string; text: string; relations: string[]; inboxes: boolean } | null;

// The page's own types.

type Content = Node | string | false | null | undefined | Content[];

interface Finding {
  level: "warn" | "bad";
  what: string;
  why: string;
  command: string;
}

interface View {
  content: Content;
  /** Called with each new overview. */
  update?: (overview: Overview) => void;
}
