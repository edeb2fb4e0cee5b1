// An application's entities, handlers and workflows, each declared once.
import { mkdtemp, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import path from "node:path";

import { stringify as toToml } from "smol-toml";

import type { Client } from "./client.js";
import { runCommand } from "./commands.js";
import { milliseconds } from "./durations.js";
import { EntityType } from "./entities.js";
import { SchemaRefused } from "./errors.js";
import type { Flow } from "./flow.js";
import { type Environment, isxctl } from "./isxctl.js";
import type { Json, JsonObject } from "./json.js";
import type { Duration, WorkerOptions } from "./options.js";
import type { Program } from "./program.js";
import { checkRuns } from "./replay.js";
import { checkCount, checkNames } from "./requests.js";
import { publishedFieldsOf, recordedTypeOf, type Schema, validated } from "./schemas.js";
import { Worker } from "./worker.js";
import type { Workflow } from "./workflow.js";

export interface WorkflowOptions {
  /** How long a run is kept after its end. Default: seven days. */
  keep?: Duration;
  /** The names of its signals, or their schemas by name. Other signals are then refused. */
  signals?: readonly string[] | Record<string, Schema>;
  /** Whether a key takes signals before its run is started. */
  earlySignals?: boolean;
  /** An object's schema, whose members a run can publish. */
  fields?: Schema;
  /** The number of runs that one worker executes at once. The default is the worker's. */
  concurrency?: number;
}

export interface AppWorkerOptions extends WorkerOptions {
  /** Run only these, each named `SERVICE` or `SERVICE.HANDLER`. */
  only?: readonly string[];
}

export interface ApplyOptions {
  /** An isxctl context. Default: the current one. */
  context?: string;
  /** Also apply changes that existing data may not fit. */
  allowBreaking?: boolean;
  dryRun?: boolean;
}

/** The services of an application. Their schemas follow from its types. */
export class App {
  readonly #entities = new Map<string, EntityType<unknown>>();
  readonly #workflows = new Map<string, { program: Program; tables: JsonObject; concurrency?: number }>();

  /** Declares a service whose documents have this schema. `settings` are merged into its TOML. */
  entity<D extends object>(name: string, schema: Schema<unknown, D>, settings: JsonObject = {}): EntityType<D> {
    const entity = new EntityType(this.#newName(name), schema, settings);
    this.#entities.set(name, entity as EntityType<unknown>);
    return entity;
  }

  /** Declares a workflow. Its runs are a service of that name. */
  workflow<Input, Parsed, Result>(
    name: string,
    options: WorkflowOptions & { input: Schema<Input, Parsed> },
    run: (flow: Flow, input: Parsed) => Promise<Result>,
  ): Workflow<Input, Json<Result>>;
  workflow<Result, Input = unknown>(
    name: string,
    options: WorkflowOptions & { input?: undefined },
    run: (flow: Flow, input: Input) => Promise<Result>,
  ): Workflow<Input, Json<Result>>;
  workflow<Result, Input = unknown>(
    name: string,
    run: (flow: Flow, input: Input) => Promise<Result>,
  ): Workflow<Input, Json<Result>>;
  workflow(name: string, ...rest: unknown[]): Workflow {
    const [options, run] = (rest.length > 1 ? rest : [{}, ...rest]) as [WorkflowOptions & { input?: Schema }, Program];
    if (typeof run !== "function") throw new TypeError("workflow takes a name, optionally options, and a function");
    checkNames(options, ["input", "keep", "signals", "earlySignals", "fields", "concurrency"]);
    const { input, keep, signals, concurrency } = options;
    if (concurrency !== undefined) checkCount("concurrency", concurrency, 1000);
    const schemas = Array.isArray(signals) ? undefined : signals && Object.entries(signals as Record<string, Schema>);
    const typeOfSignal = (signal: string, schema: Schema) => {
      const type = recordedTypeOf(schema, `the signal ${signal} of ${name}`);
      return acceptsUndefined(schema) ? { type: "json" } : type;
    };
    const fields = options.fields && publishedFieldsOf(options.fields, `the fields of ${name}`);
    const declared = {
      signals:
        signals &&
        new Map<string, Schema | undefined>(schemas ?? (signals as string[]).map((signal) => [signal, undefined])),
      fields: Object.keys(fields ?? {}),
    };
    const type = input && recordedTypeOf(input, `the input of ${name}`);
    // A run that is started without an input has null, and an optional schema expects undefined.
    const isOptional = input !== undefined && acceptsUndefined(input);
    const table = {
      keep: keep === undefined ? undefined : durationText(milliseconds(keep, "keep")),
      signals: schemas
        ? Object.fromEntries(schemas.map(([signal, schema]) => [signal, typeOfSignal(signal, schema)]))
        : signals,
      early_signals: options.earlySignals || undefined,
      input: type?.type === "json" || isOptional ? undefined : type,
    };
    const parse = (json: unknown) =>
      input ? validated(input, isOptional ? (json ?? undefined) : json, "the input does not fit the function") : json;
    const program: Program = async (flow, json) => {
      flow.declared = declared;
      return run(flow, input ? await parse(json) : json);
    };
    this.#workflows.set(this.#newName(name), { program, tables: { workflow: table, fields }, concurrency });
    return { name, parse, declared };
  }

  /** The TOML of each service. */
  schemas(): Record<string, string> {
    return Object.fromEntries([
      ...[...this.#entities].map(([service, entity]) => [service, toToml(entity.schema())]),
      ...[...this.#workflows].map(([service, { tables }]) => [service, toToml({ service, ...tables })]),
    ]);
  }

  /** Creates and updates the services with `isxctl schema apply`, and returns its output. It needs the role admin. */
  async apply(options: ApplyOptions = {}): Promise<string> {
    return this.applyWith(process.env, options);
  }

  /** A worker for all handlers and workflows. Each has `concurrency` (100) slots of its own, unless it declares a number. */
  worker(client: Client, options: AppWorkerOptions = {}): Worker {
    const { only, concurrency = 100, ...rest } = options;
    if (typeof only === "string") throw new TypeError("only takes a list of names");
    const [worker, unused] = [new Worker(client, { ...rest, concurrency }), new Set(only)];
    const isWanted = (...names: string[]): boolean => {
      for (const name of names) unused.delete(name);
      return !only || names.some((name) => only.includes(name));
    };
    for (const [service, entity] of this.#entities) {
      for (const [name, handle] of entity.functions) {
        if (!isWanted(service, `${service}.${name}`)) continue;
        worker.handler(service, name, handle, { concurrency: entity.concurrency.get(name) ?? concurrency });
      }
    }
    for (const [name, workflow] of this.#workflows) {
      if (isWanted(name)) worker.workflow(name, workflow.program, workflow.concurrency ?? concurrency);
    }
    if (unused.size > 0) throw new RangeError(`the application has no handler and no workflow ${[...unused][0]}`);
    return worker;
  }

  /** Replays all open runs with this code, and runs no step. Maps each run to why it would be parked, or to null. */
  async check(client: Client): Promise<Record<string, string | null>> {
    const verdicts = [];
    for (const [name, { program }] of this.#workflows) verdicts.push(await checkRuns(client, name, program));
    return Object.fromEntries(verdicts.flat());
  }

  /** A command line for the application's file, with `apply`, `work`, `check` and `schema`. A failure sets the exit code. */
  main(parts: readonly string[] = process.argv.slice(2)): Promise<void> {
    return runCommand(this, parts);
  }

  /** @internal */
  get needsWorker(): boolean {
    return this.#workflows.size > 0 || [...this.#entities.values()].some(({ functions }) => functions.size > 0);
  }

  /** @internal `others` are further TOML files. */
  async applyWith(environment: Environment, options: ApplyOptions, others: readonly string[] = []): Promise<string> {
    checkNames(options, ["context", "allowBreaking", "dryRun"]);
    const schemas = Object.entries(this.schemas());
    if (schemas.length + others.length === 0) throw new TypeError("the application has no entities and no workflows");
    const parts = ["schema", "apply", "--create", ...others.map((file) => `--file=${file}`)];
    if (options.context) parts.push(`--context=${options.context}`);
    if (options.allowBreaking) parts.push("--allow-breaking");
    if (options.dryRun) parts.push("--dry-run");
    const folder = await mkdtemp(path.join(tmpdir(), "isx-"));
    try {
      for (const [name, text] of schemas) {
        const file = path.join(folder, `${name}.toml`);
        await writeFile(file, text);
        parts.push(`--file=${file}`);
      }
      const { ok, stdout, stderr } = await isxctl(parts, environment);
      const output = (stdout + stderr).replaceAll(folder + path.sep, "");
      // The files of the suggested command are gone by then.
      const advice = /isxctl .*schema apply .*--allow-breaking.*/;
      if (!ok) throw new SchemaRefused(output.replace(advice, "apply again with --allow-breaking").trimEnd());
      return output;
    } finally {
      await rm(folder, { recursive: true });
    }
  }

  #newName(name: string): string {
    if (typeof name !== "string" || !/^[a-z][a-z0-9-]*$/.test(name)) {
      throw new TypeError(`a service's name has lower-case letters, digits and -, and is not ${JSON.stringify(name)}`);
    }
    if (this.#entities.has(name) || this.#workflows.has(name)) {
      throw new TypeError(`the application already has a service ${name}`);
    }
    return name;
  }
}

function acceptsUndefined(schema: Schema): boolean {
  const result = schema["~standard"].validate(undefined);
  if (!(result instanceof Promise)) return !result.issues;
  result.catch(() => {});
  return false;
}

function durationText(ms: number): string {
  if (ms % 86_400_000 === 0) return `${ms / 86_400_000}d`;
  return ms % 1000 === 0 ? `${ms / 1000}s` : `${ms}ms`;
}
