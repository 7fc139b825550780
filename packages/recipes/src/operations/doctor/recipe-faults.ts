import { count, grouped, processName } from '@conclave/sdk/internal';
import { readEntry } from '../../core/journal/journal.ts';
import { scheduleRoot } from '../../jobs/layout.ts';
import type { Contender, ElectionRecords } from '../../waitlist/queues.ts';
import type { Refusals, RefusingService, SettingsUse } from '../config/refusing-services.ts';
import { listed } from '../config/waiting-change.ts';
import type { Absence } from '../core/absence.ts';
import type { ElectionInfo } from '../election/operations.ts';
import type { FlagList } from '../flags/operations.ts';
import type { JobInfo } from '../jobs/job-list.ts';
import type { JobList } from '../jobs/operations.ts';
import type { DeadlockStep } from '../lock/deadlocks.ts';
import type { LockInfo, LockList } from '../lock/operations.ts';
import type { ServiceInfo } from '../services/service-list.ts';
import {
  commandLine,
  type Examination,
  type Fault,
  forgetLine,
  isLongAgo,
  type LongWait,
  longWait,
  sinceOf,
  withProblems,
} from './finding.ts';

/** Locks and elections from one reading of the queues. */
export interface Queues extends Pick<LockList, 'locks' | 'deadlocks'> {
  readonly elections: readonly ElectionInfo[];
  /** Locks whose next waiter has waited for long. */
  readonly slow: readonly LockInfo[];
  /** Locks with waiters, whose holder has lost another of its names to a forced release. */
  readonly kept: readonly LockInfo[];
}

/** Asks the journal, because the keys that are left look like those of a healthy holder. A session uses a key again, with a later token. */
export function keptLocks(locks: readonly LockInfo[], { releases }: ElectionRecords): LockInfo[] {
  const edits = [...releases.values()].flatMap((kv) => readEntry(kv, [])?.edits.map(({ key }) => [key, kv.createRevision] as const) ?? []);
  const releasedAt = new Map(edits);
  return locks.filter(({ holder, waiters }) => holder && waiters.length > 0 && (releasedAt.get(holder.key) ?? 0n) > BigInt(holder.token));
}

/** Leaves out the locks of schedules, which are reported as overdue jobs. */
export function slowLocks(locks: readonly LockInfo[], now: number): LockInfo[] {
  return locks.filter(({ name, waiters }) => isLongAgo(waiters[0]?.askedAt ?? null, now) && !name.startsWith(scheduleRoot));
}

export function examineLocks(queues: Queues): Examination {
  const { locks, deadlocks, slow, kept } = queues;
  const holders = holdersOf(queues);
  const blocked = locks.flatMap(({ name, waiters, blockedBy, waitsFor }) =>
    blockedBy === null || waitsFor !== undefined ? [] : [blockedFault({ noun: 'lock', name, waiters, blockedBy }, holders)],
  );
  const waiting = locks.reduce((sum, { waiters }) => sum + waiters.length, 0);
  const held = locks.filter(({ holder }) => holder !== null).length;
  const deadlocked = new Set(deadlocks.flat().map(({ lock }) => lock));
  return {
    faults: [...deadlocks.map(deadlockFault), ...blocked, ...kept.map(keptFault)],
    longWaits: slow.filter(({ name }) => !deadlocked.has(name)).flatMap(longWaitOf),
    summary: locks.length === 0 ? 'none' : `${held} held, ${waiting} waiting`,
  };
}

export function examineLeaders(queues: Queues): Examination {
  // Queues of an unknown kind are examined as locks.
  const elections = queues.elections.filter(({ kind }) => kind === 'election');
  const holders = holdersOf(queues);
  const faults = elections.flatMap(({ name, candidates: waiters, blockedBy }) =>
    blockedBy === null ? [] : [blockedFault({ noun: 'election', name, waiters, blockedBy }, holders)],
  );
  return { faults, summary: elections.length === 0 ? 'none' : count(elections.length, 'election') };
}

/** Returns the names of the queues by the keys of their contenders. */
function holdersOf({ locks, elections }: Queues): ReadonlyMap<string, string> {
  if (![...locks, ...elections].some(({ blockedBy }) => blockedBy !== null)) return new Map();
  const places = (name: string, all: readonly (Contender | null)[]) => all.flatMap((one) => (one ? [[one.key, name] as const] : []));
  return new Map([
    ...locks.flatMap(({ name, holder, waiters }) => places(name, [holder, ...waiters])),
    ...elections.flatMap(({ name, leader, candidates }) => places(name, [leader, ...candidates])),
  ]);
}

interface Blocked {
  readonly noun: 'lock' | 'election';
  readonly name: string;
  readonly waiters: readonly Contender[];
  readonly blockedBy: string;
}

