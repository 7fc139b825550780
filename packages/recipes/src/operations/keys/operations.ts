import { isUtf8 } from 'node:buffer';
import { isUint8Array } from 'node:util/types';
import {
  ConclaveError,
  del,
  type Feed,
  get,
  type Key,
  type KeyValue,
  key as keyOf,
  type Namespace,
  type Operation,
  put,
  type RequestOptions,
  range,
  type Value,
} from '@conclave/sdk';
import { type RevisionLike, toRevision } from '../../core/arguments.ts';
import { invalidArgument, unknownNameError } from '../../core/errors.ts';
import { type Listing, liveListing, watchParts } from '../../core/listings/listing.ts';
import { type Changed, OperationTable } from '../../core/operator.ts';
import { aFunction, anything, aRevision, type CallOptions, OptionTable, requestOf, wholeNumber } from '../../core/options.ts';
import { followTree, type KeyName, type KeyTree, nameOf, partsBelow, readTree, type TreeQuery, toBytes, toKey } from './tree.ts';
import { readDeletions, readVersions, type Version } from './versions.ts';

/** Selects a page of a list. */
export interface KeyPageOptions {
  /** Continues a list after this key or folder. Default: from the beginning. */
  readonly after?: Key | undefined;
  /** Maximum number of entries, from 1 to 10,000. Default: 200. */
  readonly limit?: number | undefined;
}

/** Options of `search`. */
export interface KeySearchOptions extends KeyPageOptions, CallOptions {
  /** Default: all keys. */
  readonly prefix?: Key | undefined;
  /** Also searches the values that are not secret. Default: false. */
  readonly values?: boolean | undefined;
  /** Called after every 20,000 keys with the result so far. */
  readonly onProgress?: ((partial: KeySearch) => void) | undefined;
}

/** Keys that a search has found. */
export interface KeySearch extends Listing {
  /** In the order of their bytes. */
  readonly keys: readonly KeyName[];
  /** Number of keys that were examined. */
  readonly searched: number;
  /** Whether the search has stopped at `limit`. */
  readonly hasMore: boolean;
}

/** Options of `history`. */
export interface KeyHistoryOptions {
  /** Shows secret values. Default: false. */
  readonly reveal?: boolean | undefined;
  /** Maximum number of versions, from 1 to 10,000. Default: 20. */
  readonly limit?: number | undefined;
  /** Stops at the creation of an existing key. To find earlier deletions, the store reads its whole history. Default: false. */
  readonly sinceCreation?: boolean | undefined;
}

/** Write of a key, or its deletion. */
export interface KeyVersion {
  readonly revision: string;
  readonly isDeleted: boolean;
  /** Null for a deletion, and if it is hidden. */
  readonly value: string | null;
  /** Form of `value`: `base64` for bytes that are not UTF-8. */
  readonly encoding: 'text' | 'base64';
  readonly hidden: 'secret' | null;
  readonly sizeBytes: number;
  /** Number of writes since the key was created; 0 for a deletion. */
  readonly version: number;
  /** Id of its lease in hex. */
  readonly lease: string | null;
}

/** Versions of a key. */
export interface KeyHistory extends KeyName, Listing {
  /** Newest first. Empty if the history does not know the key. */
  readonly versions: readonly KeyVersion[];
  /** Whether older versions were left out because of `limit`. */
  readonly hasMore: boolean;
  /** Whether a compaction may have removed older versions. */
  readonly isCompacted: boolean;
}

/** Key that can be undeleted. */
export interface DeletedKey extends KeyName {
  /** Revision of the deletion. */
  readonly revision: string;
  readonly sizeBytes: number;
}

/** Keys that were deleted lately. */
export interface DeletedKeys extends Listing {
  /** Newest first. */
  readonly keys: readonly DeletedKey[];
  /** Deletions up to this revision were not looked for, or are compacted. */
  readonly afterRevision: string;
  readonly hasMore: boolean;
}

/** Options of a change of a key. */
export interface KeyEditOptions extends CallOptions {
  /** Rejects with `conflict` unless this is the revision of the last write, or 0 and the key does not exist. Default: no check. */
  readonly ifRevision?: RevisionLike | undefined;
}

