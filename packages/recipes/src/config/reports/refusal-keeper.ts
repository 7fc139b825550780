import { isDeepStrictEqual } from 'node:util';
import { del, isRetryable, key as keyOf, type Namespace, prefix, put, type RequestOptions } from '@conclave/sdk';
import { Gate, sleep } from '@conclave/sdk/internal';
import {
  changesIn,
  isInStore,
  lastRevisionOf,
  type RefusedChange,
  refusalKeyOf,
  refusalsPrefixOf,
  stopKeyOf,
} from '../storage/lasting-refusals.ts';
import { Layout, locate, pathIn, textOf } from '../storage/layout.ts';
import { Secrets } from '../storage/secrets.ts';
import type { ActiveSettings } from '../validation/active-settings.ts';
import { declares, type JsonSchema } from '../validation/json-schema.ts';
import type { SchemaValidator } from '../validation/schema-validator.ts';
import { areRelated, type Setting, valueAt, winningSetting } from '../values/setting.ts';

const retryMs = 2_000;
/** Time for which a failed start waits for the store to take its cause. */
const stopMs = 1_000;

/** Keys that are not in use. `since` is the revision of the refused transaction. `revision` is the same, or that of a repeated deletion. */
type RefusedKeys = ReadonlyMap<string, { readonly since: bigint; readonly revision: string }>;

interface RefusalKeeperInit {
  readonly client: Namespace;
  readonly names: readonly string[];
  readonly active: ActiveSettings<unknown>;
  readonly validator: SchemaValidator<unknown>;
}

/** Writes the refusals of a process to keys without a lease, and deletes those that are over. */
export class RefusalKeeper {
  readonly #init: RefusalKeeperInit;
  readonly #signal: AbortSignal;
  readonly #requests = new Gate(1);
  /** Revisions that this process has recorded since the store was last valid. */
  readonly #recorded = new Set<string>();
  #refused: RefusedKeys = new Map();
  /** Revision up to which the process has decided. */
  #revision = 0n;
  /** Set while this process has recorded a cause that stops a start. */
  #isStopped = false;
  /** Stored settings below empty variables, and the write that records them. */
  #belowBlanks = '';
  #noted: Promise<void> | undefined;

  constructor(init: RefusalKeeperInit, signal: AbortSignal) {
    this.#init = init;
    this.#signal = signal;
  }

