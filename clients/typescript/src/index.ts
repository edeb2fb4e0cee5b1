export { CallHandle, CallPending } from "./calls.js";
export { Client } from "./client.js";
export {
  call,
  Commit,
  type Condition,
  handler,
  type Handler,
  type HandlerCall,
  type Message,
  type TimerOptions,
} from "./commit.js";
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
  NotRetained,
  type Problem,
  Refused,
  Unavailable,
  UnknownOutcome,
} from "./errors.js";
export { FakeEntity, fakeMessage } from "./fake.js";
export { HandlerEntity, type HandlerFunction, Refuse } from "./handling.js";
export { Decimal, type Integer, type JsonObject, type Numeric, parse, stringify } from "./json.js";
export type * from "./options.js";
export type * from "./results.js";
export { Service } from "./service.js";
export type { VersionWatch, Watch } from "./watch.js";
export { Worker } from "./worker.js";
