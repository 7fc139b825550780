import { count, size } from '@conclave/sdk/internal';
import { isHeldUp, isServing } from '../cluster/machines.ts';
import { type ClusterStatus, isAtFault, type MemberInfo, majorityOf } from '../cluster/status.ts';
import { commandLine, type Examination, type Fault } from './finding.ts';
import { serveFacts, serveFaults } from './serve-faults.ts';

const dayMs = 86_400_000;
/** Days before its end from which a certificate is a warning, and critical. */
const certificateWarning = 30;
const certificateCritical = 7;
/** Shares of the quota from which its use is a warning, and critical. */
const quotaWarning = 0.8;
const quotaCritical = 0.95;
/** Default quota of etcd, which is assumed for a member that does not tell its own. */
const assumedQuotaBytes = 2 * 1_024 ** 3;
/** Number of revisions from which a history is reported that is known to grow without limit. */
const historyMax = 10_000;
/** Share of the quota from which any other history is reported, if it has more revisions than the cure keeps. */
const historyWarning = 0.5;
const historyMin = 1_000;
/** Size from which a store that was never compacted is reported. etcd then needs about 150 MiB of memory, and small containers end soon. */
const uncompactedBytesMax = 64 * 1_024 ** 2;
const fittingRetention = 'A retention of 1h in 2 GiB fits 200 locks a second whose names never repeat.';

export function examineCluster(status: ClusterStatus): Examination {
  const { members, leader, outage, isSynced } = status;
  if (!isSynced) {
    const summary = outage === 'no-leader' ? 'no leader' : 'no member answers';
    return { faults: [...outageFaults(status), ...serveFaults(status)], summary: [summary, ...serveFacts(status)].join(', ') };
  }
  const leading = members.find(({ id }) => id === leader);
  const facts = [count(members.length, 'member')];
  if (outage === 'no-leader') facts.push('no leader');
  else if (leader !== null) facts.push(`led by ${leading === undefined ? leader : nameOf(leading)}`);
  // Not a finding: scripts ask the doctor between the steps of an upgrade.
  const releases = [...new Set(members.flatMap(({ release }) => release ?? []))].sort(new Intl.Collator('en', { numeric: true }).compare);
  const withMembers = (release: string): string =>
    releases.length > 1 && isServe(status)
      ? `${release} (${members
          .filter((one) => one.release === release)
          .map(nameOf)
          .join(', ')})`
      : release;
  if (releases.length > 1 || (releases.length > 0 && isServe(status))) facts.push(`Conclave ${releases.map(withMembers).join(' and ')}`);
  facts.push(...serveFacts(status));
  if (members.some(({ downgradeVersion }) => downgradeVersion !== null)) facts.push('a downgrade is in progress');
  if (members.some((member) => member.quotaBytes === null && quotaOf(member) !== null)) facts.push('quota unknown, 2 GiB assumed');
  return {
    faults: [
      ...outageFaults(status),
      ...alarmFaults(status),
      ...members.filter(isAtFault).flatMap((member) => memberFaults(member, status)),
      ...serveFaults(status),
      ...quotaFaults(status),
      ...(isServe(status) ? [] : historyFaults(status)),
      ...certificateFaults(status),
    ],
    summary: facts.join(', '),
    gap: gapIn(status),
    isTimedOut: hasTimeout(status),
  };
}

function hasTimeout({ problems }: ClusterStatus): boolean {
  return problems.some(({ code }) => code === 'timed-out');
}

function gapIn(status: ClusterStatus): string | undefined {
  const { members, problems, compactRevision, error } = status;
  const hidden = members.filter(({ isConnected }) => isConnected === true).map(nameOf);
  const gaps = problems.map(({ message }) => message);
  if (hidden.length > 0)
    gaps.push(`the cluster is connected to ${hidden.join(' and ')}, but this machine is not: give an endpoint for each member`);
  if (compactRevision === null && error === null && !hasTimeout(status))
    gaps.push('the history was not examined: that needs read permission for any one key');
  return gaps.length === 0 ? undefined : gaps.join('; ');
}

