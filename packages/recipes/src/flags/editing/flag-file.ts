import { isUint8Array } from 'node:util/types';
import { ConclaveError, isConclaveError, type JsonValue } from '@conclave/sdk';
import { invalidArgument } from '../../core/errors.ts';
import { contentOf, type DataFile, onlyDocument, parseJsonFile, parseYamlFile } from '../../core/files/data-file.ts';
import { repeatedNames } from '../../core/files/json-fault.ts';
import { faultAt, textOfFile } from '../../core/files/text-file.ts';
import { isObject, withoutMark } from '../../core/json-text.ts';
import type { FlagDefinition } from '../definition/flag-definition.ts';
import { entriesIn } from './file-entries.ts';
import { booleanMeantBy, expanded, isPlain, type Replaced, type ShortFlag, shortened } from './short-form.ts';

/** Content of a file of [flagd](https://flagd.dev/reference/flag-definitions/). An import also takes flags in a {@link ShortFlag} form. */
export interface FlagFile<Flag = FlagDefinition> {
  readonly $schema?: string | undefined;
  readonly flags: Readonly<Record<string, Flag>>;
  /** Rules that flags refer to as `{ "$ref": name }`. */
  readonly $evaluators?: Readonly<Record<string, JsonValue>> | undefined;
  /** Metadata of all flags. An import adds it to that of each flag. */
  readonly metadata?: FlagDefinition['metadata'];
  /** Names that an import with `wait` accepts although no application declares them. They are not stored. */
  readonly undeclared?: readonly string[] | undefined;
}

/** Flags and evaluators by name, not yet validated. */
export interface FlagContent {
  readonly flag: ReadonlyMap<string, unknown>;
  readonly evaluator: ReadonlyMap<string, unknown>;
}

/** Field of the metadata of a killed flag in a file, with the state of its definition. */
const killedField = 'killedFrom';
const definitionFields = new Set(['state', 'description', 'variants', 'defaultVariant', 'targeting', 'metadata']);
const fileBytesMax = 4 * 1_024 * 1_024;

interface Strays {
  /** Fields that an import ignores, at the top of the file or in a definition. */
  readonly ignored: readonly string[];
  /** Names of variants, metadata, attributes and evaluators. */
  readonly nested: readonly string[];
}

/** File of flags that has been read. */
export interface ParsedFlagFile {
  /** Undefined if the file was given as an object. */
  readonly text: string | undefined;
  /** Value of {@link FlagFile.undeclared} as the file gave it, not yet validated. */
  readonly undeclared: unknown;
  /** Names that may be flags with the wrong indentation. */
  readonly strays: Strays;
  /** Returns the content. A short form depends on the flag that it replaces. */
  contentOver(storedFlag: (name: string) => Replaced): FlagContent;
}

