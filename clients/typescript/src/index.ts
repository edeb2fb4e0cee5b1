export { Client } from "./client.js";
export { call, Commit, type Condition, type Message } from "./commit.js";
export {
  AccessDenied,
  CertificateError,
  ConditionFailed,
  ConfigurationError,
  Conflict,
  InvalidDocument,
  InvalidRequest,
  IsxError,
  NotApplied,
  NotFound,
  type Problem,
  Unavailable,
  UnknownOutcome,
} from "./errors.js";
export { Decimal, type Integer, type JsonObject, type Numeric, parse, stringify } from "./json.js";
export type * from "./options.js";
export type * from "./results.js";
export { Service } from "./service.js";
export type { Watch } from "./watch.js";
