import { type KeyRange, prefix } from '@conclave/sdk';
import { nameOfPart, namePart } from '../../core/arguments.ts';
import { invalidArgument } from '../../core/errors.ts';
import { prefixNeed, type RecipeNeeds } from '../../core/key-needs.ts';
import type { StoredKey as KeyOfStore } from '../../core/key-store.ts';
import type { Setting, StoredLayer } from '../values/setting.ts';
import { fromStored, valueFields } from '../values/typed-text.ts';

/** Key of the store with its value. */
export interface StoredKey {
  readonly key: string;
  readonly value: string;
  /** Undefined if the key is not written yet. */
  readonly revision: bigint | undefined;
  /** Set for a value that a program is about to write, which has no other readings. */
  readonly isExact?: boolean;
}

/** Content of all layers in the store, by key. */
export type Stored = ReadonlyMap<string, StoredKey>;

/** New content by key; undefined for a deleted key. */
export type Changes = ReadonlyMap<string, StoredKey | undefined>;

/** Content of all layers at a revision. */
export interface Layers {
  readonly revision: bigint;
  readonly stored: Stored;
}

/** Layer in the store, with the names that it has. */
export interface LayerAddress {
  readonly layer: StoredLayer;
  /** Environment, service and instance, as far as the layer has them. */
  readonly names: readonly string[];
}

/** Setting with its rank. Higher ranks override lower ones. */
interface Placed {
  readonly setting: Setting;
  readonly rank: number;
}

/** Exceeds the number of names in any path. */
const depthMax = 2 ** 32;

/** Common prefix of all keys. Ends with the version of the format. */
export const root = 'conclave/config/1/';

/** Layers in the store, lowest first. The position of each is the number of its names. */
export const storedLayers: readonly StoredLayer[] = ['shared', 'environment', 'service', 'instance'];

/** Returns the layer that has these names. */
export function placeOf(names: readonly string[]): LayerAddress {
  return { layer: storedLayers[names.length] as StoredLayer, names };
}

/** Returns a text such as `service/prod/cart`. */
export function subjectOf({ layer, names }: LayerAddress): string {
  return [layer, ...names.map(namePart)].join('/');
}

/** Returns the prefix of the keys of a kind, such as `service` or `schema`, that begin with some names. */
export function prefixBelow(kind: string, names: readonly string[]): string {
  return `${root}${[kind, ...names.map(namePart)].join('/')}/`;
}

/** Returns the prefix of the last good copies of the services that read a layer with these names. */
export function copyPrefixOf(names: readonly string[]): string {
  return ['conclave/last-good/1', ...names.slice(0, 2).map(namePart), ''].join('/');
}

/** Returns the prefixes of a layer, of those below it, and of all those above it. */
export function prefixesAround({ names }: LayerAddress): readonly string[] {
  return storedLayers.map((layer, count) => prefixBelow(layer, names.slice(0, count)));
}

/** Returns the layer of a key, and the rest of the key. Returns undefined for a key that no process reads as a setting. */
export function locate(key: string): { readonly place: LayerAddress; readonly rest: string } | undefined {
  if (!key.startsWith(root)) return undefined;
  const [layer, ...parts] = key.slice(root.length).split('/');
  const count = storedLayers.indexOf(layer as StoredLayer);
  const names = count < 0 || parts.length <= count ? undefined : namesIn(parts.slice(0, count));
  return names && { place: placeOf(names), rest: parts.slice(count).join('/') };
}

/** Reverses `namePart` for parts of a key. Returns undefined if one of them is not an escaped name. */
export function namesIn(parts: readonly string[]): readonly string[] | undefined {
  const names = parts.map(nameOfPart);
  return names.every((name, at) => name !== '' && namePart(name) === parts[at]) ? names : undefined;
}

/**
 * Keys of a layer and of those below it: `conclave/config/1/<layer>/<names>/<path>`, each with its value as JSON. For each key that
 * this recipe writes, the key `…/by` contains the author, and `…/note/by` the time and the reason. The latter has this ending
 * because readers skip only such keys.
 */
export class Layout {
  readonly #names: readonly string[];
  readonly #prefixes: ReadonlyMap<StoredLayer, string>;
  /** Settings that are already parsed. */
  readonly #read = new WeakMap<StoredKey, Placed>();

