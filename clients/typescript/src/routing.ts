// Chooses a gateway. Any node answers for any key, so a stale map costs only a hop.
import type { Cluster } from "./results.js";

const PROBE_AFTER_MS = 5000;

export interface Gateway {
  url: string;
  isHealthy: boolean;
  failedAt: number;
  answeredAt: number;
}

interface Shards {
  isHashed: boolean;
  /** isx compares UTF-8 bytes, whose order differs from that of JavaScript strings. */
  starts: Buffer[];
  leaders: (string | null)[];
}

export class Router {
  isStale = true;
  readonly #given: string[];
  #gateways: Gateway[];
  #urls = new Map<unknown, string>();
  #services = new Map<string, Shards>();

  constructor(addresses: string[]) {
    this.#given = addresses;
    this.#gateways = addresses.map((url) => newGateway(url, true));
  }

  /** Prefers the leader, then the gateway that answered last, then the one that failed longest ago. */
  choose(entity: [string, string] | undefined, tried: Gateway[]): Gateway | undefined {
    const leader = entity && this.#leader(...entity);
    const untried = this.#gateways.filter((gateway) => !tried.includes(gateway));
    const healthy = untried.filter((gateway) => gateway.isHealthy);
    return (
      healthy.find((gateway) => gateway.url === leader) ??
      healthy.sort((a, b) => b.answeredAt - a.answeredAt)[0] ??
      untried.sort((a, b) => a.failedAt - b.failedAt)[0]
    );
  }

  answered(gateway: Gateway): void {
    gateway.isHealthy = true;
    gateway.answeredAt = performance.now();
  }

  failed(gateway: Gateway): void {
    this.isStale ||= gateway.isHealthy;
    gateway.isHealthy = false;
    gateway.failedAt = performance.now();
  }

  dueForProbe(): Gateway[] {
    return this.#gateways.filter(
      ({ isHealthy, failedAt }) => !isHealthy && failedAt < performance.now() - PROBE_AFTER_MS,
    );
  }

  /** New gateways may be unreachable from here, so they count as unhealthy until they answer. */
  learn({ nodes, services }: Cluster): void {
    const allowed = this.#given[0]?.startsWith("http:") ? /^https?:/ : /^https:/;
    const urls = nodes.map(({ id, url }) => [id, url ?? this.#urls.get(id) ?? ""] as const);
    this.#services = new Map(
      Object.entries(services).map(([name, { order, shards }]) => {
        const starts = shards.map((shard) => Buffer.from(shard.from));
        return [name, { isHashed: order === "hashed", starts, leaders: shards.map((shard) => shard.leader) }];
      }),
    );
    this.#urls = new Map(urls.filter(([, url]) => allowed.test(url)));
    this.#gateways = [...new Set([...this.#given, ...this.#urls.values()])].map(
      (url) => this.#gateways.find((known) => known.url === url) ?? newGateway(url, false),
    );
    this.isStale = false;
  }

  #leader(service: string, key: string): string | undefined {
    const shards = this.#services.get(service);
    if (!shards) return undefined;
    const position = Buffer.from(shards.isHashed ? hashedPosition(key) : key);
    let [low, high] = [0, shards.starts.length];
    while (low < high) {
      const middle = (low + high) >>> 1;
      if (position.compare(shards.starts[middle]!) < 0) high = middle;
      else low = middle + 1;
    }
    return this.#urls.get(shards.leaders[low - 1]);
  }
}

function newGateway(url: string, isHealthy: boolean): Gateway {
  return { url, isHealthy, failedAt: -PROBE_AFTER_MS, answeredAt: 0 };
}

/** CRC-32C, followed by the finalizer of MurmurHash3. */
function hashedPosition(key: string): string {
  let hash = ~0;
  for (const byte of Buffer.from(key)) {
    hash ^= byte;
    for (let bit = 0; bit < 8; bit++) hash = (hash >>> 1) ^ (hash & 1 ? 0x82f63b78 : 0);
  }
  hash = ~hash;
  hash = Math.imul(hash ^ (hash >>> 16), 0x85ebca6b);
  hash = Math.imul(hash ^ (hash >>> 13), 0xc2b2ae35);
  return `#${((hash ^ (hash >>> 16)) >>> 0).toString(16).padStart(8, "0")}`;
}
