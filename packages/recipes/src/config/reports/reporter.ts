import { get, isConclaveError, isRetryable, type KeyValue, key as keyOf, type Lease, type Namespace, prefix, put } from '@conclave/sdk';
import { Overdue, onAbort, randomId, randomLeaseId, sleep, within } from '@conclave/sdk/internal';
import { beforeClose } from '../../core/closing.ts';
import { processOf } from '../../core/identity.ts';
import { etcdStore } from '../../core/key-store.ts';
import { Lifetime } from '../../core/lifetime.ts';
import { type CopyDraft, digestOf } from '../storage/copy-record.ts';
import { authorKeyOf, Layout, prefixBelow } from '../storage/layout.ts';
import { markIn, marksFor, secretKeyOf } from '../storage/secrets.ts';
import type { ActiveSettings } from '../validation/active-settings.ts';
import type { JsonSchema } from '../validation/json-schema.ts';
import { type ConfigIssue, type SchemaValidator, toIssue } from '../validation/schema-validator.ts';
import type { Setting } from '../values/setting.ts';
import { Participant, type Verify } from './participant.ts';
import { Redaction } from './redaction.ts';
import { failedStartKeyOf, layersSuffix, type ProcessRecord, reportsIn, type SettingIssue, type VersionRecord } from './report.ts';

/** Time for which the report of a crashed process remains. */
const ttlSeconds = 10;
/** Shortest time between two reports. */
const paceMs = 100;
/** Pause after a default report, as a multiple of the time that its write took, and at most. */
const yieldFactor = 20;
const yieldMsMax = 15_000;
const retryMs = 2_000;
/** Time for which the record of a failed start remains. */
const failedStartSeconds = 600;
/** Number of waiting transactions in a report. */
const refusalsMax = 10;
/** Time for which `close` waits for the store to remove the report, and a failed start for the store to take its cause. */
const revokeMs = 1_000;
/** Number of versions that a service keeps, beside those of its running processes. */
const versionsMax = 10;
/** Largest size of the schema, and of the layers. Together they stay below the limit of a record. */
const partBytesMax = 250 * 1_024;
const always = { targets: [], since: 0n, existing: [] };

type Cancellable = { readonly signal?: AbortSignal };

export interface ReporterInit {
  readonly client: Namespace;
  /** Environment, service, and the instance if there is one. */
  readonly names: readonly string[];
  readonly active: ActiveSettings<unknown>;
  readonly validator: SchemaValidator<unknown>;
  /** Returns the JSON Schema: undefined if the library gives none, and null if the user wants none. */
  jsonSchema(): JsonSchema | null | undefined;
  readonly copy: { readonly program: string; readonly draft: CopyDraft; readonly whyMissing: string | undefined };
  readonly verify: Verify<unknown> | undefined;
  /** Set without the option `report`. The process then publishes no value, takes part in no trial, and gives up quietly. */
  readonly isBare: boolean;
  /** Set if the option `secret` names a path. */
  readonly declaresSecrets: boolean;
}

/** Keeps the report of a process in the store, in the background. */
export class Reporter {
  readonly #init: ReporterInit;
  readonly #life = new Lifetime('the report of the settings', () => this.#withdraw());
  /** Lifetime of the service, which announces its shutdown in the report. When the client drains, it ends before the report does. */
  readonly #service = new Lifetime('the report of the settings', () => this.#announceClosing());
  readonly #key: string;
  readonly #participant: Participant;
  readonly #redaction: Redaction;
  readonly #overdue: Overdue;
  /** Revision at which each waiting deletion without an author key was first seen. */
  #deletedAt: ReadonlyMap<string, bigint> = new Map();
  /** Undefined until the store has answered. */
  #acceptance: Pick<ProcessRecord, 'revision' | 'keys' | 'refusals' | 'kept' | 'issues'> | undefined;
  /** Returns the current report. Undefined until the schema is described. */
  #record: (() => string) | undefined;
  #lease: Lease | undefined;
  /** Revision at which the key of the report was created, by which a trial names the process. */
  #createdAt: bigint | undefined;
  #lastError: unknown;
  #areSecretsMarked = false;
  /** Messages of the report when the marks were last read. */
  #checkedMessages = '[]';
  /** Number of secret paths with which the answer to a trial was masked. */
  #secretCount = 0;
  #wake = (): void => undefined;

