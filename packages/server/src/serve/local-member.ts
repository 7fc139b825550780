import {
  AlarmRequest,
  AlarmRequest_AlarmAction,
  AlarmType,
  MemberAddition,
  MemberPromoteRequest,
  MemberRemoveRequest,
  MemberUpdateRequest,
} from '@conclave/protocol';
import { afterBarrier } from '../api/after-barrier.ts';
import { propose, proposeMembership } from '../api/propose.ts';
import type { RunningMember } from '../member/running-member.ts';
import { quorum } from '../membership/reconfiguration.ts';
import { messageWithCauses } from '../message-with-causes.ts';
import { addressAt, urlOf } from './address.ts';
import { serverItself } from './credentials/root-users.ts';
import { type Change, type LedMember, lead } from './lead.ts';
import type { ListedMember, MemberReport, Notes, Report } from './status/report.ts';

/** Defragmentation pays once half of the database file is unused, and at least this many bytes. */
const unusedBytesMin = 64 * 2 ** 20;
/** Milliseconds between defragmentations of a member, also after a failure. */
const defragmentationPauseMs = 3_600_000;
/** `lead` adds one learner at a time, but does not count those that are gone. */
const maxLearners = 100;
/** A disk that needed healing so often within a day is suspect. */
export const suspectHealings = 3;
export const dayMs = 86_400_000;

/** Reads the member that runs on this machine for `serve`, and carries out the decisions that concern it. */
export class LocalMember {
  readonly #member: RunningMember;
  readonly #electionMs: number;
  /** Instants since which each member has been known, and has been in sync. */
  readonly #knownSince = new Map<bigint, number>();
  readonly #inSyncSince = new Map<bigint, number>();
  /** Instants at which this member has added a learner within the last day, by address. */
  readonly #addedAt = new Map<string, readonly number[]>();
  #committedBefore = Number.POSITIVE_INFINITY;
  #notes: Notes = {};
  #isDefragmenting = false;
  #defragmentedAt = Number.NEGATIVE_INFINITY;

  constructor(member: RunningMember, electionMs: number) {
    this.#member = member;
    this.#electionMs = electionMs;
  }

  /** Undefined unless this member leads. */
  get notes(): Notes | undefined {
    return this.#member.replica.isLeader ? this.#notes : undefined;
  }

