// The command line of an application's file.
import { parseArgs } from "node:util";

import type { App } from "./app.js";
import { Client } from "./client.js";
import { SchemaRefused } from "./errors.js";

const USAGE = `Apply this application's schemas, or run its worker

Commands:
  apply [--dry-run] [--allow-breaking]  Create and update the services
  work [--concurrency N] [--only NAME]  Run the handlers and workflows until SIGINT or SIGTERM (default: 100 slots each)
  check                                 Replay the open runs with this code, and run no step
  schema [SERVICE]                      Print the schemas as TOML

Options:
  --context NAME                        Use this isxctl context (default: the current one)`;

const OPTIONS = {
  help: { type: "boolean", short: "h" },
  context: { type: "string" },
  "dry-run": { type: "boolean" },
  "allow-breaking": { type: "boolean" },
  concurrency: { type: "string" },
  only: { type: "string", multiple: true },
} as const;
const OPTIONS_OF = new Map([
  ["apply", ["context", "dry-run", "allow-breaking"]],
  ["work", ["context", "concurrency", "only"]],
  ["check", ["context"]],
  ["schema", ["context"]],
]);

export async function runCommand(app: App, parts: readonly string[]): Promise<void> {
  try {
    const { values, positionals } = parseArgs({ args: [...parts], options: OPTIONS, allowPositionals: true });
    const [command = "", ...rest] = positionals;
    if (values.help) return console.log(USAGE);
    const allowed = OPTIONS_OF.get(command);
    if (!allowed || rest.length > (command === "schema" ? 1 : 0)) throw new Error(`expected one command\n\n${USAGE}`);
    const foreign = Object.keys(values).find((name) => !allowed.includes(name));
    if (foreign) throw new Error(`${command} has no option --${foreign}`);
    const { context, concurrency, only, "dry-run": dryRun, "allow-breaking": allowBreaking } = values;
    if (command === "schema") process.stdout.write(schemaText(app, rest[0]));
    else if (command === "apply") process.stdout.write(await app.apply({ context, dryRun, allowBreaking }));
    else if (command === "check") await check(app, new Client({ context }));
    else await app.worker(new Client({ context }), { concurrency: Number(concurrency ?? 100), only }).run();
  } catch (error) {
    if (!(error instanceof Error)) throw error;
    console.error(error instanceof SchemaRefused ? error.message : `error: ${error.message}`);
    process.exitCode = 1;
  }
}

async function check(app: App, client: Client): Promise<void> {
  const verdicts = Object.entries(await app.check(client).finally(() => client.close()));
  const problems = verdicts.filter(([, why]) => why);
  for (const [run, why] of problems) console.log(`${run}: ${why}`);
  console.log(`open runs: ${verdicts.length}, of which this code would park ${problems.length}`);
  if (problems.length > 0) process.exitCode = 1;
}

function schemaText(app: App, service: string | undefined): string {
  const schemas = new Map(Object.entries(app.schemas()));
  const text = service === undefined ? [...schemas.values()].join("\n") : schemas.get(service);
  if (text !== undefined) return text;
  throw new Error(`the application has no service ${service}; it has ${[...schemas.keys()].join(", ")}`);
}