function blockedFault({ noun, name, waiters, blockedBy }: Blocked, holders: ReadonlyMap<string, string>): Fault {
  const nested = holders.get(blockedBy);
  const evidence = [
    `the key ${blockedBy} lies below ${name}/, and is older than the queue`,
    ...waiters.map((one) => `${whoIs(one)} waits${sinceOf(one)}`),
  ];
  const fault = { code: `${noun}-blocked`, subject: name, evidence };
  if (nested !== undefined) {
    const cure = `It goes on when ${nested} is free. Rename one of the two, so that neither name lies below the other.`;
    return {
      ...fault,
      severity: 'warning',
      title: `The ${noun} ${name} waits for ${nested}, whose name lies below it`,
      cure,
      command: commandLine('tree', [`${name}/`]),
    };
  }
  const title = `A key keeps everyone from ${noun === 'lock' ? 'getting the lock' : 'leading'} ${name}`;
  const cure = `Delete the key if nothing needs it. Otherwise give the ${noun} a name below which no data lies.`;
  return { ...fault, severity: 'critical', title, cure, command: commandLine('del', [blockedBy]) };
}

function keptFault({ name, holder, waiters }: LockInfo): Fault {
  return {
    code: 'lock-partly-released',
    severity: 'warning',
    subject: name,
    title: `The holder of ${name} still keeps it, after another of its names was released`,
    evidence: [`${whoIs(holder as Contender)} holds it`, ...waiters.map((one) => `${whoIs(one)} waits${sinceOf(one)}`)],
    cure: 'The holder frees it once its work has ended. If it hangs, restart it, or release this name too.',
    command: commandLine('locks release', [name], ['--token', (holder as Contender).token]),
  };
}

function longWaitOf({ name, holder, coReaders = [], waiters }: LockInfo): LongWait[] {
  if (holder === null) return [];
  const holding = (one: Contender): string =>
    `${whoIs(one)} holds it${one.isReader ? ' for reading' : ''}${one.expiresAt ? ` until ${one.expiresAt}` : ''}${one.askedAt === null ? '' : `, and asked for it at ${one.askedAt}`}`;
  return [
    {
      code: 'lock-slow',
      subject: name,
      title: `A process has waited for the lock ${name} for ${longWait}`,
      evidence: [...[holder, ...coReaders].map(holding), ...waiters.map((one) => `${whoIs(one)} waits${sinceOf(one)}`)],
      cure:
        holder.expiresAt !== undefined
          ? 'The lock ends by itself unless its owner extends it. If the owner no longer needs it, release it.'
          : 'Standbys need no cure. If the holder hangs, restart it or release the lock. Its work may go on after a release.',
      command: commandLine('locks release', [name], ['--token', holder.token]),
    },
  ];
}

function deadlockFault(steps: readonly DeadlockStep[]): Fault {
  // The holder that has asked last loses the least work.
  const { lock, holder } = steps.reduce((one, other) => (BigInt(one.holder.token) > BigInt(other.holder.token) ? one : other));
  const held = holder.key.slice(0, holder.key.lastIndexOf('/'));
  return {
    code: 'possible-deadlock',
    severity: steps.length === 1 ? 'warning' : 'critical',
    subject: lock,
    title: `Possible deadlock: ${steps.length === 1 ? `a process waits for ${lock}, which it holds` : steps.map((step) => step.lock).join(', ')}`,
    evidence: steps.map((step) => `${whoIs(step.waiter)} waits for ${step.lock}${sinceOf(step.waiter)}, held by ${whoIs(step.holder)}`),
    cure: 'If it lasts, release one of the locks. Then have the programs take their locks in one order, and each only once.',
    command: commandLine('locks release', [held], ['--token', holder.token]),
  };
}

export function examineJobs({ jobs, absent = [] }: JobList): Examination {
  const absences = new Map(absent.map((absence) => [absence.name, absence]));
  const present = jobs.filter(({ name }) => !absences.has(name));
  const paused = present.filter(({ pause }) => pause !== null).length;
  const summary = present.length === 0 ? 'none' : `${present.length} scheduled${paused === 0 ? '' : `, ${paused} paused`}`;
  return { faults: jobs.flatMap((job) => [...overdueFault(job, absences.get(job.name)), ...failingFault(job)]), summary };
}