  update(decided: bigint, refused: RefusedKeys): void {
    this.#revision = decided;
    const { client, names, active, validator } = this.#init;
    const { actual, inUse } = active;
    void this.noteBlanks();
    const isReplaced = [...this.#refused].some(([key, { revision }]) => refused.get(key)?.revision !== revision);
    this.#refused = refused;
    const hasRecovered = this.#isStopped && active.hasLoaded && this.#belowBlanks === '';
    if (hasRecovered) this.#isStopped = false;
    if (hasRecovered || isReplaced || (actual === inUse && this.#recorded.size > 0)) this.clean();
    if (actual === inUse) this.#recorded.clear();
    for (const { revision } of refused.values()) {
      if (this.#recorded.has(revision)) continue;
      this.#recorded.add(revision);
      const declared = validator.secretPaths.map((path) => ({ names: [], path }));
      const secrets = new Secrets([...actual.values(), ...inUse.values()], declared);
      const changes = [...refused]
        .filter(([, one]) => one.revision === revision)
        .map(([key, { since }]): RefusedChange => {
          const used = inUse.get(key);
          const value = used === undefined || secrets.inKey(key, used.value) ? undefined : used.value;
          const isDeleted = !actual.has(key) || undefined;
          const revisions = `${since}` === revision ? { revision } : { revision: `${since}`, repeatedAt: revision };
          return { key, path: locate(key)?.rest ?? '', ...revisions, isDeleted, value, usedRevision: used?.revision?.toString() };
        });
      const key = refusalKeyOf(names, revision);
      const write = client
        .txn()
        .if(keyOf(key).missing())
        .then(put(key, JSON.stringify(changes)));
      this.#send(() => write.commit({ signal: this.#signal }));
    }
  }

  /** Records the stored settings that keep this process from starting, for the doctor. Never rejects. */
  async stoppedBy(settings: readonly Setting[], now: bigint): Promise<void> {
    const { client, names, active } = this.#init;
    const changes = settings.map(({ key = '', path, revision = now }): RefusedChange => {
      return { key, path: textOf(path), revision: `${revision}`, isDeleted: !active.actual.has(key) || undefined };
    });
    this.#isStopped = true;
    // The caller gets the refusal in any case.
    await client.put(stopKeyOf(names), JSON.stringify(changes), { deadlineMs: stopMs, signal: this.#signal }).catch(() => undefined);
  }

  /** Records the stored settings below an empty variable, with which no new process starts. Never rejects. */
  async noteBlanks(): Promise<void> {
    const { settings = [], blanks = [] } = this.#init.active.accepted?.value ?? {};
    if (blanks.length === 0 && this.#belowBlanks === '') return;
    const below = settings.filter(({ path, revision }) => revision !== undefined && blanks.some((one) => areRelated(one.path, path)));
    const text = below.map(({ key, revision }) => `${key}@${revision}`).join();
    if (text !== this.#belowBlanks && text !== '') this.#noted = this.stoppedBy(below, this.#revision);
    this.#belowBlanks = text;
    await this.#noted;
  }

  /** Deletes the record of a failed start if this process uses all settings that it names. Another program may just ignore them. */
  async clearStop(schema: JsonSchema | null, options: RequestOptions): Promise<void> {
    const { client, names, active } = this.#init;
    const [record] = (await client.list(stopKeyOf(names), options)).kvs;
    if (record === undefined || this.#belowBlanks !== '') return;
    const { value, settings = [] } = active.accepted?.value ?? {};
    const isUsed = ({ key, path, revision }: RefusedChange): boolean => {
      const setting = winningSetting(settings, pathIn(path));
      const isRead = valueAt(value, pathIn(path)) !== undefined || (schema !== null && declares(schema, pathIn(path)));
      return setting?.key === key && `${setting.revision}` === revision && isRead;
    };
    const isReplaced = (change: RefusedChange): boolean => BigInt(change.revision) <= this.#revision && this.#seesReplaced(change);
    if (!changesIn(record.value).every((change) => isReplaced(change) || isUsed(change))) return;
    await client.txn().if(keyOf(record.key).modRevision.equals(record.modRevision)).then(del(record.key)).commit(options);
  }

  /** Deletes the records that are over. Marks a refusal that only this schema may disprove, so that it revives no retired values. */
  clean(): void {
    const { client, names, active } = this.#init;
    const options = { signal: this.#signal };
    const own = new Set(this.#recorded);
    // A process that catches up may have reached the next invalid change when the store answers.
    const wasValid = active.actual === active.inUse;
    const isOverridden = ({ key, path }: RefusedChange): boolean =>
      (active.accepted?.value.settings ?? []).some(
        (one) =>
          ['instance', 'secret-file', 'env'].includes(one.layer) &&
          one.key !== key &&
          one.value !== undefined &&
          areRelated(one.path, pathIn(path)),
      );
    // The old value of an overwritten key may be a rotated secret. The entry stays, as the verdict on its transaction.
    const withoutRetired = (change: RefusedChange): RefusedChange => {
      const { value: _value, usedRevision: _revision, ...rest } = change;
      return this.#seesReplaced(change) ? rest : change;
    };
    const isOver = (change: RefusedChange): boolean => this.#reads(change) && !(isInStore(change, active.actual) && isOverridden(change));
    this.#send(async () => {
      const { kvs } = await client.list(prefix(refusalsPrefixOf(names)), options);
      for (const { key, value, modRevision } of kvs) {
        const changes = changesIn(value);
        const isOwn = (change: RefusedChange): boolean => own.has(`${lastRevisionOf(change)}`);
        const isValidSince = active.actual === active.inUse || (wasValid && changes.every(isOwn));
        const isDisproved = active.hasLoaded && (key === stopKeyOf(names) ? this.#belowBlanks === '' : isValidSince);
        // Another process may have refused a change that this one has yet to see.
        const isSeen = changes.every((one) => lastRevisionOf(one) <= this.#revision);
        if (!isSeen) continue;
        const isValid = isDisproved && changes.every(isOver);
        const isNeeded = key !== stopKeyOf(names) && changes.some((one) => !isOwn(one) && isInStore(one, active.actual));
        const kept = changes.map(withoutRetired).map((one) => (isValid ? { validAt: `${this.#revision}`, ...one } : one));
        const write = isValid && !isNeeded ? del(key) : isDeepStrictEqual(kept, changes) ? undefined : put(key, JSON.stringify(kept));
        if (write !== undefined) await client.txn().if(keyOf(key).modRevision.equals(modRevision)).then(write).commit(options);
      }
    });
  }

  /** Returns whether the change is in a layer of this process. It may be in that of another instance. */
  #reads({ key }: RefusedChange): boolean {
    return new Layout(this.#init.names).prefixes.some((start) => key.startsWith(start));
  }

  #seesReplaced(change: RefusedChange): boolean {
    return this.#reads(change) && !isInStore(change, this.#init.active.actual);
  }

  #send(request: () => Promise<unknown>): void {
    void this.#requests.pass(async () => {
      while (!this.#signal.aborted) {
        try {
          return void (await request());
        } catch (error) {
          // Reports are optional. The doctor tells if a new process would miss this one.
          if (!isRetryable(error)) return;
          await sleep(this.#init.client.runtime, retryMs, { background: true });
        }
      }
    });
  }
}
