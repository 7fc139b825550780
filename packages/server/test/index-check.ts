import { RangeRequest } from '@conclave/protocol';
import { VirtualRuntime } from '@conclave/testing';
import { checkIndex as ownCheck } from '../src/mvcc/check-index.ts';
import { Compaction } from '../src/mvcc/compaction.ts';
import { storedWatermark, type Tables } from '../src/mvcc/deferred-rows.ts';
import { conversionSteps } from '../src/mvcc/format-converter.ts';
import { isPointer } from '../src/mvcc/head-row.ts';
import { isTombstone, keyOf } from '../src/mvcc/key-value.ts';
import { currentRevision, Mvcc } from '../src/mvcc/mvcc.ts';
import { isPastTombstone, logKey, type Position, pastKey, pastMainOf, pastSubOf, pastValue, readLogKey } from '../src/mvcc/row.ts';
import type { Backend, Table } from '../src/storage/backend/backend.ts';
import { BufferedStore } from '../src/storage/backend/buffered-store.ts';
import { restorationUnderWay } from '../src/storage/snapshot/restore.ts';

/** Unfinished work that a stored state can show. A start has to continue it. */
export const indexStages = ['deferred rows', 'half a batch', 'conversion to 2'] as const;

/** Only 0.8.0 and earlier leave a conversion to 1. */
export type IndexStage = (typeof indexStages)[number] | 'conversion to 1';

/** A row of `log`. */
interface Change extends Position {
  readonly key: Buffer;
  readonly kv: Buffer;
}

const noBytes = new Uint8Array(0);
const conversionRow = Buffer.from('conversion');
const everything = { key: Uint8Array.of(0), rangeEnd: Uint8Array.of(0) };
const hex = (bytes: Uint8Array): string => Buffer.from(bytes).toString('hex');

/** Returns the unfinished work in a state; none while a snapshot replaces it. */
export function stagesOf(state: Tables): IndexStage[] {
  const watermark = storedWatermark(state);
  if (watermark === undefined || restorationUnderWay(state) !== undefined) return [];
  const stages: IndexStage[] = watermark < currentRevision(state) ? ['deferred rows'] : [];
  const conversion = state.get('meta', conversionRow);
  if (conversion !== undefined) stages.push(conversion[0] === 1 ? 'conversion to 1' : 'conversion to 2');
  if (Compaction.storedCursor(state) === undefined) return stages;
  for (const { key, value } of state.scan('past', noBytes, undefined)) {
    if (!isPastTombstone(value) && state.get('log', logKey(pastMainOf(key), pastSubOf(value))) === undefined)
      return [...stages, 'half a batch'];
  }
  return stages;
}

/**
 * Opens a stored state as a start does, and compares the tables `head` and `past` with what `log` implies: by reads, and row by row
 * after all background work. The hashes of members cover only `log`. Changes nothing, and passes a state that a snapshot is replacing.
 *
 * @throws at the first difference
 */
export function checkIndex(state: Tables): void {
  if (restorationUnderWay(state) !== undefined) return;
  // A member's own check must raise no false alarm.
  for (const _ of ownCheck(state));
  const fatal = (cause: Error): never => {
    throw cause;
  };
  // No entry is marked as applied, so the store keeps its writes in memory, and only reads the backend.
  const store = new BufferedStore({ backend: state as Backend, runtime: new VirtualRuntime(), fatal });
  for (const { rows } of conversionSteps(store, 100)) {
    for (const { table, key, value } of rows) {
      if (value === undefined) store.delete(table, key);
      else store.put(table, key, value);
    }
  }
  const mvcc = new Mvcc(store);
  const { index, compactRevision } = mvcc;
  const changes = changesOf(store);
  checkReads(mvcc, changes);
  for (let steps = 0; !mvcc.compactStep(index.stepRows) || index.watermark <= mvcc.revision; steps++) {
    if (steps > 1_000 + changes.length) throw new Error('the background work does not end');
    index.writeDeferred();
  }
  checkReads(mvcc, changes);
  const live = new Set(liveAt(changes, compactRevision));
  const kept = changes.filter((change) => change.main >= compactRevision || live.has(change));
  checkRows(store, kept);
}

/** Writes all deferred rows, as the indexer does before a compaction. */
export function writeDeferred({ index, revision }: Pick<Mvcc, 'index' | 'revision'>): void {
  while (index.watermark <= revision) index.writeDeferred();
}