  constructor(init: ReporterInit) {
    this.#init = init;
    const { client, names, active, verify, isBare } = init;
    const id = randomId(client.runtime, { parts: 1, bits: 52 });
    this.#key = prefixBelow('process', names.slice(0, 2)) + id;
    const redaction = new Redaction(init.validator, isBare, init.jsonSchema);
    this.#redaction = redaction;
    this.#participant = new Participant({
      client,
      names,
      active,
      redaction,
      verify,
      lease: () => this.#lease,
      createdAt: () => (this.#lease?.state === 'held' ? this.#createdAt : undefined),
      onAnswer: () => this.#wake(),
    });
    if (!isBare) active.trialLayer = this.#participant;
    this.#overdue = new Overdue(init.client.runtime, () =>
      this.#warn('the store has not taken it for 30 s: check the network and the cluster'),
    );
  }

  start(): void {
    if (this.#life.signal.aborted) return;
    this.#setReported(false);
    this.#life.closeWithClient(this.#init.client);
    this.#service.closeOnDrain(this.#init.client);
    // A script may close its client at once, and must still leave its marks. A store that has not answered delays no exit.
    const letClose = this.#init.isBare && this.#acceptance !== undefined ? beforeClose(this.#init.client, () => undefined) : undefined;
    this.#keepReporting(letClose).catch((error: unknown) => {
      letClose?.();
      this.#lastError = error;
      this.#warn('its schema or its settings have no form in JSON: correct report.jsonSchema');
    });
  }

  /** Takes note of the latest decision. */
  decided(): void {
    const { revision } = this.#init.active;
    try {
      if (revision !== undefined) this.#recordDecisions(revision);
    } catch (error) {
      // The caller processes the changes of the service, and must go on.
      this.#lastError = error;
      this.#warn('a refused setting cannot be described: correct or delete it');
    }
  }

  /** Records that the stored settings have stopped the start, for the doctor. Never rejects. */
  async failed(): Promise<void> {
    const { client, names, active, copy } = this.#init;
    const lease = randomLeaseId(client.runtime);
    const write = async (): Promise<void> => {
      await Promise.all([client.lease.grantById(lease, failedStartSeconds), this.#init.isBare || this.#learnMarks()]);
      const issues = this.#shown((active.refusal?.issues ?? []).map((issue) => toIssue('invalid-value', issue)));
      const record = { ...processOf(client), instance: names[2], version: '', ...this.#acceptance, refusals: [], issues };
      await client.background.put(failedStartKeyOf(names, copy.program), JSON.stringify(record), { lease });
    };
    // The caller gets the refusal in any case.
    await within(
      client.runtime,
      revokeMs,
      write().catch(() => undefined),
    );
  }

  /** Removes the report of this process. If the store does not answer, the report ends with its lease. */
  close(): Promise<void> {
    return this.#life.close();
  }

  async #withdraw(): Promise<void> {
    this.#setReported(false);
    this.#overdue.set(false);
    this.#wake();
    const { runtime } = this.#init.client;
    const due = runtime.monotonic() + revokeMs;
    await this.#service.close();
    await this.#lease?.revoke({ deadlineMs: Math.max(paceMs, due - runtime.monotonic()) }).catch(() => undefined);
  }

  /** Reports the closing also without a trial, because one may have just named this process. */
  async #announceClosing(): Promise<void> {
    const { client } = this.#init;
    const lease = this.#lease;
    this.#participant.close();
    if (lease?.state !== 'held' || this.#record === undefined) return;
    // Without this write, a trial takes the process for crashed, and returns to the old value.
    await client.background.put(this.#key, this.#record(), { lease, deadlineMs: revokeMs }).catch(() => undefined);
  }

  #recordDecisions(revision: bigint): void {
    const { active, copy } = this.#init;
    const { issues } = active.state.value;
    const invalid = this.#shown(issues.filter(({ code }) => code === 'invalid-value'));
    this.#maskAgain();
    this.#acceptance = {
      revision: `${revision}`,
      keys: active.actual.size,
      // Readers skip an entry without `isOpen`.
      refusals: this.#waitingRevisions(revision).map((one) => ({ revision: `${one}`, isOpen: true, issues: invalid })),
      kept: active.refusal && {
        revision: `${active.usedRevision ?? 0}`,
        digest: copy.draft.digest,
        program: copy.whyMissing === undefined ? copy.program : null,
      },
      issues: this.#shown(issues),
    };
    this.#wake();
  }

  /** Returns the revisions of the latest transactions that wait, newest first. */
  #waitingRevisions(now: bigint): readonly bigint[] {
    const { waiting, refusal } = this.#init.active;
    const unsigned = [...waiting].filter(([key, one]) => one === undefined && waiting.get(authorKeyOf(key)) === undefined);
    this.#deletedAt = new Map(unsigned.map(([key]) => [key, this.#deletedAt.get(key) ?? now]));
    const revisions = new Set([...[...waiting.values()].flatMap((one) => one?.revision ?? []), ...this.#deletedAt.values()]);
    // A schema can refuse what it has accepted before, if it asks the clock or another system.
    if (refusal !== undefined && revisions.size === 0) return [now];
    return [...revisions].sort((one, other) => Number(other - one)).slice(0, refusalsMax);
  }

  #shown(issues: readonly ConfigIssue[]): readonly SettingIssue[] {
    return issues.length === 0 ? [] : this.#redaction.issues(issues, this.#settings());
  }

  /** Returns the settings that a message may quote. */
  #settings(): readonly Setting[] {
    const { names, active, validator } = this.#init;
    return [...new Layout(names).settingsOf(active.actual), ...(active.accepted?.value.settings ?? validator.localSettings)];
  }

  /** @param letClose - set if the client waits for the first write before it closes */
  async #keepReporting(letClose: (() => void) | undefined): Promise<void> {
    const { client, names, isBare } = this.#init;
    const { runtime } = client;
    const { signal } = this.#life;
    const since = new Date(runtime.wall()).toISOString();
    const key = this.#key;
    // Building the report must not delay the start of the service.
    await new Promise<void>((resolve) => runtime.endOfTurn(resolve));
    const description = this.#describe();
    const versioned = description.schema && this.#redaction.versioned(this.#init.jsonSchema() ?? {});
    // A default report must not replace a full one with the same schema.
    const version = digestOf(isBare ? [versioned] : versioned);
    const record = (): string => {
      const trials = { hasTrials: !isBare, trial: this.#participant.answer, isClosing: this.#service.isClosing || undefined };
      return JSON.stringify({ ...processOf(client), instance: names[2], version, since, ...this.#acceptance, ...trials });
    };
    this.#record = record;
    // After a failure, the loop tries again and handles the error.
    let isPublished =
      letClose !== undefined &&
      (await this.#publishChanged(version, description, {}).then(
        () => true,
        () => false,
      ));
    letClose?.();
    while (!signal.aborted && this.#acceptance === undefined) await this.#woken();
    while (!signal.aborted) {
      try {
        if (isBare && !isPublished) await this.#publishChanged(version, description);
        // While the record is missing, another process may delete the version as unused.
        isPublished = false;
        const lease = await this.#heldLease();
        if (this.#hasNewMessages()) await this.#learnMarks();
        let text = record();
        let writtenAt = await this.#publish({ description, version, lease, text });
        this.#overdue.set(false);
        if (!signal.aborted) this.#setReported(true);
        while (!signal.aborted && lease.state === 'held' && this.#createdAt !== undefined) {
          if (text === record()) await this.#woken();
          else {
            if (this.#hasNewMessages()) await this.#learnMarks();
            text = record();
            // The condition keeps a late copy from bringing back an older report.
            const update = client.background
              .txn()
              .if(keyOf(key).modRevision.lessThan(writtenAt + 1n), keyOf(key).createRevision.equals(this.#createdAt))
              .then(put(key, text, { lease }))
              .else(get(key));
            const sentAt = runtime.monotonic();
            const { succeeded, revision, responses } = await update.commit({ signal });
            writtenAt = revision;
            if (!succeeded) text = '';
            if (!succeeded && (responses[0] as KeyValue | undefined)?.createRevision !== this.#createdAt) this.#createdAt = undefined;
            // Nobody has asked for a default report, so it gives way when the store is slow.
            const yieldMs = isBare ? Math.min(yieldMsMax, yieldFactor * (runtime.monotonic() - sentAt)) : 0;
            await sleep(runtime, Math.max(paceMs, yieldMs), { background: true });
          }
        }
        this.#setReported(false);
      } catch (error) {
        if (signal.aborted || isConclaveError(error, 'client-closed')) return;
        this.#fail(error);
        if (isBare && isConclaveError(error, 'permission-denied')) return await this.close();
        await sleep(runtime, retryMs, { background: true });
      }
    }
  }

  /** Returns the messages of the schema and of `verify` that the report has, as one text. */
  #messages(): string {
    const { issues = [], refusals = [] } = this.#acceptance ?? {};
    return JSON.stringify([...issues, ...refusals.flatMap((one) => one.issues), this.#participant.answer?.failure].filter(Boolean));
  }

  #hasNewMessages(): boolean {
    return !this.#init.isBare && this.#messages() !== this.#checkedMessages;
  }

  /** Reads the marks before a report with messages is written. Those made for another instance or environment are in no layer of ours. */
  async #learnMarks(): Promise<void> {
    const { client, names, validator } = this.#init;
    const messages = this.#messages();
    const marks = (await marksFor(client, names, { signal: this.#life.signal })) ?? [];
    this.#checkedMessages = messages;
    if (validator.learnMarks(marks.filter(({ key }) => markIn(key)?.names[1] === names[1]))) this.decided();
  }

  /** Masks the answer to a trial again if a path has become secret since. */
  #maskAgain(): void {
    const count = this.#init.validator.secretPaths.length;
    const { answer } = this.#participant;
    if (answer?.failure && count !== this.#secretCount)
      this.#participant.answer = { ...answer, failure: this.#redaction.message(answer.failure, this.#settings()) };
    this.#secretCount = count;
  }

  async #heldLease(): Promise<Lease> {
    const last = this.#lease;
    if (last?.state === 'held') return last;
    const leases = this.#init.client.lease;
    const { signal } = this.#life;
    this.#createdAt = undefined;
    if (last !== undefined) this.#overdue.set(true);
    const lease = (last && (await leases.regain(last, signal))) ?? (await leases.grant({ ttlSeconds, signal }));
    this.#lease = lease;
    onAbort(lease.signal, () => this.#wake());
    if (signal.aborted) await lease.revoke({ deadlineMs: revokeMs });
    return lease;
  }

  /** Writes the marks of the secrets and the version, unless the store has them. */
  async #publishChanged(version: string, description: VersionRecord, options: Cancellable = { signal: this.#life.signal }): Promise<void> {
    const { client, names } = this.#init;
    await this.#markSecrets(options);
    const key = prefixBelow('schema', names.slice(0, 2)) + version;
    const { kvs } = await client.list(key, options);
    // The record begins with the process that has written it.
    if (kvs[0]?.value.endsWith(JSON.stringify(description).slice(1)) === true) return;
    await client.background.put(key, JSON.stringify({ ...processOf(client), ...description }), options);
    await this.#deleteOldVersions(options);
  }

  async #markSecrets(options: Cancellable): Promise<void> {
    const { client, validator, isBare } = this.#init;
    const names = this.#init.names.slice(0, 2);
    const missing = new Map(validator.declaredPaths.map((path) => [secretKeyOf(names, path), '']));
    if (isBare && missing.size > 0)
      for (const { key } of (await client.list(prefix(prefixBelow('secret', names)), options)).kvs) missing.delete(key);
    if (missing.size > 0) await etcdStore(client.background).write(missing, always, options);
    this.#areSecretsMarked = true;
  }

  /** Writes the keys of the process. A full report writes the secret paths first, and its version too. */
  async #publish(report: { description: VersionRecord; version: string; text: string; lease: Lease }): Promise<bigint> {
    const { description, version, text, lease } = report;
    const { client, names, isBare } = this.#init;
    const key = this.#key;
    const options = { signal: this.#life.signal };
    if (!isBare) await this.#markSecrets(options);
    const ofVersion = put(prefixBelow('schema', names.slice(0, 2)) + version, JSON.stringify({ ...processOf(client), ...description }));
    const before = await client.list(key, { ...options, countOnly: true });
    const { succeeded, revision, responses } = await client.background
      .txn()
      .if(keyOf(key).modRevision.lessThan(before.revision + 1n))
      .then(
        ...(isBare ? [] : [ofVersion]),
        put(key + layersSuffix, JSON.stringify(description.layers), { lease }),
        put(key, text, { lease }),
        get(key),
      )
      .commit(options);
    // A late copy of an earlier request has changed the key since it was read.
    if (!succeeded) return await this.#publish(report);
    this.#createdAt = (responses.at(-1) as KeyValue).createRevision;
    if (isBare) return revision;
    void this.#participant.onCreated();
    await this.#deleteOldVersions(options);
    return revision;
  }

  /** Keeps the latest versions, those that a process has, and the latest full one, which checks changes while no process runs. */
  async #deleteOldVersions(options: Cancellable): Promise<void> {
    const { client } = this.#init;
    const names = this.#init.names.slice(0, 2);
    const versions = prefixBelow('schema', names);
    const { kvs } = await client.list(prefix(versions), { ...options, keysOnly: true, sort: { by: 'modRevision', order: 'descend' } });
    if (kvs.length <= versionsMax) return;
    const lists = await Promise.all([versions, prefixBelow('process', names)].map((start) => client.list(prefix(start), options)));
    const [report] = reportsIn(
      lists.flatMap((list) => list.kvs),
      [],
    );
    const kept = new Set(report?.processes.map((one) => versions + one.version));
    kept.add(report?.versions.find(({ isBare }) => !isBare)?.key ?? '');
    for (const old of kvs.slice(versionsMax).filter((one) => !kept.has(one.key)))
      await etcdStore(client.background).write(
        new Map([[old.key, undefined]]),
        { ...always, targets: [old.key], since: old.modRevision },
        options,
      );
  }

  #describe(): VersionRecord {
    const { active } = this.#init;
    const jsonSchema = this.#init.jsonSchema();
    const fits = (part: unknown): boolean => Buffer.byteLength(JSON.stringify(part)) <= partBytesMax;
    let schema = jsonSchema === undefined || jsonSchema === null ? null : this.#redaction.schema(jsonSchema);
    if (jsonSchema === undefined) this.#warn('its schema gives no JSON Schema, so changes are not checked: pass one as report.jsonSchema');
    let layers = active.accepted === undefined ? [] : this.#redaction.layers(active.accepted.value);
    if (!fits(schema) || !fits(layers)) {
      this.#warn(`its schema or its local settings exceed ${partBytesMax / 1_024} KiB, so changes are not checked: make them smaller`);
      schema = null;
      layers = [];
    }
    return { schema, layers, isBare: this.#init.isBare || undefined };
  }

  #fail(error: unknown): void {
    this.#lastError = error;
    this.#setReported(false);
    const isTemporary = isRetryable(error) || isConclaveError(error, 'lease-not-found') || isConclaveError(error, 'lease-lost');
    this.#overdue.set(isTemporary);
    const prefixes = ['secret', 'schema', 'process'].map((kind) => prefixBelow(kind, this.#init.names.slice(0, 2)));
    if (isConclaveError(error, 'permission-denied')) this.#warn(`grant the user read and write permission for ${prefixes.join(', ')}`);
    else if (!isTemporary) this.#warn('the store refuses it: remove the cause, or pass report: false');
    const { client, names, isBare, declaresSecrets } = this.#init;
    if (isBare && declaresSecrets && !isTemporary && !this.#areSecretsMarked)
      client.runtime.log.warn(
        { code: 'CONCLAVE_NOT_REPORTED', err: error },
        `the secrets of ${names[1]} cannot be marked, so the command, the dashboard and the journal may show them: grant the user read and write permission for ${prefixes[0]}, or mark them with conclave config set --secret and pass report: false`,
      );
  }

  #warn(cause: string): void {
    const { client, names, isBare } = this.#init;
    if (isBare) return;
    client.runtime.log.warn(
      { code: 'CONCLAVE_NOT_REPORTED', err: this.#lastError },
      `the report of the settings of ${names[1]} is incomplete; ${cause}`,
    );
  }

  #setReported(isReported: boolean): void {
    const { active, isBare } = this.#init;
    if (isReported || !isBare || active.state.value.isReported) active.state.update({ isReported });
  }

  #woken(): Promise<void> {
    return new Promise((resolve) => {
      this.#wake = resolve;
    });
  }
}
