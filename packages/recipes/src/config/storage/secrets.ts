import { isConclaveError, type KeyValue, type Namespace, prefix, type RequestOptions } from '@conclave/sdk';
import { passwordsIn } from '@conclave/sdk/internal';
import { journalRoot, readEntry } from '../../core/journal/journal.ts';
import { parseJson } from '../../core/json-text.ts';
import { type Listing, type Problem, readListing } from '../../core/listings/listing.ts';
import { textsOf, withoutQuotes } from '../values/quotes.ts';
import { areRelated, isTooDeep, partsOf as partsOfValue, type Setting, setsPath } from '../values/setting.ts';
import {
  isAuthorKey,
  isNoteKey,
  Layout,
  locate,
  namesIn,
  namesOf,
  pathIn,
  placeOf,
  prefixBelow,
  prefixesAround,
  root,
  textOf,
} from './layout.ts';
import { isTrialKey, parseTrial, settingKeyOf, triedSettingIn } from './trial-record.ts';

interface Entry {
  readonly key: string;
  readonly value: string;
}

type Path = readonly string[];

/** Path that a service or an operator has named as secret. */
export interface Declaration {
  /** Environment and service, or fewer names if the service is not known. */
  readonly names: readonly string[];
  readonly path: Path;
}

/** Prefix of the keys `<environment>/<service>/<path>`, one for each secret path of a service. */
export const secretRoot: string = prefixBelow('secret', []);

/** Stands in place of the reason why a secret value has failed, which may quote it. */
export const omittedReason = 'the reason is omitted because it may reveal a secret';

