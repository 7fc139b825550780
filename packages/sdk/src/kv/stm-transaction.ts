import type { PutOptions } from './operation.ts';
import type { Key, Value } from './text.ts';

/**
 * Isolation of a software transaction, from strictest to weakest. The names are those of etcd's Go client.
 *
 * - `serializableSnapshot`: all reads have the same revision, and no other client has since changed a key that was read or is
 *   written.
 * - `serializable`: all reads have the same revision, and no other client has since changed a key that was read. Keys that are
 *   written without being read may have changed.
 * - `repeatableReads`: no other client has changed a key since it was read, but the body may see keys at different revisions.
 * - `readCommitted`: nothing is checked; changes by other clients are overwritten.
 */
export type Isolation = 'serializableSnapshot' | 'serializable' | 'repeatableReads' | 'readCommitted';

/**
 * Store as seen by the body of a software transaction: the state it started from, with its own writes applied.
 *
 * @example
 * ```ts
 * await client.stm(async (tx) => {
 *   const draft = await tx.get('drafts/7');
 *   if (draft === undefined) return;
 *   if ((await tx.modRevision('sent/7')) > 0n) throw new Error('sent already');
 *   console.log((await tx.getBytes('drafts/7'))?.length);
 *   tx.put('sent/7', draft);
 *   tx.delete('drafts/7');
 * });
 * ```
 */
export interface StmTransaction {
  /** Returns the value as text, or undefined if the key does not exist. */
  get(key: Key): Promise<string | undefined>;
  /** Returns the value as bytes, or undefined if the key does not exist. Do not modify the bytes. */
  getBytes(key: Key): Promise<Uint8Array | undefined>;
  /** Returns the revision of the last write to the key, ignoring writes of this body; 0 if the key does not exist. */
  modRevision(key: Key): Promise<bigint>;
  /**
   * Writes a key when the transaction commits. Nothing is sent before. A key that expires becomes permanent, unless you pass a `lease` or
   * `ignoreLease`. With `ignoreLease`, the key must exist, so read it first.
   */
  put(key: Key, value: Value, options?: Pick<PutOptions, 'lease' | 'ignoreLease'>): void;
  /** Deletes a key when the transaction commits. */
  delete(key: Key): void;
}
