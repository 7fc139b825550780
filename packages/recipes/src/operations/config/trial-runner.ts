import {
  ConclaveError,
  get,
  isConclaveError,
  isRetryable,
  type KeyValue,
  key,
  type Lease,
  type Namespace,
  prefix,
  put,
  type RequestOptions,
  type View,
  type ViewChange,
  type ViewResync,
} from '@conclave/sdk';
import { LiveValue, onAbort, pause, waitUntil } from '@conclave/sdk/internal';
import { type ReportedProcess, reportsIn } from '../../config/reports/report.ts';
import { authorKeyOf, byKey, locate, namesOf, prefixBelow, prefixesAround, type Stored } from '../../config/storage/layout.ts';
import { omittedReason, Secrets, secretKeyOf } from '../../config/storage/secrets.ts';
import {
  parseTrial,
  settingKeyOf,
  supersedingPath,
  type TrialRecord,
  trialIn,
  trialKeyOf,
  trialTtlSeconds,
  writeTrial,
} from '../../config/storage/trial-record.ts';
import { reasonOf } from '../../core/failure-reason.ts';
import type { ProcessInfo } from '../../core/identity.ts';
import { etcdStore } from '../../core/key-store.ts';
import { recoveryMs, whyDown } from '../../core/presence/own-instances.ts';
import { ResilientView } from '../../core/resilient-view.ts';
import { later } from '../../core/time.ts';
import { firstState, type Stage, StagedRun, type StagedState, soak, type Verdict } from '../core/stages.ts';
import { CanaryShutdowns, type Running } from './canary-shutdowns.ts';
import { nameOf, promoteTrial, readEnd, returnTrial, type Trial, verdictOf } from './trial-end.ts';
import { layersIn, TrialFleet, type TrialInfo, type TrialProcess } from './trial-info.ts';
import { type PreparedTrial, type TrialOptions, trialRuns } from './trial-plan.ts';

/** Progress of a trial, in the process that runs it. */
export interface TrialState extends StagedState, TrialInfo {
  /** Process that has made a stage fail; otherwise null. */
  readonly failedProcess: TrialProcess | null;
  /** Participants that have closed while they had the value, in that order. Missing if there is none. */
  readonly closedProcesses?: readonly Pick<TrialProcess, 'id' | 'instance' | 'process'>[];
}

export interface RegisteredInstance {
  readonly id: string;
  readonly process: ProcessInfo | null;
  /** State without the override of an operator. */
  readonly own: { readonly state: string };
  readonly health: { readonly reason: string | null } | null;
}

interface RunnerInit extends PreparedTrial {
  /** Lists the registered instances of the service. */
  instances(options: RequestOptions): Promise<readonly RegisteredInstance[]>;
}

type Ending = Verdict & Partial<TrialState>;

/** Time for the participants to answer a round. It exceeds the lease of a report, so that a death is reported as one. */
const answerMs = 20_000;
/** Number of participants that may close beyond the size of a stage, until one has lasted for a whole soak. */
const spareShutdowns = 2;
/** Number of soaks that shutdowns may add to a trial, for each of its stages. */
const extensionsPerStage = 3;
/** Number of closed participants that a message names. */
const namedMax = 10;
const retryMs = 500;
/** Time between two reads of the instances while one is down. */
const recheckMs = 1_000;
/** Time for which the end of a trial is tried again while the store does not answer. */
const endMs = 20_000;
const callMs = 5_000;
/** Shortest time between two descriptions of the processes. Each process adds a millisecond, because the work grows with them. */
const paceMs = 100;

