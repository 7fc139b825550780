/** The durable parts of a member as the replica uses them: the log, snapshots, and the data it keeps about itself. */

import type { Entry, HardState, MemberId, SnapshotMeta } from '@conclave/raft';
import type { Histogram } from '../histogram.ts';

/**
 * The write-ahead log.
 *
 * Batches become durable in the order they are appended, and `durable` callbacks run in that order. Batches that arrive during a
 * flush share the next one: a single write and fdatasync for all of them.
 */
export interface Log {
  /** Counts for `/metrics`. Absent in a log without a disk. */
  readonly counts?: { readonly flushes: Histogram; readonly bytes: number };
  /**
   * Calls `durable` once the batch is on disk, possibly before `append` returns. A failed write never
   * returns: it calls {@link Fatal}.
   */
  append(batch: LogBatch, durable: () => void): void;
  /** Calls `done` once the disk has completed a flush, and adds nothing to the log. Absent in a log without a disk. */
  probe?(done: () => void): void;
  /**
   * Allows the log to drop entries up to and including `index`, because the backend holds them
   * durably. The index never decreases.
   */
  release(index: number): void;
  /** Flushes pending batches, then closes. */
  close(): Promise<void>;
}

export interface LogBatch {
  /**
   * Consecutive entries. If the first one has an index that was appended before, it replaces that entry and everything after it,
   * because a new leader of the cluster decided otherwise (thesis section 3.5).
   */
  readonly entries: readonly Entry[];
  readonly hardState: HardState | undefined;
  /**
   * A snapshot from the leader that is complete and durable in {@link Snapshots}. It replaces all entries appended
   * before. It must be appended before it replaces the applied state, so that the next start completes a
   * replacement that a crash has interrupted.
   */
  readonly snapshot?: { readonly index: number; readonly term: number } | undefined;
}

/** The content of the log when it was opened. */
export interface RecoveredLog {
  /** undefined when nothing was ever written. */
  readonly hardState: HardState | undefined;
  /** Consecutive entries. Those up to the applied index are ignored. */
  readonly entries: readonly Entry[];
}

/** Sends and receives complete states of members. */
export interface Snapshots {
  /**
   * Starts reading the state. The reader sees one consistent state that includes everything durable before the call.
   * Entries applied later do not change it.
   */
  open(): Promise<SnapshotReader>;
  /**
   * Starts receiving a snapshot, or continues one with the same id. Only one is received at a time:
   * the parts of any other are deleted.
   */
  receive(snapshot: SnapshotMeta, id: number): Promise<SnapshotWriter>;
  /**
   * Replaces the applied state by a completely received snapshot. Repeatable: the next start completes a
   * replacement that a crash has interrupted.
   */
  restore(snapshot: { readonly index: number; readonly term: number }): Promise<void>;
}

export interface SnapshotReader {
  readonly snapshot: SnapshotMeta;
  readonly id: number;
  /** Returns the next chunk with its checksum, of at most 256 KiB or one row; undefined at the end. Does not read ahead. */
  next(): Promise<Uint8Array | undefined>;
  close(): void;
}

/** Refuses inconsistent data with an error whose `code` is `snapshot-corrupt`. Any other error ends the member. */
export interface SnapshotWriter {
  /** Sequence number of the next chunk needed. */
  readonly next: number;
  write(chunk: Uint8Array): Promise<void>;
  /** Verifies the whole snapshot and makes it durable. */
  finish(): Promise<void>;
  /** Deletes what was received so far. */
  abandon(): Promise<void>;
}

/**
 * Data that this member keeps about itself and its peers. It is not part of the applied state, and not shared with other members.
 */
export interface LocalMemory {
  /** Number of starts of the member on this data dir, including this one. Durable before the member sends anything. */
  readonly incarnation: number;
  /** Returns the highest mark that this peer has shown. */
  peer(id: MemberId): PeerMark | undefined;
  /** Records a mark of a peer. It becomes durable some time later, with the applied state. */
  notePeer(id: MemberId, mark: PeerMark): void;
}

export interface PeerMark {
  readonly incarnation: number;
  /** Committed, and durable at the peer. The peer can never legitimately return with a lower index. */
  readonly index: number;
}

/**
 * Ends the member when it can no longer keep its guarantees: a write or fsync failed, or an invariant is broken. The executable
 * exits; an embedded server closes its listeners and rejects `failed`. After the call, nothing may be acknowledged. Control never
 * returns to the failing code: if the process continues, the call throws, and the error ends at the replica's callbacks at the
 * top of the stack. Idempotent, because that error may be reported again.
 */
export type Fatal = (cause: Error) => never;
