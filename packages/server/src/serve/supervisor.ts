import { isError, type Runtime, StatusError, type Timer } from '@conclave/wire';
import { hasCode } from '../bind.ts';
import type { RunningMember } from '../member/running-member.ts';
import { EmbeddedServer, MemberRemovedError, type Supervision } from '../member/server.ts';
import type { ServerOptions } from '../member/server-options.ts';
import type { MemberIdentity } from '../membership/founders.ts';
import { messageWithCauses } from '../message-with-causes.ts';
import { MetricsPage } from '../metrics/metrics-page.ts';
import { RetryLog } from '../retry-log.ts';
import { defaultSettings } from '../settings.ts';
import { StorageError } from '../storage/storage-error.ts';
import { conclaveVersion } from '../version.ts';
import { urlOf } from './address.ts';
import { checkAgainstBackups } from './backup-check.ts';
import type { Backups } from './backups.ts';
import { type Decision, decide, foundingConfigOf, reportsIn, type Step } from './decide.ts';
import { dayMs, idOf, LocalMember, suspectHealings } from './local-member.ts';
import { reportServe } from './metrics.ts';
import { type Answer, anotherSecret, type EmptyReport, type Overview, type Report } from './report.ts';
import { isSecured, keepRootUsers, secretWarnings } from './root-users.ts';
import type { Secret } from './secret.ts';
import type { KnownBackup, ServeState, StateFile, StoredMember } from './state-file.ts';

/** The machine that `serve` runs on: a real one, or one of the simulation. */
export interface Host {
  readonly runtime: Runtime;
  readonly address: string;
  readonly stateFile: StateFile;
  /** Return the current list of peers, and the current secrets. */
  peers(): readonly string[];
  secrets(): readonly Secret[];
  /** Asks another machine for its report. Resolves within a few seconds, and never rejects. */
  ask(address: string): Promise<Answer>;
  /** Returns the ids of the clusters that the backup folder has backups of. */
  backedUpClusters(): Promise<readonly string[]>;
  /** Returns the backup of this cluster with the highest revision. */
  latestBackup?(clusterId: bigint): Promise<KnownBackup | undefined>;
  /** Returns the options for the member with its data in this folder: how it listens and stores, and its settings. */
  serverOptions(dataDir: string): ServerOptions;
  readonly supervision: Pick<Supervision, 'certificates' | 'tokenKeys' | 'checkState'>;
  startBackups(member: RunningMember): Pick<Backups, 'state' | 'warnings' | 'stop'> | undefined;
}

/** Milliseconds between rounds: while this machine serves or needs a person, and while it is on its way. */
const calmRoundMs = 1_000;
const busyRoundMs = 250;
/** Milliseconds for which a round waits for the backup folder. */
const backupFolderMs = 2_000;

/** A member in this process, from the opening of its data on. */
interface Run {
  readonly server: EmbeddedServer;
  readonly member: RunningMember;
  readonly local: LocalMember;
  /** Lets the member open its port for clients. */
  readonly admit: () => void;
  /** Revision of the data when it was opened. */
  readonly firstRevision: number;
  hasPassedBackups?: boolean;
  isServing: boolean;
  backups?: ReturnType<Host['startBackups']>;
  failure?: unknown;
}

/** Runs `serve` in rounds: asks the other machines, decides, and starts, stops or changes the member accordingly. */
export class Supervisor {
  /** Rejects when `serve` cannot go on, for a reason that healing does not cure. */
  readonly failed: Promise<never>;
  readonly #host: Host;
  readonly #retries: RetryLog;
  #state: ServeState;
  #decision: Decision = { activity: { state: 'starting', message: 'starting' } };
  #answers: ReadonlyMap<string, Answer> = new Map();
  /** Clusters that the backup folder has backups of, or the reason why that is not known. */
  #backups: Pick<EmptyReport, 'knownClusters' | 'obstacle'> = { knownClusters: [], obstacle: 'has not read its backup folder yet' };
  #backupsRead: Promise<void> | undefined;
  #latestBackup: { readonly clusterId: string; readonly backup: KnownBackup } | undefined;
  #run: Run | undefined;
  #damage: string | undefined;
  #isRemoved = false;
  #isClosed = false;
  #wake: () => void = () => undefined;
  readonly #ended: Promise<void>;