/** Returns the keys whose values are secret. */
type FindSecrets = (
  keys: readonly { readonly key: string; readonly value: string }[],
  options: RequestOptions,
) => Promise<Listing & { readonly keys: readonly string[] }>;

const limitRule = wholeNumber(1, 10_000);
const pageRules = { after: anything, limit: limitRule };
const versionRules = { reveal: anything, limit: limitRule, sinceCreation: anything };
const tables = {
  tree: new OperationTable<KeyPageOptions & CallOptions>('keys.tree', pageRules),
  watchTree: new OptionTable<KeyPageOptions>('keys.watchTree', pageRules),
  search: new OperationTable<KeySearchOptions>('keys.search', { ...pageRules, prefix: anything, values: anything, onProgress: aFunction }),
  history: new OperationTable<KeyHistoryOptions & CallOptions>('keys.history', versionRules),
  watchHistory: new OptionTable<KeyHistoryOptions>('keys.watchHistory', versionRules),
  deleted: new OperationTable<Pick<KeyPageOptions, 'limit'> & CallOptions>('keys.deleted', { limit: limitRule }),
  edit: new OperationTable<KeyEditOptions>('a change of a key', { ifRevision: aRevision }),
};
const progressKeys = 20_000;

/**
 * Keys of any program: as folders, with their history, and with secrets hidden. Changes of keys are not recorded in the journal.
 *
 * @example
 * ```ts
 * import { operations } from '@conclave/recipes/operations';
 *
 * const { keys } = operations(client);
 * const { revision } = await keys.put('menu/soup', 'leek', { ifRevision: 0 });
 * for (const { key, count } of (await keys.tree('')).entries) console.log(key, count);
 * console.log((await keys.search('SOUP')).keys[0]?.key); // menu/soup
 * await keys.delete('menu/soup');
 * console.log((await keys.deleted('menu/')).keys[0]?.key); // menu/soup
 * await keys.undelete('menu/soup');
 * await keys.restore('menu/soup', revision);
 * for (const { revision, value } of (await keys.history('menu/soup')).versions) console.log(revision, value);
 * for (const feed of [keys.watchTree('menu/'), keys.watchHistory('menu/soup')]) feed.close();
 * ```
 */
export class KeyOperations {
  readonly #client: Namespace;
  readonly #findSecrets: FindSecrets;

  /** @internal */
  constructor(client: Namespace, findSecrets: FindSecrets) {
    this.#client = client;
    this.#findSecrets = findSecrets;
  }

