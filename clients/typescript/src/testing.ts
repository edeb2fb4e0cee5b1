// A real one-node cluster for an application's tests, with a clock that they can move.
import { spawnSync } from "node:child_process";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";

import { App } from "./app.js";
import { Client } from "./client.js";
import { milliseconds } from "./durations.js";
import { ConfigurationError, IsxError } from "./errors.js";
import { type Environment, isxctl, isxctlPath } from "./isxctl.js";
import { shaped, stringify } from "./json.js";
import type { Duration } from "./options.js";
import { checkNames } from "./requests.js";
import { withContext } from "./settings.js";
import { Transport } from "./transport.js";
import type { Worker } from "./worker.js";

// The node judges certificates by its own clock.
const LONGEST_CERTIFICATES = ["--node-validity=3650d", "--client-validity=3650d"];

export interface ClusterOptions {
  /** The context of a test, whose `after` closes the cluster. Without it, call `close`. */
  test?: { after(hook: () => unknown): void };
  /** Further TOML files to apply. */
  schemas?: readonly string[];
  /** Gets the worker's failed attempts and parked runs. Default: `console.error`. */
  onError?: (error: Error) => void;
  /** Whether the worker replays each run after each turn, so that a difference fails the test. Default: true. */
  replay?: boolean;
}

/** A replay of a run differs from its first execution. The text says how. */
export class NotDeterministic extends IsxError {}

/** The cluster still has work after the timeout. The text says which. */
export class NotQuiet extends IsxError {}

/** A running cluster. */
class TestCluster {
  /** It is connected as an admin. */
  readonly client: Client;
  /** The variables with which `isxctl` and `new Client()` in other processes reach this cluster. */
  readonly environment: Environment;
  readonly #transport: Transport;
  readonly #remove: () => void;
  readonly #onError: (error: Error) => void;
  readonly #workers: Worker[] = [];
  #current: Worker | undefined;
  /** The error that has stopped the current worker. */
  #failure: unknown;
  #isClosed = false;
  readonly #differences: string[] = [];

  /** @internal */
  constructor(
    environment: Environment,
    remove: () => void,
    onError: (error: Error) => void,
    private readonly replays: boolean,
  ) {
    this.client = new Client(withContext({}, environment));
    this.environment = environment;
    this.#transport = new Transport(Client.settingsOf(this.client));
    this.#remove = remove;
    this.#onError = onError;
  }

  /** Waits until no message is under way, no handler or step is running, and no timer is due. */
  settle(options: { timeoutSeconds?: number } = {}): Promise<void> {
    return this.advance({ seconds: 0 }, options);
  }

  /** Moves the clock from timer to timer, and settles at each. `timeoutSeconds` (20) limits one such wait. */
  async advance(duration: Duration, options: { timeoutSeconds?: number } = {}): Promise<void> {
    checkNames(options, ["timeoutSeconds"]);
    const { timeoutSeconds = 20 } = options;
    let left = milliseconds(duration, "the time to skip") / 1000;
    if (left < 0) throw new RangeError("time cannot go back");
    for (let since = performance.now(); ;) {
      if (this.#failure) throw this.#failure;
      const { busy, secondsLeft } = await this.#skip(left);
      this.#checkReplays();
      if (busy === null) return;
      if (secondsLeft < left) [left, since] = [secondsLeft, performance.now()];
      else if (performance.now() - since > 1000 * timeoutSeconds) {
        throw new NotQuiet(`the cluster is not quiet after ${timeoutSeconds} s: ${busy}`);
      }
    }
  }

  /** Runs a command against this cluster, and returns its output. Throws `ConfigurationError` if it fails. */
  isxctl(...parts: string[]): Promise<string> {
    return outputOf(parts, this.environment);
  }

  /** Applies an application's schemas, and replaces the worker with one for it. The new one replays all open runs. */
  async deploy(app: App, options: { allowBreaking?: boolean; schemas?: readonly string[] } = {}): Promise<void> {
    checkNames(options, ["allowBreaking", "schemas"]);
    const { allowBreaking, schemas = [] } = options;
    if (schemas.length + Object.keys(app.schemas()).length > 0) {
      await app.applyWith(this.environment, { allowBreaking }, schemas);
    }
    for (const old of this.#workers) old.stop();
    this.#failure = undefined;
    this.#current = undefined;
    if (!app.needsWorker) return;
    const onError = (error: Error): void => void (this.#isClosed || this.#onError(error));
    const worker = app.worker(this.client, { signals: false, onError });
    if (this.replays) worker.onDifference = (text) => this.#differences.push(text);
    this.#workers.push(worker);
    this.#current = worker;
    worker.run().catch((error: unknown) => {
      if (worker === this.#current) this.#failure = error;
    });
  }

  /** Stops the worker without waiting for its steps, and removes the cluster. */
  async close(): Promise<void> {
    if (this.#isClosed) return;
    this.#isClosed = true;
    for (const worker of this.#workers) worker.abandon();
    this.client.close();
    this.#transport.close();
    this.#remove();
    this.#checkReplays();
  }

  #checkReplays(): void {
    const found = this.#differences.splice(0).join("\n");
    if (found) throw new NotDeterministic(`a replay differs from the first execution of ${found}`);
  }

  #skip(seconds: number): Promise<{ busy: string | null; secondsLeft: number }> {
    return this.#transport.call({
      method: "POST",
      path: "/v1/_time",
      headers: { "content-type": "application/json", prefer: "wait=1" },
      body: stringify({ seconds }),
      waitMs: 1000,
      decode: ({ body }) => shaped(body, { busy: "string null", secondsLeft: "number" }),
    });
  }
}

export type { TestCluster };

/**
 * Starts a cluster on free ports, with the application's services and worker.
 *
 * It needs `isxctl` and `isxd`, in `PATH` or in the folder `ISX_BIN`.
 */
export async function cluster(app = new App(), options: ClusterOptions = {}): Promise<TestCluster> {
  checkNames(options, ["test", "schemas", "onError", "replay"]);
  const folder = mkdtempSync(path.join(tmpdir(), "isx-test-"));
  const inherited = Object.entries(process.env).filter(([name]) => !name.startsWith("ISX_") || name === "ISX_BIN");
  const env = {
    ...Object.fromEntries(inherited),
    ISX_CONFIG: path.join(folder, "contexts.toml"),
    ISX_DEV_DIR: path.join(folder, "dev"),
    ISX_CONTEXT: "dev",
  };
  // It is synchronous, so that it also works when the process exits without `close`.
  const remove = (): void => {
    process.off("exit", remove);
    spawnSync(isxctlPath(env), ["dev", "kill", "n1"], { env, stdio: "ignore" });
    rmSync(folder, { recursive: true, force: true, maxRetries: 3 });
  };
  process.on("exit", remove);
  try {
    await outputOf(["dev", "up", "--nodes=1", "--presplit=1", "--random-ports", ...LONGEST_CERTIFICATES], env);
    const started = new TestCluster(env, remove, options.onError ?? console.error, options.replay ?? true);
    await started.deploy(app, { schemas: options.schemas });
    options.test?.after(() => started.close());
    return started;
  } catch (error) {
    remove();
    throw error;
  }
}

async function outputOf(parts: string[], environment: Environment): Promise<string> {
  const { ok, stdout, stderr } = await isxctl(parts, environment);
  if (!ok) throw new ConfigurationError(`isxctl ${parts.join(" ")} failed:\n${stderr}`);
  return stdout;
}
