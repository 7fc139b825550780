import { type KeyRange, prefix } from '@conclave/sdk';
import { hasLoneSurrogate, nameInKey, namePart } from '../core/arguments.ts';
import { invalidArgument } from '../core/errors.ts';
import type { StoredKey as KeyOfStore } from '../core/key-store.ts';
import type { Setting, StoredLayer } from './setting.ts';
import { fromStored, valueFields } from './typed.ts';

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

/** Content of all layers at a revision. */
export interface Layers {
  readonly revision: bigint;
  readonly stored: Stored;
}

export interface LayoutNames {
  readonly service: string;
  readonly environment: string;
  readonly instance: string | undefined;
}

/** Setting with its rank. Higher ranks override lower ones. */
interface Placed {
  readonly setting: Setting;
  readonly rank: number;
}

/** Exceeds the number of names in any path. */
const depthMax = 2 ** 32;

/** Common prefix of all keys. Ends with the version of the format. */
const root = 'conclave/config/1';

/**
 * Keys of the settings of one service: `conclave/config/1/<layer>/<names>/<path>`, each with its value as JSON. For each key that
 * this recipe writes, the additional key `…/by` contains the author.
 */
export class Layout {
  readonly #prefixes: ReadonlyMap<StoredLayer, string>;
  /** Settings that are already parsed. */
  readonly #read = new WeakMap<StoredKey, Placed>();

  constructor({ service, environment, instance }: LayoutNames) {
    const own = `${nameInKey(environment, 'environment')}/${nameInKey(service, 'service')}`;
    const prefixes = new Map<StoredLayer, string>([
      ['shared', `${root}/shared/`],
      ['environment', `${root}/environment/${nameInKey(environment, 'environment')}/`],
      ['service', `${root}/service/${own}/`],
    ]);
    if (instance !== undefined) prefixes.set('instance', `${root}/instance/${own}/${nameInKey(instance, 'instance')}/`);
    this.#prefixes = prefixes;
  }

  get targets(): readonly KeyRange[] {
    return [...this.#prefixes.values()].map((text) => prefix(text));
  }

  /** Returns the prefix of all keys of a layer. */
  prefixOf(layer: StoredLayer): string {
    const text = this.#prefixes.get(layer);
    if (text !== undefined) return text;
    throw invalidArgument(
      layer === 'instance'
        ? 'this configuration has no layer instance: pass the option instance to config()'
        : `layer must be shared, environment, service or instance, not ${String(layer)}`,
    );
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
      const placed = this.isAuthorKey(one.key) ? undefined : this.#place(one);
      if (placed === undefined) continue;
      const by = authorOf(stored, one);
      found.push(by === undefined ? placed : { ...placed, setting: { ...placed.setting, by } });
    }
    return found.sort((one, other) => one.rank - other.rank).map(({ setting }) => setting);
  }

  /** Returns whether a key contains an author. A setting named `by` at the top has the same ending. */
  isAuthorKey(key: string): boolean {
    return key.endsWith(authorSuffix) && ![...this.#prefixes.values()].some((start) => key === `${start}by`);
  }

  /** Returns the author keys that were written after their settings, each as the setting `….by` that it may stand for. */
  loneAuthorsOf(stored: Stored): readonly Setting[] {
    return [...stored.values()].flatMap(({ key, value, revision = 0n }) => {
      if (value === '' || !this.isAuthorKey(key)) return [];
      const signed = key.slice(0, -authorSuffix.length);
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

/** Returns the key that contains the author of another key. */
export function authorKeyOf(key: string): string {
  return key + authorSuffix;
}

/** Returns the author of a setting. Ignores an author key of another transaction: the setting was then changed by hand. */
export function authorOf(stored: Stored, { key, revision }: Pick<StoredKey, 'key' | 'revision'>): string | undefined {
  const author = stored.get(authorKeyOf(key));
  return author === undefined || author.revision !== revision || author.value === '' ? undefined : author.value;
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
  if (names.includes('') || hasLoneSurrogate(path)) throw invalidArgument(`${JSON.stringify(path)} is not a path such as http.timeoutMs`);
  return names;
}

/** Reverses {@link namesOf}. */
export function textOf(names: readonly string[]): string {
  return names.map((name) => namePart(name).replaceAll('.', '%2E')).join('.');
}

function toSetting(layer: StoredLayer, text: string, { key, value, revision, isExact }: StoredKey): Setting {
  const origin = { layer, key, revision, by: undefined };
  try {
    // Only the author key contains a slash.
    if (text.includes('/')) throw invalidArgument(`${JSON.stringify(text)} is not a path`);
    return { ...origin, path: namesOf(text), ...(isExact ? { value: JSON.parse(value) } : valueFields(fromStored(value))) };
  } catch (error) {
    return { ...origin, path: text.split('.'), value: undefined, fault: (error as Error).message };
  }
}