  /** @param state - the result of `stateFile.open()` */
  constructor(host: Host, state: ServeState) {
    this.#host = host;
    this.#state = state;
    this.#retries = new RetryLog(host.runtime, 'could not change the cluster; retrying');
    this.#ended = Promise.resolve().then(() => this.#loop());
    this.failed = this.#ended.then(() => new Promise<never>(() => undefined));
  }

  /** The member, while it runs. */
  get server(): EmbeddedServer | undefined {
    return this.#run?.server;
  }

  /** Returns the current report for the other machines. */
  report(): Report {
    const { address } = this.#host;
    const { member, halt, predecessors, diskId, formerCluster, abandoned = [], founds } = this.#state;
    const run = this.#run?.failure === undefined ? this.#run : undefined;
    const notes = run?.local.notes;
    const backup = run?.backups?.state;
    const secrets = this.#host.secrets().map(({ id }) => id);
    const common = {
      address,
      peers: this.#host.peers(),
      release: conclaveVersion,
      secrets,
      activity: this.#decision.activity,
      predecessors,
    };
    if (halt !== undefined) return common;
    if (member === undefined) {
      const knownClusters = [...(formerCluster === undefined ? [] : [formerCluster]), ...this.#backups.knownClusters];
      return {
        ...common,
        empty: { diskId, ...this.#backups, knownClusters, abandons: abandoned, ...(founds && { founds }), ...this.#decision.intention },
      };
    }
    const { clusterId, id, founders, isLearner = false, behind } = member;
    const backups = {
      ...(this.#latestBackup?.clusterId === clusterId && { latestBackup: this.#latestBackup.backup }),
      ...(behind && { behind }),
    };
    const warnings = run?.isServing === true ? [...secretWarnings(run.member), ...(run.backups?.warnings ?? [])] : [];
    const progress = run?.local.report() ?? { hasLeader: false, members: [], refuses: [] };
    return {
      ...common,
      member: { clusterId, id, ...(founders && { founders }), isLearner, isDamaged: this.#damage !== undefined, ...progress, ...backups },
      ...(notes && { notes }),
      ...(backup && { backup }),
      ...(warnings.length > 0 && { warnings }),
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
  }

  async #loop(): Promise<void> {
    while (!this.#isClosed) {
      const hasActed = await this.#round();
      const isCalm = ['serving', 'defragmenting', 'stopped', 'waiting'].includes(this.#decision.activity.state);
      const isLeading = Object.keys(this.#run?.local.notes ?? {}).length > 0;
      if (!hasActed) await this.#pause(isCalm && !isLeading ? calmRoundMs : busyRoundMs);
    }
  }

  #pause(ms: number): Promise<void> {
    if (this.#isClosed || this.#run?.failure !== undefined) return Promise.resolve();
    return new Promise((resolve) => {
      const timer: Timer = this.#host.runtime.timer(ms, resolve);
      this.#wake = () => {
        timer.cancel();
        resolve();
      };
    });
  }

  /** Returns true if it has changed something, so that the next round is due at once. */
  async #round(): Promise<boolean> {
    const { member, halt } = this.#state;
    if (this.#run?.failure !== undefined) await this.#onFailure(this.#run.failure);
    const mayRun = halt === undefined && this.#damage === undefined && !this.#isRemoved;
    if (member !== undefined && mayRun && this.#run === undefined) await this.#start(member);
    if (member === undefined) await this.#briefly(this.#readBackups());
    const peers = this.#host.peers();
    this.#answers = await this.#askAll(peers);
    if (this.#isClosed) return false;
    const { address } = this.#host;
    const answers = this.#withOwn(this.#answers);
    const isServing = this.#run?.isServing ?? false;
    const lastIndex = this.#run?.member.replica.status().lastIndex;
    this.#adopt(
      decide({ address, peers, state: this.#state, answers, damage: this.#damage, isRemoved: this.#isRemoved, isServing, lastIndex }),
    );
    const { step } = this.#decision;
    if (step === undefined) return await this.#tend(reportsIn(answers));
    await this.#take(step);
    return true;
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

  /** Waits for work in the backup folder, but not for long: a network drive may hang. */
  async #briefly(work: Promise<void> | undefined): Promise<void> {
    let timer: Timer | undefined;
    const deadline = new Promise<void>((resolve) => {
      timer = this.#host.runtime.timer(backupFolderMs, resolve);
    });
    await Promise.race([work, deadline]).finally(() => timer?.cancel());
  }

  /** Asks the listed machines, and the members that this one or the others know of. */
  async #askAll(peers: readonly string[]): Promise<ReadonlyMap<string, Answer>> {
    const members = this.#run?.local.members ?? reportsIn(this.#answers).flatMap(({ member }) => member?.members ?? []);
    const others = new Set([...peers, ...(members.length > 1 ? members.map(({ address }) => address) : [])]);
    others.delete(this.#host.address);
    return new Map(await Promise.all([...others].map(async (address) => [address, await this.#ask(address)] as const)));
  }

  async #ask(address: string): Promise<Answer> {
    const answer = await this.#host.ask(address);
    // A connection outlives the secret with which it was made.
    const isTrusted = 'problem' in answer || this.#host.secrets().some(({ id }) => answer.secrets.includes(id));
    return isTrusted ? answer : { problem: anotherSecret };
  }

  #withOwn(answers: ReadonlyMap<string, Answer>): ReadonlyMap<string, Answer> {
    return new Map([...answers, [this.#host.address, this.report()] as const].sort(([a], [b]) => (a < b ? -1 : 1)));
  }

  #adopt(decision: Decision): void {
    const { log } = this.#host.runtime;
    const { state, message } = decision.activity;
    const before = this.#decision.activity;
    this.#decision = decision;
    if (state === before.state && message === before.message) return;
    if (state === 'stopped') log.error({ code: 'CONCLAVE_SERVE_STOPPED', state }, message);
    else log[state === 'waiting' || state === 'healing' ? 'warn' : 'info']({ state }, message);
  }

  async #take(step: Step): Promise<void> {
    const { stateFile, runtime } = this.#host;
    switch (step.kind) {
      case 'become':
        return await this.#save({ ...this.#state, member: step.member, predecessors: step.predecessors, abandoned: [] });
      case 'agree':
        return await this.#save({ ...this.#state, founds: step.founds });
      case 'yield':
        await this.#save({ ...this.#state, halt: 'superseded' });
        return await this.#stop();
      case 'defragment':
        return this.#run?.local.defragment();
      case 'renew': {
        await this.#stop().catch((error: unknown) => {
          // The last commit may meet damage, in data that is set aside anyway.
          if (!showsDamage(error)) throw error;
        });
        const old = this.#state;
        const now = runtime.wall();
        const damagedAt = [...old.damagedAt.filter((at) => now - at < dayMs), ...(step.isDamaged ? [now] : [])];
        const emptied = await stateFile.emptied({ ...old, damagedAt, ...(damagedAt.length >= suspectHealings && { halt: 'suspect' }) });
        await this.#save({ ...emptied, ...(step.joins !== undefined && { formerCluster: step.joins }) });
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

  async #save(state: ServeState): Promise<void> {
    await this.#host.stateFile.write(state);
    this.#state = state;
  }

  /** Does the leader's work, and lets the member serve once it votes and authentication is on. */
  async #tend(reports: readonly Report[]): Promise<boolean> {
    const run = this.#run;
    if (run === undefined || run.failure !== undefined) return false;
    const { member, local } = run;
    const secrets = this.#host.secrets();
    let hasChanged = false;
    try {
      hasChanged = await local.lead(this.#host.address, reports);
      if (member.replica.isLeader && member.applier.allows('authChange')) {
        const accepted = [...secrets.map(({ id }) => id), ...reports.flatMap((report) => report.secrets)];
        await keepRootUsers(member, secrets, accepted);
      }
      this.#retries.reset();
    } catch (error) {
      if (!(error instanceof StatusError)) throw error;
      if (!this.#isClosed) this.#retries.failed(error);
    }
    const isVoter = member.memberTable.get(member.memberId)?.isLearner === false;
    const stored = this.#state.member;
    if (isVoter && stored?.isLearner === true) await this.#save({ ...this.#state, member: { ...stored, isLearner: false } });
    if (isVoter && isSecured(member, secrets) && (await this.#passesBackups(run, reports))) run.admit();
    return hasChanged;
  }

  async #passesBackups(run: Run, reports: readonly Report[]): Promise<boolean> {
    const stored = this.#state.member;
    if (run.hasPassedBackups === true || stored === undefined) return true;
    const result = await checkAgainstBackups({ member: run.member, firstRevision: run.firstRevision, behind: stored.behind }, reports);
    if (result === 'unknown') return false;
    const behind = result === 'passed' ? undefined : result;
    if (behind !== stored.behind) await this.#save({ ...this.#state, member: { ...stored, behind } });
    run.hasPassedBackups = result === 'passed';
    return run.hasPassedBackups;
  }

  async #readLatestBackup({ clusterId }: StoredMember): Promise<void> {
    // The backups report a folder that cannot be read.
    const backup = await this.#host.latestBackup?.(idOf(clusterId)).catch(() => undefined);
    this.#latestBackup = backup && { clusterId, backup: { path: backup.path, revision: backup.revision } };
  }

  async #start(stored: StoredMember): Promise<void> {
    const backupRead = this.#readLatestBackup(stored);
    const options = this.#serverOptions(stored);
    let admit = (): void => undefined;
    const admitted = new Promise<void>((resolve) => {
      admit = resolve;
    });
    const server = new EmbeddedServer(options, { ...this.#host.supervision, ...this.#identityRules(stored), admitted, pages: this });
    let member: RunningMember;
    try {
      member = await server.open();
    } catch (error) {
      await server.abandon();
      // At this point, an invariant is broken only if the log and the applied state do not belong together.
      return await this.#onFailure(error, isError(error) && error.name === 'InvariantError');
    }
    const local = new LocalMember(member, options.electionMs ?? defaultSettings.electionMs);
    const run: Run = { server, member, local, admit, firstRevision: member.mvcc.revision, isServing: false };
    this.#run = run;
    const serve = async (): Promise<never> => {
      await server.serve();
      if (this.#run === run) run.backups = this.#host.startBackups(member);
      run.isServing = true;
      this.#wake();
      return await server.failed;
    };
    serve().catch((error: unknown) => {
      run.failure = error;
      this.#wake();
    });
    await this.#briefly(backupRead);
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
  #identityRules(stored: StoredMember): Pick<Supervision, 'firstIdentity' | 'onLogOpened'> {
    const folder = this.#host.stateFile.folderOf(this.#state);
    const identity: MemberIdentity = { clusterId: idOf(stored.clusterId), memberId: idOf(stored.id) };
    return {
      firstIdentity: () => {
        if (!stored.hasLog) return Promise.resolve(identity);
        return Promise.reject(new StorageError('wal-missing', `the log of the member is missing from ${folder}`));
      },
      onLogOpened: async ({ clusterId, memberId }) => {
        if (clusterId !== identity.clusterId || memberId !== identity.memberId)
          throw new StorageError('wal-identity-mismatch', `${folder} has the data of another member. Put back its own, or move it away`);
        if (!stored.hasLog) await this.#save({ ...this.#state, member: { ...stored, hasLog: true } });
      },
    };
  }

  /** Notes a failure that healing cures, and throws any other. */
  async #onFailure(error: unknown, isDamage: boolean = false): Promise<void> {
    if (error instanceof MemberRemovedError) this.#isRemoved = true;
    else if (isDamage || showsDamage(error)) this.#damage = `its data is damaged: ${messageWithCauses(error)}`;
    else throw error;
    await this.#stop();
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
