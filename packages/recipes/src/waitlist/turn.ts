import { type Target as Keys, type KeyValue, type ListOperation, list, prefix, range } from '@conclave/sdk';
import { isReader, readerPart } from './kind.ts';

/** Fields of a key by which the rules of locks and elections decide. */
export type Place = Pick<KeyValue, 'key' | 'value' | 'createRevision'>;

/** Keys to watch. When they change, the waiter reads its queue again. */
export interface Wake {
  readonly keys: Keys;
  /** True if a put wakes the waiter too. A deletion always does. */
  readonly onPut: boolean;
}

/** Reason why a waiter must go on waiting, and the changes that can end the wait. */
export interface Wait {
  readonly queue: string;
  /** Changes to wait for. If there are none, the waiter reads its queue again at once. */
  readonly wakes: readonly Wake[];
  /** Key of a holder, if this waiter is the next in the queue. For the log. */
  readonly holder: string | undefined;
}

/** Decides when a waiter has its *turn*: it holds the lock, permit or leadership. Younger waiters must never take a turn away. */
export interface TurnRule<Found = KeyValue> {
  /** Returns the reads that `judge` needs. @param before - token of the waiter; undefined if it has none yet */
  reads(queues: readonly string[], before: bigint | undefined): readonly ListOperation[];
  /**
   * Returns undefined if the waiter has its turn, and otherwise the reason why it must wait.
   *
   * @param found - results of `reads`, without the waiter's own keys
   */
  judge(queues: readonly string[], found: readonly (readonly Found[])[]): Wait | undefined;
  /** Returns a value that the waiter writes to its key once it has its turn, so that later waiters can tell holders from waiters. */
  valueAtTurn?(): string;
}

/**
 * Returns a read of the waiters that are older than the token `before`, the youngest first. Without a token, it asks for one key
 * more, because the youngest may be the waiter's own.
 */
export function olderWaiters(keys: Keys, before: bigint | undefined, count: number): ListOperation {
  const sort = { by: 'createRevision', order: 'descend' } as const;
  // Not `keysOnly`, with which etcd 3.7 may leave out the lease.
  return list(keys, before === undefined ? { sort, limit: count + 1 } : { sort, limit: count, maxCreateRevision: before - 1n });
}

/** Waits until no queue has an older waiter. Watches only the youngest of them, so that a release wakes a single waiter. */
export const oldestFirst: TurnRule<Place> = {
  reads: (queues, before) => queues.map((queue) => olderWaiters(prefix(`${queue}/`), before, 2)),
  judge(queues, found) {
    let wait: Wait | undefined;
    let youngest = 0n;
    for (const [at, [nearest, other]] of found.entries()) {
      if (nearest === undefined || nearest.createRevision < youngest) continue;
      youngest = nearest.createRevision;
      const { key } = nearest;
      wait = { queue: queues[at] as string, wakes: [{ keys: key, onPut: false }], holder: other === undefined ? key : undefined };
    }
    return wait;
  },
};

/**
 * Waits until no older writer is left. Writers, in Go too, wait for all older keys, and so for the readers. A writer that has
 * downgraded keeps its key, and is then the oldest.
 */
export const afterWriters: TurnRule<Place> = {
  reads: ([queue], before) => [olderWaiters(range(`${queue}/`, `${queue}/${readerPart}`), before, 2)],
  judge([queue = ''], [ahead = []]) {
    const [nearest, other] = ahead;
    if (nearest === undefined || (other === undefined && isReader(nearest))) return undefined;
    // A reader that is not the oldest belongs to a lock with a nested name.
    const wakes = (isReader(nearest) ? ahead : [nearest]).map(({ key }) => ({ keys: key, onPut: true }));
    return { queue, wakes, holder: other === undefined ? nearest.key : undefined };
  },
};

/** Returns how many keys at the front of a queue have their turn in it, by the rules of their waiters. @param keys - oldest first */
export function turnsIn(queue: string, keys: Iterable<Place>): number {
  const older: Place[] = [];
  const writers: Place[] = [];
  for (const own of keys) {
    const isReading = own.key.startsWith(`${queue}/${readerPart}`);
    const found = (isReading ? writers : older).slice(-2).reverse();
    if ((isReading ? afterWriters : oldestFirst).judge([queue], [found]) !== undefined) break;
    older.push(own);
    if (!isReading) writers.push(own);
  }
  return older.length;
}