/** Returns whether `conclave serve` runs the cluster. It does by itself much of what a person does for other clusters. */
function isServe({ machines = [] }: ClusterStatus): boolean {
  return machines.length > 0;
}

function outageFaults(status: ClusterStatus): Fault[] {
  const { outage, error, members, alarms, isSynced, machines = [] } = status;
  const causes = machines.filter(isHeldUp).map(({ address, state, message }) => `${address} is ${state}: ${message}`);
  const fault = { severity: 'critical', subject: null, command: causes.length > 0 ? null : 'conclave status' } as const;
  const evidence = [...causes, ...(isSynced && outage === 'no-leader' ? members.map(stateOf) : [error ?? ''])];
  if (outage === 'unreachable') {
    const cure = isServe(status)
      ? `A machine opens its port for clients once it is a voting member. ${causes.length > 0 ? 'Remove the cause that the machines name.' : 'Wait for that.'}`
      : 'Start the members, or check the endpoints and the network.';
    return [{ ...fault, code: 'cluster-unreachable', title: 'No member answers', evidence, cure }];
  }
  if (outage === 'no-leader') {
    const voters = members.filter(({ role }) => role !== 'learner');
    const answering = voters.filter(({ isReachable }) => isReachable).length;
    const majority = majorityOf(members);
    if (isSynced)
      evidence.unshift(`answers came from ${answering} of ${count(voters.length, 'voting member')}, and a leader needs ${majority}`);
    const restore = isServe(status)
      ? 'stop all machines, and make a new cluster on one of them from its data or a backup, with conclave serve restore. Acknowledged writes may be lost'
      : 'restore a new cluster from a survivor or a backup, with conclave-server restore';
    const cure =
      answering < majority
        ? `Start the members that are down. If their data is lost, ${restore}.`
        : 'An election takes a few seconds. If it lasts, check the network between the peer URLs, and the logs of the members.';
    return [{ ...fault, code: 'no-leader', title: 'The cluster has no leader, so it takes no writes', evidence, cure }];
  }
  if (outage === null || alarms.some(({ type }) => type === 'corrupt')) return [];
  const cure = 'Connect to the voting members. If you do, check their load, their disks, and the network between them.';
  return [{ ...fault, code: 'not-serving', title: 'The cluster does not serve this client', evidence, cure }];
}

function alarmFaults(status: ClusterStatus): Fault[] {
  const { alarms, members, compactRevision, revision } = status;
  return [...new Set(alarms.map(({ type }) => type))].map((type): Fault => {
    const ids = alarms.filter((alarm) => alarm.type === type).map(({ memberId }) => memberId);
    const raisers = members.filter(({ id }) => ids.includes(id));
    const subject = raisers[0] === undefined ? null : nameOf(raisers[0]);
    const evidence = [`the alarm ${type.toUpperCase()} is raised${subject === null ? '' : ` for ${raisers.map(nameOf).join(', ')}`}`];
    const fault = { code: `alarm-${type}`, severity: 'critical', subject, evidence } as const;
    if (type === 'nospace') {
      const isCompacted = compactRevision === revision;
      return {
        ...fault,
        title: 'The store is out of space, and refuses writes',
        evidence: [...evidence, ...members.filter(({ isReachable }) => isReachable).map(sizeOf)],
        cure: `Compact, defragment, and disarm the alarm. ${fullQuotaCure(status)} If the disk is full, make room on it.`,
        command: `${isCompacted ? '' : 'conclave compact && '}conclave defrag && conclave alarms disarm`,
      };
    }
    if (type === 'unknown')
      return { ...fault, title: 'A member has raised an alarm', cure: 'Read the log of the member.', command: 'conclave alarms' };
    const title = 'The members have different data, and refuse requests';
    if (isServe(status)) {
      const cure =
        subject === null
          ? 'No majority agrees on the data. Stop all machines, and make a new cluster on one of them from a backup, with conclave serve restore.'
          : 'Wait: while the others are a healthy majority, the machine replaces its member by itself, and clears the alarm. Then check its disk.';
      return { ...fault, title, cure, command: 'conclave status' };
    }
    return {
      ...fault,
      title,
      cure: 'Stop the member that differs, remove it, and add it again with an empty data directory. Then disarm the alarm.',
      command: raisers.length === 1 && members.length > 1 ? commandLine('members remove', [raisers[0]?.id ?? '']) : 'conclave alarms',
    };
  });
}