/** Takes a trial through its stages. The first verdict stops it, and `#settle` then finds out what the store holds. */
export class TrialRunner {
  readonly #client: Namespace;
  readonly #prepared: RunnerInit;
  readonly #options: TrialOptions;
  readonly #key: string;
  readonly #resilientView: ResilientView;
  readonly #state: LiveValue<TrialState>;
  readonly #stop = new AbortController();
  /** Layers and reports, as of the changes received so far. The view itself may be ahead, and lack the last report of a closing process. */
  #keys = new Map<string, KeyValue>();
  /** Latest report of each participant. */
  readonly #participants = new Map<string, ReportedProcess>();
  #record: TrialRecord;
  #writtenAt = 0n;
  readonly #joinedAt = new Map<string, number>();
  /** Participants of all stages that have closed. */
  readonly #closed: ReportedProcess[] = [];
  #shutdowns = new CanaryShutdowns(0);
  /** Set once a participant has lasted for a whole soak of this stage. */
  #isSoaked = false;
  /** Participants after the stage was refilled for an extra soak. Undefined until then, while a control group is kept. */
  #refilled: readonly string[] | undefined;
  /** False for a service that had no registered instance at the start. */
  #hasInstances = false;
  /** Ids of the instances that were up before this soak. */
  #upInstances: ReadonlySet<string> = new Set();
  /** Replacements that have joined during this soak. */
  readonly #newcomers = new Set<string>();
  /** Size of the stage when it was last filled. */
  #size = 0;
  #verdict: Ending | undefined;
  /** Set once a promotion was sent without an answer. */
  #mayBePromoted = false;
  #wake = (): void => undefined;
  #cancelShowing: (() => void) | undefined;

