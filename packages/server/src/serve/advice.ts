/** Builds the messages that ask a person to choose between copies of the data. Each shows the copies, and what a choice loses. */

import { shellWord } from '@conclave/wire/internal/text';
import type { KnownBackup } from './state/state-file.ts';
import type { Report } from './status/report.ts';

export const reset = '"conclave serve reset"';
export const lostMajorityCure: string =
  'Stop serve on all machines, run "conclave serve restore" with its --data-dir on one that has kept its data, or with a backup on ' +
  'any one, and start them again. Acknowledged writes may be lost';
const choiceCure =
  `Stop serve on all machines, run "conclave serve restore" on the one that you choose and ${reset} on the others, each with its ` +
  '--data-dir, and start them again';

interface Loss {
  readonly clusterId: string | undefined;
  /** Addresses of the voters that lack the data which the cluster expects of them. */
  readonly lost: readonly string[];
  readonly reports: readonly Report[];
  /** Addresses of the machines that do not answer. */
  readonly absent: readonly string[];
}

/** Returns the message for a cluster that cannot heal. An old disk is of no use to Raft, but may have the only copy of later writes. */
export function lostMajorityOf({ clusterId, lost, reports, absent }: Loss): string {
  const copies = reports.filter(hasCopy);
  const diverged = copies.filter(({ address }) => lost.includes(address));
  const kept = copies.filter(({ address, member }) => !lost.includes(address) && member !== undefined && member.clusterId === clusterId);
  const unusable = lost.filter((address) => !absent.includes(address) && !diverged.some((report) => report.address === address));
  const facts = [
    ...[...diverged, ...kept].map(steadyCopyOf),
    ...absent.map((address) => `${address} does not answer, and may have later writes`),
  ];
  const others = lost.filter((address) => !unusable.includes(address)).join(' or ');
  if (others === '') {
    const cause = `the cluster has lost its majority: ${lost.join(', ')} no longer have usable data`;
    return `${[cause, ...facts].join('; ')}. ${lostMajorityCure}`;
  }
  const sides = [...facts, ...unusable.map((address) => `${address} has no complete copy`)].join('; ');
  const keepers = kept.length > 0 ? `on ${kept.map(({ address }) => address).join(' or ')}` : 'from any other source';
  return (
    `the cluster has lost its majority, and the copies of the data differ, as after a return to snapshots: ${sides}. ` +
    `A restore on ${others} loses the writes that its disk has missed. A restore ${keepers} loses any writes that ${others} accepted ` +
    `afterwards. ${choiceCure}`
  );
}

/** Returns the message of a member that waits because its cluster has a voter that it has never heard of. */
export function withChoice(cause: string, own: Report, other: Report): string {
  return (
    `${cause}. If this lasts, the copies of the data differ: ${steadyCopyOf(own)}; ${steadyCopyOf(other)}. ` +
    `A restore on either loses the writes that only the other has. ${choiceCure}`
  );
}

/** Returns the message for a cluster that is behind this backup. No machine can tell whether a clone has written it. */
export function behindBackupOf({ path, revision }: KnownBackup, fellows: readonly Report[]): string {
  return (
    `the data is behind the cluster's own backup at revision ${revision}, so fencing tokens could repeat: ` +
    `${fellows.filter(hasCopy).map(steadyCopyOf).join('; ')}. Either the data has gone back in time, or a clone has written into the ` +
    'backup folder, as in a rehearsal. Deleting the backup does not end this stop. Stop serve on all machines, and choose. If the data ' +
    `has gone back, run "conclave serve restore ${shellWord(path)}" on one that has this file: that loses all writes that only the ` +
    'machines have. If it was a clone, or the file is gone, run "conclave serve restore" on the one with the highest revision: that ' +
    `loses the writes that only the backup has. Then run ${reset} on the others. Give each command the --data-dir of serve`
  );
}

/** Returns the message of a machine that gives way to another store. It is stored, so it shows both as they were when they met. */
export function withWaysOut(cause: string, own: Report, other: Report): string {
  return `${cause}. At the time of this stop: ${copyOf(own, 'this machine')}; ${copyOf(other)}. ${waysOutTo(other.address)}`;
}

/** Returns the message of a machine that has found a copy of itself at its own address. */
export function namesakeOf(own: Report, other: Report): string {
  return (
    `${own.address} leads to another machine with the same id as this member, so one disk is a clone. At the time of this stop: ` +
    `${copyOf(own, 'this machine')}; ${copyOf(other, 'the other')}. First give each its own address. ${waysOutTo('the other')}`
  );
}

/** Returns the message of a machine whose cluster a restore has replaced. It may have served since, and the restore may be gone. */
export function replacedOf(reports: readonly Report[]): string {
  const copies = reports.filter(hasCopy).map(steadyCopyOf);
  return `${['a restore has replaced its cluster', ...copies].join('; ')}. ${waysOutTo('the new cluster')}`;
}

function waysOutTo(other: string): string {
  return (
    `This machine keeps its data. To join ${other}, and lose the writes that only this data has, stop serve here and run ${reset}. ` +
    `To go on with this data instead, and lose the writes of ${other}, stop serve on all machines, and run "conclave serve restore" ` +
    `here and ${reset} on the others. Give each command the --data-dir of serve, and start serve again`
  );
}

export const oldDisk = 'its disk is older than what it has acknowledged';

/** Returns whether a machine has data that a restore can use. */
export function hasCopy({ copy }: Report): boolean {
  return copy !== undefined;
}

/** Describes a machine's data. Leaves out the changing figures of a machine that serves, because each new message is logged. */
function steadyCopyOf(report: Report): string {
  return report.claim?.isWorking === true ? `${report.address} serves clients now` : copyOf(report);
}

function copyOf({ address, copy = {} }: Report, name: string = address): string {
  const revision = copy.revision === undefined ? 'a revision that a restore with --dry-run shows' : `revision ${copy.revision}`;
  const time = new Date(copy.servedAt ?? Number.NaN);
  const service = Number.isNaN(time.getTime()) ? 'reports no time of service' : `last served at ${time.toISOString().slice(0, 19)}Z`;
  return `${name} has ${revision} and ${service}`;
}
