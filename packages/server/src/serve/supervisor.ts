import { conclaveVersion, isError, StatusError, type Timer, within } from '@conclave/wire';
import { hasCode } from '../bind.ts';
import type { RunningMember } from '../member/running-member.ts';
import { EmbeddedServer, MemberRemovedError, type Supervision } from '../member/server.ts';
import type { ServerOptions } from '../member/server-options.ts';
import type { MemberIdentity } from '../membership/founders.ts';
import { messageWithCauses } from '../message-with-causes.ts';
import { MetricsPage } from '../metrics/metrics-page.ts';
import { currentRevision } from '../mvcc/mvcc.ts';
import { RetryLog } from '../retry-log.ts';
import { defaultSettings } from '../settings.ts';
import { StorageError } from '../storage/storage-error.ts';
import { urlOf } from './address.ts';
import { oldDisk } from './advice.ts';
import { checkAgainstBackups } from './backups/backup-check.ts';
import { recipientWarnings } from './backups/backup-encryption.ts';
import type { Backups } from './backups/backups.ts';
import { isSecured, keepRootUsers, secretWarnings } from './credentials/root-users.ts';
import type { Secret } from './credentials/secret.ts';
import { type Decision, decide, foundingConfigOf, type Observation, reportsIn, type Step } from './decide.ts';
import { dayMs, idOf, LocalMember, suspectHealings } from './local-member.ts';
import { MemberRecord } from './state/member-record.ts';
import type { KnownBackup, ServeState, StateFile, StoredMember } from './state/state-file.ts';
import { reportServe } from './status/metrics.ts';
import { PeerPoller, type PollerHost } from './status/peer-poller.ts';
import type { Answer, Claim, EmptyReport, Overview, Report, Warning } from './status/report.ts';

/** The machine that `serve` runs on: a real one, or one of the simulation. */
export interface Host extends PollerHost {
  readonly address: string;
  readonly stateFile: StateFile;
  /** Returns the current list of peers. */
  peers(): readonly string[];
  /** Returns the ids of the clusters that the backup folder has backups of. */
  backedUpClusters(): Promise<readonly string[]>;
  /** Returns the backup of this cluster with the highest revision. */
  latestBackup?(clusterId: bigint): Promise<KnownBackup | undefined>;
  /** Returns the options for the member with its data in this folder: how it listens and stores, and its settings. */
  serverOptions(dataDir: string): ServerOptions;
  readonly supervision: Pick<Supervision, 'certificates' | 'tokenKeys' | 'checkState'>;
  startBackups(member: RunningMember): Pick<Backups, 'state' | 'warnings' | 'stop'> | undefined;
}

/** Milliseconds between rounds. The calm interval applies while this machine serves, waits or has stopped. */
const calmRoundMs = 1_000;
const busyRoundMs = 250;
/** Milliseconds for which a round waits for the backup folder, or for a write that is not essential. Both may hang. */
const briefMs = 2_000;
/** Milliseconds for which a machine that could serve waits for others that are starting. */
const lingerMs = 4_000;

/** A member in this process, from the opening of its data on. */
interface Run {
  readonly server: EmbeddedServer;
  readonly member: RunningMember;
  readonly local: LocalMember;
  /** Revision of the data when it was opened. */
  readonly firstRevision: number;
  hasPassedBackups?: boolean;
  /** The leader's change of members or users that is in progress. */
  leading?: Promise<boolean> | undefined;
  /** Instant at which it had reached a quorum, and had read the backup folder. */
  readyAt?: number;
  /** Set from the decision to open the port for clients, until it is closed. */
  port?: { isOpen: boolean } | undefined;
  backups?: ReturnType<Host['startBackups']>;
  failure?: unknown;
}

