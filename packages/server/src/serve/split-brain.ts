/** Decides which store goes on when the listed machines have more than one. See DESIGN.md for the reasons. */
import { withChoice, withWaysOut } from './advice.ts';
import type { Concession } from './state/state-file.ts';
import type { Claim, Report } from './status/report.ts';

export type Verdict =
  /** Halts this machine. `concession` is missing if the reason is that a restore has replaced its cluster. */
  | { readonly kind: 'yield'; readonly concession?: Concession }
  /** Records a restore as replaced, because it would not give way by itself. */
  | { readonly kind: 'outlive'; readonly clusterId: string }
  /** Keeps the port closed: `wait` for as long as it takes, and `linger` for a few seconds. */
  | { readonly kind: 'wait' | 'linger'; readonly message: string };

/** A machine with data. */
interface Party extends Claim {
  readonly address: string;
  readonly report: Report;
  readonly voters: number;
  /** Set if the machine could serve as soon as it opens its client port. */
  readonly isReady: boolean;
}

/** One side of a split brain: a machine, with all machines that have the same store. */
interface Side extends Party {
  readonly parties: readonly Party[];
}

const urgency: readonly Verdict['kind'][] = ['yield', 'outlive', 'wait', 'linger'];

/**
 * Returns undefined if nothing keeps the machine at `address` from serving.
 *
 * @param wasRemoved - tells whether its member knows an id as removed
 */
export function judgeSplitBrain(address: string, reports: readonly Report[], wasRemoved: (id: string) => boolean): Verdict | undefined {
  const parties = reports.flatMap((report) => partyOf(report) ?? []);
  const sides = parties.map((party) => sideOf(party, parties));
  const own = sides.find((side) => side.address === address);
  if (own === undefined) return undefined;
  // An old copy of a single machine needs no votes, so it would revive a cluster whose other members have halted.
  const isReplaced = reports.some(({ replacedCluster }) => replacedCluster === own.clusterId);
  if (isReplaced && own.isReady && own.voters === 1 && !own.isWorking) return { kind: 'yield' };
  const judge = (other: Side): Verdict | undefined => {
    if (other.clusterId !== own.clusterId) return judgeStranger(own, other);
    return other.id === own.id ? judgeClone(own, other) : judgeFellow(own, other, wasRemoved);
  };
  const verdicts = sides.flatMap((other) => (other === own ? [] : (judge(other) ?? [])));
  const due = own.isWorking ? verdicts.filter((verdict) => !('message' in verdict)) : verdicts;
  return due.toSorted((a, b) => urgency.indexOf(a.kind) - urgency.indexOf(b.kind))[0];
}

function partyOf(report: Report): Party | undefined {
  const { address, member, claim } = report;
  const voters = member?.members.filter(({ isLearner }) => !isLearner).length ?? 0;
  return claim && { ...claim, address, report, voters, isReady: claim.revision !== undefined };
}

function sideOf(party: Party, all: readonly Party[]): Side {
  const lists = ({ report }: Party): boolean =>
    report.member?.members.some(({ id, address }) => id === party.id && address === party.address) === true;
  const parties = all.filter((one) => one === party || (one.clusterId === party.clusterId && one.id !== party.id && lists(one)));
  const working = parties.filter(({ isWorking }) => isWorking);
  return {
    ...party,
    parties,
    isUnused: party.isUnused && party.voters <= 1 && working.length === 0,
    isWorking: working.length > 0,
    hasWrites: working.some(({ hasWrites }) => hasWrites),
    voters: Math.max(...parties.map(({ voters }) => voters)),
  };
}

