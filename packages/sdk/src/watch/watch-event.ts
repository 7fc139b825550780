import { type Event, Event_EventType as EventType, type KeyValue as WireKeyValue } from '@conclave/protocol';
import type { KeyPrefix } from '../kv/key-range.ts';
import { KeyValue } from '../kv/key-value.ts';

/**
 * Change of one key.
 *
 * @example
 * ```ts
 * client.watch(prefix('config/'), { prevKv: true }).subscribe((event) => {
 *   if (event.type === 'delete') console.log(event.key, 'was', event.prevKv?.value);
 *   else console.log(event.isCreation ? 'new' : 'changed', event.key, event.value, event.revision);
 * });
 * ```
 */
export class WatchEvent {
  // Sets the output of `console.log`. Not a regular method, because its computed name cannot be emitted to a declaration file.
  static {
    Object.defineProperty(WatchEvent.prototype, Symbol.for('nodejs.util.inspect.custom'), {
      value(this: WatchEvent): object {
        const { type, kv, prevKv, conflated, isSynthesised } = this;
        return { type, kv, prevKv, ...(conflated > 0 && { conflated }), ...(isSynthesised && { isSynthesised }) };
      },
    });
  }

  readonly type: 'put' | 'delete';
  /** The key after the change. For a deletion, it has only the key, and the revision of the deletion as `modRevision`. */
  readonly kv: KeyValue;
  /** The key before the change, if requested with `prevKv`, and if it existed. */
  readonly prevKv: KeyValue | undefined;
  /**
   * Number of earlier changes to the key that were skipped because a slow loop had not read them. Always 0 unless `overflow` is
   * `conflate`. `prevKv` is then the key before the first skipped change.
   */
  readonly conflated: number;
  // Not a `#` field, for the same reason as in KeyValue.
  private readonly resyncRevision: bigint | undefined;

  /** @internal */
  constructor(type: 'put' | 'delete', kv: KeyValue, prevKv: KeyValue | undefined, conflated = 0, resyncRevision?: bigint) {
    this.type = type;
    this.kv = kv;
    this.prevKv = prevKv;
    this.conflated = conflated;
    this.resyncRevision = resyncRevision;
  }

  /** @internal */
  withConflated(conflated: number, prevKv: KeyValue | undefined): WatchEvent {
    return new WatchEvent(this.type, this.kv, prevKv, conflated, this.resyncRevision);
  }

  /**
   * Whether the event was not sent by the server, but found by reading the range after its history was compacted. Only with
   * `onCompacted: 'relist'`. It replaces all changes to the key since the last event, follows a {@link WatchResync}, and has no
   * `prevKv`.
   */
  get isSynthesised(): boolean {
    return this.resyncRevision !== undefined;
  }

  /** The key as text. */
  get key(): string {
    return this.kv.key;
  }

  /** The value after the change as text; empty for a deletion. */
  get value(): string {
    return this.kv.value;
  }

  /**
   * Revision of the change. Events of one transaction have the same revision. For synthesised events, this is the revision at
   * which the range was read; `kv.modRevision` is then the last write to the key, or the same revision for a deletion.
   */
  get revision(): bigint {
    return this.resyncRevision ?? this.kv.modRevision;
  }

  /**
   * Returns a form for logs, see {@link KeyValue.toJSON}.
   *
   * @example
   * ```ts
   * await client.put('greeting', 'hello');
   * for await (const event of client.watch('greeting', { startRevision: 1 })) {
   *   console.log(JSON.stringify(event)); // {"type":"put","revision":"…
   *   break;
   * }
   * ```
   */
  toJSON(): object {
    const { type, revision, kv, prevKv, conflated, isSynthesised } = this;
    return { type, revision: `${revision}`, kv, prevKv, conflated, isSynthesised };
  }

  /** Whether the key did not exist before. For a synthesised event: whether the key was written only once since its creation. */
  get isCreation(): boolean {
    return this.type === 'put' && this.kv.version === 1n;
  }
}

/** First emission of a watch with `notifyCreated`: the server has started the watch. */
export interface WatchCreated {
  readonly type: 'created';
  /** Changes after this revision will be delivered. */
  readonly revision: bigint;
}

/** Emitted by a watch with `progressNotify` when nothing has changed for a while. */
export interface WatchProgress {
  readonly type: 'progress';
  /** All changes up to this revision have been delivered. */
  readonly revision: bigint;
}

/**
 * Emitted by a watch with `onCompacted: 'relist'` before the synthesised events that replace compacted history. After those
 * events, all changes up to `revision` are covered, and the watch continues with later ones.
 *
 * @example
 * ```ts
 * const colors = new Map<string, string>();
 * client.watch(prefix('colors/'), { startRevision: 1, onCompacted: 'relist' }).subscribe((event) => {
 *   if (event.type === 'resync') {
 *     if (event.scope === 'everything') colors.clear(); // all existing keys follow
 *   } else if (event.type === 'put') colors.set(event.key, event.value);
 *   else colors.delete(event.key);
 * });
 * ```
 */
export interface WatchResync {
  readonly type: 'resync';
  /** Revision at which the range was read. */
  readonly revision: bigint;
  /**
   * Events that follow:
   *
   * - `difference`: one event for each key that was written or deleted since the last delivered event.
   * - `everything`: one put for each existing key, because the watch does not know which keys existed before. Keys that your
   *   program knows but that are not included have been deleted. `kv.modRevision` may be older than events that were delivered
   *   before.
   */
  readonly scope: 'difference' | 'everything';
}

/** @param resyncRevision revision at which the range was read, for synthesised events */
export function toWatchEvent(event: Event, prefix: KeyPrefix, resyncRevision?: bigint): WatchEvent {
  const type = event.type === EventType.DELETE ? 'delete' : 'put';
  const prevKv = event.prevKv === undefined ? undefined : new KeyValue(event.prevKv, prefix);
  return new WatchEvent(type, new KeyValue(event.kv as WireKeyValue, prefix), prevKv, 0, resyncRevision);
}