/** Runs `serve` in rounds: asks the other machines, decides, and starts, stops or changes the member accordingly. */
export class Supervisor {
  /** Rejects when `serve` cannot go on, for a reason that healing does not fix. */
  readonly failed: Promise<never>;
  readonly #host: Host;
  readonly #retries: RetryLog;
  readonly #poller: PeerPoller;
  readonly #processId: string;
  readonly #startedAt: number;
  #state: ServeState;
  /** The last write of the state, until it has ended. Never rejects. */
  #saving: Promise<void> | undefined;
  /** Set from a failed write of the history until one succeeds. */
  #isHistoryUnsaved = false;
  /** Undefined while the machine is empty. */
  #record: MemberRecord | undefined;
  #namesake: Report | undefined;
  #decision: Decision = { activity: { state: 'starting', message: 'starting' } };
  #answers: ReadonlyMap<string, Answer> = new Map();
  /** Clusters that the backup folder has backups of, or the reason why that is not known. */
  #backups: Pick<EmptyReport, 'knownClusters' | 'obstacle'> = { knownClusters: [], obstacle: 'has not read its backup folder yet' };
  #backupsRead: Promise<void> | undefined;
  #latestBackup: { readonly clusterId: string; readonly backup: KnownBackup } | undefined;
  #run: Run | undefined;
  #damage: string | undefined;
  #isRemoved = false;
  #hasDiverged = false;
  #isClosed = false;
  #isWoken = false;
  #endPause: () => void = () => undefined;
  readonly #ended: Promise<void>;

  /** @param state - the result of `stateFile.open()` */
  constructor(host: Host, state: ServeState) {
    this.#host = host;
    this.#state = state;
    this.#record = state.member && new MemberRecord(host.runtime, host.address, state.member);
    this.#poller = new PeerPoller(host);
    this.#processId = host.runtime.random().toString(16).slice(2);
    this.#startedAt = host.runtime.monotonic();
    this.#retries = new RetryLog(host.runtime, 'could not change the cluster; retrying');
    this.#ended = Promise.resolve().then(() => this.#loop());
    this.failed = this.#ended.then(() => new Promise<never>(() => undefined));
  }

  /** The member, while it runs. */
  get server(): EmbeddedServer | undefined {
    return this.#run?.server;
  }

