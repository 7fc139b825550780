import type { MemberId } from '@conclave/raft';
import type { PeerMark } from '../storage/contract.ts';
import type { PeerPacket } from '../transport/packet.ts';
import type { ReplicaContext } from './options.ts';

type GuardContext = Pick<ReplicaContext<never>, 'runtime' | 'memory' | 'electionTicks'>;

/** Ticks between saves of marks that have risen. */
const saveTicks = 10;
/**
 * Election timeouts within which an outdated packet counts as delayed instead of as evidence. Measured in ticks: packets that arrived while this
 * process was suspended are no later than the suspension.
 */
const lateTimeouts = 2;

interface Peer {
  /** The peer's mark: the highest incarnation and index it has reported. */
  incarnation: number;
  index: number;
  /** Index of the mark on disk. */
  savedIndex: number;
  /** Tick of the last packet at or above the mark; undefined if there was none since this member started. */
  lastValidTick: number | undefined;
  isRefused: boolean;
  /** Incarnation that was refused. Packets of earlier ones are ignored. */
  refusedIncarnation: number;
}

/**
 * Detects a member whose disk was restored to an earlier state: an old machine image, a lost volume, a wiped data dir under the same id. Such a
 * member may have acknowledged entries and granted votes that it no longer knows of. Its packets are ignored, so that none of its votes and
 * acknowledgements count, and no packets are sent to it. It has to be removed and join again as a new member.
 *
 * A member counts its starts (its incarnation), and every packet reports the durable and the committed index of its log. The lower of the two never
 * falls while the disk keeps its contents, whichever member leads. The highest value reported is the member's mark: a start with a lower
 * incarnation, or with a log that ends before the mark, is refused.
 *
 * The network may also deliver old packets late. Within `lateTimeouts` of a valid packet, an outdated one is no evidence: it is dropped if it is of
 * another incarnation, and processed if it is of the same one.
 *
 * Not detected:
 * - a disk restored to a state at or above the mark. The mark covers neither votes nor entries that the member has acknowledged before it knew them
 *   to be committed: a disk restored by some milliseconds can lose both and pass, if its incarnation passes.
 * - losses that this member cannot remember. Marks are durable within a second or two after they rise, so a majority that loses power right after a
 *   rise may not know it. A member that never met the other has no mark of it.
 * - acknowledgements counted before the disk was restored. Entries that were on no other member of a majority are lost; with fewer restored disks than
 *   a minority, there are none.
 * - a member restored and started again within `lateTimeouts` with the same incarnation, until they have passed.
 */
export class PeerGuard {
  readonly #context: GuardContext;
  readonly #peers: Map<MemberId, Peer> = new Map();
  #ticks = 0;

  constructor(context: GuardContext) {
    this.#context = context;
  }

  /** Tells whether a member is ignored, and must not be sent anything. */
  isRefused(member: MemberId): boolean {
    return this.#peers.get(member)?.isRefused ?? false;
  }

  /** Returns the mark of a member; undefined if no packet of it has arrived since this member started. */
  markOf(member: MemberId): PeerMark | undefined {
    const peer = this.#peers.get(member);
    return peer && { incarnation: peer.incarnation, index: peer.index };
  }

  /** Returns the ticks since the last packet that was admitted; infinite if there was none since this member started. */
  silentTicks(member: MemberId): number {
    return this.#ticks - (this.#peers.get(member)?.lastValidTick ?? Number.NEGATIVE_INFINITY);
  }

  /** Updates the sender's mark. @returns whether its packet may be processed. */
  admits({ from, incarnation, durableIndex, commitIndex }: PeerPacket): boolean {
    const peer = this.#peers.get(from) ?? this.#recall(from);
    if (incarnation < peer.refusedIncarnation) return false;
    if (incarnation >= peer.incarnation && durableIndex >= peer.index) {
      this.#raise(from, peer, incarnation, Math.min(durableIndex, commitIndex));
      peer.lastValidTick = this.#ticks;
      peer.isRefused = false;
      return true;
    }
    const isLate =
      incarnation <= peer.incarnation &&
      peer.lastValidTick !== undefined &&
      this.#ticks - peer.lastValidTick < lateTimeouts * this.#context.electionTicks;
    if (isLate) return incarnation === peer.incarnation;
    this.#refuse(from, peer, incarnation, durableIndex);
    return false;
  }

  /** Saves the marks that have risen, every `saveTicks`: they rise with every entry. */
  tick(): void {
    this.#ticks += 1;
    if (this.#ticks % saveTicks !== 0) return;
    for (const [member, peer] of this.#peers) if (peer.index > peer.savedIndex) this.#save(member, peer);
  }

  #recall(member: MemberId): Peer {
    const { incarnation, index } = this.#context.memory?.peer(member) ?? unknown;
    const peer = {
      incarnation,
      index,
      savedIndex: index,
      lastValidTick: undefined,
      isRefused: false,
      refusedIncarnation: 0,
    };
    this.#peers.set(member, peer);
    return peer;
  }

  #raise(member: MemberId, peer: Peer, incarnation: number, index: number): void {
    if (index > peer.index) peer.index = index;
    if (incarnation === peer.incarnation) return;
    peer.incarnation = incarnation;
    this.#save(member, peer);
  }

  #save(member: MemberId, peer: Peer): void {
    const { incarnation, index } = peer;
    this.#context.memory?.notePeer(member, { incarnation, index });
    peer.savedIndex = index;
  }

  #refuse(member: MemberId, peer: Peer, incarnation: number, durableIndex: number): void {
    peer.refusedIncarnation = incarnation;
    if (peer.isRefused) return;
    peer.isRefused = true;
    const { incarnation: seenIncarnation, index: seenIndex } = peer;
    this.#context.runtime.log.error(
      { code: 'CONCLAVE_MEMBER_ROLLED_BACK', member: member.toString(16), incarnation, durableIndex, seenIncarnation, seenIndex },
      `member ${member.toString(16)} came back with less than it had: its disk was restored to an earlier state. It is ignored: remove it, and add it as a new member`,
    );
  }
}

const unknown: PeerMark = { incarnation: 0, index: 0 };
