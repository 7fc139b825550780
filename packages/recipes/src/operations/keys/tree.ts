import { isUtf8 } from 'node:buffer';
import {
  type Feed,
  type Key,
  type KeyRange,
  type ListResult,
  type Namespace,
  prefix,
  type RequestOptions,
  type WatchEvent,
} from '@conclave/sdk';
import { type Listing, liveListing, type Parts, readableParts, watchParts } from '../../core/listings/listing.ts';

/** Name of a key or folder. */
export interface KeyName {
  /** Bytes that are not UTF-8 appear as U+FFFD. */
  readonly key: string;
  /** Bytes of a name that is not UTF-8; otherwise null. */
  readonly keyBase64: string | null;
}

/** Key, or folder of the keys that share their name up to a slash. The `key` of a folder ends with that slash. */
export interface TreeEntry extends KeyName {
  readonly isFolder: boolean;
  /** Number of keys in a folder at any depth; 1 for a key. */
  readonly count: number;
}

/** Page of the entries of a folder. */
export interface KeyTree extends Listing {
  /** In the order of their bytes. */
  readonly entries: readonly TreeEntry[];
  /** Number of keys below the prefix, including those of other pages. */
  readonly count: number;
  /** Whether later entries were left out because of `limit`. */
  readonly hasMore: boolean;
}

export interface TreeQuery {
  readonly root: Bytes;
  readonly after: Bytes | undefined;
  readonly limit: number;
}

/** Bytes as text with one character for each, which can be compared and cut. */
export type Bytes = string;

/** Range of keys with its first keys and its count. An end of undefined means no upper bound. */
interface Piece {
  readonly end: Bytes | undefined;
  readonly page: ListResult;
}

interface Counted {
  /** Number of keys by entry. */
  readonly entries: Map<Bytes, number>;
  count: number;
  hasMore: boolean;
}

/** Number of keys from which counting the rest of a range again for each folder costs more than splitting it. */
const splitFromKeys = 20_000;
/** Number of pieces of a split, which covers the printable characters of ASCII. */
const piecesMax = 96;

export function toBytes(key: Key): Bytes {
  return Buffer.from(key).toString('latin1');
}

export function toKey(bytes: Bytes): Uint8Array {
  return Buffer.from(bytes, 'latin1');
}

export function nameOf(key: Uint8Array): KeyName {
  const buffer = Buffer.from(key);
  return { key: buffer.toString(), keyBase64: isUtf8(buffer) ? null : buffer.toString('base64') };
}

/** Returns the ranges below a prefix that the user may read. */
export async function partsBelow(client: Namespace, root: Bytes, options: RequestOptions): Promise<Parts> {
  return await readableParts(client, [toKey(root)], options);
}

export async function readTree(client: Namespace, query: TreeQuery, options: RequestOptions): Promise<KeyTree> {
  const parts = await partsBelow(client, query.root, options);
  const counted = await new TreeReader(client, query, { ...options, revision: parts.revision }).read(parts.targets);
  return { ...treeOf(counted, query), revision: `${parts.revision}`, isSynced: true, problems: parts.problems };
}

/** Reads the tree once, and keeps its counts current from a watch. */
export function followTree(client: Namespace, query: TreeQuery): Feed<KeyTree> {
  return liveListing(client, undefined, async (source) => {
    const { signal } = source;
    const read = async (parts: Parts): Promise<Counted> =>
      await new TreeReader(client, query, { signal, revision: parts.revision }).read(parts.targets);
    const parts = await partsBelow(client, query.root, { signal });
    let revision = parts.revision;
    let readAt = parts.revision;
    let counted = await read(parts);
    /** Last entry of a page that has more after it. The counts of later entries are not known. */
    let last = lastOf(counted);
    /** Events that arrive while the page is read again. */
    let held: WatchEvent[] | undefined;
    const apply = (event: WatchEvent): void => {
      const added = event.type === 'delete' ? -1 : Number(event.isCreation);
      const entry = entryOf(toBytes(event.kv.keyBytes), query.root);
      if (event.revision > revision) revision = event.revision;
      // Each range has its own watch, and one may be behind the revision at which the page was read again.
      if (added === 0 || event.revision <= readAt) return;
      counted.count += added;
      source.changed();
      if ((query.after !== undefined && entry <= query.after) || (last !== undefined && entry > last)) return;
      const count = (counted.entries.get(entry) ?? 0) + added;
      if (count > 0) counted.entries.set(entry, count);
      else counted.entries.delete(entry);
    };
    watchParts(client, parts, source, (event) => (held === undefined ? apply(event) : held.push(event)));
    return async () => {
      if (counted.hasMore && counted.entries.size < query.limit / 2) {
        held = [];
        readAt = revision;
        counted = await read({ ...parts, revision });
        last = lastOf(counted);
        for (const event of held) apply(event);
        held = undefined;
      }
      const tree = treeOf(counted, query);
      last = lastOf(counted, last);
      return { ...tree, revision: `${revision}`, problems: parts.problems };
    };
  });
}

function lastOf({ entries, hasMore }: Counted, otherwise?: Bytes): Bytes | undefined {
  return hasMore ? ([...entries.keys()].sort().at(-1) ?? otherwise) : undefined;
}