  /** @param names - those of the highest layer */
  constructor(names: readonly string[]) {
    this.#names = names;
    this.#prefixes = new Map(this.places.map((place) => [place.layer, prefixBelow(place.layer, place.names)]));
  }

  get places(): readonly LayerAddress[] {
    return storedLayers.slice(0, this.#names.length + 1).map((layer, count) => ({ layer, names: this.#names.slice(0, count) }));
  }

  get prefixes(): readonly string[] {
    return [...this.#prefixes.values()];
  }

  get targets(): readonly KeyRange[] {
    return this.prefixes.map((text) => prefix(text));
  }

  placeOf(layer: StoredLayer): LayerAddress {
    const place = this.places.find((one) => one.layer === layer);
    if (place !== undefined) return place;
    throw invalidArgument(
      layer === 'instance'
        ? 'this configuration has no layer instance: pass the option instance to config()'
        : `layer must be shared, environment, service or instance, not ${String(layer)}`,
    );
  }

  /** Returns the prefix of all keys of a layer. */
  prefixOf(layer: StoredLayer): string {
    return prefixBelow(layer, this.placeOf(layer).names);
  }

  /** Returns a key as a setting, or undefined if it is none of these layers. */
  settingOf(key: string, value: string): Setting | undefined {
    return this.settingsOf(new Map([[key, { key, value, revision: undefined }]]))[0];
  }

  keyOf(layer: StoredLayer, path: readonly string[]): string {
    return this.prefixOf(layer) + textOf(path);
  }

  /**
   * Parses the settings and sorts them by layer, and within a layer by the length of the path. Later ones override earlier ones.
   */
  settingsOf(stored: Stored): readonly Setting[] {
    const found: Placed[] = [];
    for (const one of stored.values()) {
      const placed = isAuthorKey(one.key) ? undefined : this.#place(one);
      if (placed === undefined) continue;
      const by = authorOf(stored, one);
      found.push(by === undefined ? placed : { ...placed, setting: { ...placed.setting, by } });
    }
    return found.sort((one, other) => one.rank - other.rank).map(({ setting }) => setting);
  }

  /** Returns the author keys that were written after their settings, each as the setting `….by` that it may stand for. */
  loneAuthorsOf(stored: Stored): readonly Setting[] {
    return [...stored.values()].flatMap(({ key, value, revision = 0n }) => {
      const signed = signedKeyOf(key);
      if (value === '' || signed === undefined) return [];
      if ((stored.get(signed)?.revision ?? 0n) >= revision) return [];
      const setting = this.#place({ key: `${signed}.by`, value, revision })?.setting;
      return setting === undefined ? [] : [{ ...setting, key }];
    });
  }

  #place(one: StoredKey): Placed | undefined {
    const known = this.#read.get(one);
    if (known !== undefined) return known;
    const layers = [...this.#prefixes];
    const at = layers.findIndex(([, start]) => one.key.startsWith(start));
    const [layer, start] = layers[at] ?? [];
    if (layer === undefined || start === undefined) return undefined;
    const setting = toSetting(layer, one.key.slice(start.length), one);
    const placed = { setting, rank: at * depthMax + setting.path.length };
    this.#read.set(one, placed);
    return placed;
  }
}

const authorSuffix = '/by';
const noteSuffix = '/note/by';

/** Returns whether a key contains an author or a note. A setting named `by` at the top has the same ending. */
export function isAuthorKey(key: string): boolean {
  return key.endsWith(authorSuffix) && locate(key)?.rest !== 'by';
}

export function isNoteKey(key: string): boolean {
  return key.endsWith(noteSuffix) && locate(key)?.rest.endsWith(noteSuffix) === true;
}

/** Returns the key that contains the time and the reason of the change of another key. */
export function noteKeyOf(key: string): string {
  return key + noteSuffix;
}

/** Returns the key that contains the author of another key. */
export function authorKeyOf(key: string): string {
  return key + authorSuffix;
}

/** Reverses {@link authorKeyOf}. Returns undefined for any other key. */
export function signedKeyOf(key: string): string | undefined {
  return isAuthorKey(key) && !isNoteKey(key) ? key.slice(0, -authorSuffix.length) : undefined;
}

/** Returns the author of a setting. Ignores an author key of another transaction: the setting was then changed by hand. */
export function authorOf(stored: Stored, { key, revision }: Pick<StoredKey, 'key' | 'revision'>): string | undefined {
  const author = stored.get(authorKeyOf(key));
  return author === undefined || author.revision !== revision || author.value === '' ? undefined : author.value;
}

export function withChanges(stored: Stored, changes: Changes): Stored {
  const result = new Map(stored);
  for (const [key, now] of changes) {
    if (now === undefined) result.delete(key);
    else result.set(key, now);
  }
  return result;
}

/** Returns the changes that lead from one content to another. */
export function differenceOf(before: Stored, after: Stored): Changes {
  const keys = [...new Set([...before.keys(), ...after.keys()])];
  return new Map(keys.filter((key) => !isSameWrite(before.get(key), after.get(key))).map((key) => [key, after.get(key)]));
}

/** Also compares the values, because a restored store hands out revisions again. */
function isSameWrite(one: StoredKey | undefined, other: StoredKey | undefined): boolean {
  return one?.revision === other?.revision && one?.value === other?.value;
}

/** Returns the highest revision of some keys, or 0. */
export function lastWriteOf(keys: Iterable<StoredKey>): bigint {
  return [...keys].reduce((newest, { revision = 0n }) => (revision > newest ? revision : newest), 0n);
}

export function toStoredKey({ key, value, modRevision }: KeyOfStore): StoredKey {
  return { key, value, revision: modRevision };
}

export function byKey(keys: Iterable<KeyOfStore>): Stored {
  return new Map([...keys].map((one) => [one.key, toStoredKey(one)]));
}

/**
 * Splits a path such as `http.timeoutMs` into names. In a name, a dot, slash or percent sign is written as `%2E`, `%2F` or `%25`.
 */
export function namesOf(path: string): readonly string[] {
  if (typeof path !== 'string') throw invalidArgument(`a path must be text, such as http.timeoutMs, not ${typeof path}`);
  const names = path.split('.').map((name) => name.replaceAll(/%(2E|2F|25)/gi, decodeURIComponent));
  if (names.includes('') || !path.isWellFormed()) throw invalidArgument(`${JSON.stringify(path)} is not a path such as http.timeoutMs`);
  return names;
}

/** Same as {@link namesOf}, for the rest of a key, which may be no valid path. */
export function pathIn(text: string): readonly string[] {
  try {
    return namesOf(text);
  } catch {
    // A key that is no valid setting may still hold a secret.
    return text.split('.');
  }
}

/** Reverses {@link namesOf}. */
export function textOf(names: readonly string[]): string {
  return names.map((name) => namePart(name).replaceAll('.', '%2E')).join('.');
}

function toSetting(layer: StoredLayer, text: string, { key, value, revision, isExact }: StoredKey): Setting {
  const origin = { layer, key, revision, by: undefined };
  const path = pathIn(text);
  // Only the author key contains a slash.
  if (text.includes('/') || path.includes('') || !text.isWellFormed())
    return { ...origin, path, value: undefined, fault: 'the key does not end with a path such as http.timeoutMs', isMisnamed: true };
  try {
    return { ...origin, path, ...(isExact ? { value: JSON.parse(value) } : valueFields(fromStored(value))) };
  } catch (error) {
    return { ...origin, path, value: undefined, fault: (error as Error).message };
  }
}

/** A service reads its four layers, and writes its reports, the marks of its secrets and its last good copies. */
export const configNeeds: RecipeNeeds = ({ service, environments }) =>
  environments.flatMap((environment) => [
    ...prefixesAround(placeOf([environment, service])).map((start) => prefixNeed(start, 'read')),
    ...['secret', 'schema', 'process'].map((kind) => prefixNeed(prefixBelow(kind, [environment, service]))),
    prefixNeed(copyPrefixOf([environment, service])),
  ]);

/** Returns the environment whose layer has exactly this prefix. */
export function environmentIn(start: string): string | undefined {
  const found = locate(start);
  return found?.place.layer === 'environment' && found.rest === '' ? found.place.names[0] : undefined;
}
