/** Decides what a machine does about its own data: found, join, wait, or set it aside. See DESIGN.md for the reasons. */
import { hash } from 'node:crypto';
import { shellWord } from '@conclave/wire/internal/text';
import { type FoundingConfig, foundersOf } from '../membership/founders.ts';
import { memberIdOf } from '../membership/ids.ts';
import { quorum } from '../membership/reconfiguration.ts';
import { portOf, urlOf } from './address.ts';
import { behindBackupOf, hasCopy, lostMajorityCure, lostMajorityOf, namesakeOf, replacedOf, reset, withWaysOut } from './advice.ts';
import { judgeSplitBrain, outgrownBy } from './split-brain.ts';
import type { Concession, FoundingRecord, ServeState, StoredMember } from './state/state-file.ts';
import {
  type Activity,
  type Answer,
  type EmptyReport,
  isStarting,
  type ListedMember,
  type MemberReport,
  type Note,
  type Report,
} from './status/report.ts';

/** Everything that a machine knows after one round of polling. */
export interface Observation {
  /** Completes the commands in messages. */
  readonly dataDir?: string;
  /** Set if a leader's log has contradicted entries that this member has committed. */
  readonly hasDiverged?: boolean;
  readonly address: string;
  readonly peers: readonly string[];
  readonly state: ServeState;
  /** Answers of this round by address, the machine's own report included. */
  readonly answers: ReadonlyMap<string, Answer>;
  /** Reason why the member cannot run on its data. */
  readonly damage: string | undefined;
  /** The member has learned from the log, or from another member, that it was removed. */
  readonly isRemoved: boolean;
  readonly isServing: boolean;
  /** Index of the last entry in the member's log. Undefined while the member does not run. */
  readonly lastIndex: number | undefined;
  /** The member does not run, and nothing is known against its data. */
  readonly canStart?: boolean;
  /** The machine has waited long enough for others that are starting. */
  readonly hasLingered?: boolean;
  /** Report of another process that answers at this machine's address. */
  readonly namesake?: Report | undefined;
  /** Evidence from the `MemberRecord`. */
  readonly record?: { readonly isOld: boolean; readonly outvotedBy: readonly string[]; readonly hasWrittenAlone: boolean } | undefined;
  readonly wasRemoved?: (id: string) => boolean;
}

export type Step =
  /** Stores the member and its predecessors. */
  | { readonly kind: 'become'; readonly member: StoredMember; readonly predecessors: readonly string[] }
  /** Stops the member, and leaves its data and its id behind. `joins` is the cluster to join, if that is not the member's own. */
  | { readonly kind: 'renew'; readonly isDamaged: boolean; readonly joins?: string }
  /** Stores the token of a bootstrap record, and so withdraws from the one before. */
  | { readonly kind: 'agree'; readonly founds: string }
  /** Halts the machine. It keeps its data and its id. */
  | { readonly kind: 'yield'; readonly concession?: Concession }
  | { readonly kind: 'start' | 'resume' | 'defragment' };

export interface Decision {
  readonly activity: Activity;
  readonly step?: Step;
  /** Keeps a closed port closed. With `all`, the member does not change the cluster either. */
  readonly holds?: 'port' | 'all';
  /** Intention that an empty machine reports to the others. */
  readonly intention?: Pick<EmptyReport, 'joins'>;
}

type OfMember = Report & { readonly member: MemberReport };

const diverged = "its log contradicts the leader's, as after a return to snapshots of different moments";
const backupCure =
  'Stop serve on all machines, run "conclave serve restore" with a backup or the backup folder, and with --data-dir, on one of them, ' +
  'and start them again. Writes since that backup are lost';

export function decide(seen: Observation): Decision {
  const { halt, member, concession } = seen.state;
  if (halt === 'suspect') return stopped(`its disk is suspect: the data was damaged three times in a day. Replace it, or run ${reset}`);
  if (concession !== undefined) return decideAfterConceding(seen, concession);
  if (halt === 'superseded') return stopped(replacedOf(reportsIn(seen.answers)));
  return member === undefined ? decideWhenEmpty(seen) : decideAsMember(seen, member);
}