/** Reads a file of flagd: its parsed content, or its JSON or YAML as text or bytes. */
export async function readFlagFile(given: FlagFile<FlagDefinition | ShortFlag> | string | Uint8Array): Promise<ParsedFlagFile> {
  const isText = typeof given === 'string' || isUint8Array(given);
  if (isText && given.length > fileBytesMax) throw invalidArgument('the file has more than 4 MiB: import its flags in parts');
  const text = isText ? (typeof given === 'string' ? withoutMark(given) : textOfFile(given, 'the file')) : undefined;
  const file: unknown = text === undefined ? given : await parse(text);
  const { $schema: _, flags, $evaluators, metadata, undeclared, ...others } = Object(file) as Record<string, unknown>;
  if (typeof flags !== 'object' || flags === null)
    throw invalidArgument(
      `a file of flagd needs the field "flags"${typeof file === 'string' ? ': pass the content of the file, not its path' : 'file' in Object(file) ? ': pass the field "file" of the export' : ''}`,
    );
  if (others['evaluators'] !== undefined && $evaluators === undefined)
    throw invalidArgument('a file of flagd has no field "evaluators": write "$evaluators"');
  for (const [name, value] of Object.entries({ $evaluators, metadata }))
    if (!isObject(value ?? {})) throw invalidArgument(`"${name}" in a file of flagd must be an object`);
  const flag = new Map<string, unknown>();
  for (const [name, definition] of Array.isArray(flags) ? flags.map(byKey) : Object.entries(flags)) {
    if (flag.has(name)) throw invalidArgument(`the file has the flag ${name} twice: remove one`);
    flag.set(name, definition);
  }
  const withMetadata = (definition: unknown): unknown => {
    const own = isObject(definition) ? (definition['metadata'] ?? {}) : undefined;
    return isObject(metadata) && isObject(own) ? { ...(definition as object), metadata: { ...metadata, ...own } } : definition;
  };
  const evaluator = new Map(Object.entries($evaluators ?? {}));
  const contentOver: ParsedFlagFile['contentOver'] = (storedFlag) => ({
    flag: new Map([...flag].map(([name, entry]) => [name, withMetadata(expanded(name, entry, storedFlag(name)))])),
    evaluator,
  });
  return { text, undeclared, strays: straysIn(flag, others, [metadata, $evaluators]), contentOver };
}

/** Leaves out the names of the file's flags, unless the top of the file gives one of them another value of its type. */
function straysIn(flags: ReadonlyMap<string, unknown>, top: Readonly<Record<string, unknown>>, shared: readonly unknown[]): Strays {
  const entries = [...flags.values()].filter(isObject);
  const namesIn = (parts: readonly unknown[]): string[] =>
    [...new Set(parts.filter(isObject).flatMap(Object.keys))].filter((name) => !flags.has(name));
  const unknown = namesIn(entries.filter((entry) => 'variants' in entry)).filter((field) => !definitionFields.has(field));
  // A list is never a flag.
  const beside = Object.fromEntries(Object.entries(top).filter(([, value]) => !Array.isArray(value)));
  const contradicts = ([name, value]: [string, unknown]): boolean =>
    isPlain(value) && typeof value === typeof flags.get(name) && value !== flags.get(name);
  const contradicted = Object.entries(beside).filter(contradicts);
  const nested = entries.flatMap((entry) => {
    const { when, values } = Object(entry['rollout']);
    return [entry['variants'], entry['metadata'], entry['targeting'], when, values].flat();
  });
  return { ignored: [...namesIn([beside]), ...contradicted.map(([name]) => name), ...unknown], nested: namesIn([...shared, ...nested]) };
}

/** Refuses a plain value such as `off` without quotes, which is a text here and a boolean elsewhere. @throws ConclaveError `invalid-value` */
export async function assertNoBareWords({ text, contentOver }: ParsedFlagFile, fileName = 'the file'): Promise<void> {
  const suspects = [...contentOver(() => ({ old: Object() })).flag].filter(([, flag]) => booleanMeantBy(flag) !== undefined);
  if (text === undefined || suspects.length === 0) return;
  const entries = await entriesIn(text);
  const faults = suspects
    .filter(([name]) => entries.get(name)?.isUnquoted)
    .map(
      ([name, flag]) =>
        `${fileName}, line ${entries.get(name)?.line}: ${name}: write ${booleanMeantBy(flag)} for a boolean, or put the text in quotes`,
    );
  if (faults.length === 0) return;
  const message = `nothing was written: ${faults.slice(0, 10).join('; ')}`;
  throw new ConclaveError({ code: 'invalid-value', message, outcome: 'not-applied' });
}

export const slipReason = 'it is named like a flag, but is not directly below "flags": correct its indentation, or give it another name';

