import { count } from '@conclave/sdk/internal';
import { isServing, type MachineInfo } from '../cluster/machines.ts';
import type { ClusterStatus } from '../cluster/status.ts';
import type { Fault } from './finding.ts';

/** These findings have no command: they quote the machines already, so `conclave status` would add nothing. */
const warning = { severity: 'warning', command: null } as const;

/** Returns the faults of the machines and the backups of `conclave serve`. */
export function serveFaults({ machines = [], members, isSynced }: ClusterStatus): Fault[] {
  // A member that is down has a finding of its own.
  const isReported = ({ address }: MachineInfo): boolean =>
    isSynced && members.some(({ name, isReachable }) => name === address && !isReachable);
  return [
    ...machines.filter((machine) => machine.state !== null || !isReported(machine)).flatMap(stateFaults),
    ...machines.flatMap(backupFaults),
    ...warningFaults(machines),
    ...missingBackupFaults(machines.filter(isServing)),
    ...(machines.length > 0 ? sizeFaults(members) : []),
  ];
}

/** Returns the work of the machines and the age of the latest backup, for the summary. */
export function serveFacts({ machines = [], checkedAt }: ClusterStatus): string[] {
  if (machines.length === 0) return [];
  const others = machines.filter(({ state }) => state !== 'serving');
  const work = others.map(({ address, state }) => `${address} ${state ?? 'silent'}`);
  const [latest] = machines
    .flatMap(({ backup }) => backup?.latestAt ?? [])
    .toSorted()
    .toReversed();
  const backups = latest === undefined ? 'no backup yet' : `latest backup ${ageOf(Date.parse(checkedAt) - Date.parse(latest))} old`;
  return [...(others.length === 0 ? ['all machines serving'] : work), ...(machines.some(({ backup }) => backup !== null) ? [backups] : [])];
}

/** Counts whole minutes at least, so that a feed of the doctor does not change every second. */
function ageOf(ms: number): string {
  const minutes = Math.floor(ms / 60_000);
  if (minutes < 1) return 'under a minute';
  if (minutes < 120) return count(minutes, 'minute');
  return minutes < 48 * 60 ? count(Math.floor(minutes / 60), 'hour') : count(Math.floor(minutes / (24 * 60)), 'day');
}

/** Reports a cluster of two voters, which fails more often than one. A single member is taken to be deliberate. */
function sizeFaults(members: ClusterStatus['members']): Fault[] {
  const voters = members.filter(({ role }) => role !== 'learner');
  if (voters.length !== 2) return [];
  return [
    {
      ...warning,
      code: 'two-voters',
      subject: null,
      title: 'The cluster has two voting members, and survives the loss of neither',
      evidence: [`a majority needs both ${voters.map(({ name, id }) => name || id).join(' and ')}`],
      cure: 'Add a third machine to the list of peers on all machines, and start conclave serve there. If one is joining or healing, wait for it.',
    },
  ];
}

function stateFaults({ address, state, message }: MachineInfo): Fault[] {
  const fault = { ...warning, subject: address, evidence: [message] };
  if (state === null) {
    const cure =
      'Start conclave serve there, and check that the machines reach each other at the two ports above the one for clients. If it has left for good, take it off the list of peers.';
    return [{ ...fault, code: 'machine-silent', title: `The machine ${address} does not answer the others`, cure }];
  }
  if (state === 'waiting') {
    const cure = 'Start or correct what the evidence names. It looks again every second, and then goes on by itself.';
    return [{ ...fault, code: 'machine-waiting', title: `The machine ${address} is waiting`, cure }];
  }
  if (state !== 'stopped') return [];
  const cure =
    'Do what its message says: "conclave status" shows all of it. If the machine has left for good, end conclave serve there, and take it off the list of peers.';
  return [{ ...fault, code: 'machine-stopped', title: `The machine ${address} has stopped, and needs a person`, cure }];
}

function backupFaults({ address, backup }: MachineInfo): Fault[] {
  if (backup === null) return [];
  const latest = backup.latestAt === null ? 'its folder has no backup of this cluster' : `its latest backup is from ${backup.latestAt}`;
  const fault = { ...warning, subject: address };
  if (backup.failure !== null) {
    const cure = 'Remove the cause. It tries again within a minute, and the earlier backups are unchanged.';
    return [{ ...fault, code: 'backup-failing', title: `Backups fail on ${address}`, evidence: [backup.failure, latest], cure }];
  }
  if (!backup.isLate) return [];
  const cure = 'A backup needs a leader. If there is one, check whether the backup folder hangs, or is too slow for --backup-interval.';
  return [{ ...fault, code: 'backup-late', title: `The backup on ${address} is late`, evidence: [latest], cure }];
}

const warningTitles: ReadonlyMap<string, string> = new Map([
  ['secret-replaced', 'A new secret has replaced all others'],
  ['behind-backups', 'The cluster has gone back behind its own backups'],
  ['behind-earlier-cluster', 'Fencing tokens are below those of an earlier cluster'],
  ['backups-thinned', 'Backups are deleted early for lack of space'],
  ['backup-recipients-differ', 'The machines do not encrypt their backups alike'],
  ['backups-renamed', 'Renamed backups are not thinned out'],
]);

/** Makes one finding of a warning that several machines give. */
function warningFaults(machines: readonly MachineInfo[]): Fault[] {
  const all = machines.flatMap(({ address, warnings = [] }) => warnings.map((one) => ({ ...one, address })));
  return [...new Map(all.map((one) => [one.message, one.code]))].map(([message, code]) => {
    const [cause = '', ...cure] = message.split(/(?<=\.) (?=[A-Z])/);
    const addresses = [...new Set(all.filter((one) => one.message === message).map(({ address }) => address))];
    const title = warningTitles.get(code) ?? 'A machine has a warning';
    return { ...warning, code, subject: null, title, evidence: [`${addresses.join(', ')}: ${cause}`], cure: cure.join(' ') };
  });
}

function missingBackupFaults(serving: readonly MachineInfo[]): Fault[] {
  if (serving.length === 0 || serving.some(({ backup }) => backup !== null)) return [];
  return [
    {
      ...warning,
      code: 'no-backups',
      subject: null,
      title: 'The cluster makes no backups',
      evidence: ['no machine that serves has a backup folder'],
      cure: 'Restart conclave serve with --backup-dir, on one machine at a time. Choose a folder on another disk than the data.',
    },
  ];
}