/** Ends the halt only when a person has removed the other store. Its absence, or the loss of its disk, is not enough. */
function decideAfterConceding({ peers, answers, state }: Observation, { message, address, clusterId = '' }: Concession): Decision {
  const reports = reportsIn(answers);
  const isGivenUp =
    reports.length === answers.size &&
    reports.every((report) => [undefined, state.member?.clusterId].includes(report.claim?.clusterId)) &&
    reports.some((report) => report.address === address && report.empty?.abandons?.includes(clusterId));
  if (address === undefined || (peers.includes(address) && !isGivenUp)) return stopped(message);
  return { ...starting('starting'), step: { kind: 'resume' } };
}

function decideWhenEmpty(seen: Observation): Decision {
  const { address, state } = seen;
  const members = liveMembers(seen);
  const [first] = members;
  const restored = reportsIn(seen.answers).find(({ claim, member }) => claim !== undefined && member === undefined);
  if (restored !== undefined && !members.some(({ member }) => member.hasLeader))
    return starting(`waiting for ${restored.address} to start`);
  if (first === undefined) return decideFounding(seen);
  const { clusterId } = first.member;
  const stranger = members.find(({ member }) => member.clusterId !== clusterId);
  if (stranger !== undefined) {
    const cure = `Mend the list, or run ${reset} on the machines of the cluster that you do not want`;
    return stopped(`${first.address} and ${stranger.address} are members of different clusters. ${cure}`);
  }
  const founders = members.find(({ member }) => isFoundedBy(member, state.founds))?.member.founders;
  const { formerCluster } = state;
  if (founders === undefined && formerCluster && formerCluster !== clusterId && !first.predecessors.includes(formerCluster)) {
    return stopped(`${first.address} is a member of another cluster than this machine was. Mend the list, or run ${reset} here to join it`);
  }
  if (founders === undefined) return decideJoining(seen, members, clusterId);
  const founder = founderOf(founders, address);
  // A copy of this disk has run under that id, and may have voted.
  if (members.some(({ member }) => member.members.some(({ id, hasStarted }) => id === founder.id && hasStarted))) return spent;
  return become('founding', 'founding the cluster', founder, first.predecessors);
}

/** Bootstraps in two rounds: all machines first report the same record, so that none acts on a disk that another has seen replaced. */
function decideFounding(seen: Observation): Decision {
  const { address, peers, answers } = seen;
  const reports = reportsIn(answers);
  const predecessors = [...new Set(reports.flatMap((report) => report.predecessors))].sort();
  const problems = peers.flatMap((peer) => foundingProblemOf(peer, answers.get(peer), peers) ?? []);
  const givenUp = [...predecessors, ...reports.flatMap(({ empty }) => empty?.abandons ?? [])];
  const evidence = reports.find(({ empty }) => empty?.knownClusters.some((id) => !givenUp.includes(id)));
  if (problems.length > 0) {
    const aim = evidence === undefined ? 'founding a cluster needs all listed machines' : 'looking for the cluster';
    return waiting(`${aim}: ${problems.join('; ')}`);
  }
  const unread = reports.find(({ empty }) => empty?.knownClusters.includes(''));
  if (unread !== undefined) {
    const cure = `Stop serve there, and run "conclave serve restore" to go on with that data, or ${reset} to give it up`;
    return stopped(`no machine has a member, but ${unread.address} has data whose serve.json was lost or damaged. ${cure}`);
  }
  if (evidence !== undefined) {
    return stopped(
      `no machine has data, but the data dir or the backups of ${evidence.address} show that a cluster existed. Stop serve on one ` +
        `machine and run "conclave serve restore" with a backup there. To begin again without the data, run ${reset} on all, ` +
        'with the same --data-dir and --backup-dir as serve',
    );
  }
  const empties = peers.map((peer) => reports.find((report) => report.address === peer)?.empty);
  const founders = Object.fromEntries(peers.map((peer, at) => [peer, empties[at]?.diskId ?? '']));
  const founds = tokenOf(founders);
  if (empties.every((empty) => empty?.founds === founds))
    return become('founding', 'founding the cluster', founderOf(founders, address), predecessors);
  const activity = { state: 'founding', message: 'founding the cluster' } as const;
  return seen.state.founds === founds ? { activity } : { activity, step: { kind: 'agree', founds } };
}