/** Judges another member of the same cluster. */
function judgeFellow(own: Side, other: Side, wasRemoved: (id: string) => boolean): Verdict | undefined {
  const known = own.report.member?.members ?? [];
  const isAlone = own.isReady && known.every(({ id, isLearner }) => isLearner || id === own.id);
  const isVoter = other.report.member?.members.some(({ id, isLearner }) => id === other.id && !isLearner) === true;
  // A leader with a slow disk may apply a promotion after the learner has.
  const mayLag = own.report.claim?.isWorking === true;
  const hasPromoted = known.some(({ id, isLearner }) => id === other.id && (mayLag || !isLearner)) || wasRemoved(other.id);
  if (isAlone && isVoter && !hasPromoted) return concede(own, other, outgrownBy(other.address));
  // Old disks of members that have been replaced since can still elect a leader among themselves.
  const isUnheardOf = isVoter && !hasPromoted && !own.parties.some(({ id }) => id === other.id);
  if (isUnheardOf && own.isReady && own.report.member?.hasLeader === true)
    return { kind: 'wait', message: withChoice(outgrownBy(other.address), own.report, other.report) };
  // The other may still find that this disk is old, or that the cluster is behind its backups.
  const isUndecided = !other.isReady && other.report.member?.isDamaged === false && other.report.member.isLearner !== true;
  return isUndecided || other.isWorking ? linger(other) : undefined;
}

function judgeClone(own: Side, other: Side): Verdict | undefined {
  const cause = `${other.address} has the same id as this member, so one disk is a clone of the other`;
  if (!own.isReady) return undefined;
  if (!other.isReady && other.voters <= 1 && own.voters <= 1)
    return { kind: 'wait', message: `${cause}; waiting until it has read its data` };
  const rank = (side: Side): Rank => [side.voters > 1, side.isWorking, side.hasWrites, side.hasWrites ? 0 : (side.revision ?? 0)];
  return settle(own, other, compare(rank(own), rank(other)), cause);
}

function judgeStranger(own: Side, other: Side): Verdict | undefined {
  if (succeeds(other, own)) return judgeSuccessor(own, other);
  const isSuccessor = succeeds(own, other);
  if ((own.isUnused || (isSuccessor && other.isWorking && haveOneList(own, other))) && hasOutlasted(other, own))
    return concede(own, other, `this machine was restored, but the cluster of ${other.address} has served clients since`);
  if (!own.isUnused && !haveOneList(own, other)) return undefined;
  if (isSuccessor || (own.isUnused && !other.isUnused)) return awaitYielding(own, other);
  if (other.report.member?.isDamaged === true) return undefined;
  if (own.isUnused) {
    const lead = compare([isPublished(own)], [isPublished(other)]);
    return settle(own, other, lead, `${other.address} was restored too, but a cluster is restored on only one machine`);
  }
  if (!own.isReady) return undefined;
  const cause = `${other.address} is a member of another cluster`;
  if (other.isUnused) return isPublished(other) && !hasOutlasted(own, other) ? concede(own, other, cause) : waitFor(other);
  if (!areCompeting(own, other))
    return restoredAtOf(other) === undefined || hasOutlasted(own, other) ? undefined : concede(own, other, cause);
  const servedAt = ({ parties }: Side): number => Math.max(...parties.map((party) => party.servedAt ?? 0));
  const rank = (side: Side): Rank => [side.isWorking ? side.voters : 0, side.isWorking ? side.hasWrites : servedAt(side)];
  const lead = compare(rank(own), rank(other));
  return other.isReady || lead < 0 ? settle(own, other, lead, cause) : linger(other);
}

function judgeSuccessor(own: Side, other: Side): Verdict | undefined {
  if (!isPublished(other)) return linger(other);
  if (!own.isWorking || !hasOutlasted(own, other)) return { kind: 'yield' };
  return canYield(other, own) ? undefined : { kind: 'outlive', clusterId: other.clusterId };
}

/**
 * Returns whether a cluster has served clients since a restore. False if it was out of service at the time of the restore, and the restore
 * names it as a predecessor.
 */
