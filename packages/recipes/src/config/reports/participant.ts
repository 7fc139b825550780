import type { Lease, Namespace } from '@conclave/sdk';
import { onAbort, pause, waitUntil } from '@conclave/sdk/internal';
import { failureWithin } from '../../core/failure-reason.ts';
import { type OwnInstance, ownInstances, recoveryMs, whyDown } from '../../core/presence/own-instances.ts';
import { later } from '../../core/time.ts';
import { Layout, type Stored, withChanges } from '../storage/layout.ts';
import { omittedReason } from '../storage/secrets.ts';
import {
  changesOfTrial,
  supersedingPath,
  type TrialRecord,
  takesPart,
  trialIn,
  trialKeyOf,
  trialTtlSeconds,
} from '../storage/trial-record.ts';
import type { ActiveSettings, TrialLayer } from '../validation/active-settings.ts';
import { type Accepted, toIssue } from '../validation/schema-validator.ts';
import type { Setting } from '../values/setting.ts';
import type { Redaction } from './redaction.ts';
import type { SettingIssue, TrialAnswer } from './report.ts';

/** Function that judges the settings of a trial. */
export type Verify<T> = (settings: T, context: { readonly signal: AbortSignal }) => unknown;

const verifyIntervalMs = 1_000;
const verifyTimeLimitMs = 10_000;
const cutOff = `was without the store for ${trialTtlSeconds} s`;

export interface ParticipantInit {
  readonly client: Namespace;
  readonly names: readonly string[];
  readonly active: ActiveSettings<unknown>;
  readonly redaction: Redaction;
  readonly verify: Verify<unknown> | undefined;
  /** Returns the lease of the report. */
  lease(): Lease | undefined;
  /** Returns the revision at which the report was created; undefined while the store may not have it. */
  createdAt(): bigint | undefined;
  /** Called when `answer` has changed. */
  onAnswer(): void;
}

/** Share of healthy time that is taken off the downtime, so that rare and short outages do not fail a long soak. */
const healthyCredit = 0.05;

/** Trial in which the process takes part. */
interface Joined {
  record: TrialRecord;
  /** Revision of the key when it named this process. */
  readonly revision: bigint | undefined;
  readonly life: AbortController;
  /** Time for which an instance was down or failed its health check, less the credit for healthy time. */
  downMs: number;
  /** Monotonic time of the last change of `downMs`. */
  countedAt?: number;
  /** Ends the pause between two calls of `verify`. */
  wake?: () => void;
}

/** Decides whether a process uses the value of a trial, and answers its rounds. A process that has left a trial never joins it again. */
export class Participant implements TrialLayer<unknown> {
  readonly #init: ParticipantInit;
  #joined: Joined | undefined;
  #leftId: string | undefined;
  #isClosed = false;
  /** Answer to the latest trial in which it took part. */
  answer: TrialAnswer | undefined;

  constructor(init: ParticipantInit) {
    this.#init = init;
  }

  get trial(): TrialRecord | undefined {
    return this.#joined?.record;
  }

  async apply(actual: Stored): Promise<Accepted<unknown> | undefined> {
    const { names, active } = this.#init;
    const record = this.#isClosed ? undefined : trialIn(actual, names);
    const isNamed = record !== undefined && this.#isNamedBy(record);
    if (!isNamed || record.id !== this.trial?.id) this.#leave();
    if (!isNamed) return undefined;
    const isNew = this.#joined === undefined;
    const joined = this.#joined ?? { record, revision: actual.get(trialKeyOf(names))?.revision, life: new AbortController(), downMs: 0 };
    this.#joined = joined;
    joined.record = record;
    const path = supersedingPath(record, actual);
    if (path !== undefined) return this.#refuse(`has dropped the value, because ${path} was changed`);
    const lease = this.#init.lease();
    if (lease?.state !== 'held') return this.#refuse(cutOff);
    if (isNew) this.#watchStore(joined, lease);
    const content = withChanges(actual, changesOfTrial(record.edits, names, actual, joined.revision));
    const result = await active.validate(content);
    if (this.#joined !== joined) return undefined;
    if (result.issues !== undefined) {
      const issues = result.issues.map((issue) => toIssue('invalid-value', issue));
      return this.#refuse(`refuses the value: ${this.#shown(joined, issues, new Layout(names).settingsOf(content))}`);
    }
    if (isNew) void this.#answerRounds(joined);
    joined.wake?.();
    return result;
  }

  /** Joins a trial that has named the report before the store's answer to its creation arrived. */
  async onCreated(): Promise<void> {
    const { active, names } = this.#init;
    if (active.actual.has(trialKeyOf(names))) await active.decide();
  }

  /** Returns to the old value, and takes part in no further trial. */
  close(): void {
    this.#isClosed = true;
    this.#leave();
    this.#init.active.dropTrial();
  }

  #isNamedBy(record: TrialRecord): boolean {
    if (record.id === this.trial?.id) return true;
    const createdAt = this.#init.createdAt();
    return record.id !== this.#leftId && createdAt !== undefined && takesPart(record, createdAt);
  }

