// Derives a service's schema from the application's types, through the interfaces of Standard Schema.
import { isObject } from "./handling.js";
import { type JsonObject, stringify } from "./json.js";

const NESTING_MAX = 7;
const NUMBER_BOUNDS = { minimum: "min", maximum: "max" };
const BOUNDS: Record<string, Record<string, string>> = {
  string: { minLength: "min_length", maxLength: "max_length" },
  integer: NUMBER_BOUNDS,
  number: NUMBER_BOUNDS,
  list: { minItems: "min_length", maxItems: "max_length" },
  map: { maxProperties: "max_length" },
};

/** A schema of any library that implements Standard Schema and Standard JSON Schema, such as Zod 4.2 or later. */
export interface Schema<Input = unknown, Output = Input> {
  readonly "~standard": {
    readonly validate: (value: unknown) => Validation<Output> | Promise<Validation<Output>>;
    readonly jsonSchema: {
      readonly input: (options: { target: "draft-2020-12" }) => JsonObject;
      readonly output?: (options: { target: "draft-2020-12" }) => JsonObject;
    };
    readonly types?: { readonly input: Input; readonly output: Output } | undefined;
  };
}

type Validation<Output> =
  { readonly value: Output; readonly issues?: undefined } | { readonly issues: readonly Issue[] };

interface Issue {
  readonly message: string;
  readonly path?: readonly (PropertyKey | { readonly key: PropertyKey })[] | undefined;
}

interface JsonSchema extends JsonObject {
  type?: string | string[];
  $ref?: string;
  $defs?: Record<string, JsonSchema>;
  anyOf?: JsonSchema[];
  enum?: unknown[];
  items?: JsonSchema;
  properties?: Record<string, JsonSchema>;
  additionalProperties?: JsonSchema | boolean;
  required?: string[];
}

/** A type in the terms of docs/build/schemas.md. */
export interface FieldType extends JsonObject {
  type: string;
  items?: FieldType;
  fields?: Record<string, FieldType>;
}

/** Throws a `Misfit` whose text begins with `failure` if the value does not fit. */
export async function validated<T>(schema: Schema<unknown, T>, value: unknown, failure: string): Promise<T> {
  const result = await schema["~standard"].validate(value);
  if (result.issues) throw new Misfit(`${failure}: ${describeIssues(result.issues)}`);
  return result.value;
}

/** The parsed value, or why it does not fit. */
export type Parsed = { value: unknown; misfit?: undefined } | { misfit: string };

/** Like `validated`, for a caller that cannot wait. */
export function parsed(schema: Schema, value: unknown, place: string): Parsed {
  const result = schema["~standard"].validate(value);
  if (!(result instanceof Promise)) return result.issues ? { misfit: describeIssues(result.issues) } : result;
  result.catch(() => {});
  throw new TypeError(`the schema of ${place} is async, or has thrown an error`);
}

function describeIssues(issues: readonly Issue[]): string {
  const texts = issues.slice(0, 5).map(({ path = [], message }) => {
    const place = path.map((part) => String(typeof part === "object" ? part.key : part)).join(".");
    return place ? `${place}: ${message}` : message;
  });
  return texts.join("; ");
}

/** A value does not fit its schema. */
export class Misfit extends TypeError {}

/** What a service's schema cannot express is `json`, which only the code checks. */
export function typeOf(schema: Schema, place: string): FieldType {
  const root = jsonSchemaOf(schema, place);
  return convert(root, root, place, 0);
}

/** The fields of a document, with their constant defaults. */
export function fieldsOf(schema: Schema, place: string): Record<string, FieldType> {
  const { fields } = typeOf(schema, place);
  if (!fields) throw new TypeError(`${place} must be an object with fixed members, such as z.object({ ... })`);
  for (const [name, value, isConstant] of defaultsOf(schema, fields, place)) {
    if (isConstant) fields[name] = { ...(fields[name] as FieldType), default: value };
  }
  return fields;
}

/** The type of an input or a signal. Its sender must give a field whose default would differ in each replay. */
export function recordedTypeOf(schema: Schema, place: string): FieldType {
  const type = typeOf(schema, place);
  const { fields = {} } = type;
  for (const [name, , isConstant] of defaultsOf(schema, fields, place)) {
    if (!isConstant) fields[name] = { ...(fields[name] as FieldType), required: true };
  }
  return type;
}