function memberFaults(member: MemberInfo, status: ClusterStatus): Fault[] {
  const { members, leader, outage, isBehindProxy, machines } = status;
  const name = nameOf(member);
  const isLearner = member.role === 'learner';
  const working = members.filter((one) => one.role !== 'learner' && (one.error === null || !isAtFault(one))).length;
  const spare = working - majorityOf(members);
  const margin = spare > 0 ? `the cluster survives ${count(spare, 'more failure')}` : 'one more failure stops the cluster';
  const evidence = [member.error ?? '', ...(isLearner || spare < 0 ? [] : [margin])];
  const fault = { severity: isLearner || spare > 0 ? 'warning' : 'critical', subject: name, evidence, command: 'conclave status' } as const;
  const canRemove = outage !== 'no-leader';
  const noRemoval = 'No member can be removed until the cluster has a leader again.';
  if (!member.isStarted) {
    const title = `The ${isLearner ? 'learner' : 'member'} at ${member.peerUrls.join(', ')} was added, and has not started`;
    if (isServe(status))
      return [{ ...fault, code: 'member-not-started', title, cure: 'It joins by itself while conclave serve runs on its machine.' }];
    const cure = `Start it with --initial-cluster-state existing. ${canRemove ? 'If it was added by mistake, remove it.' : noRemoval}`;
    const command = canRemove ? commandLine('members remove', [member.id]) : fault.command;
    return [{ ...fault, code: 'member-not-started', title, cure, command }];
  }
  const machine = machines?.find(({ address }) => address === member.name);
  if (!member.isReachable && machine !== undefined && machine.state !== null && !isServing(machine)) {
    const cure = 'Its machine is up. Do what the message of the machine says, if it does not go on by itself.';
    evidence.splice(1, 0, `its machine is ${machine.state}: ${machine.message}`);
    return [{ ...fault, code: 'member-down', title: `The member ${name} does not serve`, cure, command: null }];
  }
  // A cluster that serves has a majority, even if this machine does not see one.
  if (!member.isReachable && member.isConnected === null && (isBehindProxy || (spare < 0 && outage === null))) {
    const title = `The member ${name} cannot be reached from this machine, and may be down`;
    const advertise = isServe(status) ? 'list the machines in --peers by addresses' : 'set its --advertise-client-urls to an address';
    const cure = `Give an endpoint for each member, or ${advertise} that clients can reach.`;
    const reason = isBehindProxy ? 'a member that is up does not answer at its own URLs either' : 'the cluster serves, so a majority is up';
    return [{ ...fault, code: 'member-unreachable', severity: 'warning', title, evidence: [member.error ?? '', reason], cure }];
  }
  if (!member.isReachable) {
    const replacement = `If its data is lost, replace it: begin with conclave members remove ${member.id}.`;
    const healing =
      'If its data is lost, start conclave serve with an empty data dir: it rejoins by itself while the others are a majority.';
    const cure = `Start it, or check its host and the network. ${isServe(status) ? healing : canRemove ? replacement : noRemoval}`;
    if (member.isConnected === false) evidence.splice(1, 0, 'the members that answer have no connection to it');
    return [{ ...fault, code: 'member-down', title: `The member ${name} is down`, cure }];
  }
  if (leader === null) return [];
  if (member.leader === null) {
    const cure = `Check the network between ${member.peerUrls.join(', ')} and the other members, and their ${isServe(status) ? 'secrets and clocks' : 'certificates for peers'}.`;
    return [{ ...fault, code: 'member-cut-off', title: `The member ${name} is cut off from the leader, and falls behind`, cure }];
  }
  const cure = 'A member that has just started catches up by itself. If the lag stays, check its disk, its load and its network.';
  const behind = member.error === null ? [] : evidence;
  if ((member.lag ?? 0) > 0) behind.push(`it has yet to apply ${count(member.lag ?? 0, 'entry', 'entries')} of the leader`);
  return [{ ...fault, code: 'member-behind', severity: 'warning', title: `The member ${name} is behind`, evidence: behind, cure }];
}

