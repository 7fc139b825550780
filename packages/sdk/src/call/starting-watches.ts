import { type DeleteRangeRequest, type Init, KeyRange, KV, Lease, type TxnRequest } from '@conclave/protocol';
import { idOf, noBytes } from '../kv/text.ts';

/** Watch that is reading the revision after which it begins. */
export interface StartingWatch {
  readonly keys: KeyRange;
  /** Writes that wait for it, in the order of their calls. Undefined once it has its revision, or has ended. */
  waiting: Set<() => void> | undefined;
}

type Keys = Pick<Init<DeleteRangeRequest>, 'key' | 'rangeEnd'>;

/** Key in `#groups` for all watches of a range. It cannot collide with a watched key, because keys are never empty. */
const ranges = '';

/**
 * Watches and consumers that start "now", and do not know that revision yet. A later write of the same client could overtake their
 * read, and would then count as past. So writes to their keys wait.
 */
export class StartingWatches {
  /** Grouped by key, so that a put need not look at thousands of watches of other keys. */
  readonly #groups = new Map<string, Set<StartingWatch>>();

  /** Holds back writes to these keys until the returned function is called, which is idempotent. */
  add(range: Keys): () => void {
    const watch: StartingWatch = { keys: toRange(range), waiting: new Set() };
    const id = watch.keys.isSingle ? idOf(watch.keys.key) : ranges;
    const group = this.#groups.getOrInsert(id, new Set()).add(watch);
    return () => {
      const { waiting } = watch;
      if (waiting === undefined) return;
      watch.waiting = undefined;
      group.delete(watch);
      if (group.size === 0) this.#groups.delete(id);
      for (const send of waiting) send();
    };
  }

  /** Returns the watches whose keys a request may change. */
  affectedBy(path: string, request: unknown): StartingWatch[] | undefined {
    if (this.#groups.size === 0) return undefined;
    const affected: StartingWatch[] = [];
    for (const keys of writtenBy(path, request)) {
      const groups = keys.isSingle ? [this.#groups.get(idOf(keys.key)), this.#groups.get(ranges)] : this.#groups.values();
      for (const group of groups) for (const watch of group ?? []) if (watch.keys.overlaps(keys)) affected.push(watch);
    }
    return affected;
  }
}

function writtenBy(path: string, request: unknown): KeyRange[] {
  const { put, deleteRange, txn } = KV.methods;
  if (path === put.path || path === deleteRange.path) return [toRange(request as Keys)];
  if (path === txn.path) return writtenByTxn(request as Init<TxnRequest>);
  // Only the server knows the keys of a lease.
  return path === Lease.methods.leaseRevoke.path ? [KeyRange.all()] : [];
}

function writtenByTxn({ success = [], failure = [] }: Init<TxnRequest>): KeyRange[] {
  return [...success, ...failure].flatMap(({ requestPut, requestDeleteRange, requestTxn }) => {
    if (requestTxn !== undefined) return writtenByTxn(requestTxn);
    const write = requestPut ?? requestDeleteRange;
    return write === undefined ? [] : [toRange(write)];
  });
}

function toRange({ key = noBytes, rangeEnd = noBytes }: Keys): KeyRange {
  return KeyRange.fromWire(key, rangeEnd);
}
