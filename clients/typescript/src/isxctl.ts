// Runs the command line tool.
import { execFile } from "node:child_process";
import path from "node:path";

import { ConfigurationError } from "./errors.js";

export type Environment = Record<string, string | undefined>;

export function isxctlPath({ ISX_BIN }: Environment): string {
  return ISX_BIN ? path.resolve(ISX_BIN, "isxctl") : "isxctl";
}

export function isxctl(
  parts: readonly string[],
  env: Environment,
): Promise<{ ok: boolean; stdout: string; stderr: string }> {
  return new Promise((resolve, reject) => {
    execFile(isxctlPath(env), parts, { env, maxBuffer: Infinity }, (error, stdout, stderr) => {
      // The code is a number if the program has run.
      if (typeof error?.code !== "string") return resolve({ ok: !error, stdout, stderr });
      const advice = "add its folder to PATH, or name that in ISX_BIN";
      reject(new ConfigurationError(`cannot run isxctl (${error.code}): ${advice}`, {}, error));
    }).stdin?.end();
  });
}