function fullQuotaCure(status: ClusterStatus): string {
  const cure = 'If the keys themselves fill the quota, delete some or raise --quota-backend-bytes';
  if (isServe(status)) return `${cure}, which conclave serve takes after --.`;
  const isTrimmed = status.members.some(({ autoCompaction }) => autoCompaction === 'size');
  return isTrimmed ? `${cure}. A quota or a retention ends the compaction by size, so set both. ${fittingRetention}` : `${cure}.`;
}

function quotaFaults(status: ClusterStatus): Fault[] {
  const { members, alarms, compactRevision, revision } = status;
  const full = members.filter((member) => shareOf(member) >= quotaWarning).sort((one, other) => shareOf(other) - shareOf(one));
  const [fullest] = full;
  if (fullest === undefined || alarms.some(({ type }) => type === 'nospace')) return [];
  const isAssumed = fullest.quotaBytes === null;
  // A member that is above the assumed quota without an alarm has a larger one.
  if (isAssumed && shareOf(fullest) > 1.05) return [];
  const isFragmented = (fullest.sizeInUseBytes ?? 0) < (fullest.quotaUsedBytes ?? 0) / 2;
  const upkeep = isServe(status)
    ? 'The cluster compacts its history after an hour, and defragments by itself. To get room sooner, do both now.'
    : 'Compact and defragment.';
  const history = compactRevision === null ? [] : [`the history has ${count(Number(revision) - Number(compactRevision), 'revision')}`];
  return [
    {
      code: 'quota-near',
      severity: shareOf(fullest) >= quotaCritical && !isAssumed ? 'critical' : 'warning',
      subject: nameOf(fullest),
      title: `The store has used ${Math.floor(100 * shareOf(fullest))}% of its ${isAssumed ? 'assumed ' : ''}quota, and refuses writes at 100%`,
      evidence: [...full.map(sizeOf), ...history],
      cure: isFragmented ? 'Most of the file is free: defragment.' : `${upkeep} ${fullQuotaCure(status)}`,
      command: isFragmented ? 'conclave defrag' : 'conclave compact && conclave defrag',
    },
  ];
}

/** Judges the history by the leader, whose settings decide when the cluster compacts, or else by a member that has answered. */
function historyFaults({ compactRevision, revision, members, alarms }: ClusterStatus): Fault[] {
  const answering = members.filter(({ version }) => version !== null);
  const member = answering.find(({ role }) => role === 'leader') ?? answering[0];
  if (member === undefined || compactRevision === null || alarms.some(({ type }) => type === 'nospace')) return [];
  const kept = Number(revision) - Number(compactRevision);
  const wasCompacted = compactRevision !== '0';
  if (!willFillQuota(member, kept, Number(compactRevision))) return [];
  return [
    {
      code: 'never-compacted',
      severity: 'warning',
      subject: null,
      title: wasCompacted ? 'The history is filling the quota' : 'The history was never compacted, and grows with each write',
      evidence: [`${wasCompacted ? 'the last' : 'all'} ${count(kept, 'revision')} are kept`, sizeOf(member)],
      cure: `Start the members with --auto-compaction-retention 1h. If they have that flag, shorten its time, or raise the quota. ${fittingRetention} A compaction by hand helps only for a while.`,
      command: 'conclave compact --keep 1000',
    },
  ];
}

