/** Decides how the leader changes the members, and what it tells each machine. See DESIGN.md for the reasons. */
import { quorum } from '../membership/reconfiguration.ts';
import { urlOf } from './address.ts';
import { lostMajorityOf } from './advice.ts';
import { joinerIdOf } from './decide.ts';
import type { ListedMember, Note, Notes, Report } from './status/report.ts';

/** Milliseconds for which the leader must not have heard a member before it gives its address to another disk. */
const silenceMs = 10_000;
/** Milliseconds for which a learner must have kept up before it votes. */
const stableMs = 3_000;

/** A member as the leader sees it. */
export interface LedMember extends ListedMember {
  /** Milliseconds since its last packet, or since the leader has known of it. */
  readonly silentMs: number;
  /** A packet of it has arrived within an election timeout or two. */
  readonly isHeard: boolean;
  /** Milliseconds for which it has kept up, which means that it had all entries that were committed one round earlier. */
  readonly inSyncMs: number;
}

/** Everything that the leader knows after one round of polling. */
export interface Leadership {
  readonly clusterId: string;
  readonly id: string;
  readonly address: string;
  readonly members: readonly LedMember[];
  readonly isRemoved: (id: string) => boolean;
  /** Addresses of the members that a person has removed. */
  readonly barred: readonly string[];
  /** Members that the alarm CORRUPT names. */
  readonly corrupt: readonly string[];
  /** Members that the alarm NOSPACE names. */
  readonly full: readonly string[];
  /** Reports of this round, the leader's own included. */
  readonly reports: readonly Report[];
  readonly previousNotes: Notes;
}

export type Change =
  | { readonly kind: 'add' | 'move'; readonly id: string; readonly address: string }
  | { readonly kind: 'remove' | 'promote' | 'disarm'; readonly id: string };

/** A note for a machine, and the change that it needs next. */
interface Ruling {
  readonly note: Note;
  readonly change?: Change;
}

/** Returns at most one change. */
export function lead(view: Leadership): { readonly change: Change | undefined; readonly notes: Notes } {
  const loss = lossOfMajority(view);
  const rulings = view.reports.flatMap((report): (Ruling & { readonly address: string })[] => {
    const ruling = report.empty?.joins === view.clusterId ? ruleOnEmpty(view, report, report.empty.diskId) : ruleOnMember(view, report);
    const id = ruling?.note.id ?? report.member?.id;
    if (loss !== undefined && id !== undefined && (ruling === undefined || ruling.note.verdict === 'wait'))
      return [{ address: report.address, note: { id, verdict: 'stop', message: loss } }];
    return ruling === undefined ? [] : [{ address: report.address, ...ruling }];
  });
  const needed = rulings.flatMap(({ change }) => change ?? []);
  // An addition comes before a removal, so that one member is whole again before the next is replaced.
  const change = ownChange(view) ?? needed.find(({ kind }) => kind === 'add') ?? needed[0];
  const notes = Object.fromEntries(rulings.map(({ address, note }) => [address, note]));
  return { change, notes: change === undefined && rulings.length === 0 ? defragmentationNotes(view) : notes };
}

/** Returns a message if too few voters have intact data. There can still be a leader: members that the alarm CORRUPT names vote. */
function lossOfMajority(view: Leadership): string | undefined {
  const isLost = (member: LedMember): boolean => {
    const report = view.reports.find(({ address }) => address === member.address);
    // An empty machine that does not want to join may be a founder that is late.
    const isReplaced = report !== undefined && report.member?.id !== member.id && (report.empty === undefined || 'joins' in report.empty);
    return damageOf(view, member) !== undefined || (isReplaced && !member.isHeard);
  };
  // A healthy learner will soon vote.
  const voters = view.members.filter((member) => !member.isLearner || isHealthy(view, member));
  const lost = voters.filter(isLost).map(({ address }) => address);
  if (voters.length - lost.length >= quorum(voters.length)) return undefined;
  const reports = view.reports.filter(({ member }) => member === undefined || !view.corrupt.includes(member.id));
  return lostMajorityOf({ clusterId: view.clusterId, lost, reports, absent: [] });
}

function ownChange(view: Leadership): Change | undefined {
  const { id, address, members, corrupt, full, isRemoved } = view;
  if (members.length === 1 && members[0]?.address !== address) return { kind: 'move', id, address };
  const gone = [...corrupt, ...full].find(isRemoved);
  if (gone !== undefined) return { kind: 'disarm', id: gone };
  const ready = members.find((member) => member.isLearner && member.hasStarted && member.inSyncMs >= stableMs && isHealthy(view, member));
  return ready && { kind: 'promote', id: ready.id };
}