  /** Returns the keys and folders directly below a prefix, with true counts. Reads no values. */
  async tree(prefix: Key, options: KeyPageOptions & CallOptions = {}): Promise<KeyTree> {
    const checked = tables.tree.check(options);
    return await readTree(this.#client, queryOf(prefix, checked), requestOf(checked));
  }

  /** Emits the result of `tree`, and again after each creation and deletion. Receives every write below the prefix. */
  watchTree(prefix: Key, options: KeyPageOptions = {}): Feed<KeyTree> {
    const checked = tables.watchTree.check(options);
    return followTree(this.#client, queryOf(prefix, checked));
  }

  /** Goes through all keys, and returns those whose name contains a text in any letter case. */
  async search(text: string, options: KeySearchOptions = {}): Promise<KeySearch> {
    const checked = tables.search.check(options);
    if (typeof text !== 'string') throw invalidArgument(`the text to search for must be a string, not ${typeof text}`);
    const { root, after, limit } = queryOf(checked.prefix ?? '', checked);
    const request = requestOf(checked);
    const { targets, revision, problems } = await partsBelow(this.#client, root, request);
    const wanted = text.toLowerCase();
    const has = (within: string): boolean => within.toLowerCase().includes(wanted);
    const keys: KeyName[] = [];
    let searched = 0;
    const result = (): KeySearch => ({
      keys: keys.slice(0, limit),
      searched,
      hasMore: keys.length > limit,
      revision: `${revision}`,
      isSynced: true,
      problems,
    });
    for (const target of targets) {
      const start = after !== undefined && after >= toBytes(target.start) ? toKey(`${after}\0`) : target.start;
      if (target.end !== undefined && Buffer.compare(start, target.end) >= 0) continue;
      for await (const kv of this.#client.scan({ ...target, start }, { ...request, revision, keysOnly: checked.values !== true })) {
        if (has(kv.key) || (checked.values && has(kv.value) && !(await this.#isSecret([kv], request)))) keys.push(nameOf(kv.keyBytes));
        if (++searched % progressKeys === 0) checked.onProgress?.(result());
        if (keys.length > limit) return result();
      }
    }
    return result();
  }

  /** Returns the versions of a key that the store still has. With `limit: 1` and `sinceCreation`, that is its current value. */
  async history(key: Key, options: KeyHistoryOptions & CallOptions = {}): Promise<KeyHistory> {
    const checked = tables.history.check(options);
    const name = nameOf(bytesIn(key));
    const request = requestOf(checked);
    const query = { ...request, limit: checked.limit ?? 20, sinceCreation: checked.sinceCreation === true };
    const { versions, revision, hasMore, isCompacted } = await readVersions(this.#client, key, query);
    const kvs = versions.flatMap(({ kv }) => kv ?? []);
    const isHidden = checked.reveal !== true && (await this.#isSecret(kvs, request));
    const shown = versions.map((version) => versionOf(version, isHidden));
    return { ...name, versions: shown, hasMore, isCompacted, revision: `${revision}`, isSynced: true, problems: [] };
  }

  /** Emits the result of `history`, and again after each change. */
  watchHistory(key: Key, options: KeyHistoryOptions = {}): Feed<KeyHistory> {
    const checked = tables.watchHistory.check(options);
    const bytes = bytesIn(key);
    return liveListing(this.#client, undefined, async (source) => {
      const { signal } = source;
      const { revision } = await this.#client.list(key, { signal, countOnly: true });
      const targets = [range(bytes, Buffer.concat([bytes, Buffer.alloc(1)]))];
      watchParts(this.#client, { targets, revision, problems: [] }, source, source.changed);
      return () => this.history(key, { ...checked, signal });
    });
  }

  /** Returns the keys below a prefix that were deleted in the last 100,000 revisions and are still missing. Leaves out keys with a lease. */
  async deleted(prefix: Key, options: Pick<KeyPageOptions, 'limit'> & CallOptions = {}): Promise<DeletedKeys> {
    const checked = tables.deleted.check(options);
    const { root, limit } = queryOf(prefix, checked);
    const { deletions, revision, after, problems, hasMore } = await readDeletions(this.#client, root, { ...requestOf(checked), limit });
    const keys = deletions.map((one) => ({ ...nameOf(toKey(one.name)), revision: `${one.revision}`, sizeBytes: one.sizeBytes }));
    return { keys, afterRevision: `${after}`, hasMore, revision: `${revision}`, isSynced: true, problems };
  }

  /** Writes a key, which keeps its lease. @throws ConclaveError `conflict`, `permission-denied`, … */
  async put(key: Key, value: Value, options: KeyEditOptions = {}): Promise<Changed> {
    const checked = editOptionsOf(options);
    const lease = (await this.#client.get(key, requestOf(checked)))?.lease ?? 0n;
    return await this.#write(key, put(key, value, { ignoreLease: lease !== 0n }), checked);
  }

  /** Deletes one key. @throws ConclaveError `conflict`, `permission-denied`, … */
  async delete(key: Key, options: KeyEditOptions = {}): Promise<Changed> {
    const checked = editOptionsOf(options);
    if ((await this.#client.get(key, requestOf(checked))) === undefined) return { revision: '0' };
    return await this.#write(key, del(key), checked);
  }

  /**
   * Writes the value that a key had at a revision.
   *
   * @throws ConclaveError `compacted`, `conflict`, `invalid-argument` if the key did not exist then, or has ended with its lease, …
   */
  async restore(key: Key, revision: RevisionLike, options: KeyEditOptions = {}): Promise<Changed> {
    const checked = editOptionsOf(options);
    const request = requestOf(checked);
    const at = toRevision(revision, 'revision');
    const old = await this.#client.get(key, { ...request, revision: at });
    if (old === undefined) throw invalidArgument(`${titleOf(key)} did not exist at revision ${at}: take a revision from its history`);
    if (old.lease !== 0n && (await this.#client.get(key, request)) === undefined)
      throw invalidArgument(
        `${titleOf(key)} had a lease, so it belonged to a running program. Without the lease it would stay for good, and could block a lock: write it yourself if you need it`,
      );
    return await this.put(key, old.valueBytes, checked);
  }

  /**
   * Brings a deleted key back with its last value. `ifRevision` is that of the deletion.
   *
   * @throws ConclaveError `conflict` if the key exists or was deleted again, `invalid-argument` if the history has no deletion of it, or if it had a lease, …
   */
  async undelete(key: Key, options: KeyEditOptions = {}): Promise<Changed> {
    const { ifRevision, ...checked } = editOptionsOf(options);
    const { versions, isCompacted } = await readVersions(this.#client, key, { ...checked, limit: 1, sinceCreation: true });
    const [last] = versions;
    if (last?.kv !== undefined) throw conflict(`${titleOf(key)} exists, so nothing was written`);
    if (last === undefined)
      throw unknownNameError(
        `the history of the store has no deletion of ${titleOf(key)}: check the name${isCompacted ? ', or take the key from a backup if it was deleted before the last compaction' : ''}`,
      );
    if (ifRevision !== undefined && toRevision(ifRevision, 'ifRevision', 0n) !== last.revision)
      throw conflict(`${titleOf(key)} was last deleted at revision ${last.revision}, so nothing was written: look at it again`);
    return await this.restore(key, last.revision - 1n, { ...checked, ifRevision: 0 });
  }

  async #write(key: Key, write: Operation, options: KeyEditOptions): Promise<Changed> {
    const expected = options.ifRevision === undefined ? undefined : toRevision(options.ifRevision, 'ifRevision', 0n);
    const conditions = expected === undefined ? [] : [keyOf(key).modRevision.equals(expected)];
    const result = await this.#client
      .txn()
      .if(...conditions)
      .then(write)
      .else(get(key))
      .commit(requestOf(options));
    if (result.succeeded) return { revision: `${result.revision}` };
    const fault = result[0] === undefined ? 'was deleted' : expected === 0n ? 'exists already' : 'was changed in the meantime';
    throw conflict(`${titleOf(key)} ${fault}, so nothing was written: look at it again`);
  }

  /** Takes all versions of a key as secret if one of them is. */
  async #isSecret(kvs: readonly KeyValue[], options: RequestOptions): Promise<boolean> {
    return kvs.length > 0 && (await this.#findSecrets(kvs, options)).keys.length > 0;
  }
}

/** Checks `ifRevision` before anything is read. */
function editOptionsOf(given: KeyEditOptions): KeyEditOptions {
  const options = tables.edit.check(given);
  if (given?.ifRevision !== undefined) toRevision(given.ifRevision, 'ifRevision', 0n);
  return options;
}

function queryOf(prefix: Key, options: KeyPageOptions): TreeQuery {
  const after = options.after === undefined ? undefined : toBytes(bytesIn(options.after));
  const root = toBytes(bytesIn(prefix));
  if (after?.startsWith(root) === false)
    throw invalidArgument('after must begin with the prefix: pass the last entry of the previous page');
  return { root, after, limit: options.limit ?? 200 };
}

function bytesIn(key: Key): Uint8Array {
  if (typeof key === 'string' || isUint8Array(key)) return Buffer.from(key);
  throw invalidArgument(`a key must be text or bytes, not ${key === null ? 'null' : typeof key}`);
}

function titleOf(key: Key): string {
  return `the key ${JSON.stringify(nameOf(bytesIn(key)).key)}`;
}

function conflict(message: string): ConclaveError {
  return new ConclaveError({ code: 'conflict', message, outcome: 'not-applied' });
}

function versionOf({ revision, kv }: Version, isHidden: boolean): KeyVersion {
  const bytes = Buffer.from(kv?.valueBytes ?? []);
  const isText = isUtf8(bytes);
  return {
    revision: `${revision}`,
    isDeleted: kv === undefined,
    value: kv === undefined || isHidden ? null : bytes.toString(isText ? 'utf8' : 'base64'),
    encoding: isText ? 'text' : 'base64',
    hidden: kv !== undefined && isHidden ? 'secret' : null,
    sizeBytes: bytes.length,
    version: Number(kv?.version ?? 0),
    lease: kv === undefined || kv.lease === 0n ? null : BigInt.asUintN(64, kv.lease).toString(16),
  };
}