/** Drops the entries beyond the limit, and returns the others. */
function treeOf(counted: Counted, { root, limit }: TreeQuery): Omit<KeyTree, keyof Listing> {
  const names = [...counted.entries.keys()].sort();
  for (const name of names.splice(limit)) {
    counted.entries.delete(name);
    counted.hasMore = true;
  }
  const entries = names.map((name) => ({ ...nameOf(toKey(name)), isFolder: isFolder(name, root), count: counted.entries.get(name) ?? 0 }));
  return { entries, count: counted.count, hasMore: counted.hasMore };
}

/**
 * Finds the entries of a folder. The store counts the whole range of every request, so asking for the first key after each folder
 * would count a large store once for each. The reader therefore splits large ranges by their next byte, and gets the count of a
 * folder from the difference of two counts that it needs anyway.
 */
class TreeReader {
  readonly #client: Namespace;
  readonly #query: TreeQuery;
  readonly #options: RequestOptions & { readonly revision: bigint };

  constructor(client: Namespace, query: TreeQuery, options: RequestOptions & { readonly revision: bigint }) {
    this.#client = client;
    this.#query = query;
    this.#options = options;
  }

  async read(targets: readonly KeyRange[]): Promise<Counted> {
    const { root, after, limit } = this.#query;
    const from = after === undefined ? root : this.#after(after);
    const counted: Counted = { entries: new Map(), count: 0, hasMore: false };
    for (const target of targets) {
      const start = toBytes(target.start);
      const end = target.end && toBytes(target.end);
      const isBeforeEnd = end === undefined || from < end;
      const isContinued = from > start;
      if (isContinued) counted.count += (await this.#piece(start, isBeforeEnd ? from : end, 1)).page.count;
      for (const piece of isBeforeEnd ? await this.#split(isContinued ? from : start, end, `${root} `) : []) {
        counted.count += piece.page.count;
        if (counted.hasMore) continue;
        for await (const [name, count] of this.#entries(piece)) {
          counted.hasMore = counted.entries.size === limit && !counted.entries.has(name);
          if (counted.hasMore) break;
          // A folder can lie in several of the ranges that a user may read.
          counted.entries.set(name, (counted.entries.get(name) ?? 0) + count);
        }
      }
    }
    return counted;
  }

  /** @param previous - name before the piece. The point at which it differs from the next one is where the range branches */
  async *#entries({ end, page }: Piece, previous?: Bytes): AsyncGenerator<readonly [name: Bytes, count: number]> {
    const { root, limit } = this.#query;
    const names = page.kvs.map(({ keyBytes }) => entryOf(toBytes(keyBytes), root));
    const [first] = names;
    if (first === undefined) return;
    if (previous !== undefined && page.count > splitFromKeys && isFolder(first, root)) {
      let at = root.length;
      while (at < first.length - 1 && first[at] === previous[at]) at++;
      const pieces = await this.#split(toBytes(page.kvs[0]?.keyBytes ?? ''), end, first.slice(0, at + 1));
      for (const [index, piece] of pieces.entries()) yield* this.#entries(piece, index > 0 && piece.end === end ? first : undefined);
      return;
    }
    const counts = new Map<Bytes, number>();
    for (const name of names) counts.set(name, (counts.get(name) ?? 0) + 1);
    const last = names.at(-1) ?? first;
    if (page.more) counts.delete(last);
    yield* counts;
    if (!page.more) return;
    const rest = await this.#piece(this.#after(last), end, limit + 1);
    yield [last, page.count - names.indexOf(last) - rest.page.count];
    yield* this.#entries(rest, last);
  }

  /** Splits a range at the values that follow the last byte of `stem`. */
  async #split(start: Bytes, end: Bytes | undefined, stem: Bytes): Promise<Piece[]> {
    const byte = stem.charCodeAt(stem.length - 1);
    const bounds = Array.from(
      { length: Math.min(piecesMax - 1, 255 - byte) },
      (_, at) => stem.slice(0, -1) + String.fromCharCode(byte + at + 1),
    );
    const starts = [start, ...bounds.filter((bound) => bound > start && (end === undefined || bound < end))];
    return await Promise.all(starts.map((one, at) => this.#piece(one, starts[at + 1] ?? end, 20)));
  }

  async #piece(start: Bytes, end: Bytes | undefined, limit: number): Promise<Piece> {
    if (end !== undefined && start >= end) return { end, page: { kvs: [], count: 0, more: false, revision: this.#options.revision } };
    const target: KeyRange = { kind: 'range', start: toKey(start), end: end === undefined ? undefined : toKey(end) };
    return { end, page: await this.#client.list(target, { ...this.#options, keysOnly: true, limit }) };
  }

  /** Returns the first possible key after an entry. */
  #after(name: Bytes): Bytes {
    return isFolder(name, this.#query.root) ? toBytes(prefix(toKey(name)).end ?? '') : `${name}\0`;
  }
}

function entryOf(key: Bytes, root: Bytes): Bytes {
  const slash = key.indexOf('/', root.length);
  return slash < 0 ? key : key.slice(0, slash + 1);
}

function isFolder(name: Bytes, root: Bytes): boolean {
  return name.length > root.length && name.endsWith('/');
}
