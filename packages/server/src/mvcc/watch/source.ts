import type { KvEvent, RevisionEvents } from '../event.ts';

/** The part of the store that watches need. `Mvcc` implements it. */
export interface WatchSource {
  /** Revision of the last write. */
  readonly revision: number;
  /** History below this revision is gone; -1 before the first compaction. */
  readonly compactRevision: number;
  /**
   * Returns history from `revision` on, oldest first, in whole revisions, until a bound is reached; at least one revision if
   * there is any. The bytes are valid until the caller returns to the event loop. `revision` must not be below `compactRevision`.
   * The last revision may be only a part: pass its `nextSub` as `fromSub` to continue.
   */
  eventsFrom(
    revision: number,
    bounds: { readonly maxRevisions: number; readonly maxBytes: number; readonly fromSub: number },
  ): readonly RevisionEvents[];
  /**
   * Returns the stored KeyValue of `key` at `revision`; undefined when there was none, or when that
   * revision is compacted. Bytes as above. `known` saves the search.
   */
  kvAt(key: Uint8Array, revision: number, known?: KvEvent['replaced']): Uint8Array | undefined;
  /** False while a snapshot replaces history. Nothing can be read until {@link onReplaced} calls back. */
  readonly isReadable: boolean;
  /**
   * Calls `listener` when a longer history has replaced this one, with the revision before. Returns
   * a function that unsubscribes it.
   */
  onReplaced(listener: (before: number) => void): () => void;
  /**
   * Calls `listener` with every revision that is written, once it is the current one. Parts of a large one come before that.
   * Returns a function that unsubscribes it.
   */
  onApplied(listener: (changes: RevisionEvents) => void): () => void;
}
