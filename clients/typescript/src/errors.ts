// Errors, divided by what is known about the outcome.
import { shaped } from "./json.js";
import type { Written } from "./results.js";

export const NO_ENTITY = "ISX-1203";
export const NO_SERVICE = "ISX-1304";

export interface Problem {
  code?: string;
  detail?: string;
  status?: number;
  outcome?: string;
  requestId?: string;
  version?: number;
  state?: string;
  reason?: string;
}

export class IsxError extends Error {
  /** For `isxctl explain`. It is absent, like `status`, if no node answered. */
  readonly code?: string;
  readonly status?: number;
  readonly requestId?: string;
  readonly version?: number;
  idempotencyKey?: string;

  constructor(
    message: string,
    readonly problem: Problem = {},
    cause?: unknown,
  ) {
    super(message, cause === undefined ? {} : { cause });
    this.name = new.target.name;
    this.code = problem.code;
    this.status = problem.status;
    this.requestId = problem.requestId;
    this.version = problem.version;
  }
}

/** The context, an address or a credential file cannot be used. */
export class ConfigurationError extends IsxError {}

/** `isxctl schema apply` has refused the schemas, or could not reach the cluster. The text is its own. */
export class SchemaRefused extends IsxError {}

/** The write may have taken effect. Pass this error to the client's `resolve`. */
export class UnknownOutcome extends IsxError {
  readonly outcome = "unknown";
  /** @internal */
  retry?: () => Promise<Written>;
}

/** This call changed nothing, and never will. */
export class NotApplied extends IsxError {
  readonly outcome = "not-applied";
}

/** `ifVersion` or `ifAbsent` did not hold. `version` is the current version. */
export class Conflict extends NotApplied {}
/** A condition on a field was false. */
export class ConditionFailed extends NotApplied {}
/** The handler refused the call. */
export class Refused extends NotApplied {
  readonly reason = this.problem.reason ?? "";
}
/** The entity, service or reservation does not exist. */
export class NotFound extends NotApplied {}
/** The service's history does not cover this time or version. The entity may have existed then. */
export class NotRetained extends NotApplied {}
/** The request is malformed or too large, or reuses the idempotency key of another write. */
export class InvalidRequest extends NotApplied {}
/** The document violates its schema, or an operation does not fit it. */
export class InvalidDocument extends InvalidRequest {}
/** The token is invalid, or the role does not allow the request. */
export class AccessDenied extends NotApplied {}
/** No node could serve the request in time. */
export class Unavailable extends NotApplied {}
/** One side rejected the other's certificate. */
export class CertificateError extends NotApplied {}

const CLASSES: [typeof NotApplied, unknown[]][] = [
  [Conflict, ["ISX-1201", "ISX-1202"]],
  [NotRetained, ["ISX-1210"]],
  [ConditionFailed, ["ISX-1240"]],
  [InvalidDocument, ["ISX-1241", "ISX-1301", "ISX-1312"]],
  [InvalidRequest, [400, 413, 414, 415, 422, 431]],
  [AccessDenied, [401, 403]],
  [NotFound, [404, 410, NO_SERVICE]],
  [Unavailable, [408, 429, 500, 502, 503, 504]],
];

export function fromProblem(body: unknown): NotApplied {
  const problem = shaped<Problem>(body, { code: "string", detail: "string" });
  const [kind] = CLASSES.find(([, marks]) => marks.includes(problem.code) || marks.includes(problem.status)) ?? [];
  return new (problem.state === "refused" ? Refused : (kind ?? NotApplied))(
    `${problem.detail} (${problem.code})`,
    problem,
  );
}

export function unknownOutcome(
  cause: unknown,
  idempotencyKey?: string,
  retry?: () => Promise<unknown>,
): UnknownOutcome {
  const { message, problem } = cause instanceof IsxError ? cause : new IsxError(String(cause));
  const error = new UnknownOutcome(`the write may have taken effect: ${message}`, problem, cause);
  return Object.assign(error, { idempotencyKey, retry });
}

export function settlesAllAttempts(error: IsxError): boolean {
  return error instanceof Refused || (error.problem.outcome === "not-applied" && error.requestId !== undefined);
}

/** Whether this attempt changed nothing, even if the node cannot speak for earlier ones. */
export function precedesTheLog(error: IsxError): boolean {
  return [400, 401, 403, 413, 414, 415, 422, 431].includes(error.status ?? 0) || error.code === NO_SERVICE;
}
