import type { KeyValue as WireKeyValue } from '@conclave/protocol';
import type { Engine } from '../connection/engine.ts';
import { isConclaveError } from '../errors/conclave-error.ts';
import { onAbort } from '../timing/abort.ts';
import type { WireRange } from './key-range.ts';
import { RangeReading } from './range-reading.ts';

/**
 * Pages may be large, because the whole result is held in memory anyway. The fewer pages there are, the less etcd has to count.
 */
const pageBytes = 2 ** 23;
/** Most ranges that are read at a time. */
const readersMax = 4;

export interface PinnedListOptions {
  /** Omits the values. On Conclave and since etcd 3.7, `lease` is then `0n`, even for a key that has one. Default: false. */
  readonly keysOnly?: boolean;
  /**
   * Revision to read at. Default: the latest. The first page is then a linearizable read, and the other pages use its revision.
   */
  readonly revision?: number;
  /** Called with the revision as soon as it is known, and again for each part. */
  readonly onRevision?: (revision: number) => void;
}

export interface PinnedList {
  readonly revision: number;
  /** Keys of each range, in the order of the ranges. They hold no reference to the response messages. */
  readonly kvs: readonly (readonly WireKeyValue[])[];
}

/**
 * Reads several ranges at one revision, without a time limit. If `revision` is not set and the revision of the first page is
 * compacted before the end, starts again.
 */
export async function pinnedList(
  engine: Engine,
  ranges: readonly WireRange[],
  signal: AbortSignal,
  options: PinnedListOptions = {},
): Promise<PinnedList> {
  for (;;) {
    try {
      return await listOnce(engine, ranges, signal, options);
    } catch (error) {
      if (options.revision !== undefined || !isConclaveError(error, 'compacted')) throw error;
    }
  }
}

async function listOnce(
  engine: Engine,
  ranges: readonly WireRange[],
  signal: AbortSignal,
  { keysOnly, revision: at = 0, onRevision }: PinnedListOptions,
): Promise<PinnedList> {
  const ended = new AbortController();
  if (signal.aborted) ended.abort(signal.reason);
  const stopListening = onAbort(signal, () => ended.abort(signal.reason));
  const options = { deadlineMs: Number.POSITIVE_INFINITY, signal: ended.signal, pageBytes, keysOnly };
  const kvs: WireKeyValue[][] = [];
  // All readers take their ranges from this iterator.
  const unread = ranges.entries();
  let revision = at;
  const read = async (onPinned?: () => void): Promise<void> => {
    for (const [position, range] of unread) {
      const reading = new RangeReading(engine, range, { ...options, revision, isConfirmed: position > 0 });
      const pin = (): void => {
        revision = reading.revision;
        onPinned?.();
      };
      const found: WireKeyValue[] = [];
      for await (const part of reading.parts()) {
        pin();
        onRevision?.(revision);
        for (const kv of part) found.push(kv);
      }
      // An empty range has no part.
      pin();
      kvs[position] = found;
    }
  };
  const readers: Promise<void>[] = [];
  const pinned = new Promise<void>((resolve) => readers.push(read(resolve)));
  while (readers.length < Math.min(readersMax, ranges.length)) readers.push(pinned.then(() => read()));
  try {
    await Promise.all(readers);
    return { revision, kvs };
  } catch (error) {
    ended.abort();
    throw error;
  } finally {
    stopListening();
  }
}