/** etcd does not tell whether it compacts, and a program may compact any store. So in most cases only the size shows a fault. */
function willFillQuota(member: MemberInfo, kept: number, discarded: number): boolean {
  const { autoCompaction = null, keys = null, sizeInUseBytes } = member;
  const quota = quotaOf(member);
  const isNeverCompacted = discarded === 0 && kept >= historyMax;
  if (autoCompaction === 'size' || (autoCompaction === 'retention' && (discarded > 0 || quota === null))) return false;
  // No compaction shrinks a store that consists of its current keys.
  const isMostlyHistory = keys === null ? discarded === 0 : kept > 2 * keys;
  const isLarge = discarded === 0 && autoCompaction !== 'retention' && (sizeInUseBytes ?? 0) >= uncompactedBytesMax;
  if (isLarge && kept > historyMin && isMostlyHistory) return true;
  if (quota === null) return isNeverCompacted;
  if (isNeverCompacted && autoCompaction === 'none') return true;
  // A store that compacts regularly soon discards more revisions than it keeps.
  if (autoCompaction === null && kept <= discarded) return false;
  return (sizeInUseBytes ?? 0) >= historyWarning * quota && (isNeverCompacted || (kept > historyMin && isMostlyHistory));
}

function certificateFaults({ members, certificates, checkedAt }: ClusterStatus): Fault[] {
  // The certificates that conclave serve issues last for a week, and it renews them by itself.
  const areRenewed = certificates.some(({ subject }) => /^CN=Conclave client authority \w+$/.test(subject));
  const ofMembers = (areRenewed ? [] : members).map((member) => ({
    subject: nameOf(member),
    title: `The certificate of the member ${nameOf(member)}`,
    expiresAt: member.certificateExpiresAt,
    cure: 'Issue a new one, and overwrite its files. The member uses them for the next connection. Its certificate for peers may end as soon.',
  }));
  const others = certificates.map(({ owner, subject, expiresAt }) => ({
    subject: null,
    title: owner === 'client' ? `The certificate of this client (${subject})` : `The authority ${subject}`,
    expiresAt,
    cure:
      owner === 'client'
        ? 'Issue a new one, and overwrite its files.'
        : 'Make a new authority, append it to every trusted file, and replace the certificates of the old one.',
  }));
  return [...ofMembers, ...others].flatMap(({ subject, title, expiresAt, cure }): Fault[] => {
    const days = (Date.parse(expiresAt ?? '') - Date.parse(checkedAt)) / dayMs;
    if (!(days <= certificateWarning)) return [];
    const when = days < 0 ? 'has expired' : days < 1 ? 'expires within a day' : `expires in ${count(Math.round(days), 'day')}`;
    const severity = days <= certificateCritical ? 'critical' : 'warning';
    const evidence = [`new connections fail from ${expiresAt} on`];
    return [
      { code: 'certificate-expiring', severity, subject, title: `${title} ${when}`, evidence, cure, command: 'conclave certs --help' },
    ];
  });
}

/** From version 3.6 on, a member that tells no quota has none. */
function quotaOf({ quotaBytes, version }: MemberInfo): number | null {
  return quotaBytes ?? (/^3\.[0-5]\./.test(version ?? '') ? assumedQuotaBytes : null);
}

function shareOf(member: MemberInfo): number {
  return (member.quotaUsedBytes ?? 0) / (quotaOf(member) ?? Number.POSITIVE_INFINITY);
}

function nameOf({ name, id }: MemberInfo): string {
  return name || id;
}

function stateOf(member: MemberInfo): string {
  return `${nameOf(member)}: ${member.error ?? `it answers as ${member.role}`}`;
}

function sizeOf(member: MemberInfo): string {
  const quota = quotaOf(member);
  const limit = quota === null ? '' : `, and ${member.quotaBytes === null ? 'an assumed' : 'a'} quota of ${size(quota)}`;
  return `${nameOf(member)} has a file of ${size(member.sizeBytes ?? 0)}, with ${size(member.sizeInUseBytes ?? 0)} in use${limit}`;
}