function foundingProblemOf(peer: string, answer: Answer | undefined, peers: readonly string[]): string | undefined {
  if (answer === undefined) return `${peer} has not been asked yet`;
  if ('problem' in answer) return `${peer} ${answer.problem}`;
  if (answer.empty === undefined) return `${peer} has stopped: ${answer.activity.message}`;
  if (answer.empty.obstacle !== undefined) return `${peer} ${answer.empty.obstacle}`;
  return listProblemOf(answer, peers);
}

function listProblemOf({ address, peers }: Report, own: readonly string[]): string | undefined {
  return peers.join() === own.join() ? undefined : `${address} has another list of peers (${peers.join()}): give all the same list`;
}

function decideJoining(seen: Observation, members: readonly OfMember[], clusterId: string): Decision {
  const { address, state } = seen;
  const id = joinerIdOf(address, state.diskId);
  const { note, leader } = noteAbout(id, address, members) ?? {};
  if (note?.verdict === 'spent') return spent;
  const isReplacing = state.formerCluster !== undefined || members.some(({ member }) => member.members.some(at(address, id)));
  const work = isReplacing ? 'healing' : 'joining';
  if (note?.verdict === 'start' && leader !== undefined)
    return become(work, 'starting as a learner', { clusterId, id, address, hasLog: false, isLearner: true }, leader.predecessors);
  const unlisting = members.filter(({ peers }) => !peers.includes(address)).map((report) => report.address);
  const decision = (): Decision => {
    if (note?.verdict === 'barred' || note?.verdict === 'stop') return stopped(note.message);
    if (!members.some(({ member }) => member.hasLeader)) return withoutLeader(seen, members);
    if (unlisting.length > 0) return waiting(`${address} is not in the list of peers of ${unlisting.join(', ')}: give all the same list`);
    const message = note?.message ?? [`waiting for the leader to add this machine`, ...problemsIn(seen)].join('; ');
    return { activity: { state: work, message } };
  };
  return { ...decision(), intention: { joins: clusterId } };
}

/** Matches a member at this address that has another id. */
function at(address: string, id: string): (member: ListedMember) => boolean {
  return (member) => member.address === address && member.id !== id;
}

function decideAsMember(seen: Observation, member: StoredMember): Decision {
  const { address, peers, state, wasRemoved = () => false } = seen;
  const reports = reportsIn(seen.answers);
  // Leaves out clones, and old disks of removed members, whose lists and leaders do not count.
  const fellows = reports
    .filter(isOfMember)
    .filter((report) => report.member.clusterId === member.clusterId)
    .filter((report) => (report.member.id === member.id ? report.address === address : !wasRemoved(report.member.id)));
  const verdict = judgeSplitBrain(address, reports, wasRemoved);
  if (verdict?.kind === 'yield') return giveWay(verdict.concession);
  if (verdict?.kind === 'outlive') {
    const message = 'a listed machine was restored while this cluster served clients, so this cluster goes on';
    return become('waiting', message, member, [...state.predecessors, verdict.clusterId]);
  }
  const concession = asCopy(seen, member, fellows);
  if (concession !== undefined) return giveWay(concession);
  if (verdict?.kind === 'wait') return { ...waiting(verdict.message), holds: 'all' };
  const delay = seen.hasLingered === true || seen.isServing ? undefined : (verdict?.message ?? starterIn(seen, fellows));
  if (member.address === undefined && peers.length > 1) {
    // Storing the address makes a restored member visible to the others, so this waits for machines that are starting.
    if (delay !== undefined && !fellows.some((report) => report.address === address)) return starting(delay);
    return become('starting', 'preparing for other members', { ...member, address }, state.predecessors);
  }
  const decision = decideAmongFellows(seen, member, fellows);
  const isRefused = fellows.some((report) => report.member.refuses.includes(member.id));
  return delay !== undefined || isRefused ? { ...decision, holds: 'port' } : decision;
}

/** Returns a message that names a machine which is still starting. Undefined if there is none, or the cluster already serves. */
function starterIn({ answers }: Observation, fellows: readonly OfMember[]): string | undefined {
  const starter = [...answers].find(([, answer]) => 'problem' in answer && answer.problem === isStarting);
  return starter === undefined || fellows.some(({ activity }) => activity.state === 'serving')
    ? undefined
    : `waiting for ${starter[0]} to start`;
}