/** Returns the stored flags that the file has in the wrong place. @param stored - texts of the flags by name */
export function slipsIn({ strays: { ignored, nested } }: ParsedFlagFile, stored: ReadonlyMap<string, string>): string[] {
  // A variant or an attribute may have the name of a flag. It is a slip only if the name appears there just as the flag disappears.
  const isNew = (name: string): boolean => ![...stored.values()].some((text) => text.includes(JSON.stringify(name)));
  return [...new Set([...ignored.filter((name) => stored.has(name)), ...nested.filter((name) => stored.has(name) && isNew(name))])];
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

/** Returns an exported file as a person would write it. */
export function toShortFile(file: FlagFile): FlagFile<FlagDefinition | ShortFlag> {
  const { $schema: _, flags, ...rest } = file;
  return { flags: Object.fromEntries(Object.entries(flags).map(([name, flag]) => [name, shortened(flag)])), ...rest };
}

export async function toYaml(file: FlagFile<FlagDefinition | ShortFlag>): Promise<string> {
  const { Document, isCollection, visit } = await import('yaml');
  // Quotes texts such as `off`, which older versions of YAML read as booleans.
  const document = new Document(file, { compat: 'yaml-1.1', aliasDuplicateObjects: false });
  visit(document, {
    Seq(_, list) {
      list.flow = !list.items.some(isCollection);
    },
  });
  return document.toString({ lineWidth: 0, blockQuote: false, flowCollectionPadding: false, doubleQuotedAsJSON: true });
}

/** Reads a flag of a list, which flagd accepts in place of an object. */
function byKey(given: unknown): [string, unknown] {
  const { key, ...definition } = Object(given) as Record<string, unknown>;
  if (typeof key !== 'string') throw invalidArgument('each flag in a list of flags needs the field "key"');
  return [key, definition];
}

async function parse(text: string): Promise<unknown> {
  if (text.trim() === '') throw invalidArgument('the file is empty');
  const file = { path: 'the file', text };
  const isJson = /^\s*(?:\{|\/[/*])/.test(text);
  let content: unknown;
  try {
    content = isJson ? await fromJson(file) : await fromYaml(file);
  } catch (error) {
    if (!isConclaveError(error, 'invalid-argument')) throw error;
    // The file has no name, so the message says which format was assumed.
    throw invalidArgument(`${error.message} (as it is, this is not valid ${isJson ? 'JSON' : 'YAML'})`);
  }
  return flagsIn(content);
}

async function fromJson(file: DataFile): Promise<unknown> {
  const content = await parseJsonFile(file);
  const [repeated] = await repeatedNames(file.text);
  if (repeated !== undefined) throw faultAt(file.path, file.text, repeated, 'a name occurs twice');
  return content;
}

async function fromYaml(file: DataFile): Promise<unknown> {
  const documents = await parseYamlFile(file, { stringKeys: true, ignoresWarnings: true });
  const contents = documents.map((document) => contentOf(file, document));
  if (!contents.every(isResource)) onlyDocument(file, documents);
  return contents.length > 1 ? { apiVersion: 'v1', kind: 'List', items: contents } : contents[0];
}

function isResource(content: unknown): content is Record<string, unknown> {
  return isObject(content) && typeof content['apiVersion'] === 'string' && typeof content['kind'] === 'string' && !('flags' in content);
}

/** Returns the flags of a Kubernetes manifest, and any other content as it is. */
function flagsIn(content: unknown): unknown {
  if (!isResource(content)) return content;
  const resources: readonly unknown[] = Array.isArray(content['items']) ? content['items'] : [content];
  const found = resources.filter(isResource).filter(({ kind }) => kind === 'FeatureFlag');
  if (found.length > 1)
    throw invalidArgument(`the file has ${found.length} FeatureFlag resources: import each with its flagSpec from a file of its own`);
  const { flagSpec } = Object(found[0]?.['spec']) as { readonly flagSpec?: unknown };
  if (flagSpec === undefined)
    throw invalidArgument('the manifest has no FeatureFlag with spec.flagSpec: import a file with the field "flags"');
  return flagSpec;
}