function overdueFault({ name, overdueSince, running, runs: [last] }: JobInfo, absence: Absence | undefined): Fault[] {
  if (overdueSince === null) return [];
  const before = last === undefined ? 'it has never run' : `its last run began at ${last.startedAt}, on ${processName(last.process)}`;
  const stops =
    absence?.state === 'stopped' ? [`its last process, ${processName(absence.process)}, closed the schedule at ${absence.at}`] : [];
  // `forget` refuses a job whose processes write no record.
  const retire = absence === undefined ? 'remove it with conclave jobs remove.' : `run ${forgetLine('job', name)}`;
  return [
    {
      code: 'job-overdue',
      severity: 'warning',
      subject: name,
      title: `The job ${name} is overdue`,
      evidence: [`a run should have begun at ${overdueSince}`, running === null ? before : `${before}, and has not ended`, ...stops],
      cure:
        running === null
          ? `Start a process that has this schedule. If the job is retired, ${retire}`
          : 'Find out why the run takes so long, and give the schedule a timeLimitMs.',
      command: commandLine('jobs', [name]),
    },
  ];
}

function failingFault({ name, isFailing, runs }: JobInfo): Fault[] {
  if (!isFailing) return [];
  const lastGood = runs.findIndex(({ result }) => result === 'succeeded');
  const failed = runs.slice(0, lastGood < 0 ? undefined : lastGood).filter(({ result }) => result !== 'running');
  return [
    {
      code: 'job-failing',
      severity: 'warning',
      subject: name,
      title: `The job ${name} is failing`,
      evidence: [
        ...failed
          .slice(0, 3)
          .map((run) => `${run.startedAt} on ${processName(run.process)}: ${run.result}${run.error === null ? '' : `: ${run.error}`}`),
        lastGood < 0 ? 'none of its stored runs has succeeded' : `it last succeeded at ${runs[lastGood]?.startedAt}`,
      ],
      cure: 'Remove the cause of the error, then run it again.',
      command: commandLine('jobs run', [name]),
    },
  ];
}

export function examineServices(services: readonly ServiceInfo[]): Examination {
  const total = services.reduce((sum, { instances }) => sum + instances.length, 0);
  const available = services.reduce((sum, service) => sum + service.available, 0);
  return {
    faults: services.flatMap((service) => (service.available === 0 ? [serviceFault(service)] : instanceFault(service))),
    summary:
      services.length === 0 ? 'none' : `${count(services.length, 'service')}, ${grouped(available)} of ${count(total, 'instance')} in use`,
  };
}

function instanceFault({ name, instances }: ServiceInfo): Fault[] {
  const failing = instances.filter(({ whyNoCalls, health }) => whyNoCalls?.cause === 'health' && health?.state === 'failing');
  if (failing.length === 0) return [];
  return [
    {
      code: 'instance-unhealthy',
      severity: 'warning',
      subject: name,
      title: `The health check fails in ${failing.length} of ${count(instances.length, 'instance')} of ${name}`,
      evidence: failing.map(({ id, health }) => `${id}: ${health?.reason}`),
      cure: 'Remove the cause that the check gives, or restart the instance. The others take its calls until then.',
      command: commandLine('services', [name]),
    },
  ];
}

function serviceFault({ name, instances, unusedOverrides }: ServiceInfo): Fault {
  const fault = { code: 'service-down', subject: name, command: commandLine('services', [name]) };
  if (instances.length === 0) {
    const evidence = ['no instance is registered', ...unusedOverrides.map(({ id }) => `an override for ${id} is left`)];
    const cure = 'Start an instance. If the service is retired, remove its overrides with conclave services restore.';
    return { ...fault, severity: 'warning', title: `The service ${name} has no instance`, evidence, cure };
  }
  const overridden = instances.find(({ whyNoCalls, own }) => whyNoCalls?.cause === 'operator' && own.state === 'up' && own.weight > 0);
  const isDrained = instances.every(({ state }) => state === 'draining');
  const stop = isDrained ? ' If the service is meant to stop, end its instances. It is then shown as stopped.' : '';
  return {
    ...fault,
    severity: instances.every(({ health }) => health?.state === 'pending') ? 'warning' : 'critical',
    title: `The service ${name} has no healthy instance, so its calls fail`,
    evidence: instances.map(({ id, whyNoCalls }) => `${id} ${whyNoCalls?.message}`),
    cure:
      overridden === undefined
        ? 'Remove the cause that the instances give, or start another one.'
        : `Bring back an instance that an operator has taken out.${stop}`,
    command: overridden === undefined ? fault.command : commandLine('services restore', [name, overridden.id]),
  };
}

export function examineSettings({ services, processes, refusing, uses }: Refusals): Examination {
  const summary = services === 0 ? 'no service' : `${count(services, 'service')}, ${count(processes, 'process', 'processes')} reporting`;
  return { faults: [...refusing.flatMap(stopFault), ...refusing.flatMap(refusalFault)], losses: mixedEnvironments(uses), summary };
}