const keyWords = '(?:api|private|access|signing|encryption|master|licen[cs]e|auth|client|app|account|session|ssh|hmac|jwt)_?keys?';
/** Matches a name of a secret text, after its words were joined by `_`. */
const textName = new RegExp(
  `passw(?:or)?d|passphrase|secret|credential|(?:^|_)(?:pass|pwd|pin|dsn|salt|authorization|${keyWords})(?:_|$)|tokens?(?:_|$)`,
);
/** Matches a name of a secret number. A name such as `maxTokens` or `passwordMinLength` is none. */
const numberName = new RegExp(`(?:passw(?:or)?d|passphrase|secret|token|(?:^|_)(?:pass|pwd|pin|${keyWords}))$`);
/** Match a secret in a query, a connection string or broken JSON, and a private key. */
const secretTexts = [/(?:passw(?:or)?d|pwd|secret|token|(?:api|access|account|private)[_-]?key)\\?["']? ?[=:]/i, /PRIVATE KEY-----/];

/** Returns whether a value has a secret by one of its names, or by its content. */
export function looksSecret(path: Path, value: unknown): boolean {
  return isTooDeep(value) || hasSecret(path, value);
}

/** Matches the key of a flag, an evaluator or a kill switch, or of the record of their changes, also within a namespace. */
const flagKey = /conclave\/(flags|flag-changes)\/1\/[^/]+\/(\w+)\//;

/** Returns whether the content of a key has a secret. The name of a flag counts only for the values of its variants. */
export function contentLooksSecret(key: string, name: string, content: unknown): boolean {
  const [, area, kind] = flagKey.exec(key) ?? [];
  // A flag without variants was written by hand, and may be the value itself.
  if (area === undefined || (area === 'flags' && kind === 'flag' && Object(content).variants === undefined))
    return looksSecret([name], content);
  // A record lists the changes of a flag, each with its definition.
  const flags = Array.isArray(content) ? content.map((change) => change?.flag) : [content];
  const hasSecretVariant = (flag: unknown): boolean => looksSecret([name], Object(flag).variants);
  return looksSecret([], content) || flags.some(hasSecretVariant);
}

function hasSecret(path: Path, value: unknown): boolean {
  if (typeof value === 'object' && value !== null)
    return Object.entries(value).some(([name, part]) => hasSecret(Array.isArray(value) ? path : [...path, name], part));
  const words = (name: string): string => name.replaceAll(/(?<=[a-z\d])(?=[A-Z])|[^a-zA-Z]+/g, '_').toLowerCase();
  if (typeof value === 'string')
    return passwordsIn(value).length > 0 || secretTexts.some((one) => one.test(value)) || textName.test(words(path.join('.')));
  return (typeof value === 'number' || typeof value === 'bigint') && numberName.test(words(path.at(-1) ?? ''));
}

/** Returns the secret parts of some settings: by their paths, and by their names and content. */
export function secretPartsOf(settings: readonly Setting[], paths: readonly Path[]): readonly Pick<Setting, 'path' | 'value'>[] {
  return settings
    .filter(({ revision, value }) => revision === undefined || !isTooDeep(value))
    .flatMap((setting) => partsOfValue(setting.value, setting.path))
    .filter((part) => paths.some((path) => setsPath(part, path)) || looksSecret(part.path, part.value));
}

/** Decides which values are secret: by the declared paths, and by their names and content. */
export class Secrets {
  readonly #declared: readonly Declaration[];
  readonly #keys: readonly Entry[];
  readonly #textsByNames = new Map<string, readonly string[]>();
  readonly #byNames = new Map<string, readonly Declaration[]>();

  /** @param keys - any keys of the store, of which reported secret paths and notes count */
  constructor(keys: Iterable<{ readonly key: string; readonly value: string }>, own: readonly Declaration[] = []) {
    this.#keys = [...keys];
    this.#declared = [...own, ...this.#keys.flatMap(({ key, value }) => declarationsIn(key, value))];
  }

  /** Returns the declared paths that apply to a layer with these names. Those of a service apply in every environment. */
  declaredFor(names: readonly string[]): readonly Declaration[] {
    const id = JSON.stringify(names.slice(0, 2));
    const applies = ({ names: own }: Declaration): boolean => (own.length < 2 ? areRelated(own, names) : (names[1] ?? own[1]) === own[1]);
    return this.#byNames.getOrInsertComputed(id, () => this.#declared.filter(applies));
  }

  /** Returns whether a value in a layer is secret, or contains a secret. */
  inValue(names: readonly string[], path: Path, value: unknown): boolean {
    return this.declaredFor(names).some((one) => setsPath({ path, value }, one.path)) || looksSecret(path, value);
  }

  /** Returns a message about a service without the secret values that the keys have for it or for one of its instances. */
  withoutQuotes(names: readonly string[], message: string): string {
    const texts = this.#textsByNames.getOrInsertComputed(JSON.stringify(names), () => {
      const settings = this.#keys.flatMap(({ key, value }) => {
        const own = locate(key)?.place.names;
        return (own && areRelated(own, names) && new Layout(own).settingOf(key, value)) || [];
      });
      const paths = this.declaredFor(names).map(({ path }) => path);
      return textsOf(secretPartsOf(settings, paths).map(({ value }) => value));
    });
    return withoutQuotes(message, texts);
  }

  /** Returns whether the text of any key is secret, or contains a secret. */
  inKey(key: string, text: string): boolean {
    const tried = triedSettingIn(key);
    if (tried !== undefined) return this.inKey(tried, text);
    if (isTrialKey(key)) {
      const names = locate(key)?.place.names ?? [];
      return parseTrial(text)?.edits.some((one) => one.isSecret || this.inKey(settingKeyOf(names, one), one.text ?? 'null')) ?? true;
    }
    let value: unknown = text;
    try {
      value = parseJson(text);
    } catch {
      // The value is plain text.
    }
    const found = locate(key);
    if (found === undefined) return contentLooksSecret(key, key, value);
    // A slash is a frequent mistake for a dot.
    return !isAuthorKey(key) && this.inValue(found.place.names, pathIn(found.rest.replaceAll('/', '.')), value);
  }
}

/** Reads the reported secret paths, and those in the notes below some prefixes of settings. */
export function readSecrets(
  client: Namespace,
  prefixes: readonly string[],
  options: RequestOptions,
): Promise<{ secrets: Secrets } & Listing> {
  const query = { subject: 'the secret paths', prefixes: [secretRoot, ...prefixes] };
  return readListing(client, { ...query, build: (kvs) => ({ secrets: new Secrets(kvs) }) }, options);
}

/** Reads the marks of all services, or else of those that read a layer. Resolves with undefined if the user may not. */
export async function marksFor(
  client: Namespace,
  names: readonly string[],
  { deadlineMs, signal }: RequestOptions = {},
): Promise<readonly KeyValue[] | undefined> {
  const read = async (start: string): Promise<readonly KeyValue[] | undefined> => {
    try {
      return (await client.list(prefix(start), { deadlineMs, signal })).kvs;
    } catch (error) {
      if (isConclaveError(error, 'permission-denied')) return undefined;
      throw error;
    }
  };
  // Both reads run at once, so that a user with few permissions needs no further round trip.
  const [all, own] = await Promise.all([...new Set([secretRoot, prefixBelow('secret', names.slice(0, 2))])].map(read));
  return all ?? own;
}

