import { Event_EventType, KeyRange, type RangeRequest } from '@conclave/protocol';
import { continuesBucket } from '../storage/backend/long-keys.ts';
import type { Store } from '../storage/backend/store.ts';
import type { KvEvent, RevisionEvents } from './event.ts';
import { encodeKv, encodeTombstone, fieldsOf, keyOf } from './key-value.ts';
import { batchBytes, type KvSink, RangeRead, type RangeResult } from './range-read.ts';
import type { Revisions } from './revisions.ts';
import { logKey, pastKey, pastValue } from './row.ts';

/**
 * The writes of one entry. They create at most one new revision, and are numbered from 0 in the order they are made. Reads of the
 * same txn see them at once. There is no rollback: the caller must have checked before that nothing in the txn can fail.
 */
export class WriteTxn {
  readonly #store: Store;
  readonly #revisions: Revisions;
  readonly #ended: (changes: RevisionEvents) => void;
  readonly #events: KvEvent[] = [];
  #isOpen = true;

  constructor(store: Store, revisions: Revisions, ended: (changes: RevisionEvents) => void) {
    this.#store = store;
    this.#revisions = revisions;
    this.#ended = ended;
  }

  /** The revision that the txn sees: that of the store, or one more after its first write. */
  get revision(): number {
    return this.#revisions.current;
  }

  /** Returns the live KeyValue of a key, including writes of this txn. It is a view of storage. */
  get(key: Uint8Array): Uint8Array | undefined {
    return this.#store.get('head', key);
  }

  /** Like `Mvcc.rangeSync`. With `revision` 0, it sees the writes of this txn. */
  range(request: RangeRequest, sink: KvSink): RangeResult {
    const read = new RangeRead(this.#store, this.#revisions, request, { revision: this.#revisions.resolve(request.revision), sink });
    read.step();
    return read.result();
  }

  /** Writes a key and returns its previous KeyValue, a view of storage. Key and value are copied. */
  put(key: Uint8Array, value: Uint8Array, lease: bigint): Uint8Array | undefined {
    const main = this.#change();
    const previous = this.#store.get('head', key);
    const before = previous === undefined ? undefined : fieldsOf(previous);
    const createRevision = before?.createRevision ?? main;
    const kv = encodeKv({ key, value, createRevision, modRevision: main, version: (before?.version ?? 0) + 1, lease });
    const owned = keyOf(kv);
    this.#store.put('head', owned, kv);
    this.#record(main, { type: Event_EventType.PUT, key: owned, kv, modRevision: main, isCreate: createRevision === main });
    return previous;
  }

  /**
   * Deletes every key in the range, and returns their number. If no key matches, nothing changes.
   *
   * @param onDeleted - receives the deleted KeyValues in key order, a batch at a time, as views of storage
   */
  deleteRange(key: Uint8Array, rangeEnd: Uint8Array, onDeleted?: (kvs: readonly Uint8Array[]) => void): number {
    const range = KeyRange.fromWire(key, rangeEnd);
    let count = 0;
    for (let from = range.isEmpty() ? undefined : range.start; from !== undefined; ) {
      const { kvs, next } = this.#liveBatch(range, from);
      for (const kv of kvs) this.#delete(keyOf(kv));
      onDeleted?.(kvs);
      count += kvs.length;
      from = next;
    }
    return count;
  }

  /** Ends the txn and returns its changes. */
  end(): RevisionEvents {
    if (!this.#isOpen) throw new Error('the txn has ended');
    this.#isOpen = false;
    const changes = { revision: this.#revisions.current, events: this.#events };
    this.#ended(changes);
    return changes;
  }

  /** Returns the first KeyValues from a key on, and the key that follows them in the range. */
  #liveBatch(range: KeyRange, from: Uint8Array): { readonly kvs: readonly Uint8Array[]; readonly next?: Uint8Array } {
    if (range.isSingle) {
      const kv = this.#store.get('head', range.key);
      return { kvs: kv === undefined ? [] : [kv] };
    }
    const kvs: Uint8Array[] = [];
    let bytes = 0;
    for (const { key, value } of this.#store.scan('head', from, range.end)) {
      if (bytes >= batchBytes && !continuesBucket(keyOf(kvs.at(-1)!), key)) return { kvs, next: key };
      kvs.push(value);
      bytes += value.length;
    }
    return { kvs };
  }

  #delete(key: Uint8Array): void {
    const main = this.#change();
    const kv = encodeTombstone(key, main);
    const owned = keyOf(kv);
    this.#store.delete('head', owned);
    this.#record(main, { type: Event_EventType.DELETE, key: owned, kv, modRevision: main, isCreate: false });
  }

  /** Returns the revision of the next change. The first change of the txn starts a new revision. */
  #change(): number {
    if (!this.#isOpen) throw new Error('the txn has ended');
    if (this.#events.length === 0) this.#revisions.advance();
    return this.#revisions.current;
  }

  #record(main: number, event: KvEvent): void {
    const sub = this.#events.length;
    this.#store.put('log', logKey(main, sub), event.kv);
    // A key that changes twice in one revision has two rows in `log`, but one here: reads at that revision see the last change.
    this.#store.put('past', pastKey(event.key, main), pastValue(sub, event.type === Event_EventType.DELETE));
    this.#events.push(event);
  }
}
