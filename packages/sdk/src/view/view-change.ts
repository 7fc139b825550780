import type { KeyValue } from '../kv/key-value.ts';

/** Change of a key in a view. */
export type ViewChange = ViewAdded | ViewChanged | ViewRemoved;

/** The key was created. */
export interface ViewAdded {
  readonly type: 'added';
  readonly kv: KeyValue;
  readonly old: undefined;
  /** Revision of the change. If all keys had to be read again, the revision of that read. */
  readonly revision: bigint;
  /** @hidden Whether this is the last notice of its revision. Reliable only with `subscribe`. */
  readonly endsRevision?: boolean;
}

/** The key was written and existed before. */
export interface ViewChanged {
  readonly type: 'changed';
  readonly kv: KeyValue;
  /** The key before the change. */
  readonly old: KeyValue;
  readonly revision: bigint;
  /** @hidden Whether this is the last notice of its revision. Reliable only with `subscribe`. */
  readonly endsRevision?: boolean;
}

/** The key was deleted. */
export interface ViewRemoved {
  readonly type: 'removed';
  readonly kv: undefined;
  /** The key before the change. */
  readonly old: KeyValue;
  readonly revision: bigint;
  /** @hidden Whether this is the last notice of its revision. Reliable only with `subscribe`. */
  readonly endsRevision?: boolean;
}

/**
 * The view missed history that was compacted, or the store was restored, and the view has read all keys again. The differences follow as changes, deletions included.
 * Intermediate changes are not reported.
 */
export interface ViewResync {
  readonly type: 'resync';
  /** Revision at which the keys were read. */
  readonly revision: bigint;
  /** @hidden Whether this is the last notice of its revision. Reliable only with `subscribe`. */
  readonly endsRevision?: boolean;
}

/** Sets `endsRevision`. The property is not enumerable, so it does not affect how a change compares and prints. */
export function markEnd(change: ViewChange | ViewResync, next: ViewChange | ViewResync | undefined): void {
  Object.defineProperty(change, 'endsRevision', { value: next?.revision !== change.revision });
}

/** Combines two changes of one key. Returns undefined if they cancel each other out. */
export function merged(first: ViewChange, then: ViewChange): ViewChange | undefined {
  const { old } = first;
  const { kv, revision } = then;
  if (kv !== undefined) return old === undefined ? { type: 'added', kv, old, revision } : { type: 'changed', kv, old, revision };
  return old === undefined ? undefined : { type: 'removed', kv, old, revision };
}