/** Counts only running processes, because stored settings of another environment get no calls. */
function mixedEnvironments(uses: readonly SettingsUse[]): LongWait[] {
  const running = uses.filter(({ processes }) => processes.length > 0);
  const environments = [...new Set(running.map(({ environment }) => environment))];
  if (environments.length < 2) return [];
  const servicesIn = (environment: string): string[] =>
    running
      .filter((use) => use.environment === environment)
      .map(({ service, processes }) => `${service} (${count(processes.length, 'process', 'processes')})`);
  return [
    {
      code: 'environments-mixed',
      subject: null,
      title: `Processes of ${environments.length} environments share this namespace: ${environments.join(', ')}`,
      evidence: environments.map((environment) => `${environment}: ${servicesIn(environment).join(', ')}`),
      cure: 'The option environment only selects settings, so these processes share calls, flags, locks, jobs and queues. Unless that is meant, give each environment a namespace or a cluster of its own.',
      command: 'conclave config',
    },
  ];
}

function stopFault(refusing: RefusingService): Fault[] {
  const { service, processes, failedStarts } = refusing;
  const withoutCopy = processes.filter(({ kept }) => kept?.program === null);
  if (failedStarts.length + withoutCopy.length === 0) return [];
  const { cure, command } = cureOf(refusing);
  return [
    {
      code: 'setting-stops-start',
      severity: 'critical',
      subject: service,
      title: `A new process of ${serviceName(refusing)} cannot start with the stored settings`,
      evidence: [
        ...reasonsOf(refusing),
        ...failedStarts.map(({ process }) => `the start of ${processName(process)} has failed`),
        ...withoutCopy.map(({ process }) => `${processName(process)} has no last good copy, and its log says why`),
      ],
      cure: `${cure} Until then, keep the running processes.`,
      command,
    },
  ];
}

function refusalFault(refusing: RefusingService): Fault[] {
  const { service, total, processes, waiting } = refusing;
  if (processes.length === 0) return [];
  const { cure, command } = cureOf(refusing);
  const transactions = Map.groupBy(waiting, ({ revision }) => revision);
  return [
    {
      code: 'setting-refused',
      severity: 'warning',
      subject: service,
      title: `${processes.length} of ${count(total, 'process', 'processes')} of ${serviceName(refusing)} refused a setting`,
      evidence: [
        ...reasonsOf(refusing),
        ...[...transactions].map(([revision, all]) => `the change of ${listed(all.map(({ path }) => path))} at revision ${revision} waits`),
        `refused by ${listed(processes.map(({ process }) => processName(process)))}`,
      ],
      cure: `${cure} Until then, these processes keep their last good values, and all later changes wait.`,
      command,
    },
  ];
}

/** Offers an undo only if it takes a value from no process. */
function cureOf({ environment, service, cause, accepting }: RefusingService): Pick<Fault, 'cure' | 'command'> {
  const where = environment === 'default' ? [] : [`--env=${environment}`];
  const history = commandLine('config history', [service], where);
  if (accepting.length > 0) {
    const others = listed(accepting.map(({ process }) => processName(process)));
    const cure = `The cause is a schema or a variable that differs from that of ${others}, where the value is accepted. Deploy a schema that accepts it too, or set a value that all accept.`;
    return { cure, command: history };
  }
  const cure = `Correct the setting with conclave config set${cause === undefined ? '' : ', undo its change'}, or deploy a schema that accepts it.`;
  return { cure, command: cause === undefined ? history : `conclave changes undo ${cause}` };
}

function reasonsOf({ issues }: RefusingService): readonly string[] {
  return [...new Set(issues.map(({ path, reason }) => (path === '' ? reason : `${path}: ${reason}`)))];
}

function serviceName({ environment, service }: RefusingService): string {
  return environment === 'default' ? service : `${service} in ${environment}`;
}

export function examineFlags({ flags, problems }: FlagList): Examination {
  const faulty = flags.filter(({ state, issue }) => state === 'invalid' || issue !== null);
  const faults = faulty.map(
    ({ project, name, state, issue }): Fault => ({
      code: 'flag-invalid',
      severity: 'warning',
      subject: project,
      title: `The flag ${name} of ${project} ${state === 'invalid' ? 'is invalid' : 'has a fault'}`,
      evidence: [issue ?? 'it cannot be evaluated'],
      cure: 'Undo its last change, or correct it with conclave flags set.',
      command: commandLine('flags undo', [project, name]),
    }),
  );
  const killed = flags.filter(({ state }) => state === 'killed').length;
  const summary = flags.length === 0 ? 'none' : `${count(flags.length, 'flag')}${killed === 0 ? '' : `, ${killed} killed`}`;
  const issues = new Set(faulty.map(({ issue }) => issue));
  return withProblems(
    { faults, summary },
    problems.filter(({ message }) => !issues.has(message)),
  );
}

function whoIs({ process, lease, owner }: Contender): string {
  if (owner !== undefined) return `the owner ${owner}${process === null ? '' : ` in ${processName(process)}`}`;
  return process === null ? `the owner of lease ${lease}` : processName(process);
}