function hasOutlasted(cluster: Side, restored: Side): boolean {
  // An old copy from the time when the cluster was smaller must not stop its successor.
  if (restored.isWorking && restored.voters > cluster.voters) return false;
  const at = restoredAtOf(restored);
  if (at === undefined) return cluster.isWorking;
  return cluster.parties.some(({ isWorking, servedAt = 0, pauses }) => {
    const wasStopped = pauses.some(({ from, to }) => from < at && at < to) && succeeds(restored, cluster);
    return (isWorking || servedAt > at) && !wasStopped;
  });
}

/** Lets this side go on if `lead` is positive, and the other if it is negative. In a tie, the lowest address wins. */
function settle(own: Side, other: Side, lead: number, cause: string): Verdict | undefined {
  if (!canYield(other, own)) return own.isWorking && lead > 0 ? undefined : concede(own, other, cause);
  const lowestOf = ({ parties }: Side): string => parties.map(({ address }) => address).sort()[0]!;
  return lead > 0 || (lead === 0 && lowestOf(own) < lowestOf(other)) ? waitFor(other) : concede(own, other, cause);
}

/** Waits for the other side to halt, but only once this restore reports its member, because the other side halts only then. */
function awaitYielding(own: Side, other: Side): Verdict | undefined {
  if (!isPublished(own)) return undefined;
  return other.isWorking ? waitFor(other) : linger(other);
}

function concede(own: Side, other: Side, cause: string): Verdict {
  // A clone, or a restore older than the other side's, must not resume: its fencing tokens are below those that the other has issued.
  const mayFollow = own.clusterId !== other.clusterId && (restoredAtOf(other) ?? 0) <= (restoredAtOf(own) ?? 0);
  const concession = {
    message: withWaysOut(cause, own.report, other.report),
    ...(own.report.peers.includes(other.address) && { address: other.address }),
    ...(mayFollow && { clusterId: other.clusterId }),
  };
  return { kind: 'yield', concession };
}

export function outgrownBy(address: string): string {
  return `its disk is a clone or an old copy, from before ${address} joined the cluster`;
}

function waitFor({ address }: Side): Verdict {
  return { kind: 'wait', message: `waiting until ${address}, which has another store, gives way. If this lasts, stop serve there` };
}

function linger({ address }: Side): Verdict {
  return { kind: 'linger', message: `waiting for ${address} to start` };
}

function succeeds(later: Party, earlier: Party): boolean {
  return later.replaces.includes(earlier.clusterId) && !earlier.replaces.includes(later.clusterId);
}

function restoredAtOf({ parties }: Side): number | undefined {
  return parties.find(({ restoredAt }) => restoredAt !== undefined)?.restoredAt;
}

function isPublished({ report }: Party): boolean {
  return report.member !== undefined;
}

/** Returns whether both clusters are restores, or claim one machine. Between others, only a person can tell which is wanted. */
function areCompeting(one: Side, other: Side): boolean {
  const isRestored = (side: Side): boolean => restoredAtOf(side) !== undefined || side.replaces.length > 0;
  const machinesOf = ({ parties }: Side): readonly string[] =>
    parties.flatMap(({ address, voters, report }) => (voters > 1 ? report.member!.members.map((member) => member.address) : address));
  return (isRestored(one) && isRestored(other)) || machinesOf(one).some((address) => machinesOf(other).includes(address));
}

/** Returns whether two machines are meant to be one cluster. A wrong entry in a list must not stop a cluster that has served. */
function haveOneList(one: Party, other: Party): boolean {
  return one.report.peers.join() === other.report.peers.join();
}

/** Returns whether a machine polls the other side. */
function canYield({ report }: Party, other: Party): boolean {
  return report.peers.includes(other.address);
}

/** Criteria for comparing two sides, the most important first. */
type Rank = readonly (boolean | number)[];

function compare(a: Rank, b: Rank): number {
  return a.map((value, at) => Number(value) - Number(b[at])).find((difference) => difference !== 0) ?? 0;
}
