import { Event_EventType, type KeyRange, type RangeRequest } from '@conclave/protocol';
import type { KvEvent, RevisionEvents } from './event.ts';
import { type Head, readHead } from './head-row.ts';
import type { KeyIndex } from './key-index.ts';
import { encodeKv, encodeTombstone, keyOf } from './key-value.ts';
import { batchBytes, type KvSink, RangeRead, type RangeResult } from './range-read.ts';
import type { Revisions } from './revisions.ts';
import { type Pace, readWork, type Steps } from './steps.ts';
import { kvOf } from './versions.ts';

/** A key with its live version. */
interface LiveKey {
  readonly key: Uint8Array;
  readonly head: Head;
}

/** Receives a deleted key with its last version. Their bytes are views of storage. */
type OnDeleted = (key: Uint8Array, head: Head) => void;

/**
 * The writes of one entry. They create at most one new revision, and are numbered from 0 in the order they are made. Reads of the
 * same txn see them at once, all others after its end. There is no rollback: the caller must have checked before that nothing in the
 * txn can fail.
 */
export class WriteTxn {
  readonly #index: KeyIndex;
  readonly #revisions: Revisions;
  readonly #pace: Pace;
  readonly #publish: (changes: RevisionEvents) => void;
  /** The changes that are not published yet. */
  #events: KvEvent[] = [];
  #changes = 0;
  #isOpen = true;

  constructor(index: KeyIndex, revisions: Revisions, pace: Pace, publish: (changes: RevisionEvents) => void) {
    this.#index = index;
    this.#revisions = revisions;
    this.#pace = pace;
    this.#publish = publish;
  }

  /** The revision that the txn sees: that of the store, or one more after its first write. */
  get revision(): number {
    return this.#revisions.written;
  }

  get hasWritten(): boolean {
    return this.#changes > 0;
  }

  /** Returns the live KeyValue of a key, including writes of this txn. It is a view of storage. */
  get(key: Uint8Array): Uint8Array | undefined {
    return this.#index.get(key);
  }

  /** Returns the KeyValue of a version that this txn has replaced. It is a view of storage. */
  kvOf(head: Head): Uint8Array {
    return kvOf(this.#index.tables, head);
  }

  /** Like `Mvcc.rangeInSteps`. With `revision` 0, it sees the writes of this txn. */
  range(request: RangeRequest, sink: KvSink): Steps<RangeResult> {
    const revision = request.revision <= 0 ? this.revision : this.#revisions.resolve(request.revision);
    return new RangeRead(this.#index, this.#revisions, request, { revision, sink }).inSteps(this.#pace);
  }

  /** Writes a key and returns its previous version. Key and value are copied. */
  put(key: Uint8Array, value: Uint8Array, lease: bigint): Head | undefined {
    const main = this.#change();
    const previous = this.#index.head(key);
    const createRevision = previous?.createRevision ?? main;
    const version = (previous?.version ?? 0) + 1;
    const kv = encodeKv({ key, value, createRevision, modRevision: main, version, lease });
    const owned = keyOf(kv);
    this.#index.add({ main, sub: this.#changes++, key: owned, kv, createRevision, version, lease }, previous);
    const replaced = replacedBy(main, previous);
    this.#events.push({ type: Event_EventType.PUT, key: owned, kv, modRevision: main, isCreate: createRevision === main, replaced });
    return previous;
  }

  /** Deletes a key, and returns its last version. If the key does not exist, nothing changes. */
  deleteKey(key: Uint8Array): Head | undefined {
    const head = this.#index.head(key);
    if (head !== undefined) this.#delete({ key, head });
    return head;
  }

  /** Deletes the first keys of a range from a key on, at most those of one step. Returns the key at which to continue, if any. */
  deleteBatch(range: KeyRange, from: Uint8Array, onDeleted?: OnDeleted): Uint8Array | undefined {
    const { keys, next } = this.#liveBatch(range, from);
    for (const live of keys) {
      this.#delete(live);
      onDeleted?.(live.key, live.head);
    }
    return next;
  }

  /** Ends the txn and returns its changes, or their last part. */
  end(): RevisionEvents {
    if (!this.#isOpen) throw new Error('the txn has ended');
    this.#isOpen = false;
    this.#revisions.publish();
    const changes = { revision: this.#revisions.current, events: this.#events };
    this.#publish(changes);
    this.#index.keepPace();
    return changes;
  }

  /** Publishes the changes so far as a part, so that they need not stay in memory. The last one is kept for the last part. */
  publishPart(): void {
    if (this.#events.length < 2) return;
    const events = this.#events;
    this.#events = events.splice(-1);
    this.#publish({ revision: this.revision, events, nextSub: this.#changes - 1 });
  }

  /** Returns the first live keys from a key on, and the key that follows them in the range. */
  #liveBatch(range: KeyRange, from: Uint8Array): { readonly keys: readonly LiveKey[]; readonly next?: Uint8Array } {
    if (range.isSingle) {
      const head = this.#index.head(range.key);
      return { keys: head === undefined ? [] : [{ key: range.key, head }] };
    }
    const keys: LiveKey[] = [];
    let bytes = 0;
    let rows = 0;
    for (const { key, value } of this.#index.heads({ start: from, end: range.end, reverse: false, keysOnly: false })) {
      if (bytes >= batchBytes || rows++ >= this.#pace.rows) return { keys, next: new Uint8Array(key) };
      if (value === undefined) this.#pace.spend(readWork);
      else keys.push({ key, head: readHead(value) });
      bytes += key.length + (value?.length ?? 0);
    }
    return { keys };
  }

  #delete({ key, head }: LiveKey): void {
    const main = this.#change();
    const kv = encodeTombstone(key, main);
    const owned = keyOf(kv);
    this.#index.add({ main, sub: this.#changes++, key: owned, kv, createRevision: 0, version: 0, lease: 0n }, head);
    this.#events.push({
      type: Event_EventType.DELETE,
      key: owned,
      kv,
      modRevision: main,
      isCreate: false,
      replaced: replacedBy(main, head),
    });
  }

  /** Returns the revision of the next change. The first change of the txn starts a new revision. */
  #change(): number {
    if (!this.#isOpen) throw new Error('the txn has ended');
    if (this.#changes === 0) this.#revisions.advance();
    this.#pace.spend(1);
    return this.#revisions.written;
  }
}

/** Returns the previous version of a key, unless the same revision has written it. */
function replacedBy(main: number, previous: Head | undefined): Head | undefined {
  return previous !== undefined && previous.main < main ? previous : undefined;
}
