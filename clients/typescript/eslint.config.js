// Also used for the examples and the console, so run eslint from the repository's root with --config.
import js from "@eslint/js";
import typescript from "typescript-eslint";

export default [
  { ignores: ["**/dist/", "**/.venv/", "examples/apps/*/schema.ts"] },
  js.configs.recommended,
  ...typescript.configs.recommended,
  // tsc reports undefined names, and has the globals of each platform.
  { rules: { "no-undef": "off" } },
];