function changesOf(state: Tables): Change[] {
  return Array.from(state.scan('log', noBytes, undefined), ({ key, value }) => {
    const { main, sub } = readLogKey(key);
    return { main, sub, key: Buffer.from(keyOf(value)), kv: Buffer.from(value) };
  });
}

/** Returns the versions that a read at a revision finds, in the order of their keys. */
function liveAt(changes: readonly Change[], revision: number): Change[] {
  const newest = new Map<string, Change>();
  for (const change of changes) if (change.main <= revision) newest.set(change.key.toString('latin1'), change);
  return [...newest.values()].filter(({ kv }) => !isTombstone(kv)).sort((a, b) => a.key.compare(b.key));
}

function checkReads(mvcc: Mvcc, changes: readonly Change[]): void {
  const oldest = Math.max(1, mvcc.compactRevision);
  const newest = mvcc.revision;
  for (const revision of new Set([oldest, (oldest + newest) >> 1, Math.max(oldest, newest - 3), newest])) {
    const expected = liveAt(changes, revision);
    const { kvs } = mvcc.rangeSync(RangeRequest.create({ ...everything, revision }));
    const { count } = mvcc.rangeSync(RangeRequest.create({ ...everything, revision, countOnly: true }));
    if (count !== expected.length || kvs.length !== count)
      throw new Error(`a read at ${revision} returns ${kvs.length} of ${count} keys, and table log has ${expected.length}`);
    for (const [at, { key, kv, main }] of expected.entries()) {
      if (!kv.equals(kvs[at] ?? noBytes) || !kv.equals(mvcc.kvAt(key, revision) ?? noBytes))
        throw new Error(`a read at ${revision} does not return key ${hex(key)} of revision ${main}`);
    }
  }
}

/** Checks that the tables have the rows of these changes, and no others. */
function checkRows(store: Tables, kept: readonly Change[]): void {
  const live = liveAt(kept, Number.POSITIVE_INFINITY);
  const past = new Map(kept.map(({ key, kv, main, sub }) => [hex(pastKey(key, main)), hex(pastValue(sub, isTombstone(kv)))]));
  // A key that was deleted and put in one revision may keep the row of that deletion, which its row of `head` hides.
  const hidden = new Set(live.map(({ key, main }) => hex(pastKey(key, main))));
  const rowsOf = (table: Table) => Array.from(store.scan(table, noBytes, undefined), ({ key, value }) => ({ row: hex(key), value }));
  compare(
    'log',
    rowsOf('log').map(({ row }) => row),
    kept.map(({ main, sub }) => hex(logKey(main, sub))),
  );
  compare(
    'head',
    Array.from(store.scan('head', noBytes, undefined), ({ key, value }) => `${hex(key)} ${isPointer(value)}`),
    live.map(({ key }) => `${hex(key)} true`),
  );
  compare(
    'past',
    Array.from(store.scan('past', noBytes, undefined), ({ key, value }) =>
      hidden.has(hex(key)) && isPastTombstone(value) ? [] : `${hex(key)} ${hex(value)}`,
    ).flat(),
    [...past].flatMap(([row, value]) => (hidden.has(row) ? [] : `${row} ${value}`)),
  );
}

function compare(table: Table, found: readonly string[], expected: readonly string[]): void {
  const missing = new Set(expected);
  const leaked = found.find((row) => !missing.delete(row));
  if (leaked !== undefined) throw new Error(`after all background work, table ${table} still has the row ${leaked}`);
  for (const row of missing) throw new Error(`after all background work, table ${table} lacks the row ${row}`);
}

/** Counts how often a proof has met each kind of unfinished work. */
export class Crossings {
  readonly counts: Record<string, number> = {};

  add(what: string, times = 1): void {
    this.counts[what] = (this.counts[what] ?? 0) + times;
  }

  /** Returns those of `wanted` that never happened. A run that lacks one proves nothing about it. */
  missing(wanted: readonly string[]): string[] {
    return wanted.filter((what) => this.counts[what] === undefined);
  }

  toString(): string {
    const shown = Object.entries(this.counts).map(([what, count]) => `${what} ${count}`);
    return shown.toSorted().join(', ') || 'none';
  }
}