  get members(): readonly ListedMember[] {
    return this.#member.memberTable.list().map(({ id, peerUrls: [url = ''], isLearner, entryVersion }) => ({
      id: id.toString(16),
      address: addressAt(url),
      isLearner,
      hasStarted: entryVersion > 0,
    }));
  }

  get voters(): readonly ListedMember[] {
    return this.members.filter(({ isLearner }) => !isLearner);
  }

  get revision(): number {
    return this.#member.mvcc.revision;
  }

  get lastIndex(): number {
    return this.#member.replica.status().lastIndex;
  }

  /** Milliseconds since it has heard a majority of the voters. Undefined if that is too long ago for a working cluster. */
  get majorityAgeMs(): number | undefined {
    const ages = this.voters.map(({ id }) => (idOf(id) === this.#member.memberId ? 0 : this.contactWith(id).silentMs));
    return ages.filter((ms) => ms < 1.5 * this.#electionMs).sort((a, b) => a - b)[quorum(ages.length) - 1];
  }

  contactWith(id: string): ReturnType<RunningMember['replica']['contactWith']> {
    return this.#member.replica.contactWith(idOf(id));
  }

  report(): Pick<MemberReport, 'hasLeader' | 'members' | 'refuses' | 'defragmentation'> {
    const { replica } = this.#member;
    const { members } = this;
    const refuses = members.filter(({ id }) => this.contactWith(id).isRefused).map(({ id }) => id);
    const defragmentation = this.#defragmentation();
    return { hasLeader: replica.leader !== 0n, members, refuses, ...(defragmentation !== undefined && { defragmentation }) };
  }

  #defragmentation(): MemberReport['defragmentation'] {
    if (this.#isDefragmenting) return 'running';
    if (!this.#member.canDefragment || this.#member.replica.standsAside) return undefined;
    if (this.#member.runtime.monotonic() - this.#defragmentedAt < defragmentationPauseMs) return undefined;
    const { total, inUse } = this.#member.databaseSize();
    return total - inUse >= Math.max(inUse, unusedBytesMin) ? 'due' : undefined;
  }

  /** Begins to defragment. The member goes on serving. */
  defragment(): void {
    const { runtime } = this.#member;
    this.#isDefragmenting = true;
    void this.#member
      .defragment()
      .catch((error: unknown) =>
        runtime.log.warn({ code: 'CONCLAVE_UPKEEP_FAILING' }, `${messageWithCauses(error)}. Trying again in an hour`),
      )
      .finally(() => {
        this.#isDefragmenting = false;
        this.#defragmentedAt = runtime.monotonic();
      });
  }

  /**
   * Makes the next change of the members if this member leads, and returns whether there was one.
   *
   * @throws StatusError if the leadership is lost, or the change is refused
   */
  async lead(address: string, reports: readonly Report[]): Promise<boolean> {
    const { replica, memberTable, applier, clusterId, memberId } = this.#member;
    const now = this.#member.runtime.monotonic();
    for (const { id } of memberTable.list()) this.#knownSince.getOrInsert(id, now);
    // A new leader may not have applied the last changes, and a deposed one does not know of them.
    if (replica.isLeader) await afterBarrier(this.#member, () => undefined);
    if (!replica.isLeader) {
      this.#notes = {};
      this.#inSyncSince.clear();
      return false;
    }
    const namedBy = (type: number): string[] => applier.alarms.list(type).map((alarm) => alarm.memberId.toString(16));
    const { change, notes } = lead({
      clusterId: clusterId.toString(16),
      id: memberId.toString(16),
      address,
      members: this.members.map((member) => this.#measure(member)),
      isRemoved: (id) => memberTable.isRemoved(idOf(id)),
      barred: memberTable.barredUrls.map(addressAt),
      corrupt: namedBy(AlarmType.CORRUPT),
      full: namedBy(AlarmType.NOSPACE),
      reports,
      previousNotes: this.#notes,
    });
    this.#committedBefore = replica.committedIndex;
    this.#notes = notes;
    if (change === undefined) return false;
    await this.#make(change);
    this.#member.runtime.log.info(change, 'changed the members');
    if (change.kind === 'add') this.#countAddition(change.address);
    return true;
  }

  /** Warns of a machine that keeps losing its data. That machine cannot tell, because it loses its own count too. */
  #countAddition(address: string): void {
    const { runtime } = this.#member;
    const now = runtime.monotonic();
    const addedAt = [...(this.#addedAt.get(address) ?? []).filter((at) => now - at < dayMs), now];
    this.#addedAt.set(address, addedAt);
    if (addedAt.length < suspectHealings) return;
    runtime.log.warn(
      { code: 'CONCLAVE_DATA_LOST_REPEATEDLY', address },
      `${address} has joined without data ${addedAt.length} times within a day. Its --data-dir may not survive a restart, as on a ` +
        'tmpfs or an emptyDir: put it on a persistent disk. Also check that the name leads to one machine',
    );
  }

  #measure(member: ListedMember): LedMember {
    const { replica, runtime, memberId } = this.#member;
    const id = idOf(member.id);
    if (id === memberId) return { ...member, silentMs: 0, isHeard: true, inSyncMs: 0 };
    const now = runtime.monotonic();
    const { silentMs } = replica.contactWith(id);
    const isHeard = silentMs < 2 * this.#electionMs;
    const matchIndex = replica.progress().find((progress) => progress.member === id)?.matchIndex ?? 0;
    if (!isHeard || matchIndex < this.#committedBefore) this.#inSyncSince.delete(id);
    else this.#inSyncSince.getOrInsert(id, now);
    const knownMs = now - (this.#knownSince.get(id) ?? now);
    return { ...member, isHeard, silentMs: Math.min(silentMs, knownMs), inSyncMs: now - (this.#inSyncSince.get(id) ?? now) };
  }

  #make(change: Change): Promise<unknown> {
    const id = idOf(change.id);
    const member = this.#member;
    const reconfigure = (type: Parameters<typeof proposeMembership>[1]['type'], request: Parameters<typeof proposeMembership>[2]) =>
      proposeMembership(member, { type, member: id }, request, serverItself);
    switch (change.kind) {
      case 'add': {
        const body = MemberAddition.encode({ member: { id, peerUrls: [urlOf(change.address, 'peer')], isLearner: true }, maxLearners });
        return reconfigure('addLearner', { kind: 'memberAdd', body });
      }
      case 'move':
        return reconfigure('update', {
          kind: 'memberUpdate',
          body: MemberUpdateRequest.encode({ id, peerUrls: [urlOf(change.address, 'peer')] }),
        });
      case 'remove':
        return reconfigure('remove', { kind: 'memberRemove', body: MemberRemoveRequest.encode({ id }) });
      case 'promote':
        return reconfigure('addVoter', { kind: 'memberPromote', body: MemberPromoteRequest.encode({ id }) });
      case 'disarm': {
        const alarm = member.applier.alarms.list().find(({ memberId }) => memberId === id);
        const body = AlarmRequest.encode({ action: AlarmRequest_AlarmAction.DEACTIVATE, ...alarm });
        return propose(member, 'alarm', body, serverItself);
      }
    }
  }
}

export function idOf(hexadecimal: string): bigint {
  return BigInt(`0x${hexadecimal}`);
}
