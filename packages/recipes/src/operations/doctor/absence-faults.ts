/** Findings about services, schedules, shards and elections that should have a process, and have none. */

import { count, grouped, processName } from '@conclave/sdk/internal';
import type { Absence, Absences } from '../core/absence.ts';
import type { JobList } from '../jobs/operations.ts';
import type { ServiceList } from '../services/operations.ts';
import type { ServiceInfo } from '../services/service-list.ts';
import type { ShardGroupInfo, ShardGroupList } from '../shards/operations.ts';
import { commandLine, type Examination, type Fault, forgetLine } from './finding.ts';

/** Codes of the faults that a lost lease or a hand-over causes for a moment. They count only if they last. */
export const absenceCodes: ReadonlySet<string> = new Set([
  'service-died',
  'job-without-process',
  'shards-without-owner',
  'election-without-leader',
  'processes-lost',
]);

/** Adds the services that have died. Keeps those that have died or stopped from `examine`, which would report them as down. */
export function withAbsentServices(list: ServiceList, examine: (services: readonly ServiceInfo[]) => Examination): Examination {
  const unrecorded = new Set(list.unrecorded);
  const absent = new Set(list.absent?.map(({ name }) => name));
  // The entry of the last instance may say `draining` a moment before the record says `stopped`.
  const isLeaving = ({ name, instances }: ServiceInfo): boolean =>
    list.recordsDenied === undefined &&
    !unrecorded.has(name) &&
    instances.length > 0 &&
    instances.every(({ own, hasLease }) => hasLease && own.state === 'draining');
  const others = list.services.filter((service) => !absent.has(service.name) && !isLeaving(service));
  const faults = diedIn(list).map(
    (absence): Fault => ({
      code: 'service-died',
      severity: 'critical',
      subject: absence.name,
      title: `All instances of the service ${absence.name} have died, so its calls fail`,
      evidence: evidenceOf(absence, 'instance'),
      cure: cureOf('Start an instance', 'service', absence),
      command: commandLine('services', [absence.name]),
    }),
  );
  return extended(examine(others), list, faults, 'service');
}

export function withAbsentJobs(list: JobList, examination: Examination): Examination {
  const jobs = new Map(list.jobs.map((job) => [job.name, job]));
  const faults = diedIn(list).map((absence): Fault => {
    const { pause = null, nextAt = null, isOverdue = false } = jobs.get(absence.name) ?? {};
    const isUncertain = absence.isUncertain === true && !isOverdue;
    const unseen = isUncertain
      ? 'a process with an older role has had this job too, and shows itself only by its next run'
      : 'a process with an older role would show itself only by its next run';
    const next = pause === null ? `without a process, it misses the run at ${nextAt}` : 'it is paused';
    return {
      code: 'job-without-process',
      severity: pause === null && !isUncertain ? 'critical' : 'warning',
      subject: absence.name,
      title: isUncertain ? `The job ${absence.name} may have no process` : `All known processes of the job ${absence.name} have died`,
      evidence: [...evidenceOf(absence, 'process'), ...(nextAt === null ? [] : [next]), unseen],
      cure: cureOf('Start a process that has this schedule', 'job', absence),
      command: commandLine('jobs', [absence.name]),
    };
  });
  return extended(examination, list, faults, 'job');
}

export function withAbsentShards(list: Pick<ShardGroupList, 'groups'> & Absences, examination: Examination): Examination {
  const died = diedIn(list).map(
    (absence): Fault => ({
      code: 'shards-without-owner',
      severity: 'critical',
      subject: absence.name,
      title: `All members of the group ${absence.name} have died, so no item has an owner`,
      evidence: evidenceOf(absence, 'member'),
      cure: cureOf('Start a member', 'shards', absence),
      command: commandLine('shards', [absence.name]),
    }),
  );
  return extended(examination, list, [...died, ...list.groups.flatMap(unownedFault)], 'group');
}

export function withAbsentLeaders(list: Absences, examination: Examination): Examination {
  const faults = diedIn(list).map(
    (absence): Fault => ({
      code: 'election-without-leader',
      severity: 'critical',
      subject: absence.name,
      title: `The election ${absence.name} has lost all its candidates, so nobody leads`,
      evidence: [
        'its last candidate has died or fails its health check, or the function of that candidate has thrown or hangs',
        lastStartOf(absence),
      ],
      cure: cureOf('Start a process that calls lead', 'election', absence),
      command: commandLine('leaders', []),
    }),
  );
  return extended(examination, list, faults, 'election');
}

function unownedFault({ name, unowned, listed, members }: ShardGroupInfo): Fault[] {
  const [oldest] = members;
  if (unowned === 0 || oldest === undefined || members.every(({ isLeaving }) => isLeaving)) return [];
  return [
    {
      code: 'shards-without-owner',
      severity: 'critical',
      subject: name,
      title: `${grouped(unowned)} of ${count(listed, 'item')} of the group ${name} ${unowned === 1 ? 'has' : 'have'} no owner`,
      evidence: [
        `the group has ${count(members.length, 'member')}`,
        `${processName(oldest.process)} is the oldest, and should assign the items`,
      ],
      cure: 'Read the warnings of the oldest member, and restart it. If it has died, the next one takes over when its lease expires.',
      command: commandLine('shards', [name]),
    },
  ];
}

function diedIn({ absent = [] }: Absences): Absence[] {
  return absent.filter(({ state }) => state === 'died');
}

function evidenceOf(absence: Absence, noun: string): string[] {
  return [`the lease of its last ${noun} has ended without a clean stop`, lastStartOf(absence)];
}

function lastStartOf({ at, process }: Absence): string {
  return `the last to start was ${processName(process)}${at === null ? '' : `, at ${at}`}`;
}

function cureOf(start: string, kind: string, { name }: Absence): string {
  return `${start}. If one still runs, it hangs or cannot reach the store. If this is gone for good, run ${forgetLine(kind, name)}`;
}

/** Adds the faults, and says what the records leave unknown. The summary of `examination` must not count the absent entries. */
function extended(
  examination: Examination,
  { absent = [], unrecorded = [], recordsDenied }: Absences,
  faults: readonly Fault[],
  noun: string,
): Examination {
  const died = absent.filter(({ state }) => state === 'died').length;
  const names = `${unrecorded.slice(0, 3).join(', ')}${unrecorded.length > 3 ? ` and ${grouped(unrecorded.length - 3)} more` : ''}`;
  const more = examination.summary === 'none' ? noun : `more ${noun}`;
  const facts = [
    examination.summary !== 'none' && examination.summary,
    died > 0 && `${count(died, more)} died`,
    absent.length > died && `${count(absent.length - died, more)} stopped`,
  ];
  const blind = unrecorded.length === 0 ? '' : `; would not notice the death of ${names} (older role)`;
  const denial = recordsDenied && {
    gap: `cannot tell whether something has died, because ${recordsDenied.message}`,
    readable: recordsDenied.readable,
  };
  return {
    ...(examination.gap === undefined ? { ...examination, ...denial } : examination),
    faults: [...faults, ...examination.faults],
    summary: (facts.filter(Boolean).join(', ') || 'none') + blind,
  };
}
