import type { ProcessInfo } from '../../core/identity.ts';
import type { SettingsUse } from '../config/refusing-services.ts';
import type { Absence } from '../core/absence.ts';
import type { Area } from '../doctor/finding.ts';
import type { Lists, Survey } from '../doctor/survey.ts';
import type { ElectionInfo } from '../election/operations.ts';
import type { JobInfo } from '../jobs/job-list.ts';
import type { WorkQueueInfo } from '../queue/operations.ts';
import type { ServiceInfo } from '../services/service-list.ts';
import type { AppHolding } from './app.ts';
import { Application } from './application.ts';
import { AppNames } from './names.ts';

/** Process that a word stands for. `process` is null if it fits several of the application. */
interface Match {
  readonly app: Application;
  readonly process: ProcessInfo | null;
}

/** Sorts the entries of all lists into applications, in one pass over each list. */
export class Fleet {
  readonly apps: Map<string, Application> = new Map();
  /** Number of elections whose leader belongs to no application. */
  unknownLeaders = 0;
  readonly #names: AppNames;
  /** Applications by the area and name of an entry that they use. */
  readonly #users = new Map<string, Set<Application>>();

  constructor({ lists, areas }: Survey) {
    const services = lists.services?.services ?? [];
    const absent = new Map(lists.services?.absent?.map((one) => [one.name, one]));
    const settings = lists.settings?.uses ?? [];
    this.#names = new AppNames([
      ...services.flatMap(({ name, instances }) => instances.map(({ process }) => ({ service: name, process }))),
      ...settings.flatMap(({ service, processes }) => processes.map(({ process }) => ({ service, process }))),
      ...[...absent.values()].map(({ name, process }) => ({ service: name, process })),
    ]);
    for (const service of services) this.#addInstances(service);
    const running = new Set(services.flatMap(({ name, instances }) => (instances.length > 0 ? name : [])));
    for (const name of new Set([...services.map((one) => one.name), ...absent.keys()]))
      if (!running.has(name)) this.#addEmptyService(name, absent.get(name));
    const absentJobs = new Map(lists.jobs?.absent?.map((one) => [one.name, one]));
    for (const job of lists.jobs?.jobs ?? []) this.#addJob(job, absentJobs.get(job.name), lists.jobs?.lastProcesses.get(job.name));
    for (const absence of lists.shards?.absent ?? []) this.#addAbsent('shards', absence);
    for (const absence of lists.leaders?.absent ?? []) this.#addAbsent('election', absence);
    for (const queue of lists.queues?.queues ?? []) this.#addQueue(queue);
    if (lists.locks !== undefined) this.#addLocks(lists.locks);
    this.#addKit(lists);
    // The last two look up the applications and processes that the others have found.
    this.#addSettings(settings);
    this.#addElections(lists.leaders?.elections ?? []);
    for (const app of this.apps.values()) this.#noteUse(app, 'flags', app.name);
    for (const [area, { faults }] of areas)
      for (const fault of faults)
        if (fault.subject !== null) for (const app of this.usersOf(area, fault.subject)) app.addFault(area, fault);
    const missing = new Map(lists.services?.losses?.map((one) => [one.name, one.missing]));
    for (const [area, { losses = [] }] of areas)
      for (const loss of losses) {
        if (loss.code !== 'processes-lost' || loss.subject === null) continue;
        for (const app of this.usersOf(area, loss.subject)) {
          app.losses.push({ ...loss, area, count: 1 });
          if (area === 'services') app.lostInstances += missing.get(loss.subject) ?? 0;
        }
      }
  }

  /** Returns the applications that use an entry, such as a lock. */
  usersOf(area: Area, name: string): ReadonlySet<Application> {
    return this.#users.get(`${area} ${name}`) ?? new Set();
  }

  #noteUse(app: Application, area: Area, name: string): void {
    this.#users.getOrInsert(`${area} ${name}`, new Set()).add(app);
  }

  #named(name: string): Application {
    return this.apps.getOrInsertComputed(name, () => new Application(name));
  }

  /** Returns the application of a running process, and lists the process in it. */
  #running(process: ProcessInfo, since: string | null = null, version: string | null = null): Application {
    const app = this.#named(this.#names.of(process));
    app.addProcess(process, since, version);
    return app;
  }

  #addEmptyService(name: string, absence: Absence | undefined): void {
    const app = this.#named(absence?.process ? this.#names.of(absence.process) : name);
    const isStopped = absence?.state === 'stopped';
    app.services.set(name, { name, instances: [], isStopped });
    if (absence !== undefined) app.absent.push({ kind: 'service', ...absence });
    app.isExpected ||= !isStopped;
    this.#noteUse(app, 'services', name);
  }

  #addAbsent(kind: 'shards' | 'election', absence: Absence): void {
    const { name, state, process } = absence;
    if (process === null) return;
    const app = this.#named(this.#names.ofPast([process]) ?? process.application);
    app.absent.push({ kind, ...absence });
    app.isExpected ||= state === 'died';
    this.#noteUse(app, kind === 'shards' ? kind : 'leaders', name);
  }

  #addInstances({ name, instances }: ServiceInfo): void {
    for (const instance of instances) {
      const { process, since, version } = instance;
      const app = process === null ? this.#named(name) : this.#running(process, since, version);
      app.isExpected = true;
      app.services.getOrInsert(name, { name, instances: [], isStopped: false }).instances.push(instance);
      this.#noteUse(app, 'services', name);
    }
  }

  #addJob(job: JobInfo, absence: Absence | undefined, lastProcess: ProcessInfo | undefined): void {
    if (job.running?.process) this.#running(job.running.process);
    const name = this.#names.ofPast([absence, ...job.runs, { process: lastProcess }].flatMap((one) => one?.process ?? []));
    if (name === undefined) return;
    const app = this.#named(name);
    app.jobs.push(job);
    if (absence !== undefined) app.absent.push({ kind: 'job', ...absence });
    app.isExpected ||= absence?.state !== 'stopped';
    this.#noteUse(app, 'jobs', job.name);
  }

  #addQueue({ name, waiting, dead, consumers }: WorkQueueInfo): void {
    for (const consumer of consumers) {
      if (consumer.process === null) continue;
      const app = this.#running(consumer.process);
      app.queues.getOrInsert(name, { name, waiting, dead, consumers: [] }).consumers.push(consumer);
      this.#noteUse(app, 'queues', name);
    }
  }

  #addHolding(area: Area, holding: AppHolding): void {
    if (holding.process === null) return;
    const app = this.#running(holding.process);
    app.holdings.push(holding);
    this.#noteUse(app, area, holding.name);
  }

  #addLocks({ locks, deadlocks }: NonNullable<Lists['locks']>): void {
    for (const { name, holder, coReaders = [], waiters } of locks) {
      const holders = holder === null ? [] : [holder, ...coReaders];
      for (const [at, { process, askedAt }] of [...holders, ...waiters].entries())
        this.#addHolding('locks', { kind: 'lock', name, isWaiting: at >= holders.length, process, askedAt, items: null });
    }
    // The finding names one lock of a circle, and concerns everyone in it.
    for (const steps of deadlocks)
      for (const app of new Set(steps.flatMap(({ waiter }) => (waiter.process === null ? [] : this.#running(waiter.process)))))
        for (const { lock } of steps) this.#noteUse(app, 'locks', lock);
  }

  #addKit({ semaphores, shards, barriers }: Lists): void {
    for (const { name, holders, waiters } of semaphores?.semaphores ?? [])
      for (const [at, { process, askedAt }] of [...holders, ...waiters].entries())
        this.#addHolding('semaphores', { kind: 'semaphore', name, isWaiting: at >= holders.length, process, askedAt, items: null });
    for (const { name, members } of shards?.groups ?? [])
      for (const { process, owned } of members)
        this.#addHolding('shards', { kind: 'shards', name, isWaiting: false, process, askedAt: null, items: owned });
    for (const { name, participants } of barriers?.barriers ?? [])
      for (const { process, state } of participants)
        if (state === 'working' || state === 'waiting')
          this.#addHolding('barriers', { kind: 'barrier', name, isWaiting: state === 'waiting', process, askedAt: null, items: null });
  }

  #addSettings(uses: readonly SettingsUse[]): void {
    const entryOf = (app: Application, { environment, service }: SettingsUse) => {
      const id = JSON.stringify([service, environment]);
      const entry = app.settings.getOrInsert(id, { environment, service, processes: 0, refusing: 0 });
      this.#noteUse(app, 'settings', service);
      return entry;
    };
    for (const use of uses)
      for (const { process, since, isRefusing } of use.processes) {
        const app = process === null ? this.#named(use.service) : this.#running(process, since);
        const entry = entryOf(app, use);
        entry.processes++;
        app.isExpected = true;
        if (isRefusing) entry.refusing++;
      }
    // Settings on which nobody reports stay with the service or application of their name. They make no application by themselves.
    for (const use of uses.filter(({ processes }) => processes.length === 0))
      for (const app of [...this.usersOf('services', use.service), this.apps.get(use.service)]) if (app !== undefined) entryOf(app, use);
  }

  /** A candidate of Go, or with an older role, is known only if its value names a process. */
  #addElections(elections: readonly ElectionInfo[]): void {
    const matches = elections.length === 0 ? undefined : this.#matches();
    for (const { name, leader, candidates } of elections)
      for (const one of leader === null ? candidates : [leader, ...candidates]) {
        const named = one.process && { app: this.#running(one.process), process: one.process };
        const match = named ?? matches?.get(one.value) ?? matches?.get(one.value.split(/[\s,]/, 1)[0] ?? '');
        if (!match && one === leader) this.unknownLeaders++;
        if (!match) continue;
        const { app, process } = match;
        app.holdings.push({ kind: 'leadership', name, isWaiting: one !== leader, process, askedAt: null, items: null });
        this.#noteUse(app, 'leaders', name);
      }
  }

  /** Returns the processes by the words that name them. A word that fits several applications has null. */
  #matches(): ReadonlyMap<string, Match | null> {
    const matches = new Map<string, Match | null>();
    const add = (word: string, app: Application, process: ProcessInfo | null): void => {
      const known = matches.get(word);
      if (known === undefined) matches.set(word, { app, process });
      else if (known?.app !== app) matches.set(word, null);
      else if (known.process?.pid !== process?.pid || known.process?.host !== process?.host) matches.set(word, { app, process: null });
    };
    for (const app of this.apps.values()) {
      for (const { identity } of app.processes.values())
        for (const word of [identity.host, `${identity.host}:${identity.pid}`]) add(word, app, identity);
      for (const { instances } of app.services.values())
        for (const { id, address, process } of instances) for (const word of [id, address]) add(word, app, process);
    }
    return matches;
  }
}
