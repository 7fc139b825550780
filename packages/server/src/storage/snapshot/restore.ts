import { isError } from '@conclave/wire';
import { type Backend, type Change, type Changes, durableIndexKey } from '../backend/backend.ts';
import { durableIndexOf, encodeIndex } from '../backend/buffered-store.ts';
import { StateCorruptionError } from '../backend/state-corruption-error.ts';
import { SnapshotCorruptionError } from '../storage-error.ts';
import type { StateSummary } from './snapshot-format.ts';
import type { SnapshotPoint, SnapshotStorage } from './snapshot-storage.ts';
import { isSameConfiguration, SnapshotVerifier } from './snapshot-verifier.ts';

/** Reads the summary of a state from its rows. */
export type Summarize = (state: Pick<Backend, 'get' | 'scan'>) => Omit<StateSummary, 'index'>;

export interface RestoreOptions {
  readonly storage: SnapshotStorage;
  readonly point: SnapshotPoint;
  readonly clusterId: bigint;
  /** Read during the replacement, to check the new rows. */
  readonly backend: Pick<Backend, 'get' | 'scan'>;
  readonly commit: (changes: Changes) => Promise<void>;
  readonly summarize: Summarize;
  /** Converts the new rows if an older release has sent them. */
  readonly convert: (state: Pick<Backend, 'get' | 'scan'>, commit: (changes: Changes) => Promise<void>) => Promise<unknown>;
  /** Rejects with a StateCorruptionError if the new rows contradict each other. A sender that does not check its rows passes its damage on. */
  readonly checkRows: (state: Pick<Backend, 'get' | 'scan'>) => Promise<void>;
  /** Rows are committed whenever this many bytes have accumulated. */
  readonly batchBytes: number;
}

/**
 * Replaces the applied state by the rows of a finished snapshot, in transactions of limited size.
 *
 * The first transaction empties all tables, including the durable index, and writes a mark with the snapshot that is being
 * restored. The last one removes the mark and writes the index of the snapshot. A crash in between leaves neither the old state
 * nor the new one, and the mark shows this ({@link restorationUnderWay}): the next start finds the snapshot's marker in the log
 * and begins again. Nothing is changed before the snapshot was read once from end to end.
 */
export async function restoreState(options: RestoreOptions): Promise<void> {
  const { storage, point, clusterId, backend, commit, summarize, batchBytes } = options;
  const { header } = await read(storage, point, clusterId, () => Promise.resolve());
  const from = restorationUnderWay(backend)?.from ?? durableIndexOf(backend);
  const mark: Change = { table: 'meta', key: restorationKey, value: encodeRestoration({ from, ...point }) };
  await commit({ isReplacement: true, rows: [mark] });
  const batch = new Batch(commit, batchBytes);
  await read(storage, point, clusterId, (rows, bytes) => batch.add(rows, bytes));
  await batch.commit();
  if (!isSame(summarize(backend), header)) {
    throw new SnapshotCorruptionError(storage.describe(point), 0, point.index, 'its rows do not match its header');
  }
  if (header.isChecked !== true) await checkSender(options);
  await options.convert(backend, commit);
  await commit({
    rows: [
      { table: 'meta', key: restorationKey, value: undefined },
      { table: 'meta', key: durableIndexKey, value: encodeIndex(point.index) },
    ],
  });
}

async function checkSender({ checkRows, backend, storage, point }: RestoreOptions): Promise<void> {
  await checkRows(backend).catch((error: unknown) => {
    if (!(error instanceof StateCorruptionError)) throw error;
    const reason = `${error.message}. The leader that sent it may be damaged: upgrade that one first, so that it checks its data`;
    throw new SnapshotCorruptionError(storage.describe(point), 0, point.index, reason);
  });
}

/** Reads a finished snapshot from end to end, and verifies it again, because data on a disk can decay. */
async function read(
  storage: SnapshotStorage,
  point: SnapshotPoint,
  clusterId: bigint,
  take: (rows: readonly Change[], bytes: number) => Promise<void>,
): Promise<SnapshotVerifier> {
  const verifier = new SnapshotVerifier({ index: point.index, term: point.term, clusterId });
  let end = 0;
  for await (const { offset, bytes } of storage.chunks(point)) {
    const chunk = check(storage, point, offset, () => verifier.add(bytes));
    if (chunk.kind === 'rows') await take(chunk.rows, bytes.length);
    end = offset + bytes.length;
    if (verifier.isComplete) return verifier;
  }
  throw new SnapshotCorruptionError(storage.describe(point), end, point.index, 'its end is missing');
}

function check<T>(storage: SnapshotStorage, point: SnapshotPoint, offset: number, run: () => T): T {
  try {
    return run();
  } catch (cause) {
    const reason = isError(cause) ? cause.message : String(cause);
    throw new SnapshotCorruptionError(storage.describe(point), offset, point.index, reason);
  }
}

/** Collects rows, and commits them in transactions of `bytesMax`. */
class Batch {
  readonly #commit: (changes: Changes) => Promise<void>;
  readonly #bytesMax: number;
  #rows: Change[] = [];
  #bytes = 0;

  constructor(commit: (changes: Changes) => Promise<void>, bytesMax: number) {
    this.#commit = commit;
    this.#bytesMax = bytesMax;
  }

  async add(rows: readonly Change[], bytes: number): Promise<void> {
    for (const row of rows) this.#rows.push(row);
    this.#bytes += bytes;
    if (this.#bytes >= this.#bytesMax) await this.commit();
  }

  async commit(): Promise<void> {
    const rows = this.#rows;
    this.#rows = [];
    this.#bytes = 0;
    if (rows.length > 0) await this.#commit({ rows });
  }
}

function isSame(found: Omit<StateSummary, 'index'>, claimed: Omit<StateSummary, 'index'>): boolean {
  return (
    found.term === claimed.term &&
    found.revision === claimed.revision &&
    found.compactRevision === claimed.compactRevision &&
    isSameConfiguration(found.confState, claimed.confState)
  );
}

// ---- the mark of an unfinished restoration ----------------------------------------------------------------------------------

export interface Restoration extends SnapshotPoint {
  /** Durable index before the restoration began. The log was released up to this index, and no further. */
  readonly from: number;
}

const restorationKey = new TextEncoder().encode('restoration');

/** Returns the unfinished restoration, or undefined when the backend holds a complete state. */
export function restorationUnderWay(backend: Pick<Backend, 'get'>): Restoration | undefined {
  const row = backend.get('meta', restorationKey);
  if (row === undefined) return undefined;
  const view = new DataView(row.buffer, row.byteOffset, row.byteLength);
  return { from: Number(view.getBigUint64(0)), index: Number(view.getBigUint64(8)), term: Number(view.getBigUint64(16)) };
}

function encodeRestoration({ from, index, term }: Restoration): Uint8Array {
  const bytes = new Uint8Array(24);
  const view = new DataView(bytes.buffer);
  for (const [at, value] of [from, index, term].entries()) view.setBigUint64(8 * at, BigInt(value));
  return bytes;
}
