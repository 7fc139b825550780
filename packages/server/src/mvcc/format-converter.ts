/** Converts the index of keys from format 1, which older releases stored and may send, to format 2. DESIGN.md describes both. */

import { type Change, type Changes, watermarkKey } from '../storage/backend/backend.ts';
import { StateCorruptionError } from '../storage/backend/state-corruption-error.ts';
import { hasFormat1, storedWatermark, type Tables } from './deferred-rows.ts';
import { encodePointer, isPointer, readHead } from './head-row.ts';
import { currentRevision } from './mvcc.ts';
import { logKey, pastKey, pastSubOf } from './row.ts';

/** Has the format that the conversion leads to, a zero, and the next key. */
const conversionRow = new TextEncoder().encode('conversion');
const lowestKey = new Uint8Array(0);
/** Bytes of rows after which a step ends. */
const stepBytes = 2 << 20;

/**
 * Converts a state that nothing else uses, with a commit for every `stepRows` keys. Continues a conversion that was interrupted, also one
 * of an older release. Does nothing to a state that has only rows of format 2. Returns the number of keys that it has converted.
 */
export async function convertToFormat2(state: Tables, commit: (changes: Changes) => Promise<void>, stepRows: number): Promise<number> {
  let keys = 0;
  for (const step of conversionSteps(state, stepRows)) {
    await commit({ rows: step.rows });
    keys += step.keys;
  }
  return keys;
}

/** Yields the changes of each commit, and the number of their keys. They must be in the state before the next step. */
export function* conversionSteps(state: Tables, stepRows: number): Generator<{ rows: Change[]; keys: number }, undefined> {
  for (let from = firstKeyOf(state); from !== undefined;) {
    const { heads, pasts, next } = stepFrom(state, from, stepRows);
    const progress: Change[] = [{ table: 'meta', key: conversionRow, value: next && Buffer.concat([Uint8Array.of(2, 0), next]) }];
    if (storedWatermark(state) === undefined) progress.push({ table: 'meta', key: watermarkKey, value: logKey(currentRevision(state), 0) });
    yield { rows: [...heads, ...pasts, ...progress], keys: heads.length };
    from = next;
  }
}

/** Returns undefined if nothing is to be converted. A conversion to format 1, which 0.8.0 began, is undone from the first key on. */
function firstKeyOf(state: Tables): Uint8Array | undefined {
  const row = state.get('meta', conversionRow);
  if (row === undefined) return hasFormat1(state) ? lowestKey : undefined;
  return row[0] === 1 ? lowestKey : new Uint8Array(row.subarray(2));
}

/** Returns the changes for the next keys: a KeyValue in `head` becomes a pointer, and its row of `past` goes. */
function stepFrom(state: Tables, from: Uint8Array, stepRows: number): { heads: Change[]; pasts: Change[]; next: Uint8Array | undefined } {
  const heads: Change[] = [];
  const pasts: Change[] = [];
  let rows = 0;
  let bytes = 0;
  for (const { key, value } of state.scan('head', from, undefined)) {
    if (rows++ >= stepRows || bytes >= stepBytes) return { heads, pasts, next: new Uint8Array(key) };
    bytes += key.length + value.length;
    if (isPointer(value)) continue;
    const head = readHead(value);
    const row = pastKey(key, head.main);
    const past = state.get('past', row);
    if (past === undefined) throw new StateCorruptionError(`table past has no row for revision ${head.main} of table head`);
    heads.push({ table: 'head', key: new Uint8Array(key), value: encodePointer({ ...head, sub: pastSubOf(past) }) });
    pasts.push({ table: 'past', key: row, value: undefined });
  }
  return { heads, pasts, next: undefined };
}