/** Halts a cloned machine if its original answers at the same address, or if healing would discard writes that only the clone has. */
function asCopy(
  { address, answers, namesake, record, damage, isRemoved, hasDiverged }: Observation,
  member: StoredMember,
  fellows: readonly OfMember[],
): Concession | undefined {
  const own = reportsIn(answers).find((report) => report.address === address)!;
  if (namesake?.claim?.id === member.id) return { message: namesakeOf(own, namesake) };
  const leader = fellows.find((report) => report.address !== address && report.notes !== undefined);
  if (hasDiverged === true && leader !== undefined) return { message: withWaysOut(diverged, own, leader) };
  if (record?.hasWrittenAlone !== true || leader === undefined || (damage === undefined && !isRemoved)) return undefined;
  return { message: withWaysOut(outgrownBy(leader.address), own, leader) };
}

function decideAmongFellows(seen: Observation, member: StoredMember, fellows: readonly OfMember[]): Decision {
  const { address, damage, record } = seen;
  if (record !== undefined && record.outvotedBy.length > 0) return withoutMajority(seen, fellows, record.outvotedBy);
  if (seen.hasDiverged === true)
    return withoutMajority(
      seen,
      fellows,
      seen.peers.filter((peer) => peer !== address),
    );
  if (seen.canStart === true) return { ...starting('starting'), step: { kind: 'start' } };
  const note = noteAbout(member.id, address, fellows)?.note;
  if (note?.verdict === 'renew' || seen.isRemoved) {
    const step = { kind: 'renew', isDamaged: damage !== undefined || note?.cause === 'damaged' } as const;
    return { activity: { state: 'healing', message: damage ?? note?.message ?? 'its member was removed' }, step };
  }
  if (note?.verdict === 'stop') return stopped(note.message);
  if (damage !== undefined) {
    const { activity } = fellows.some((report) => report.member.hasLeader)
      ? waiting(note?.message ?? 'waiting for the leader')
      : withoutLeader(seen, fellows);
    const salvage = activity.state === 'stopped' && seen.peers.length === 1 ? `. ${salvageCureOf(seen)}` : '';
    return { activity: { ...activity, message: `${damage}; ${activity.message}${salvage}` } };
  }
  if (member.behind !== undefined) return stopped(behindBackupOf(member.behind, fellows));
  return leaveFailedFounding(seen, member, fellows) ?? decideWhileRunning(seen, fellows, note);
}

function salvageCureOf({ dataDir = 'DATA_DIR' }: Observation): string {
  const command = `conclave serve restore --salvage --data-dir ${shellWord(dataDir)}`;
  return `Without a backup, stop serve and run "${command}", which takes what is intact and lists the losses`;
}

/** Leaves a bootstrap that another has overtaken. A log with only the founders' entries has acknowledged nothing, so nothing is lost. */
function leaveFailedFounding(seen: Observation, { founders = {} }: StoredMember, fellows: readonly OfMember[]): Decision | undefined {
  const addresses = Object.keys(founders);
  if (seen.lastIndex !== addresses.length || fellows.some(({ member }) => member.hasLeader)) return undefined;
  const winner = liveMembers(seen).find(
    ({ address, peers, member }) => member.hasLeader && addresses.includes(address) && peers.includes(seen.address),
  );
  if (winner === undefined) return undefined;
  const message = `its cluster never had a leader, so it joins that of ${winner.address}. Check that each name leads to one machine`;
  return { activity: { state: 'healing', message }, step: { kind: 'renew', isDamaged: false, joins: winner.member.clusterId } };
}