/** JSON Schema shows a computed default as one of its values. An id or a time must not become a constant. */
function* defaultsOf(schema: Schema, fields: Record<string, FieldType>, place: string) {
  const [first, second] = [0, 1].map(() => jsonSchemaOf(schema, place)).map((root) => resolved(root, root).properties);
  for (const [name, field] of Object.entries(fields)) {
    const [value = null, again = null] = [first?.[name]?.default, second?.[name]?.default];
    if (value !== null)
      yield [name, value, field.type !== "timestamp" && stringify(value) === stringify(again)] as const;
  }
}

/** The fields that a run can publish. Each is optional, and has an index if its type allows one. */
export function publishedFieldsOf(schema: Schema, place: string): Record<string, FieldType> {
  const fields = Object.entries(fieldsOf(schema, place)).map(([name, field]) => {
    const index = !["list", "map", "object", "json"].includes(
      (field.type === "list" ? field.items : field)?.type ?? "",
    );
    return [name, { ...field, required: undefined, default: undefined, index }];
  });
  return Object.fromEntries(fields);
}

/** A transform shows as an output that JSON Schema cannot describe. */
export function checkNoTransform(schema: Schema, place: string): void {
  try {
    schema["~standard"].jsonSchema.output?.({ target: "draft-2020-12" });
  } catch (cause) {
    throw new TypeError(`${place} cannot have a transform: handlers would store its result and apply it again`, {
      cause,
    });
  }
}

export function merged(base: JsonObject, extra: JsonObject): JsonObject {
  const members = Object.entries(extra).map(([name, value]) => {
    const old = base[name];
    return [name, isObject(old) && isObject(value) ? merged(old, value) : value];
  });
  return { ...base, ...Object.fromEntries(members) };
}

function jsonSchemaOf(schema: Schema, place: string): JsonSchema {
  const converter = schema?.["~standard"]?.jsonSchema;
  if (!converter)
    throw new TypeError(`${place} needs a schema with Standard JSON Schema, such as one of Zod 4.2 or later`);
  try {
    return converter.input({ target: "draft-2020-12" });
  } catch (cause) {
    throw new TypeError(`${place}: ${cause instanceof Error ? cause.message : String(cause)}`, { cause });
  }
}

function resolved({ $ref, ...schema }: JsonSchema, root: JsonSchema): JsonSchema {
  if (!$ref) return schema;
  const target = $ref === "#" ? root : root.$defs?.[$ref.slice($ref.lastIndexOf("/") + 1)];
  return { ...resolved(target ?? {}, root), ...schema };
}

function convert(given: JsonSchema, root: JsonSchema, place: string, depth: number): FieldType {
  const schema = resolved(given, root);
  const values = "const" in schema ? [schema.const] : schema.enum;
  if (values?.length && values.every((value) => typeof value === "string")) return { type: "enum", values };
  const result = shapeOf(schema, root, place, depth);
  if (result.type === "integer") {
    if (typeof schema.exclusiveMinimum === "number") result.min = Math.floor(schema.exclusiveMinimum) + 1;
    if (typeof schema.exclusiveMaximum === "number") result.max = Math.ceil(schema.exclusiveMaximum) - 1;
  }
  for (const [name, bound] of Object.entries(BOUNDS[result.type] ?? {})) {
    // Zod gives every integer the bounds of JavaScript, which workers in other languages do not share.
    if (Math.abs(Number(schema[name])) < Number.MAX_SAFE_INTEGER) result[bound] ??= schema[name];
  }
  return result;
}

function shapeOf(schema: JsonSchema, root: JsonSchema, place: string, depth: number): FieldType {
  const { type, properties, additionalProperties: others } = schema;
  const inner = (items: unknown): FieldType => convert(isObject(items) ? items : {}, root, place, depth + 1);
  if (type === "string" && schema.format === "date-time") return { type: "timestamp" };
  if (type === "string" || type === "integer" || type === "number" || type === "boolean") return { type };
  if (depth >= NESTING_MAX || (type !== "array" && type !== "object")) return { type: "json" };
  if (type === "array") return { type: "list", items: inner(!schema.prefixItems && schema.items) };
  if (!properties || others) return { type: "map", items: inner(!properties && others) };
  const fields = Object.entries(properties).map(([name, member]): [string, FieldType] => {
    const { anyOf = [], ...own } = resolved(member, root);
    if ([own, ...anyOf].some((option) => [option.type].flat().includes("null"))) {
      throw new TypeError(`${place}.${name} can be null, which isx does not store: make it optional instead`);
    }
    const field = convert(member, root, `${place}.${name}`, depth + 1);
    return [name, schema.required?.includes(name) ? { ...field, required: true } : field];
  });
  return { type: "object", fields: Object.fromEntries(fields) };
}