  get #intactRun(): Run | undefined {
    return this.#run?.failure === undefined ? this.#run : undefined;
  }

  /** Returns the current report for the other machines. */
  report(): Report {
    const { address } = this.#host;
    const { member, halt, concession, predecessors, diskId, formerCluster, abandoned = [], founds } = this.#state;
    const run = this.#intactRun;
    const notes = run?.local.notes;
    const backup = run?.backups?.state;
    const secrets = this.#host.secrets().map(({ id }) => id);
    const hasCopy = member?.hasLog === true && member.isLearner !== true && (this.#damage ?? oldDisk) === oldDisk;
    const common = {
      address,
      peers: this.#host.peers(),
      release: conclaveVersion,
      secrets,
      activity: this.#decision.activity,
      predecessors,
      processId: this.#processId,
      clock: this.#host.runtime.wall(),
      ...(hasCopy && { copy: this.#record!.copy }),
    };
    if (concession !== undefined) return { ...common, predecessors: [] };
    if (halt !== undefined) return { ...common, ...(member && { replacedCluster: member.clusterId }) };
    if (member === undefined) {
      const knownClusters = [...(formerCluster === undefined ? [] : [formerCluster]), ...this.#backups.knownClusters];
      return {
        ...common,
        empty: { diskId, ...this.#backups, knownClusters, abandons: abandoned, ...(founds && { founds }), ...this.#decision.intention },
      };
    }
    const claim = this.#claimOf(member);
    // A cluster that is out of service halts as soon as a member names it as a predecessor, so a restore first asks the others.
    if (claim.isUnused && member.address === undefined && common.peers.length > 1) return { ...common, predecessors: [], claim };
    const { clusterId, id, founders, isLearner = false, behind } = member;
    const backups = {
      ...(this.#latestBackup?.clusterId === clusterId && { latestBackup: this.#latestBackup.backup }),
      ...(behind && { behind }),
    };
    const warnings = run?.port?.isOpen === true ? this.#warningsOf(run) : [];
    const progress = { hasLeader: false, members: [], ...this.#record!.report(), ...run?.local.report() };
    return {
      ...common,
      claim,
      member: { clusterId, id, ...(founders && { founders }), isLearner, isDamaged: this.#damage !== undefined, ...progress, ...backups },
      ...(notes && { notes }),
      ...(backup && { backup }),
      ...(warnings.length > 0 && { warnings }),
    };
  }

  #warningsOf({ member, backups }: Run): readonly Warning[] {
    return [...secretWarnings(member), ...(backups?.warnings ?? []), ...recipientWarnings(backups?.state, reportsIn(this.#answers))];
  }

  #claimOf({ clusterId, id, founders, address, restoredAt }: StoredMember): Claim {
    const run = this.#intactRun;
    const service = this.#record!.service(run?.port && run.local);
    // A `serve.json` of release 0.3.0 has no time of a restore.
    const isRestored = restoredAt !== undefined || (founders === undefined && address === undefined);
    return {
      clusterId,
      id,
      replaces: this.#state.predecessors,
      ...(restoredAt !== undefined && { restoredAt }),
      isUnused: isRestored && service.servedAt === undefined,
      ...service,
      ...(run?.readyAt !== undefined && { revision: run.local.revision }),
    };
  }

  overview(): Overview {
    return [...this.#withOwn(this.#answers)].map(([address, answer]) => {
      if ('problem' in answer) return { address, problem: answer.problem };
      const { release, activity, backup, warnings } = answer;
      return { address, report: { release, activity, ...(backup && { backup }), ...(warnings && { warnings }) } };
    });
  }

  metrics(): string {
    const page = new MetricsPage();
    reportServe(page, this.overview(), this.#host.address);
    return page.text;
  }

  /** Returns the newest secret that every machine accepts, as far as they answer. */
  get commonSecret(): Secret {
    const reports = reportsIn(this.#answers);
    const secrets = this.#host.secrets();
    return secrets.findLast(({ id }) => reports.every((report) => report.secrets.includes(id))) ?? secrets[0]!;
  }

  /** Ends the rounds, and shuts the member down. */
  async close(): Promise<void> {
    this.#isClosed = true;
    this.#wake();
    // First, because a round may wait for the member.
    await this.#stop();
    await this.#ended;
    await this.#stop();
    await this.#briefly(this.#saveHistory());
  }

  async #loop(): Promise<void> {
    while (!this.#isClosed) {
      this.#isWoken = false;
      const hasActed = await this.#round();
      const isCalm = ['serving', 'defragmenting', 'stopped', 'waiting'].includes(this.#decision.activity.state);
      const isLeading = Object.keys(this.#run?.local.notes ?? {}).length > 0;
      if (!hasActed) await this.#pause(isCalm && !isLeading ? calmRoundMs : busyRoundMs);
    }
  }

  #wake(): void {
    this.#isWoken = true;
    this.#endPause();
  }

  #pause(ms: number): Promise<void> {
    if (this.#isWoken || this.#run?.failure !== undefined) return Promise.resolve();
    return new Promise((resolve) => {
      const timer: Timer = this.#host.runtime.timer(ms, resolve);
      this.#endPause = () => {
        timer.cancel();
        resolve();
      };
    });
  }

  /** Returns true if it has changed something, so that the next round is due at once. */
  async #round(): Promise<boolean> {
    if (this.#run?.failure !== undefined) await this.#onFailure(this.#run.failure);
    if (this.#state.member === undefined) await this.#briefly(this.#readBackups());
    const peers = this.#host.peers();
    await this.#askAll(peers);
    if (!this.#isClosed) await this.#keepRecord();
    if (this.#isClosed) return false;
    const seen = this.#observe(peers);
    this.#adopt(decide(seen));
    const { step, holds } = this.#decision;
    if (step === undefined) return holds !== 'all' && (await this.#tend(reportsIn(seen.answers)));
    await this.#take(step);
    return true;
  }

  #observe(peers: readonly string[]): Observation {
    const { address, runtime } = this.#host;
    const run = this.#run;
    const now = runtime.monotonic();
    return {
      address,
      peers,
      state: this.#state,
      answers: this.#withOwn(this.#answers),
      damage: this.#damage,
      dataDir: this.#host.stateFile.dataDir,
      isRemoved: this.#isRemoved,
      hasDiverged: this.#hasDiverged,
      isServing: run?.port?.isOpen ?? false,
      lastIndex: run?.local.lastIndex,
      canStart: run === undefined && this.#damage === undefined && !this.#isRemoved,
      hasLingered: now - (run === undefined ? this.#startedAt : (run.readyAt ?? now)) >= lingerMs,
      namesake: this.#namesake,
      record: this.#record,
      wasRemoved: (id) => run?.member.memberTable.isRemoved(idOf(id)) ?? false,
    };
  }

  /** Stops the member if its disk is old, or if old disks could outvote it. */
  async #keepRecord(): Promise<void> {
    const record = this.#record;
    if (record === undefined) return;
    const reports = reportsIn(this.#answers);
    record.onRound(this.#intactRun?.local, reports);
    if (record.isOld) this.#damage ??= oldDisk;
    if (!record.mayRun && this.#run !== undefined) {
      this.#closePort();
      await Promise.all([this.#briefly(this.#saveHistory()), this.#stopForGood()]);
    }
    const isDue = record.isAheadOf(this.#state.member?.history ?? {}, reports.length < this.#answers.size);
    if ((isDue || this.#isHistoryUnsaved) && this.#saving === undefined) void this.#saveHistory();
  }

  #readBackups(): Promise<void> {
    this.#backupsRead ??= this.#host
      .backedUpClusters()
      .then(
        (knownClusters) => ({ knownClusters }),
        (error: unknown) => ({ knownClusters: [], obstacle: `cannot tell whether there are backups: ${messageWithCauses(error)}` }),
      )
      .then((backups) => {
        this.#backups = backups;
        this.#backupsRead = undefined;
      });
    return this.#backupsRead;
  }

  #briefly<T>(work: Promise<T> | undefined): Promise<T | undefined> {
    return within(this.#host.runtime, briefMs, work);
  }

  /** Asks the listed machines, and the members that this one or the others know of. */
  async #askAll(peers: readonly string[]): Promise<void> {
    const { address } = this.#host;
    const run = this.#run;
    const members = run?.local.members ?? reportsIn(this.#answers).flatMap(({ member }) => member?.members ?? []);
    const asked = new Set([...peers, ...(members.length > 1 ? members.map((member) => member.address) : [])]);
    // A possible clone also queries its own address, where the original machine would answer.
    const mayBeClone = peers.length > 1 && this.#state.member?.hasLog === true && (run === undefined || members.length === 1);
    if (!mayBeClone) asked.delete(address);
    const answers = await this.#poller.askAll(asked, this.#state.member !== undefined && this.#decision.activity.state !== 'serving');
    this.#namesake = reportsIn(answers).find((report) => report.address === address && report.processId !== this.#processId);
    answers.delete(address);
    this.#answers = answers;
  }

  #withOwn(answers: ReadonlyMap<string, Answer>): ReadonlyMap<string, Answer> {
    return new Map([...answers, [this.#host.address, this.report()] as const].sort(([a], [b]) => (a < b ? -1 : 1)));
  }

  #adopt(decision: Decision): void {
    const { log } = this.#host.runtime;
    const { state, message } = decision.activity;
    const before = this.#decision.activity;
    this.#decision = decision;
    if (state === 'stopped') this.#closePort();
    if (state === before.state && message === before.message) return;
    if (state === 'stopped') log.error({ code: 'CONCLAVE_SERVE_STOPPED', state }, message);
    else log[state === 'waiting' || state === 'healing' ? 'warn' : 'info']({ state }, message);
  }

  async #take(step: Step): Promise<void> {
    const { stateFile, runtime } = this.#host;
    switch (step.kind) {
      case 'become':
        return await this.#save((state) => ({ ...state, member: step.member, predecessors: step.predecessors, abandoned: [] }));
      case 'start':
        return await this.#start(this.#state.member!, this.#record!);
      case 'agree':
        return await this.#save((state) => ({ ...state, founds: step.founds }));
      case 'yield':
        await this.#save((state) => ({ ...state, halt: 'superseded', ...(step.concession && { concession: step.concession }) }));
        await this.#stopForGood();
        return await this.#briefly(this.#saveHistory());
      case 'resume':
        return await this.#save(({ halt: _halt, concession: _concession, ...state }) => state);
      case 'defragment':
        return this.#run?.local.defragment();
      case 'renew': {
        await this.#stopForGood();
        const old = this.#state;
        const now = runtime.wall();
        const damagedAt = [...old.damagedAt.filter((at) => now - at < dayMs), ...(step.isDamaged ? [now] : [])];
        const emptied = await stateFile.emptied({ ...old, damagedAt, ...(damagedAt.length >= suspectHealings && { halt: 'suspect' }) });
        await this.#save(() => ({ ...emptied, ...(step.joins !== undefined && { formerCluster: step.joins }) }));
        this.#damage = undefined;
        this.#isRemoved = false;
        if (old.member !== undefined)
          runtime.log.warn(
            { folder: stateFile.folderOf(old) },
            'set the data of the old member aside. Delete it when you no longer need it',
          );
      }
    }
  }

  /** Changes the state, after the writes before. */
  #save(change: (state: ServeState) => ServeState): Promise<void> {
    const { runtime, address, stateFile } = this.#host;
    const saved = Promise.resolve(this.#saving).then(async () => {
      const state = change(this.#state);
      await stateFile.write(state);
      if (state.member?.id !== this.#state.member?.id) this.#record = state.member && new MemberRecord(runtime, address, state.member);
      this.#state = state;
    });
    const end = (): void => {
      if (this.#saving === saving) this.#saving = undefined;
    };
    const saving: Promise<void> = saved.then(end, end);
    this.#saving = saving;
    return saved;
  }

  #saveMember(change: Partial<StoredMember>): Promise<void> {
    return this.#save((state) => ({ ...state, ...(state.member && { member: { ...state.member, ...change } }) }));
  }

  /** Never rejects, because the member may outlast a full disk. The next round repeats a write that has failed. */
  async #saveHistory(): Promise<void> {
    if (this.#record === undefined) return;
    const { runtime, stateFile } = this.#host;
    try {
      await this.#saveMember({ history: this.#record.history });
      this.#isHistoryUnsaved = false;
    } catch (error) {
      const message =
        `could not write serve.json in ${stateFile.dataDir}: ${messageWithCauses(error)}. After a restart, this machine may not ` +
        'recognise an old disk or a mistaken restore. Check the disk, its free space and the permissions';
      if (!this.#isHistoryUnsaved) runtime.log.warn({ code: 'CONCLAVE_UPKEEP_FAILING' }, message);
      this.#isHistoryUnsaved = true;
    }
  }

  /** Does the leader's work, and lets the member serve once it votes and authentication is on. */
  async #tend(reports: readonly Report[]): Promise<boolean> {
    const run = this.#intactRun;
    if (run === undefined) return false;
    const { activity, holds } = this.#decision;
    // The port opens only for a member that is ready, because the decision has compared only such a member with the other stores.
    const mayOpen = run.readyAt !== undefined && holds === undefined && activity.state !== 'stopped';
    const { member, local } = run;
    const secrets = this.#host.secrets();
    // A single voter that has not served yet may be a clone. It changes no members until it has compared itself with the other machines.
    const mayChange = mayOpen || run.port !== undefined || local.voters.length > 1 || activity.state === 'stopped';
    run.leading ??= this.#lead(run, reports, mayChange).finally(() => {
      run.leading = undefined;
    });
    // Without a quorum, the work waits for many seconds, in which the next round may have to close the port.
    const hasChanged = await this.#briefly(run.leading);
    if (hasChanged === undefined) return true;
    const isVoter = member.memberTable.get(member.memberId)?.isLearner === false;
    if (isVoter && this.#state.member?.isLearner === true) await this.#saveMember({ isLearner: false });
    // A member that has stopped because its data is older than a backup checks again: it may resume once another member serves.
    const isDue = (mayOpen || this.#state.member?.behind !== undefined) && isVoter && isSecured(member, secrets);
    const hasPassed = isDue && (await this.#passesBackups(run, reports));
    if (mayOpen && hasPassed && run === this.#intactRun && run.port === undefined) this.#watch(run, this.#openPort(run));
    return hasChanged;
  }

  /** Returns whether it has changed the members. Never rejects. */
  async #lead(run: Run, reports: readonly Report[], mayChange: boolean): Promise<boolean> {
    const { member, local } = run;
    const secrets = this.#host.secrets();
    try {
      const hasChanged = mayChange && (await local.lead(this.#host.address, reports));
      if (member.replica.isLeader && member.applier.allows('authChange')) {
        const accepted = [...secrets.map(({ id }) => id), ...reports.flatMap((report) => report.secrets)];
        await keepRootUsers(member, secrets, accepted);
      }
      this.#retries.reset();
      return hasChanged;
    } catch (error) {
      if (!(error instanceof StatusError)) run.failure ??= error;
      else if (run === this.#run) this.#retries.failed(error);
      return false;
    }
  }

  async #passesBackups(run: Run, reports: readonly Report[]): Promise<boolean> {
    const stored = this.#state.member;
    if (run.hasPassedBackups === true || stored === undefined) return true;
    const result = await checkAgainstBackups({ member: run.member, firstRevision: run.firstRevision, behind: stored.behind }, reports);
    if (result === 'unknown') return false;
    const behind = result === 'passed' ? undefined : result;
    if (behind !== stored.behind) await this.#saveMember({ behind });
    run.hasPassedBackups = result === 'passed';
    return run.hasPassedBackups;
  }

  async #readLatestBackup({ clusterId }: StoredMember): Promise<void> {
    const backup = await this.#host.latestBackup?.(idOf(clusterId)).catch((error: unknown) => {
      const message = `this machine starts without checking that its data is not behind its backups: ${messageWithCauses(error)}`;
      if (!this.#isClosed) this.#host.runtime.log.warn({ code: 'CONCLAVE_BACKUP_FAILED' }, message);
      return undefined;
    });
    this.#latestBackup = backup && { clusterId, backup: { path: backup.path, revision: backup.revision } };
  }

  async #openPort(run: Run): Promise<void> {
    const port = { isOpen: false };
    run.port = port;
    this.#record?.onPortOpened(run.local);
    // A restore that has served must not look unused after a crash.
    await this.#briefly(this.#saveHistory());
    if (run.port === port && this.#run === run) await run.server.serve();
    if (run.port !== port || this.#run !== run) return;
    run.backups ??= this.#host.startBackups(run.member);
    port.isOpen = true;
  }

  #closePort(): void {
    const run = this.#intactRun;
    if (run?.port === undefined) return;
    run.port = undefined;
    run.server.closePort();
  }

  async #start(stored: StoredMember, record: MemberRecord): Promise<void> {
    const backupRead = this.#readLatestBackup(stored);
    const options = this.#serverOptions(stored);
    const server = new EmbeddedServer(options, { ...this.#host.supervision, ...this.#identityRules(stored, record), pages: this });
    let member: RunningMember;
    try {
      member = await server.open();
    } catch (error) {
      await server.abandon();
      if (!record.mayRun) return;
      // At this point, an invariant is broken only if the log and the applied state do not belong together.
      return await this.#onFailure(error, isError(error) && error.name === 'InvariantError');
    }
    const local = new LocalMember(member, options.electionMs ?? defaultSettings.electionMs);
    const run: Run = { server, member, local, firstRevision: member.mvcc.revision };
    this.#run = run;
    this.#watch(run, this.#prepare(run, backupRead));
    this.#watch(run, server.failed);
  }

  async #prepare(run: Run, backupRead: Promise<void>): Promise<void> {
    await Promise.all([run.server.prepare(), this.#briefly(backupRead)]);
    run.readyAt = this.#host.runtime.monotonic();
  }

  /** Begins the next round when work of the member ends, and notes its failure. */
  #watch(run: Run, work: Promise<void>): void {
    void work
      .catch((error: unknown) => {
        run.failure ??= error;
      })
      .then(() => this.#wake());
  }

  #serverOptions({ founders, hasLog }: StoredMember): ServerOptions {
    const { runtime, address, stateFile } = this.#host;
    // A machine that was alone may have changed its address since.
    const founder = Object.entries(founders ?? {}).find(([, diskId]) => diskId === this.#state.diskId)?.[0];
    const firstStart =
      founders !== undefined && founder !== undefined && !hasLog
        ? foundingConfigOf(founders, founder)
        : ({ name: address, peerUrls: [urlOf(address, 'peer')], initialClusterState: 'existing' } as const);
    return { ...this.#host.serverOptions(stateFile.folderOf(this.#state)), ...firstStart, runtime, advertise: [urlOf(address, 'client')] };
  }

  /** Creates the log of a member at most once: with a second one, it could vote twice in a term. */
  #identityRules(stored: StoredMember, record: MemberRecord): Pick<Supervision, 'firstIdentity' | 'onLogOpened'> {
    const folder = this.#host.stateFile.folderOf(this.#state);
    const identity: MemberIdentity = { clusterId: idOf(stored.clusterId), memberId: idOf(stored.id) };
    return {
      firstIdentity: () => {
        if (!stored.hasLog) return Promise.resolve(identity);
        return Promise.reject(new StorageError('wal-missing', `the log of the member is missing from ${folder}`));
      },
      onLogOpened: async ({ clusterId, memberId }, index, { memory, store }) => {
        if (clusterId !== identity.clusterId || memberId !== identity.memberId)
          throw new StorageError('wal-identity-mismatch', `${folder} has the data of another member. Put back its own, or move it away`);
        record.revision = currentRevision(store);
        record.onLogOpened({ processId: this.#processId, incarnation: memory.incarnation, index }, memory, reportsIn(this.#answers));
        if (record.isOld) this.#damage = oldDisk;
        await this.#saveMember({ hasLog: true, history: record.history });
        if (!record.mayRun) throw new Error('old disks keep the member from running');
      },
    };
  }

  /** Notes a failure that healing fixes, and throws any other. */
  async #onFailure(error: unknown, isDamage: boolean = false): Promise<void> {
    const has = (code: string): boolean => hasCode(error, code) || (isError(error) && hasCode(error.cause, code));
    if (error instanceof MemberRemovedError) this.#isRemoved = true;
    else if (has('log-diverged')) this.#hasDiverged = true;
    else if (has('log-too-short')) this.#damage = oldDisk;
    else if (isDamage || showsDamage(error)) this.#damage = `its data is damaged: ${messageWithCauses(error)}`;
    else {
      // Old disks that have caught up can break an invariant of Raft. The marks show them at the next start.
      await this.#briefly(this.#saveHistory());
      throw error;
    }
    await this.#stop();
  }

  async #stopForGood(): Promise<void> {
    await this.#stop().catch((error: unknown) => {
      // The last commit may meet damage. A later start, or a restore, finds it again.
      if (!showsDamage(error)) throw error;
    });
  }

  async #stop(): Promise<void> {
    const run = this.#run;
    this.#run = undefined;
    await this.#briefly(run?.backups?.stop());
    if (run?.failure === undefined) await run?.server.close();
    else await run.server.abandon();
  }
}

function showsDamage(error: unknown): boolean {
  if (hasCode(error, 'wal-corrupt', 'snapshot-corrupt', 'state-corrupt', 'wal-missing', 'log-too-short', 'format-unknown')) return true;
  return isError(error) && showsDamage(error.cause);
}