  #leave(): void {
    if (this.#joined === undefined) return;
    this.#leftId = this.#joined.record.id;
    this.#joined.life.abort();
    this.#joined = undefined;
  }

  /** Leaves the trial between two changes of the store. */
  #fail(failure: string): undefined {
    this.#refuse(failure);
    this.#init.active.dropTrial();
    return undefined;
  }

  /** Leaves the trial within `apply`, whose caller publishes the next value without the old one in between. */
  #refuse(failure: string): undefined {
    const { trial } = this;
    if (trial === undefined) return undefined;
    this.answer = { id: trial.id, round: 0, failure };
    this.#leave();
    this.#init.onAnswer();
    return undefined;
  }

  /** Drops the trial if the process could miss its end: without its lease, or without the changes of the store. */
  #watchStore({ life: { signal } }: Joined, lease: Lease): void {
    const { client, active } = this.#init;
    const stopListening = onAbort(lease.signal, () => this.#fail(cutOff));
    let cancel: (() => void) | undefined;
    const subscription = active.state
      .feed(client, ({ isSynced }) => isSynced)
      .subscribe((isSynced) => {
        cancel?.();
        if (!isSynced) cancel = later(client.runtime, trialTtlSeconds * 1_000, () => this.#fail(cutOff), { background: true });
      });
    onAbort(signal, () => {
      stopListening();
      subscription.unsubscribe();
      cancel?.();
    });
  }

  async #answerRounds(joined: Joined): Promise<void> {
    const { client, names, active, verify, onAnswer } = this.#init;
    const { signal } = joined.life;
    const wereUp = new Set<OwnInstance>();
    for (;;) {
      // An instance that was down before says nothing against the value, which may be its fix.
      for (const instance of ownInstances(client)) if (instance.status().state === 'up') wereUp.add(instance);
      // The subscribers get the value first.
      await new Promise<void>((resolve) => client.runtime.endOfTurn(resolve));
      if (signal.aborted) return;
      const { id, round } = joined.record;
      const { value, settings = [] } = active.accepted?.value ?? {};
      const limits = { subject: `the function verify of ${names[1]}`, timeLimitMs: verifyTimeLimitMs, signal };
      const reason = verify && (await failureWithin(client, (own) => verify(value, { signal: own }), limits));
      if (signal.aborted) return;
      if (reason) return this.#fail(`fails verify: ${this.#shown(joined, [{ path: '', reason }], settings)}`);
      const isLaterRound = this.answer?.id === id && this.answer.round !== round;
      // `verify` replaces the extra health checks, but not the regular ones.
      const sickness = await this.#sicknessOf(joined, [...wereUp], isLaterRound && verify === undefined);
      if (signal.aborted) return;
      if (sickness) return this.#fail(`has gone down: ${this.#shown(joined, [{ path: '', reason: sickness }], settings)}`);
      this.answer = { id, round, failure: null };
      onAnswer();
      if (joined.record.round !== round) continue;
      const listen = (wake: () => void): undefined => void Object.assign(joined, { wake });
      await waitUntil<void>(client, { deadlineMs: verifyIntervalMs, signal }, listen, () => undefined);
    }
  }

  /**
   * Resolves with null once all instances are healthy, or with the reason once they have used up `recoveryMs` in this trial.
   *
   * @param isChecking - whether to run the health checks, because a soak can be too short for the regular ones
   */
  async #sicknessOf(joined: Joined, instances: readonly OwnInstance[], isChecking: boolean): Promise<string | null> {
    const { client } = this.#init;
    const { signal } = joined.life;
    const now = client.runtime.monotonic();
    const downSince = now - Math.max(0, joined.downMs - healthyCredit * (now - (joined.countedAt ?? now)));
    while (!signal.aborted) {
      const down = instances.map((one) => one.status()).find(({ state }) => state === 'down');
      const checks = isChecking && down === undefined ? instances.map((one) => one.checkNow(signal)) : [];
      const failure = (await Promise.all(checks)).find(Boolean);
      if (down === undefined && !failure) break;
      if (client.runtime.monotonic() - downSince >= recoveryMs) return whyDown(failure ?? down?.health?.reason);
      await pause(client, verifyIntervalMs, signal);
      joined.countedAt = client.runtime.monotonic();
      joined.downMs = joined.countedAt - downSince;
    }
    return null;
  }

  /** Returns the reasons for the report, without secrets. */
  #shown({ record }: Joined, issues: readonly SettingIssue[], settings: readonly Setting[]): string {
    if (record.edits.some(({ isSecret }) => isSecret)) return omittedReason;
    const shown = this.#init.redaction.issues(issues.slice(0, 2), settings);
    return shown.map(({ path, reason }) => (path === '' ? reason : `${path}: ${reason}`)).join('; ');
  }
}
