import { describeError, isPromise } from '@conclave/wire';
import { invalidArgument } from '../errors/conclave-error.ts';
import { isBytes, type Value } from '../kv/text.ts';
import { checkJson } from './json-loss.ts';
import type { SchemaInput, SchemaOutput, StandardResult, StandardSchemaV1, ValueIssue } from './standard-schema.ts';

/**
 * Converts the values of a key space for storage and back. To reject a value, throw an error or return a rejected promise. If the
 * error has a property `issues`, it is included in the details of `invalid-value`.
 *
 * @example
 * ```ts
 * const dates: Codec<Date> = { encode: (date) => date.toISOString(), decode: (bytes) => new Date(Buffer.from(bytes).toString()) };
 * ```
 */
export interface Codec<In, Out = In> {
  encode(value: In): Value | Promise<Value>;
  decode(bytes: Uint8Array): Out | Promise<Out>;
}

/** Value that JSON can represent. */
export type JsonValue = string | number | boolean | null | readonly JsonValue[] | { readonly [name: string]: JsonValue };

/**
 * Stores values as JSON, and refuses one with a part that JSON would lose, such as a Set or NaN.
 *
 * A schema validates each value when it is read. Before a write, it validates the value in the form in
 * which it will be read, so that values without a JSON form, such as a Date, are rejected early. Defaults and transformations of
 * the schema are applied on reading and are not stored.
 *
 * @example
 * ```ts
 * const users = client.space('users/', json(z.object({ name: z.string() })));
 * await users.put('7', { name: 'Ada' });
 * ```
 */
export function json(): Codec<JsonValue>;
export function json<Schema extends StandardSchemaV1>(schema: Schema): Codec<SchemaInput<Schema>, SchemaOutput<Schema>>;
export function json(schema?: StandardSchemaV1): Codec<unknown> {
  return {
    encode(value) {
      const text: string | undefined = JSON.stringify(value);
      if (text === undefined) throw new InvalidValue([{ message: `${typeof value} cannot be stored as JSON` }]);
      checkJson(value);
      if (schema === undefined) return text;
      const validated = validate(schema, JSON.parse(text));
      return isPromise(validated) ? validated.then(() => text) : text;
    },
    decode(bytes) {
      const value: unknown = JSON.parse(strictText(bytes));
      return schema === undefined ? value : validate(schema, value);
    },
  };
}

/**
 * Stores values as UTF-8 text. Rejects stored values that are not valid UTF-8.
 *
 * @example
 * ```ts
 * await client.space('greetings/', text()).put('en', 'hello');
 * ```
 */
export function text(): Codec<string> {
  return { encode: (value) => value, decode: strictText };
}

/**
 * Stores values as they are. The returned bytes share memory with the response: copy what you keep for long.
 *
 * @example
 * ```ts
 * await client.space('blobs/', bytes()).put('zero', new Uint8Array(16));
 * ```
 */
export function bytes(): Codec<Uint8Array> {
  return { encode: (value) => value, decode: (value) => value };
}

/** Message type as created by protobuf code generators. `encode` returns bytes, or a writer to finish. */
export interface MessageType<In, Out> {
  encode(message: In): Uint8Array | { finish(): Uint8Array };
  decode(bytes: Uint8Array): Out;
}

/**
 * Stores values as protobuf messages. The generated types must have the methods `encode` and `decode`. For generators with
 * separate functions, write the {@link Codec} yourself: `{ encode: (user) => toBinary(UserSchema, user), decode: (bytes) =>
 * fromBinary(UserSchema, bytes) }`.
 *
 * @example
 * ```ts
 * const users = client.space('users/', message(User)); // User: as generated
 * ```
 */
export function message<In, Out>(type: MessageType<In, Out>): Codec<In, Out> {
  return {
    encode(value) {
      const encoded = type.encode(value);
      return isBytes(encoded) ? encoded : encoded.finish();
    },
    decode: (data) => type.decode(data),
  };
}

export function isSchema(codec: object): codec is StandardSchemaV1 {
  if (Object(codec) !== codec) throw invalidArgument('a space needs a schema or a codec, such as json() or text()');
  return '~standard' in codec;
}

class InvalidValue extends Error {
  readonly issues: readonly ValueIssue[];

  constructor(issues: readonly ValueIssue[]) {
    super(issues.map(({ message }) => message).join('; '));
    this.issues = issues;
  }
}

/** Returns the issues that a codec reported by throwing `error`. */
export function issuesOf(error: unknown): readonly ValueIssue[] {
  if (typeof error === 'object' && error !== null && 'issues' in error && Array.isArray(error.issues)) return error.issues;
  return [{ message: describeError(error) }];
}

function validate(schema: StandardSchemaV1, value: unknown): unknown {
  const result = schema['~standard'].validate(value);
  return isPromise(result) ? result.then(accepted) : accepted(result);
}

function accepted(result: StandardResult<unknown>): unknown {
  if (result.issues !== undefined) throw new InvalidValue(result.issues);
  return result.value;
}

const decoder = new TextDecoder('utf-8', { fatal: true, ignoreBOM: true });

function strictText(data: Uint8Array): string {
  return decoder.decode(data);
}
