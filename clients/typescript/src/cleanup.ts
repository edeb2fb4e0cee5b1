// Tells cleanup from the normal path. A running program cannot see whether an error is still in flight, but its source
// shows whether a call lies in a `finally`, or in code that handles an error and always throws.
import { Session } from "node:inspector";

import { type AnyNode, parse } from "acorn";

type Range = [start: number, end: number];
type Hook = (...parts: never[]) => unknown;

/** The cleanup blocks of each script, by its hash. Outer blocks come first. */
const blocks = new Map<string, Range[]>();

/** The cleanup that has led to the code that a promise continues. */
const origins = new WeakMap<Promise<unknown>, object>();
let running: object | undefined;

/** Names the outermost cleanup that is calling. The function that has triggered `hook` does not count. */
export function cleanupBlock(hook?: Hook): object | undefined {
  if (running) return running;
  const callers = frames(hook).filter((frame) => !(frame.getFileName() || "node:").startsWith("node:"));
  for (const frame of callers.slice(hook ? 1 : 0).reverse()) {
    const [hash, at] = [frame.getScriptHash(), frame.getPosition()];
    if (!blocks.has(hash)) blocks.set(hash, blocksOf(parsed(sourceOf(hash))));
    const block = blocks.get(hash)?.find(([start, end]) => start <= at && at < end);
    if (block) return block;
  }
  return undefined;
}

/** The code that the promise continues is a part of this cleanup. */
export function setOrigin(promise: Promise<unknown>, cleanup: object | undefined): void {
  if (cleanup) origins.set(promise, cleanup);
}

/** Hooks of V8, which tell whose continuation is running. */
export const CONTINUATIONS = {
  before: (promise: Promise<unknown>): void => void (running = origins.get(promise)),
  after: (): void => (running = undefined),
};

function frames(hook: Hook | undefined): NodeJS.CallSite[] {
  const { prepareStackTrace, stackTraceLimit } = Error;
  Object.assign(Error, { prepareStackTrace: (_: Error, sites: unknown) => sites, stackTraceLimit: Infinity });
  try {
    const trace = { stack: [] };
    Error.captureStackTrace(trace, hook);
    return trace.stack;
  } finally {
    Object.assign(Error, { prepareStackTrace, stackTraceLimit });
  }
}

/** The code that really runs, which a loader may have compiled from the file. The session answers synchronously. */
function sourceOf(hash: string): string {
  const session = new Session();
  let [scriptId, source] = ["", ""];
  session.connect();
  try {
    session.on("Debugger.scriptParsed", ({ params }) => params.hash === hash && (scriptId = params.scriptId));
    session.post("Debugger.enable");
    session.post("Debugger.getScriptSource", { scriptId }, (_, answer) => (source = answer?.scriptSource));
  } finally {
    session.disconnect();
  }
  if (!source) throw new Error("cannot read the workflow's source to find its cleanup: put that into flow.shield");
  return source;
}

/** These options admit both modules and CommonJS. */
function parsed(source: string): AnyNode {
  const anywhere = { allowAwaitOutsideFunction: true, allowImportExportEverywhere: true };
  return parse(source, { ecmaVersion: "latest", allowReturnOutsideFunction: true, ...anywhere });
}

function blocksOf(part: unknown): Range[] {
  if (typeof part !== "object" || part === null) return [];
  const block = cleanupOf(part as AnyNode);
  const inner = Object.values(part).flatMap(blocksOf);
  return block ? [[block.start, block.end], ...inner] : inner;
}

function cleanupOf(node: AnyNode): AnyNode | null | undefined {
  if (node.type === "TryStatement") return node.finalizer;
  if (node.type === "CatchClause") return alwaysThrows(node.body) ? node.body : undefined;
  if (node.type === "IfStatement")
    return testsClass(node.test) && alwaysThrows(node.consequent) ? { ...node, end: node.consequent.end } : undefined;
  if (node.type !== "CallExpression" || node.callee.type !== "MemberExpression") return undefined;
  const { property } = node.callee;
  const onError = node.arguments[["catch", "then"].indexOf(property.type === "Identifier" ? property.name : "")];
  return onError && "body" in onError && alwaysThrows(onError.body) ? onError : undefined;
}

function testsClass(test: AnyNode): boolean {
  if (test.type === "LogicalExpression") return test.operator === "||" && [test.left, test.right].some(testsClass);
  return test.type === "BinaryExpression" && test.operator === "instanceof";
}

function alwaysThrows(node: AnyNode): boolean {
  return endsInThrow(node) && !canReturn(node);
}

function endsInThrow(node: AnyNode | null | undefined): boolean {
  if (node?.type === "BlockStatement") return endsInThrow(node.body.at(-1));
  if (node?.type === "IfStatement") return endsInThrow(node.consequent) && endsInThrow(node.alternate);
  if (node?.type === "TryStatement") return endsInThrow(node.finalizer) || (endsInThrow(node.block) && !node.handler);
  return node?.type === "ThrowStatement";
}

function canReturn(part: unknown): boolean {
  if (typeof part !== "object" || part === null || "params" in part) return false;
  return (part as AnyNode).type === "ReturnStatement" || Object.values(part).some(canReturn);
}
