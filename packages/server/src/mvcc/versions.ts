/**
 * Finds the versions that keys had at an older revision. The live version of a key is in `head`, and all earlier ones and the
 * deletions are in `past`. `past` may have the live version too.
 */

import type { Row } from '../storage/backend/backend.ts';
import type { LayerRow } from '../storage/backend/merge-layers.ts';
import { ReusedBytes } from '../storage/backend/reused-bytes.ts';
import { StateCorruptionError } from '../storage/backend/state-corruption-error.ts';
import type { Tables } from './deferred-rows.ts';
import { readHead } from './head-row.ts';
import { isTombstone, keyOf } from './key-value.ts';
import {
  comparePastKey,
  isPastOf,
  isPastTombstone,
  keyOfPrefix,
  logKey,
  type Position,
  pastAfter,
  pastAt,
  pastMainOf,
  pastPrefix,
  pastPrefixOf,
  pastStart,
  pastSubOf,
  readLogKey,
} from './row.ts';

/** Keys to scan: `start <= key < end`. */
export interface KeyScan {
  readonly start: Uint8Array;
  readonly end: Uint8Array | undefined;
  readonly reverse: boolean;
  /** If true, the values only show whether a key exists. */
  readonly keysOnly: boolean;
  /** See `ScanOptions`. */
  readonly reusesBytes?: boolean;
}

/** A version of a key, as its place in `log`. */
export type Version = Position;

/** Number of versions of one key to step over before seeking past them. */
const stepsBeforeSeek = 8;
/** Reused for each read of `log`. */
const wantedRow = logKey(0, 0);

/** Returns the KeyValue of a version, a view of storage. */
export function kvOf(tables: Pick<Tables, 'get'>, { main, sub }: Version): Uint8Array {
  const found = tables.get('log', logKey(main, sub, wantedRow));
  if (found === undefined) throw new StateCorruptionError(`table log has no row at revision ${main}, which the index of keys refers to`);
  return found;
}

/** Returns the version of a key at a revision, or undefined when the key did not exist then. */
export function versionAt(tables: Tables, key: Uint8Array, revision: number): Version | undefined {
  const row = tables.get('head', key);
  const head = row && readHead(row);
  return head !== undefined && head.main <= revision ? head : pastVersionAt(tables, pastPrefix(key), revision);
}

/** Returns true if a read at `revision` returns this row of `log`, which must not be newer than that. */
export function isLiveAt(tables: Tables, { key, value }: Row, revision: number): boolean {
  if (isTombstone(value)) return false;
  const { main, sub } = readLogKey(key);
  const found = versionAt(tables, keyOf(value), revision);
  return found?.main === main && found.sub === sub;
}

/**
 * Returns the versions that the keys of a scan had at a revision. Keys that did not exist then appear without one, so that the
 * reader can pause among them. The bytes of a key are valid until the next is read.
 *
 * @param heads - the rows of `head` for the same scan, with deleted ones
 */
export function* scanAt(tables: Tables, heads: Iterable<LayerRow>, scan: KeyScan, revision: number): Generator<KeyAt, undefined> {
  const direction = scan.reverse ? -1 : 1;
  const pasts = pastVersions(tables, scan, revision);
  try {
    let past = pasts.next().value;
    for (const { key, value } of heads) {
      const head = value && readHead(value);
      let version: Version | undefined = head !== undefined && head.main <= revision ? head : undefined;
      for (let order = -1; past !== undefined && order < 0; past = pasts.next().value) {
        order = comparePastKey(past.row, key) * direction;
        if (order > 0) break;
        if (order < 0) yield keyAtOf(past);
        else version ??= past.version;
      }
      yield { key, version };
    }
    for (; past !== undefined; past = pasts.next().value) yield keyAtOf(past);
  } finally {
    pasts.return(undefined);
  }
}

export interface KeyAt {
  readonly key: Uint8Array;
  /** The newest version at or below the revision; undefined if there is none, or if it is a deletion. */
  readonly version: Version | undefined;
}

/** Like {@link KeyAt}, with a row of the key in `past`. It is valid until the next key is read. */
interface PastVersion {
  readonly row: Uint8Array;
  readonly version: Version | undefined;
}

function keyAtOf({ row, version }: PastVersion): KeyAt {
  return { key: keyOfPrefix(pastPrefixOf(row)), version };
}

/** Returns each key that has rows in `past`, with its version among those. Seeks past a key that has many. */
function* pastVersions(tables: Tables, { start, end, reverse }: KeyScan, revision: number): Generator<PastVersion, undefined> {
  const memory = new ReusedBytes();
  let from = pastStart(start);
  let to = end && pastStart(end);
  for (let isSeeking = true; isSeeking;) {
    isSeeking = false;
    let first: Uint8Array | undefined;
    let version: Version | undefined;
    let isFound = false;
    let steps = 0;
    for (const row of tables.scan('past', from, to, { reverse, reusesBytes: true })) {
      if (first === undefined || !isPastOf(row.key, first, first.length - 8)) {
        if (first !== undefined) yield { row: first, version };
        first = memory.take(row.key.length);
        first.set(row.key);
        version = undefined;
        isFound = false;
        steps = 0;
      }
      // Ascending, the newest version comes first.
      if (pastMainOf(row.key) <= revision && (reverse || !isFound)) {
        version = versionOf(row);
        isFound = true;
      }
      isSeeking = ++steps > stepsBeforeSeek;
      if (isSeeking) break;
    }
    if (first === undefined) return;
    const prefix = pastPrefixOf(first).slice();
    const isSettled = !isSeeking || (!reverse && isFound);
    yield { row: first, version: isSettled ? version : pastVersionAt(tables, prefix, revision) };
    if (reverse) to = prefix;
    else from = pastAfter(prefix);
  }
}

function pastVersionAt(tables: Tables, prefix: Uint8Array, revision: number): Version | undefined {
  const [row] = tables.scan('past', pastAt(prefix, revision), pastAfter(prefix), { limit: 1 });
  return versionOf(row);
}

function versionOf(row: Row | undefined): Version | undefined {
  return row === undefined || isPastTombstone(row.value) ? undefined : { main: pastMainOf(row.key), sub: pastSubOf(row.value) };
}