  private constructor(client: Namespace, prepared: RunnerInit, options: TrialOptions) {
    const { place, stages, record, fleet } = prepared;
    this.#client = client;
    this.#prepared = prepared;
    this.#options = options;
    this.#record = record;
    this.#key = trialKeyOf(place.names);
    this.#state = new LiveValue<TrialState>({ ...firstState(stages, record.soakMs), ...fleet.describe(record), failedProcess: null });
    this.#resilientView = new ResilientView({
      client,
      targets: [...prefixesAround(place), prefixBelow('process', place.names)].map((start) => prefix(start)),
      subject: 'the trial',
      onView: (view) => this.#onView(view),
      onChange: (_, change) => this.#onChange(change),
      onSynced: (isSynced) => this.#state.update({ isSynced }),
      onFailure: (error) => this.#end('interrupted', `the reports cannot be read: ${reasonOf(error)}`),
      onEnd: () => this.#end('interrupted', 'the client was closed'),
    });
  }

  /** Resolves once the store has the first stage. */
  static async start(client: Namespace, prepared: RunnerInit, options: TrialOptions): Promise<StagedRun<TrialState>> {
    const runner = new TrialRunner(client, prepared, options);
    const lease = await runner.#begin({ deadlineMs: options.deadlineMs, signal: options.signal });
    const subject = `the trial of ${prepared.place.names[1]}`;
    return new StagedRun({ client, subject, state: runner.#state, signal: options.signal, run: (signal) => runner.#run(lease, signal) });
  }

  get #trial(): Trial {
    return { client: this.#client, place: this.#prepared.place, record: this.#record };
  }

  get #names(): readonly string[] {
    return this.#prepared.place.names;
  }

  async #begin(options: RequestOptions): Promise<Lease> {
    let lease: Lease | undefined;
    try {
      await this.#resilientView.open({ timeoutMs: options.deadlineMs });
      await this.#checkInstances(options);
      lease = await this.#client.lease.grant({ ttlSeconds: trialTtlSeconds, ...options });
      await this.#markSecrets(options);
      this.#beginStage(0);
      const { succeeded, revision, responses } = await this.#client
        .txn()
        .if(key(this.#key).missing())
        .then(put(this.#key, writeTrial(this.#nextRound()), { lease }))
        .else(get(this.#key))
        .commit(options);
      if (!succeeded) throw trialRuns(this.#names, parseTrial((responses[0] as KeyValue).value));
      this.#writtenAt = revision;
      return lease;
    } catch (error) {
      await this.#release(lease);
      throw error;
    }
  }

  /** Marks the paths before the trial, which may end without a write. */
  async #markSecrets(options: RequestOptions): Promise<void> {
    const marks = this.#record.secret.map((path) => put(secretKeyOf(this.#names, namesOf(path)), ''));
    if (marks.length === 0) return;
    try {
      await this.#client
        .txn()
        .then(...marks)
        .commit(options);
    } catch (error) {
      // The key of the trial declares them while it runs, and the final change marks them for its layer, with a warning.
      if (!isConclaveError(error, 'permission-denied')) throw error;
    }
  }

  async #run(lease: Lease, signal: AbortSignal): Promise<Ending> {
    const lost = `the process that runs it was paused or without the store for ${trialTtlSeconds} s`;
    onAbort(lease.signal, () => this.#end('interrupted', lost));
    onAbort(signal, () =>
      isConclaveError(signal.reason, 'client-closed')
        ? this.#end('interrupted', 'the process that runs it is closing')
        : this.#end('aborted', 'the process that runs it was told to stop'),
    );
    let end: Ending | undefined;
    try {
      await this.#passStages(lease);
      end = this.#completed(await this.#repeat(() => this.#promote()));
    } catch (error) {
      this.#end('failed', reasonOf(error));
    }
    end ??= await this.#settle(lease);
    await this.#release(lease);
    return { ...end, processes: [] };
  }

  async #passStages(lease: Lease): Promise<void> {
    const { stages } = this.#prepared;
    let extensionsLeft = this.#record.soakMs === 0 ? 0 : extensionsPerStage * stages.length;
    const isInDoubt = (): boolean => this.#shutdowns.isInDoubt(this.#client.runtime.monotonic());
    for (const at of stages.keys()) {
      if (at > 0) this.#beginStage(at);
      await this.#answers(lease, at > 0);
      extensionsLeft -= await this.#soakUntilOneLasts(lease);
      for (; extensionsLeft > 0 && isInDoubt(); extensionsLeft--) await this.#soak(lease);
      if (isInDoubt() && this.#shutdowns.isHarmLikely) this.#failForShutdowns();
      this.#stop.signal.throwIfAborted();
      // The stage is too small if the comparison has left processes out, or the fleet has grown.
      if (!this.#fill()) continue;
      this.#refilled = [...this.#participants.keys()];
      await this.#write(lease);
      await this.#answers(lease, false);
      await this.#soakUntilOneLasts(lease);
      this.#stop.signal.throwIfAborted();
    }
  }

  /** Resolves with the number of soaks that it had to repeat. */
  async #soakUntilOneLasts(lease: Lease): Promise<number> {
    for (let repeats = 0; ; repeats++) {
      const soaking = [...this.#participants.keys()];
      await this.#soak(lease);
      // If all have closed since, nobody has had the value for the whole time.
      this.#isSoaked = soaking.some((id) => this.#participants.has(id));
      if (this.#isSoaked) return repeats;
    }
  }

  async #soak(lease: Lease): Promise<void> {
    const { signal } = this.#stop;
    const failure = await this.#whileReplacing(lease, soak(this.#client, this.#state, { check: this.#options.check, signal }));
    if (failure !== null) this.#end('failed', `the check has failed: ${this.#shown(failure)}`);
    await this.#answers(lease, true);
    if (this.#hasInstances) await this.#repeat(() => this.#checkInstances({ deadlineMs: callMs, signal }));
  }

  /** Finds instances that stay down without their participant reporting it, because it has registered them on another client. */
  async #checkInstances(options: RequestOptions): Promise<void> {
    const { runtime } = this.#client;
    const { signal } = this.#stop;
    const instances = await this.#prepared.instances(options);
    this.#hasInstances ||= instances.length > 0;
    const due = runtime.monotonic() + recoveryMs;
    let down = this.#downAmong(instances, this.#upInstances);
    const up = new Set([...instances.filter(({ own }) => own.state === 'up'), ...down].map(({ id }) => id));
    while (down.length > 0 && runtime.monotonic() < due) {
      await pause(this.#client, recheckMs, signal);
      signal.throwIfAborted();
      down = this.#downAmong(await this.#prepared.instances(options), new Set(down.map(({ id }) => id)));
    }
    for (const { owner, reason } of down) this.#fail(owner, `has gone down: ${this.#shown(reason)}`);
    this.#upInstances = up;
    this.#newcomers.clear();
  }

  /** Returns the instances with one of the ids that are down and belong to a participant. */
  #downAmong(instances: readonly RegisteredInstance[], ids: ReadonlySet<string>): { id: string; owner: ReportedProcess; reason: string }[] {
    const { inside, outside } = this.#running();
    return instances.flatMap(({ id, process, own, health }) => {
      if (process === null || own.state !== 'down' || !ids.has(id)) return [];
      const isOwner = (one: ReportedProcess): boolean => one.process?.host === process.host && one.process.pid === process.pid;
      const owner = outside.some(isOwner) ? undefined : inside.find(isOwner);
      // A process that has joined since the last look may have been down before it got the value.
      return owner === undefined || this.#newcomers.has(owner.id) ? [] : { id, owner, reason: whyDown(health?.reason) };
    });
  }

  #shown(reason: string): string {
    return this.#record.edits.some(({ isSecret }) => isSecret) ? omittedReason : this.#withoutSecrets(reason);
  }

  /** A message may also quote a secret that the trial does not change. */
  #withoutSecrets(message: string): string {
    const declared = this.#prepared.secretPaths.map((path) => ({ names: [], path }));
    return new Secrets(this.#keys.values(), declared).withoutQuotes(this.#names, message);
  }

  #beginStage(at: number): void {
    this.#refilled = undefined;
    this.#record = { ...this.#record, stage: at + 1, stageAt: new Date(this.#client.runtime.wall()).toISOString() };
    this.#fill();
    this.#state.update({ stage: at + 1, phase: 'applying' });
  }

  /** Brings the stage to its full size in the present fleet, and counts shutdowns anew. Returns whether that has added participants. */
  #fill(): boolean {
    const fleet = this.#fleet();
    this.#shutdowns = new CanaryShutdowns(this.#record.soakMs);
    this.#isSoaked = false;
    this.#size = Math.max(1, this.#participants.size, fleet.sizeOf(this.#prepared.stages[this.#record.stage - 1] as Stage));
    return this.#addParticipants(fleet.candidates('oldest'), this.#size).length > 0;
  }

  /**
   * Chooses processes in place of those that have closed: the newest, which a deploy leaves running. Until the stage is refilled,
   * leaves half of the fleet on the old value, for comparison. Returns whether it has chosen any.
   *
   * @param sizeMin - number of participants that are needed even if no other process is left
   */
  #replace(sizeMin = 1): boolean {
    if (this.#participants.size >= this.#size) return false;
    const fleet = this.#fleet();
    const size = Math.min(this.#size, fleet.sizeOf(this.#prepared.stages[this.#record.stage - 1] as Stage));
    const candidates = fleet.candidates('newest');
    const half = Math.max(sizeMin, Math.floor(candidates.length / 2));
    const added = this.#addParticipants(candidates, this.#refilled === undefined ? Math.min(size, half) : size);
    for (const id of added) {
      this.#shutdowns.addReplacement(id, this.#client.runtime.monotonic());
      this.#newcomers.add(id);
    }
    return added.length > 0;
  }

  #addParticipants(candidates: readonly string[], size: number): readonly string[] {
    const added: string[] = [];
    const start = prefixBelow('process', this.#names);
    for (const id of candidates) {
      const report = this.#participants.size < size ? reportOf(this.#keys.get(start + id)) : undefined;
      if (report === undefined || this.#participants.has(id)) continue;
      this.#participants.set(id, report);
      this.#joinedAt.set(id, this.#client.runtime.monotonic());
      added.push(id);
    }
    return added;
  }

  /** Resolves once there are participants, and all have answered the latest round. @param isAsking - whether to begin a new round */
  async #answers(lease: Lease, isAsking: boolean): Promise<void> {
    const { runtime } = this.#client;
    const { signal } = this.#stop;
    signal.throwIfAborted();
    if (this.#replace() || isAsking) await this.#write(lease);
    let due = runtime.monotonic() + answerMs;
    for (;;) {
      signal.throwIfAborted();
      if (this.#replace()) {
        await this.#write(lease);
        due = runtime.monotonic() + answerMs;
        continue;
      }
      const { id, round } = this.#record;
      const silent = [...this.#participants.values()].find(({ trial }) => trial?.id !== id || trial.round < round);
      if (silent === undefined && this.#participants.size > 0) return;
      if (runtime.monotonic() < due) await this.#changed(Math.ceil(due - runtime.monotonic()));
      else if (silent === undefined) this.#end('failed', 'its processes have closed, and no other can take part');
      else this.#fail(silent, `has not answered for ${answerMs / 1_000} s`);
    }
  }

  async #whileReplacing<T>(lease: Lease, work: Promise<T>): Promise<T> {
    let isDone = false;
    const done = work.finally(() => {
      isDone = true;
      this.#wake();
    });
    // The last process is kept for comparison only after repeated shutdowns, and never in a service with a single process.
    const isSingle = this.#prepared.fleet.candidates().length === 1;
    const sizeMin = (): number => (isSingle || this.#closed.length <= 1 ? 1 : 0);
    while (!isDone && !this.#stop.signal.aborted) await (this.#replace(sizeMin()) ? this.#write(lease) : this.#changed());
    return await done;
  }

  #changed(deadlineMs?: number): Promise<void> {
    const listen = (resolve: () => void): undefined => {
      this.#wake = resolve;
    };
    return waitUntil<void>(this.#client, { deadlineMs, signal: this.#stop.signal }, listen, () => undefined);
  }

  #nextRound(): TrialRecord {
    const participants = this.#fleet().spansOf((id) => this.#participants.has(id));
    this.#record = { ...this.#record, round: this.#record.round + 1, participants };
    this.#showSoon();
    return this.#record;
  }

  /** Writes a new round. The condition keeps a late copy from bringing back an older round, or a trial that has ended. */
  async #write(lease: Lease): Promise<void> {
    const record = this.#nextRound();
    await this.#repeat(async () => {
      const { succeeded, revision, responses } = await this.#client
        .txn()
        .if(key(this.#key).modRevision.equals(this.#writtenAt))
        .then(put(this.#key, writeTrial(record), { lease }))
        .else(get(this.#key))
        .commit({ deadlineMs: callMs, signal: this.#stop.signal });
      const found = succeeded ? undefined : (responses[0] as KeyValue | undefined);
      this.#writtenAt = found?.modRevision ?? revision;
      if (!succeeded && found?.value !== writeTrial(record)) this.#end('aborted', 'its key was changed or deleted');
    });
  }

  async #promote(): Promise<bigint> {
    const { signal } = this.#stop;
    try {
      return await promoteTrial(this.#trial, { by: this.#options.by, deadlineMs: callMs }, () => signal.throwIfAborted());
    } catch (error) {
      if (isConclaveError(error) && error.outcome === 'unknown') this.#mayBePromoted = true;
      throw error;
    }
  }

  /** Repeats a write while the store does not answer. The loss of the lease limits that. */
  async #repeat<T>(write: () => Promise<T>): Promise<T> {
    const { signal } = this.#stop;
    for (;;) {
      signal.throwIfAborted();
      try {
        return await write();
      } catch (error) {
        if (!isRetryable(error)) throw error;
        await pause(this.#client, retryMs, signal);
      }
    }
  }

  #onView(view: View): void {
    this.#keys = new Map([...view.values()].map((kv) => [kv.key, kv]));
    this.#checkLayers();
  }

  #onChange(change: ViewChange | ViewResync): void {
    if (change.type === 'resync') return;
    const { kv } = change;
    const { key: name } = kv ?? change.old;
    const report = reportOf(kv);
    if (report?.isClosing && reportOf(this.#keys.get(name))?.isClosing === false) this.#noteShutdown(report);
    if (kv === undefined) this.#keys.delete(name);
    else this.#keys.set(name, kv);
    const start = prefixBelow('process', this.#names);
    const participant = name.startsWith(start) ? this.#participants.get(name.slice(start.length)) : undefined;
    if (participant !== undefined) this.#onReport(participant, report);
    else if (name === this.#key) {
      if (kv === undefined && parseTrial(change.old?.value ?? '')?.id === this.#record.id) this.#end('aborted', 'its key was deleted');
    } else if (locate(name) !== undefined) this.#checkLayers();
    this.#showSoon();
  }

  #onReport(before: ReportedProcess, report: ReportedProcess | undefined): void {
    const failure = report?.trial?.id === this.#record.id ? report.trial.failure : null;
    if (report === undefined) this.#fail(before, 'has ended without closing, is blocked, or has lost the store');
    else if (failure !== null) this.#fail(report, this.#withoutSecrets(failure));
    else if (!report.isClosing) this.#participants.set(report.id, report);
    else {
      this.#participants.delete(report.id);
      const { count, isHarmProven } = this.#shutdowns;
      // A refilled stage sees more of the fleet's usual shutdowns, so their number counts only once all its processes are gone.
      const mayLast = this.#isSoaked || this.#refilled?.some((id) => this.#participants.has(id));
      if (isHarmProven || (!mayLast && count > this.#size + spareShutdowns)) this.#failForShutdowns();
    }
  }

  /** Must be called while the process still counts as running. */
  #noteShutdown(report: ReportedProcess): void {
    if (this.#stop.signal.aborted) return;
    const joinedAt = this.#joinedAt.get(report.id);
    if (joinedAt === undefined) this.#shutdowns.addOutside(this.#running());
    else {
      this.#shutdowns.addInside(report, this.#running(), { joinedAt, now: this.#client.runtime.monotonic() });
      this.#closed.push(report);
      this.#state.update({ closedProcesses: this.#closed.map(({ id, instance, process }) => ({ id, instance, process })) });
    }
  }

  #running(): Running {
    const all = reportsIn([...this.#keys.values()], [])[0]?.processes ?? [];
    const outside = all.filter(({ id, hasTrials, isClosing }) => hasTrials && !isClosing && !this.#participants.has(id));
    return { inside: [...this.#participants.values()], outside };
  }

  #failForShutdowns(): void {
    const { count, outsideCount } = this.#shutdowns;
    const reason = `has closed, like ${count - 1} other processes with the value in this stage, and ${outsideCount || 'none'} without it`;
    this.#fail(this.#closed.at(-1) as ReportedProcess, reason);
  }

  /** Names the participants that have closed, for the end of a message. */
  get #closedText(): string {
    const names = this.#closed.slice(0, namedMax).map(nameOf);
    if (this.#closed.length > namedMax) names.push(`and ${this.#closed.length - namedMax} more`);
    return names.length === 0 ? '' : `. Closed with the value: ${names.join('; ')}`;
  }

  #checkLayers(): void {
    const path = supersedingPath(this.#record, layersIn(this.#keys.values()));
    if (path !== undefined) this.#end('superseded', `${path} was changed`);
  }

  #fail(report: ReportedProcess, reason: string): void {
    const { id, instance, process } = report;
    const { size } = this.#participants;
    this.#end('failed', `${nameOf(report)} ${reason}${size > 1 ? ` (${size} processes took part, and others may be affected too)` : ''}`, {
      id,
      instance,
      process,
      state: 'failed',
      reason,
    });
  }

  #end(outcome: Verdict['outcome'], cause: string, failedProcess: TrialProcess | null = null): void {
    this.#verdict ??= { ...verdictOf(this.#record, outcome, outcome === 'failed' ? cause + this.#closedText : cause), failedProcess };
    this.#stop.abort(new ConclaveError({ code: 'cancelled', message: this.#verdict.message, outcome: 'not-applied' }));
  }

  #fleet(): TrialFleet {
    return new TrialFleet(this.#names, this.#record.edits, [...this.#keys.values()]);
  }

  /** Updates the state and looks at the answers, once for many reports. */
  #showSoon(): void {
    if (this.#stop.signal.aborted) return;
    this.#cancelShowing ??= later(this.#client.runtime, paceMs + Math.floor(this.#keys.size / 2), () => {
      this.#cancelShowing = undefined;
      this.#state.update(this.#fleet().describe(this.#record));
      this.#wake();
    });
  }

  /** Ends the trial in the store after a verdict, unless it was promoted or aborted in the meantime. */
  async #settle(lease: Lease): Promise<Ending> {
    const { runtime } = this.#client;
    const due = runtime.monotonic() + endMs;
    for (;;) {
      try {
        const end = await this.#tryToSettle(lease);
        if (end !== undefined) return end;
      } catch (error) {
        if (!isRetryable(error) || runtime.monotonic() >= due) return this.#unsettled(error);
        await pause(this.#client, retryMs);
      }
    }
  }

  /** Resolves with undefined if the trial has ended between its requests. */
  async #tryToSettle(lease: Lease): Promise<Ending | undefined> {
    const { place } = this.#prepared;
    const { id } = this.#record;
    const verdict = this.#verdict as Ending;
    const options = { by: this.#options.by, deadlineMs: callMs };
    const layer = prefixBelow('service', place.names);
    const { keys } = await etcdStore(this.#client).read([prefix(layer)], options);
    const stored = byKey(keys.values());
    if (trialIn(stored, place.names)?.id === id) return (await returnTrial(this.#trial, verdict, options)) === 0n ? undefined : verdict;
    let refusal: unknown;
    const end = await readEnd(this.#trial, options).catch((error: unknown) => {
      if (!isConclaveError(error, 'permission-denied')) throw error;
      refusal = error;
      return undefined;
    });
    // An earlier attempt or a person has ended the trial already.
    if (end?.verdict !== undefined) return end.verdict.message.startsWith(verdict.message) ? verdict : end.verdict;
    // An operator without the permission for the journal leaves no entry.
    const revision = end?.revision ?? this.#promotionIn(stored);
    if (revision !== undefined) return this.#completed(revision);
    // The deletion of its key may be the first sign that the lease has expired.
    const isLost = verdict.outcome === 'aborted' && lease.state === 'lost';
    const last = isLost ? verdictOf(this.#record, 'interrupted', 'its lease has expired') : verdict;
    if (refusal !== undefined) return this.#mayBePromoted ? this.#unsettled(refusal) : last;
    return (await returnTrial(this.#trial, last, { ...options, isGone: true })) === 0n ? undefined : last;
  }

  /** Returns the revision of a change since the start that has written all values of the trial. */
  #promotionIn(stored: Stored): bigint | undefined {
    const revisions = this.#record.edits.map((edit) => {
      const name = settingKeyOf(this.#names, edit);
      return stored.get(name)?.value === edit.text ? (stored.get(authorKeyOf(name))?.revision ?? 0n) : 0n;
    });
    return revisions.every((revision) => revision > this.#record.since) ? revisions[0] : undefined;
  }

  #completed(revision: bigint): Ending {
    const message = `the trial ${this.#record.id} has completed: its values are written to ${this.#state.value.subject}${this.#closedText}`;
    return { outcome: 'completed', message, revision: `${revision}` };
  }

  #unsettled(error: unknown): Ending {
    const verdict = this.#verdict as Ending;
    if (!this.#mayBePromoted)
      return {
        ...verdict,
        message: `${verdict.message}. Unless another operator has ended it, it ends with its lease, without an entry in the journal: ${reasonOf(error)}`,
      };
    const message = `the trial ${this.#record.id} has passed, but the store has not confirmed its last write: look at the history of the settings`;
    return { outcome: 'unknown', message };
  }

  async #release(lease: Lease | undefined): Promise<void> {
    this.#stop.abort();
    this.#cancelShowing?.();
    await this.#resilientView.close();
    // A lease that is not renewed expires by itself.
    await lease?.revoke({ deadlineMs: callMs }).catch(() => undefined);
  }
}

function reportOf(kv: KeyValue | undefined): ReportedProcess | undefined {
  return kv && reportsIn([kv], [])[0]?.processes[0];
}
