/** The packets that members send to each other, and the interface for sending them. */
import type { MemberId, PeerMessage, SnapshotMeta } from '@conclave/raft';

/** Everything that one member sends to another. */
export type PeerFrame =
  | { readonly kind: 'raft'; readonly message: PeerMessage }
  | SnapshotChunk
  | SnapshotAck
  | PeerCall
  | PeerAnswer
  /** Sent to a removed member by any member that has applied its removal, so that it learns of it and leaves. */
  | { readonly kind: 'removed' };

/**
 * A chunk of a snapshot from the leader. `sequence` counts from 0. The last chunk is empty, and its sequence
 * is the number of chunks before it.
 */
export interface SnapshotChunk {
  readonly kind: 'snapshotChunk';
  /** The leader's term. */
  readonly term: number;
  readonly snapshot: SnapshotMeta;
  /** Distinguishes this reading of the state from others at the same index. */
  readonly id: number;
  readonly sequence: number;
  readonly isLast: boolean;
  readonly bytes: Uint8Array;
}

/** Confirms that the receiver has every chunk below `next`, durably enough to continue from there after a broken connection. */
export interface SnapshotAck {
  readonly kind: 'snapshotAck';
  readonly term: number;
  readonly id: number;
  readonly next: number;
  /** True if the receiver cannot use the snapshot (too old, or a checksum failed) and needs another. */
  readonly isRefused: boolean;
}

/**
 * A request that only the receiving member, often the leader, can answer: renewals of leases, hashes. It may
 * be lost, and is sent at most once.
 */
export interface PeerCall {
  readonly kind: 'call';
  readonly id: number;
  readonly method: PeerMethod;
  readonly body: Uint8Array;
}

export interface PeerAnswer {
  readonly kind: 'answer';
  readonly id: number;
  /** Empty if the call succeeded, otherwise the key of the wire error. */
  readonly error: string;
  readonly body: Uint8Array;
}

export type PeerMethod = 'leaseRenew' | 'leaseTimeToLive' | 'hashKv' | 'memberPromote' | 'ping' | 'hashKvAsEtcd';

/**
 * The unit that travels between members: frames for one member (possibly none), with the state of the sender. That state exposes
 * a member that returned with less than it had, because its disk was reset to an earlier state.
 */
export interface PeerPacket {
  readonly from: MemberId;
  readonly to: MemberId;
  /** Number of starts of the sender on its data dir. */
  readonly incarnation: number;
  /** Last index that is durable at the sender, and last index that it knows to be committed. */
  readonly durableIndex: number;
  readonly commitIndex: number;
  readonly frames: readonly PeerFrame[];
}

export type PeerEvent =
  | { readonly kind: 'packet'; readonly packet: PeerPacket }
  /**
   * The last packets to this member may be lost: a connection broke or could not be made, or the queue was full. `isRefused`
   * means that its port refused a connection, so that its process is probably gone.
   */
  | { readonly kind: 'unreachable'; readonly member: MemberId; readonly isRefused?: boolean };

export interface PeerAddress {
  readonly id: MemberId;
  readonly urls: readonly string[];
}

/**
 * Sends packets to the other members. Packets may be lost, repeated and reordered, but never changed.
 *
 * Raft's heartbeats, votes and other small frames never wait behind appends or snapshots.
 */
export interface Peers {
  /**
   * Sends a packet without waiting. One that does not fit into the bounded queue of its member is lost, and reported as
   * `unreachable`.
   */
  send(packet: PeerPacket): void;
  /** Sets the listener. There is only one, the replica. */
  listen(listener: (event: PeerEvent) => void): void;
  /** Sets the other members. Connections to all others are closed. */
  setMembers(members: readonly PeerAddress[]): void;
  /**
   * Returns the time, on `runtime.monotonic()`, since which this member has been connected to the other without interruption;
   * undefined when it is not connected. Missing in networks that cannot tell.
   */
  connectedSince?(member: MemberId): number | undefined;
  /** Returns the traffic with another member, for `/metrics`. Missing in networks that do not count. */
  trafficWith?(member: MemberId): Readonly<PeerTraffic> | undefined;
  close(): Promise<void>;
}

/** Counts of the traffic with one member. */
export interface PeerTraffic {
  sentBytes: number;
  receivedBytes: number;
  /** Reports of `unreachable`. */
  failures: number;
  disconnections: number;
}