function decideWhileRunning(seen: Observation, fellows: readonly OfMember[], note: Note | undefined): Decision {
  const own = fellows.find(({ address }) => address === seen.address)?.member;
  const listed = own?.members.find(({ id }) => id === own.id);
  if (note?.verdict === 'wait') return waiting(note.message);
  if (own?.founders === undefined && listed?.isLearner !== false && fellows.some(({ member }) => member.hasLeader))
    return { activity: { state: seen.state.formerCluster === undefined ? 'joining' : 'healing', message: 'catching up as a learner' } };
  if (own?.hasLeader !== true) return withoutLeader(seen, fellows);
  if (!seen.isServing) {
    const late = own.members.filter(({ hasStarted }) => !hasStarted).map(({ address }) => address);
    return { activity: { state: 'starting', message: late.length > 0 ? `waiting for ${late.join(', ')} to start` : 'opening the port' } };
  }
  if (own.defragmentation === 'running' || (own.defragmentation === 'due' && note?.verdict === 'defragment')) {
    const activity = { state: 'defragmenting', message: 'serving clients, and defragmenting' } as const;
    return own.defragmentation === 'due' ? { activity, step: { kind: 'defragment' } } : { activity };
  }
  const stranger = liveMembers(seen).find(({ member }) => member.clusterId !== own.clusterId);
  if (stranger !== undefined) {
    const cure = `Mend the list, or run ${reset} on the machines of the cluster that you do not want`;
    return waiting(`serving clients, but ${stranger.address} is a member of another cluster, so clients may see two stores. ${cure}`);
  }
  const clone = liveMembers(seen).find(({ address, member }) => member.id === own.id && address !== seen.address);
  if (clone !== undefined) {
    const cure = `Stop serve there, and run ${reset} with its --data-dir`;
    return waiting(`serving clients, but ${clone.address} has a clone of this disk, so clients may see two stores. ${cure}`);
  }
  return { activity: { state: 'serving', message: ['serving clients', ...problemsIn(seen, own.clusterId)].join('; ') } };
}

/** Tells whether a leader may still come. Only the answers of the machines can prove that a majority is lost. */
function withoutLeader(seen: Observation, fellows: readonly OfMember[]): Decision {
  const lists = fellows.map(({ member }) => member.members.filter(({ isLearner }) => !isLearner));
  const voters = lists.find((list) => list.length > 0) ?? votersBesideOldDisks(seen, fellows);
  const isLost = ({ id, address }: Pick<ListedMember, 'id' | 'address'>): boolean => {
    const answer = seen.answers.get(address);
    if (answer === undefined || 'problem' in answer) return false;
    const isFounder = fellows.some(({ member }) => isFoundedBy(member, answer.empty?.founds));
    const isRefused = fellows.some(({ member }) => member.refuses.includes(id));
    return !isFounder && (answer.member?.id !== id || answer.member.isDamaged || isRefused);
  };
  const lost = voters.filter(isLost).map(({ address }) => address);
  if (voters.length > 0 && voters.length - lost.length < quorum(voters.length)) return withoutMajority(seen, fellows, lost);
  const problems = problemsIn(seen, fellows[0]?.member.clusterId);
  // A learner that knows no members has not received the data.
  const hasIntactData = fellows.some(({ member }) => !member.isDamaged && (member.isLearner !== true || member.members.length > 0));
  // A member of another cluster is no reason to wait: it has none of this one's data.
  if (!hasIntactData && problemsIn(seen).length === 0) {
    // Old disks and halted machines have data too, which may be later than any backup.
    const hasData = (problems.length === 0 ? reportsIn(seen.answers) : fellows).some(hasCopy);
    if (hasData) return withoutMajority(seen, fellows, seen.peers);
    if (problems.length === 0) return stopped(`no machine has intact data. ${backupCure}`);
    return stopped(
      `its cluster has no intact data, and ${problems.join('; ')}. To join that one, run ${reset} here. Or: ${lostMajorityCure}`,
    );
  }
  if (problems.length > 0)
    return waiting(`there is no leader: ${problems.join('; ')}. If a majority is lost for good: ${lostMajorityCure}`);
  const message = `looking for a leader. If this lasts, check that the members reach each other at port ${portOf(seen.address, 'peer')}`;
  return { activity: { state: seen.isServing ? 'waiting' : 'starting', message } };
}

/** Returns the voters while old disks keep all members from running: those that the detecting member knows, else the peer list. */
function votersBesideOldDisks(
  { peers, record }: Observation,
  fellows: readonly OfMember[],
): readonly Pick<ListedMember, 'id' | 'address'>[] {
  const detector = fellows.find(({ member }) => member.refuses.length > 0);
  if (detector !== undefined) return [{ id: detector.member.id, address: detector.address }, ...detector.member.marks];
  if (record?.isOld !== true) return [];
  return peers.map((address) => ({ address, id: fellows.find((report) => report.address === address)?.member.id ?? '' }));
}