/** Returns the keys whose values are secret, each by the declarations of its own namespace. */
export async function secretsAmong(
  client: Namespace,
  entries: readonly Entry[],
  options: RequestOptions,
): Promise<Listing & { keys: string[] }> {
  const spaces = new Map<string, Entry[]>([['', []]]);
  for (const entry of entries) {
    const space = entry.key.slice(0, Math.max(0, entry.key.search(/conclave\/(?:config|journal)\/1\//)));
    spaces.getOrInsert(space, []).push(entry);
  }
  const hidden = new Set<Entry>();
  const problems: Problem[] = [];
  let revision = '0';
  for (const [space, own] of spaces) {
    const parts = own.map(({ key, value }) => partsOf(key.slice(space.length), value));
    const layers = parts.flat().some(({ key }) => key.startsWith(root)) ? prefixesAround(placeOf([])) : [];
    const read = await readSecrets(space === '' ? client : client.namespace(space), layers, options);
    const isBlind = read.problems.some(({ key }) => key === secretRoot);
    const isSecret = ({ key, value }: Entry): boolean => {
      const [kind, ...names] = key.startsWith(root) ? key.slice(root.length).split('/') : [];
      // A report has the values of a process's file, which does not know the secrets that an operator has declared.
      if (kind === 'schema' || kind === 'process') return isBlind || isInReport(read.secrets, namesIn(names.slice(0, 2)) ?? [], value);
      return kind !== 'secret' && ((isBlind && locate(key) !== undefined) || read.secrets.inKey(key, value));
    };
    for (const [at, entry] of own.entries()) if (parts[at]?.some(isSecret)) hidden.add(entry);
    problems.push(...read.problems);
    ({ revision } = read);
  }
  return { keys: entries.filter((entry) => hidden.has(entry)).map(({ key }) => key), revision, isSynced: true, problems };
}

/** Returns whether a report has a secret of its service: in a message, in a layer or as a default of its schema. */
function isInReport(secrets: Secrets, names: readonly string[], text: string): boolean {
  const declared = secrets.declaredFor(names);
  try {
    const messages: string[] = [];
    const report = JSON.parse(text, (name, part) => {
      if ((name === 'reason' || name === 'failure') && typeof part === 'string') messages.push(part);
      return part;
    });
    if (messages.some((message) => secrets.withoutQuotes(names, message) !== message)) return true;
    const values: { path: string; value?: unknown }[] = Array.isArray(report) ? report : (report.layers ?? []);
    return declared.some(
      ({ path }) =>
        values.some((one) => one.value !== undefined && setsPath({ path: pathIn(one.path), value: one.value }, path)) ||
        path.reduce((schema, name) => schema?.properties?.[name], report.schema)?.default !== undefined,
    );
  } catch {
    // A damaged report may hold anything.
    return declared.length > 0;
  }
}

/** Returns the values in an entry of the journal, which may be older than the declaration of a secret. Any other key is its only part. */
function partsOf(key: string, value: string): readonly Entry[] {
  const kv = { key, value, valueBytes: new TextEncoder().encode(key.startsWith(journalRoot) ? value : '') as Uint8Array } as KeyValue;
  const edits = key.startsWith(journalRoot) ? readEntry(kv, [])?.edits : undefined;
  return (
    edits?.flatMap((edit) => [edit.old, edit.value].flatMap((text) => (text === null ? [] : [{ key: edit.key, value: text }]))) ?? [
      { key, value },
    ]
  );
}

export function secretKeyOf(names: readonly string[], path: Path): string {
  return prefixBelow('secret', names) + textOf(path);
}

/** Reverses {@link secretKeyOf}. Returns undefined for a key that lacks a part. */
export function markIn(key: string): Declaration | undefined {
  const [environment = '', service = '', path] = key.slice(secretRoot.length).split('/');
  const names = namesIn([environment, service]);
  return names === undefined || !path ? undefined : { names, path: pathIn(path) };
}

/** Returns the paths that a mark, a note or the key of a trial names as secret. */
export function declarationsIn(key: string, value: string): readonly Declaration[] {
  if (key.startsWith(secretRoot)) return [markIn(key) ?? []].flat();
  if (!value.includes('"secret"') || !isNoteKey(key)) return [];
  const names = locate(key)?.place.names.slice(0, 2) ?? [];
  try {
    return (JSON.parse(value).secret ?? []).map((path: string) => ({ names, path: namesOf(path) }));
  } catch {
    // A damaged note declares nothing.
    return [];
  }
}
