import { Event_EventType } from '@conclave/protocol';
import { createRevisionOf, isTombstone, keyOf, modRevisionOf } from './key-value.ts';
import type { Version } from './versions.ts';

/**
 * A change of one key, as watchers get it. `kv` is the event's KeyValue in wire form, ready to be copied into a response. It is
 * complete for a PUT, and has only key and modRevision for a DELETE. The `log` table has the same bytes.
 */
export interface KvEvent {
  /** `Event_EventType.PUT` or `Event_EventType.DELETE`. */
  readonly type: number;
  readonly key: Uint8Array;
  readonly kv: Uint8Array;
  readonly modRevision: number;
  /** True for a PUT that created the key. It has no previous KeyValue. */
  readonly isCreate: boolean;
  /** The version that the key had at the revision before, if it is at hand. */
  readonly replaced?: Version | undefined;
}

/** Changes of one revision, in the order of their sub-revisions. A large revision comes in several parts. Never empty. */
export interface RevisionEvents {
  readonly revision: number;
  readonly events: readonly KvEvent[];
  /** Set if more parts follow: the sub-revision at which the next one begins. */
  readonly nextSub?: number | undefined;
}

/** Returns the event for a row of `log`. */
export function eventOf(kv: Uint8Array): KvEvent {
  const key = keyOf(kv);
  const modRevision = modRevisionOf(kv);
  if (isTombstone(kv)) return { type: Event_EventType.DELETE, key, kv, modRevision, isCreate: false, replaced: undefined };
  return { type: Event_EventType.PUT, key, kv, modRevision, isCreate: createRevisionOf(kv) === modRevision, replaced: undefined };
}
