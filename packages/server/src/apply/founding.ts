import { MemberAddition } from '@conclave/protocol';
import { type Entry, encodeConfChange, type HardState, noMember } from '@conclave/raft';
import { type Founders, type FoundingConfig, foundersOf, type MemberIdentity } from '../membership/founders.ts';
import { type ClusterMember, type MemberTable, recordOf } from '../membership/member-table.ts';
import type { Log, RecoveredLog } from '../storage/contract.ts';
import { encodeEntry } from './entry.ts';

/** The start of a cluster's log, the same on every founder. */
export interface Founding extends Founders {
  /** First entries of the log. They must be durable, with `hardState`, before the founder sends any message. */
  readonly entries: readonly Entry[];
  readonly hardState: HardState;
}

/**
 * Returns the start of a new cluster's log. As in etcd, it adds the founders, one entry each, committed in term 1. A member that
 * joins later can therefore replay the log from entry 1, and terms and indexes are those of etcd.
 *
 * @throws InitialClusterError in etcd's words
 */
export function foundCluster(config: FoundingConfig): Founding {
  const founders = foundersOf(config);
  return { ...founders, ...founderEntries(founders.members) };
}

/**
 * Returns the contents of the member's log. Writes the bootstrap entries first if this member is a founder and its log has none,
 * or only some of them because the first start crashed.
 */
export async function recoverOrFound(
  storage: {
    readonly identity: MemberIdentity;
    readonly recovered: RecoveredLog;
    readonly log: Pick<Log, 'append'>;
    readonly store: { readonly durableIndex: number };
  },
  config: FoundingConfig & { readonly initialClusterState: 'new' | 'existing' },
): Promise<RecoveredLog> {
  const { identity, recovered, log, store } = storage;
  if (store.durableIndex > 0 || isFounded(recovered.hardState) || config.initialClusterState === 'existing') return recovered;
  const { identity: founder, entries, hardState } = foundCluster(config);
  // The data directory is of a member that joined this cluster in an earlier start.
  if (founder.memberId !== identity.memberId || founder.clusterId !== identity.clusterId) return recovered;
  await new Promise<void>((resolve) => log.append({ entries, hardState }, resolve));
  return { entries, hardState };
}

/** Returns the entries that add these members, in this order, as voters of a new cluster. */
function founderEntries(members: readonly ClusterMember[]): Pick<Founding, 'entries' | 'hardState'> {
  const entries = members.map((member, at): Entry => {
    const body = MemberAddition.encode({ member: recordOf(member), maxLearners: 0 });
    const request = { kind: 'memberAdd', member: noMember, epoch: 0, counter: 0, term: 1, user: '', authRevision: 0, body } as const;
    const data = encodeConfChange({ type: 'addVoter', member: member.id, context: encodeEntry(request) });
    return { term: 1, index: at + 1, type: 'confChange', data };
  });
  return { entries, hardState: { term: 1, vote: noMember, commit: entries.length } };
}

/**
 * Returns whether the log has all bootstrap entries. The record behind them commits them: a torn write may leave entries without
 * it, and then no message was sent and no vote given.
 */
function isFounded(hardState: HardState | undefined): boolean {
  return hardState !== undefined && (hardState.commit > 0 || hardState.vote !== noMember || hardState.term > 1);
}

/**
 * Returns whether state and log are of a release that did not yet log the members. Such a member was alone. Later logs begin with
 * the founders, and a member that joins begins with an empty log.
 */
export function isOlderThanMembers(members: Pick<MemberTable, 'list'>, appliedIndex: number, entries: readonly Entry[]): boolean {
  if (members.list().length > 0) return false;
  return appliedIndex > 0 || (entries[0]?.index === 1 && entries[0].type === 'normal');
}
