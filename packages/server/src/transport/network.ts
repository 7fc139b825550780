import type { MemberId } from '@conclave/raft';
import type { Peers } from './packet.ts';

/** A member as all others know it. */
export interface MemberDescription {
  readonly id: MemberId;
  /** Empty until the member has published it. */
  readonly name: string;
  readonly peerUrls: readonly string[];
  readonly clientUrls: readonly string[];
  readonly isLearner: boolean;
}

export interface ClusterDescription {
  readonly clusterId: bigint;
  readonly members: readonly MemberDescription[];
}

/** The member that opens the network. */
export interface PeerIdentity {
  readonly id: MemberId;
  readonly clusterId: bigint;
  /** Describes the cluster to a member that asks before it has joined. */
  readonly describe: () => ClusterDescription;
}

/** The network between members: TCP (`tcp.ts`), the memory of one process (`in-process.ts`), or a simulation. */
export interface PeerNetwork {
  /** Opens this member's side. The other members are set with `Peers.setMembers`. */
  open(self: PeerIdentity): Promise<Peers>;
  /**
   * Asks the members at these peer URLs which cluster they belong to. A member that joins has no other way to learn the id of its
   * cluster. Rejects when none of them answers.
   */
  describeCluster(peerUrls: readonly string[]): Promise<ClusterDescription>;
}
