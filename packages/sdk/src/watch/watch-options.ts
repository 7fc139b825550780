import type { Integer } from '../kv/text.ts';
import type { WatchCreated, WatchEvent, WatchProgress, WatchResync } from './watch-event.ts';

export interface WatchOptions {
  /**
   * First revision to deliver changes of; it may lie in the past or in the future. Default: now. Each subscription then makes a
   * linearizable read when it starts, and delivers all changes after it. Another client's write can come between the subscription and
   * that read: see {@link notifyCreated}. See {@link onCompacted} for revisions that are no longer available.
   */
  readonly startRevision?: Integer | undefined;
  /** Includes the previous state of the key in each event. If that state is compacted, {@link onCompacted} applies. Default: false. */
  readonly prevKv?: boolean | undefined;
  /** Kind of changes to omit. Default: none. */
  readonly ignore?: 'put' | 'delete' | undefined;
  /** Emits a {@link WatchCreated} once, when the server has started the watch. Default: false. */
  readonly notifyCreated?: boolean | undefined;
  /** Emits a {@link WatchProgress} now and then while nothing changes. Default: false. */
  readonly progressNotify?: boolean | undefined;
  /**
   * Allows the server to split batches larger than 1.5 MB into several messages. Revisions are reassembled before they are
   * emitted. Default: true.
   *
   * For etcd, the cost of splitting grows with the square of the number of events: 20,000 small events from transactions of 125
   * take 1.7 s, compared with 0.1 s without it. Without splitting, a batch of up to 1000 revisions arrives as a whole and is held
   * in memory as a whole.
   */
  readonly fragment?: boolean | undefined;
  /**
   * Behaviour when a `for await` loop is too slow and {@link bufferedEventsMax} or {@link bufferedBytesMax} is reached:
   *
   * - `pause`: holds the server back until half of the buffer has been read. Nothing is lost, unless the loop is so slow that the
   *   server compacts the history it still needs; then it ends with `compacted`.
   * - `conflate`: keeps only the last event of each key, which reports the number of skipped events in {@link
   *   WatchEvent.conflated}. Revisions stay in order, but events of one transaction may be separated. If this frees less than
   *   half of the buffer, the server is held back as well.
   * - `fail`: delivers the buffered events, then ends the loop with `watch-overflow`. The details of the error contain the
   *   revision after which a new watch can continue.
   *
   * Does not affect observers, which are called without buffering: see {@link Watch.pause}. Default: `pause`.
   */
  readonly overflow?: 'pause' | 'conflate' | 'fail' | undefined;
  /**
   * Maximum number of events buffered for a slow `for await` loop, at least 1. Events of the same revision are never separated.
   * Default: 1000.
   */
  readonly bufferedEventsMax?: number | undefined;
  /** Maximum size of the keys and values buffered for a slow `for await` loop in bytes, at least 1. Default: 16 MiB. */
  readonly bufferedBytesMax?: number | undefined;
  /**
   * Behaviour when the server has compacted changes that the watch still needs, because it was disconnected or paused for long,
   * or because it starts at an old revision:
   *
   * - `fail`: ends the watch with `compacted`.
   * - `relist`: reads the range page by page at one revision, and emits a {@link WatchResync}. It is followed by one put for each
   *   key that was written since the last event, ordered by `modRevision`, and one deletion for each key that no longer exists.
   *   These events have the revision of the resync, {@link WatchEvent.isSynthesised} set, and no `prevKv`. The watch then
   *   continues after that revision. Intermediate changes are not delivered.
   *
   * To detect deletions, `relist` keeps the keys of the range in memory, with about 60 bytes more for each, and reads them once
   * without values before it starts. If `startRevision` lies in the future or is already compacted, the keys are unknown, and the
   * first resync has the scope `everything`. With `ignore: 'delete'`, no keys are kept or read at the start. With `ignore:
   * 'put'`, the server still sends puts to the client, and the watch ends with `compacted` where it would need the scope
   * `everything`. While a range is read again, all of it is held in memory.
   *
   * A cluster with a new id, as after a restore, counts as a compaction, and `relist` then emits a put for every key. If the store is
   * behind a revision that the client has seen, every watch ends with `compacted`.
   *
   * Default: `fail`.
   */
  readonly onCompacted?: 'fail' | 'relist' | undefined;
  /**
   * Spares the store the periodic progress requests of this watch. For recipes, which recover from `compacted` themselves.
   *
   * @hidden
   */
  readonly skipsProgress?: boolean | undefined;
  /**
   * Ends the watch with the error `cancelled` when aborted. To end it without an error, unsubscribe, leave the loop, or close the
   * watch.
   */
  readonly signal?: AbortSignal | undefined;
}

type WhenAsked<Asked, Kind> = Asked extends false | 'fail' | undefined ? never : Kind;

/** Values that a watch with these options emits. */
export type WatchEmission<Options extends WatchOptions> =
  | WatchEvent
  | WhenAsked<Options extends { notifyCreated: infer Asked } ? Asked : undefined, WatchCreated>
  | WhenAsked<Options extends { progressNotify: infer Asked } ? Asked : undefined, WatchProgress>
  | WhenAsked<Options extends { onCompacted: infer Asked } ? Asked : undefined, WatchResync>;
