import { isUint8Array } from 'node:util/types';
import type { JsonValue } from '@conclave/sdk';
import { invalidArgument } from '../core/errors.ts';
import { withoutMark } from '../core/json-text.ts';
import { decodeText, faultAt } from '../core/text-file.ts';
import type { FlagDefinition } from './flag-definition.ts';

/** Content of a file of [flagd](https://flagd.dev/reference/flag-definitions/). */
export interface FlagFile {
  readonly $schema?: string | undefined;
  readonly flags: Readonly<Record<string, FlagDefinition>>;
  /** Rules that flags refer to as `{ "$ref": name }`. */
  readonly $evaluators?: Readonly<Record<string, JsonValue>> | undefined;
  /** Metadata of all flags. An import adds it to that of each flag. */
  readonly metadata?: FlagDefinition['metadata'];
}

/** Flags and evaluators by name, not yet validated. */
export interface FlagContent {
  readonly flag: ReadonlyMap<string, unknown>;
  readonly evaluator: ReadonlyMap<string, unknown>;
}

/** Field of the metadata of a killed flag in a file, with the state of its definition. */
const killedField = 'killedFrom';
const fileBytesMax = 4 * 1_024 * 1_024;

/** Reads a file of flagd: its parsed content, or its JSON or YAML as text or bytes. */
export async function readFlagFile(given: FlagFile | string | Uint8Array): Promise<FlagContent> {
  const isText = typeof given === 'string' || isUint8Array(given);
  if (isText && given.length > fileBytesMax) throw invalidArgument('the file has more than 4 MiB: import its flags in parts');
  const file: unknown = isText ? await parse(typeof given === 'string' ? withoutMark(given) : decodeText(given, 'the file')) : given;
  const { flags, $evaluators, metadata, evaluators } = Object(file) as Record<string, unknown>;
  if (typeof flags !== 'object' || flags === null)
    throw invalidArgument(
      `a file of flagd needs the field "flags"${typeof file === 'string' ? ': pass the content of the file, not its path' : 'file' in Object(file) ? ': pass the field "file" of the export' : ''}`,
    );
  if (evaluators !== undefined && $evaluators === undefined)
    throw invalidArgument('a file of flagd has no field "evaluators": write "$evaluators"');
  for (const [name, value] of Object.entries({ $evaluators, metadata }))
    if (!isObject(value ?? {})) throw invalidArgument(`"${name}" in a file of flagd must be an object`);
  const flag = new Map<string, unknown>();
  for (const [name, definition] of Array.isArray(flags) ? flags.map(byKey) : Object.entries(flags)) {
    if (flag.has(name)) throw invalidArgument(`the file has the flag ${name} twice: remove one`);
    const own = isObject(definition) ? (definition['metadata'] ?? {}) : undefined;
    flag.set(name, isObject(metadata) && isObject(own) ? { ...(definition as object), metadata: { ...metadata, ...own } } : definition);
  }
  return { flag, evaluator: new Map(Object.entries($evaluators ?? {})) };
}

/** Returns a killed flag for a file. Every reader finds it disabled, and an import restores its state and its kill switch. */
export function asKilled(flag: FlagDefinition): FlagDefinition {
  return { ...flag, state: 'DISABLED', metadata: { ...flag.metadata, [killedField]: flag.state } };
}

/** Reverses {@link asKilled}. A flag that was enabled in the file since then is not killed. */
export function fromKilled(given: JsonValue): { readonly flag: JsonValue; readonly isKilled: boolean } {
  const { metadata, ...flag } = Object(given);
  const { [killedField]: state, ...rest } = Object(metadata);
  if (state === undefined) return { flag: given, isKilled: false };
  const isKilled = flag.state === 'DISABLED';
  return { flag: { ...flag, ...(isKilled && { state }), ...(Object.keys(rest).length > 0 && { metadata: rest }) }, isKilled };
}

export function toFlagFile({ flag, evaluator }: FlagContent): FlagFile {
  const file = { $schema: 'https://flagd.dev/schema/v0/flags.json', flags: Object.fromEntries(flag) };
  return (evaluator.size === 0 ? file : { ...file, $evaluators: Object.fromEntries(evaluator) }) as FlagFile;
}

/** Reads a flag of a list, which flagd accepts in place of an object. */
function byKey(given: unknown): [string, unknown] {
  const { key, ...definition } = Object(given) as Record<string, unknown>;
  if (typeof key !== 'string') throw invalidArgument('each flag in a list of flags needs the field "key"');
  return [key, definition];
}

/** JSON is read as YAML too, whose parser names the line of a fault and refuses a name that occurs twice. */
async function parse(text: string): Promise<unknown> {
  if (text.trim() === '') throw invalidArgument('the file is empty');
  const { parseDocument } = await import('yaml');
  const isJson = text.trimStart().startsWith('{');
  // A tab in JSON is white space, which YAML does not always accept.
  const document = parseDocument(isJson ? text.replaceAll('\t', ' ') : text, {
    merge: true,
    prettyErrors: false,
    logLevel: 'error',
    stringKeys: true,
  });
  const [fault] = document.errors;
  if (fault !== undefined) throw faultAt('the file', text, fault.pos[0], `this is not valid ${isJson ? 'JSON' : 'YAML'}: ${fault.message}`);
  try {
    return isJson ? JSON.parse(text) : document.toJS();
  } catch (error) {
    throw invalidArgument(`the file is not valid ${isJson ? 'JSON' : 'YAML'}: ${(error as Error).message}`);
  }
}

function isObject(value: unknown): value is Record<string, unknown> {
  return typeof value === 'object' && value !== null && !Array.isArray(value);
}
