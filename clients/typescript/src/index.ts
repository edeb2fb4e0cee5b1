export { App, type ApplyOptions, type AppWorkerOptions, type WorkflowOptions } from "./app.js";
export { currentStep, type StepContext } from "./attempts.js";
export { CallHandle, CallPending } from "./calls.js";
export { Cancelled } from "./cancellations.js";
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
export type { DeclaredHandler, EntityType, HandlerSettings } from "./entities.js";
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
  SchemaRefused,
  Unavailable,
  UnknownOutcome,
} from "./errors.js";
export { FakeEntity, fakeMessage } from "./fake.js";
export type { Flow, FlowCallOptions } from "./flow.js";
export { HandlerEntity, type HandlerFunction, Refuse } from "./handling.js";
export { add, Decimal, type Integer, type Json, type JsonObject, type Numeric, parse, stringify } from "./json.js";
export type * from "./options.js";
export { CallFailed, StepFailed, TimedOut } from "./outcomes.js";
export type * from "./results.js";
export { RunCancelled, RunError, RunFailed, RunHandle, RunPending } from "./runs.js";
export type { Schema } from "./schemas.js";
export { Service } from "./service.js";
export type { VersionWatch, Watch } from "./watch.js";
export { Worker } from "./worker.js";
export type { Workflow } from "./workflow.js";