function withoutMajority({ answers }: Observation, fellows: readonly OfMember[], lost: readonly string[]): Decision {
  const absent = [...new Set([...answers.keys(), ...lost])].filter((address) => !reportsIn(answers).some((one) => one.address === address));
  return stopped(lostMajorityOf({ clusterId: fellows[0]?.member.clusterId, lost, reports: reportsIn(answers), absent }));
}

/** Returns what is wrong with the other machines. */
function problemsIn({ answers, peers }: Observation, clusterId?: string): readonly string[] {
  return [...answers].flatMap(([address, answer]) => {
    if ('problem' in answer) return `${address} ${answer.problem}`;
    const isStranger = clusterId !== undefined && answer.member !== undefined && answer.member.clusterId !== clusterId;
    return isStranger ? `${address} is a member of another cluster` : (listProblemOf(answer, peers) ?? []);
  });
}

function noteAbout(id: string, address: string, members: readonly OfMember[]): { note: Note; leader: Report } | undefined {
  const leader = members.find(({ notes }) => notes?.[address]?.id === id);
  const note = leader?.notes?.[address];
  return leader && note && { note, leader };
}

/** Returns the reports of members, without those whose cluster has been replaced. */
function liveMembers({ answers }: Observation): readonly OfMember[] {
  const all = reportsIn(answers).filter(isOfMember);
  const replaces = (later: OfMember, earlier: OfMember): boolean => later.predecessors.includes(earlier.member.clusterId);
  return all.filter((one) => !all.some((other) => replaces(other, one) && !replaces(one, other)));
}

export function reportsIn(answers: ReadonlyMap<string, Answer>): readonly Report[] {
  return [...answers.values()].flatMap((answer) => ('problem' in answer ? [] : [answer]));
}

function isOfMember(report: Report): report is OfMember {
  return report.member !== undefined;
}

/** Returns the id under which a disk joins. No other disk gets it, and the same disk gets it only once. */
export function joinerIdOf(address: string, diskId: string): string {
  return memberIdOf([urlOf(address, 'peer')], diskId).toString(16);
}

/** Returns the first start of a founder, in the terms of `startServer`. */
export function foundingConfigOf(founders: FoundingRecord, name: string): FoundingConfig {
  const initialCluster = Object.fromEntries(Object.keys(founders).map((address) => [address, [urlOf(address, 'peer')]]));
  return { name, peerUrls: [urlOf(name, 'peer')], initialCluster, clusterToken: tokenOf(founders) };
}

function founderOf(founders: FoundingRecord, address: string): StoredMember {
  const { clusterId, memberId } = foundersOf(foundingConfigOf(founders, address)).identity;
  const isAlone = Object.keys(founders).length === 1;
  return { clusterId: clusterId.toString(16), id: memberId.toString(16), hasLog: false, founders, ...(!isAlone && { address }) };
}

function isFoundedBy({ founders }: MemberReport, token: string | undefined): boolean {
  return founders !== undefined && tokenOf(founders) === token;
}

function tokenOf(founders: FoundingRecord): string {
  const lines = Object.entries(founders).map(([address, diskId]) => `${address} ${diskId}\n`);
  return hash('sha256', lines.sort().join(''), 'hex');
}

const spent: Decision = {
  activity: { state: 'healing', message: 'taking a new id, because its own has been used' },
  step: { kind: 'renew', isDamaged: false },
};

function become(state: Activity['state'], message: string, member: StoredMember, predecessors: readonly string[]): Decision {
  return { activity: { state, message }, step: { kind: 'become', member, predecessors } };
}

function giveWay(concession: Concession | undefined): Decision {
  return {
    ...stopped(concession?.message ?? 'a restore has replaced its cluster'),
    step: { kind: 'yield', ...(concession && { concession }) },
  };
}

function starting(message: string): Decision {
  return { activity: { state: 'starting', message } };
}

function waiting(message: string): Decision {
  return { activity: { state: 'waiting', message } };
}

function stopped(message: string): Decision {
  return { activity: { state: 'stopped', message } };
}