function ruleOnEmpty(view: Leadership, { address }: Report, diskId: string): Ruling {
  const id = joinerIdOf(address, diskId);
  const rule = (verdict: Note['verdict'], message: string, change?: Change): Ruling => ({
    note: { id, verdict, message },
    ...(change !== undefined && { change }),
  });
  const present = view.members.find((member) => member.address === address);
  if (view.isRemoved(id) || (present?.id === id && (present.hasStarted || !present.isLearner))) return rule('spent', 'the id is spent');
  if (present?.id === id) return rule('start', 'added as a learner');
  if (present === undefined && view.barred.includes(address)) {
    const command = `conclave members add ${address} ${urlOf(address, 'peer')}`;
    return rule('barred', `a command has removed this machine from the cluster. To let it join again, run "${command}"`);
  }
  const unlisting = view.reports.find(({ member, peers }) => member?.clusterId === view.clusterId && !peers.includes(address));
  if (unlisting !== undefined) return rule('wait', `waiting until ${unlisting.address} has ${address} in its list of peers`);
  const obstacle = obstacleTo(view, present);
  if (obstacle !== undefined) return rule('wait', obstacle);
  if (present === undefined) return rule('wait', 'the leader is adding this machine', { kind: 'add', id, address });
  if (present.silentMs < silenceMs) return rule('wait', `waiting until the old member ${present.id} has been silent for 10 s`);
  return rule('wait', `the leader is removing the old member ${present.id}`, { kind: 'remove', id: present.id });
}

function ruleOnMember(view: Leadership, { member }: Report): Ruling | undefined {
  if (member?.clusterId !== view.clusterId) return undefined;
  const { id } = member;
  if (view.isRemoved(id)) return { note: { id, verdict: 'renew', cause: 'removed', message: 'its member was removed' } };
  const present = view.members.find((other) => other.id === id);
  const damage = present && damageOf(view, present);
  if (damage === undefined) return undefined;
  const obstacle = obstacleTo(view, present);
  if (obstacle !== undefined) return { note: { id, verdict: 'wait', message: `${damage}; ${obstacle}` } };
  return { note: { id, verdict: 'renew', cause: 'damaged', message: damage } };
}

function damageOf({ corrupt, reports, clusterId }: Leadership, { id, address }: LedMember): string | undefined {
  const fellows = reports.flatMap(({ member }) => (member?.clusterId === clusterId ? [member] : []));
  if (corrupt.includes(id)) return 'its data differs from that of the other members';
  if (fellows.some(({ refuses }) => refuses.includes(id))) return 'its disk is older than what it has acknowledged';
  // A clone has the same id at another address.
  const own = reports.find((report) => report.address === address)?.member;
  return own?.id === id && own.isDamaged ? 'it needs new data' : undefined;
}

/** Returns why the members must not change now. `leaving` is the member that would be replaced. */
function obstacleTo(view: Leadership, leaving: LedMember | undefined): string | undefined {
  const voters = view.members.filter(({ isLearner }) => !isLearner);
  const healthy = voters.filter((voter) => voter !== leaving && isHealthy(view, voter));
  if (healthy.length < quorum(voters.length)) {
    const missing = voters.filter((voter) => voter !== leaving && !healthy.includes(voter)).map(({ address }) => address);
    return `waiting until the other members are a healthy majority${missing.length === 0 ? '' : `: it lacks ${missing.join(', ')}`}`;
  }
  // A learner that is gone must not keep the others from healing.
  const isAtWork = (member: LedMember): boolean => member.silentMs < silenceMs && damageOf(view, member) === undefined;
  const learner = view.members.find((member) => member.isLearner && member !== leaving && isAtWork(member));
  return learner && `waiting until ${learner.address} has joined`;
}

function isHealthy(view: Leadership, member: LedMember): boolean {
  const report = view.reports.find(({ address }) => address === member.address);
  return member.isHeard && (report === undefined || report.member?.id === member.id) && damageOf(view, member) === undefined;
}

/** Lets one member defragment, while all are healthy. The leader waits for the followers that are due. */
function defragmentationNotes(view: Leadership): Notes {
  const reports = view.members.map(({ id }) => view.reports.find(({ member }) => member?.id === id));
  const isCalm = view.members.every((member) => !member.isLearner && isHealthy(view, member)) && !reports.includes(undefined);
  if (!isCalm || reports.some((report) => report?.member?.defragmentation === 'running')) return {};
  const due = reports.flatMap((report) => (report?.member?.defragmentation === 'due' ? [{ ...report.member, ...report }] : []));
  // Keeps the member that was chosen in the last round: it may have begun since its report.
  const told = due.find(({ address }) => view.previousNotes[address]?.verdict === 'defragment');
  const next = told ?? due.find(({ id }) => id !== view.id) ?? due[0];
  return next === undefined ? {} : { [next.address]: { id: next.id, verdict: 'defragment', message: 'its turn to defragment' } };
}
