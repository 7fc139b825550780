import { get, isConclaveError, isRetryable, type KeyValue, key as keyOf, type Namespace, put, type View } from '@conclave/sdk';
import { pause, randomLeaseId, sleep, within } from '@conclave/sdk/internal';
import { Lifetime } from '../../core/lifetime.ts';
import { later } from '../../core/time.ts';
import { type CopyDraft, copyIn, copyKeyOf, digestOf, draftOf, hasDigest } from '../storage/copy-record.ts';
import { copyPrefixOf, isAuthorKey, type Layers, prefixBelow, type Stored } from '../storage/layout.ts';
import type { ActiveSettings } from '../validation/active-settings.ts';

const dayMs = 86_400_000;
const ttlSeconds = (4 * dayMs) / 1_000;
/** Time over which the processes spread their saves. It widens after a lost race, to a multiple of the time that the attempt took. */
const spread = { msMin: 1_000, msMax: 60_000, factor: 30 };
/** The pauses crowd towards their end, so that among up to e^7 processes, one has usually saved before the next one looks. */
const crowding = 7;
const retryMs = 5_000;
/** Time for which a client that closes waits for each answer to a save. */
const closeMs = 1_000;

export interface LastGoodCopyInit {
  readonly client: Namespace;
  /** Environment, service, and the instance if there is one. */
  readonly names: readonly string[];
  readonly active: ActiveSettings<unknown>;
  /** Returns the digest of the program, without its instance. */
  program(): string;
  /** Called when a save has begun or ceased to fail. */
  onState(): void;
}

/** Watch of the copy, which lasts while the store is refused. */
interface Watch {
  readonly key: string;
  readonly life: AbortController;
  /** Resolves when the first read has succeeded or failed. */
  readonly answered: PromiseWithResolvers<void>;
  copy?: Layers | undefined;
  /** Reason why the copy cannot be read now. */
  error?: unknown;
}

/** Keeps the settings that a process has accepted in the store, and watches that copy while the process refuses the store. */
export class LastGoodCopy {
  readonly #init: LastGoodCopyInit;
  readonly #life = new Lifetime('the last good copy of the settings', () => this.#shutDown());
  #watch: Watch | undefined;
  #isSaveDue = false;
  #spreadMs = spread.msMin;
  #saving: Promise<void> | undefined;
  /** Number of requests of saves that the store has answered. */
  #answers = 0;
  /** Key that was last found up to date or saved, with the start of its value. */
  #saved: { readonly key: string; readonly start: string } | undefined;
  /** Reason why the last save has failed, unless it is repeated. */
  #saveError: unknown;
  #cancelRenewal: (() => void) | undefined;
  /** Last warning about the present refusal. */
  #warned: string | undefined;

  constructor(init: LastGoodCopyInit) {
    this.#init = init;
    this.#life.closeWithClient(init.client);
  }

  /** Part of the key that names the program. Includes the instance only while its layer has settings, so that a new pod finds a copy. */
  get program(): string {
    const { names, active, program } = this.#init;
    const hasOwn = (stored: Stored): boolean => [...stored.keys()].some((key) => this.#isOfInstance(key) && !isAuthorKey(key));
    return names.length > 2 && (hasOwn(active.actual) || hasOwn(active.inUse)) ? digestOf([program(), names[2]]) : program();
  }

  /** Copy of the settings in use, as it would be saved today. */
  get draft(): CopyDraft {
    const { client, names, active, program } = this.#init;
    // The authors of an instance's deleted settings stay out of the copy that all instances share.
    const stored = this.program === program() ? new Map([...active.inUse].filter(([key]) => !this.#isOfInstance(key))) : active.inUse;
    return draftOf(names, stored, Math.floor(client.runtime.wall() / dayMs));
  }

  /** While the store is refused, says why a new process would find no copy that it accepts. Otherwise undefined. */
  get whyMissing(): string | undefined {
    const { names, active } = this.#init;
    const { revision = 0n, usedRevision } = active;
    if (this.#watch === undefined) return undefined;
    const { copy, error = copy === undefined ? this.#saveError : undefined } = this.#watch;
    if (isConclaveError(error, 'permission-denied')) return `the user needs read and write permission for ${copyPrefixOf(names)}`;
    if (isConclaveError(error, 'request-too-large')) return 'the stored settings together exceed the size of a request';
    // An outage has warnings of its own.
    if (error !== undefined && (usedRevision === undefined || !isRetryable(error))) return (error as Error).message;
    if (copy === undefined) return usedRevision === undefined ? 'no process with this schema has accepted them lately' : undefined;
    return copy.revision > (usedRevision ?? -1n) && copy.revision <= revision ? 'the schema refuses that too' : undefined;
  }

  /** Reason why the copy cannot be read now, if that may pass. */
  get outage(): Error | undefined {
    return isRetryable(this.#watch?.error) ? (this.#watch?.error as Error) : undefined;
  }

  /** Resolves with the copy, and begins to watch it. Never rejects. */
  async read(): Promise<Layers | undefined> {
    const key = copyKeyOf(this.#init.names, this.program);
    let watch = this.#watch;
    if (watch?.key !== key) {
      watch?.life.abort();
      watch = { key, life: new AbortController(), answered: Promise.withResolvers() };
      this.#watch = watch;
      void this.#follow(watch);
    }
    await watch.answered.promise;
    return watch.copy;
  }

  /** Takes note of a decision. Saves the settings in use in the background, if they come from the store. */
  update(): void {
    const { client, active } = this.#init;
    if (active.refusal === undefined) this.#stopWatching();
    this.#warnIfMissing();
    if (active.usedRevision === undefined || this.#life.isClosing) return;
    this.#isSaveDue = true;
    this.#saving ??= this.#keepSaving();
    this.#cancelRenewal ??= later(client.runtime, dayMs - (client.runtime.wall() % dayMs), () => this.#renew(), { background: true });
  }

  /** Makes the next save ask the store, which may have been restored. */
  forget(): void {
    if (this.#saved !== undefined) this.#saved = { ...this.#saved, start: '' };
  }

  /** Makes a save that is due at once. Only a client that closes waits for it. */
  close(): void {
    void this.#life.close();
  }

  async #shutDown(): Promise<void> {
    this.#cancelRenewal?.();
    this.#watch?.life.abort();
    for (let before = -1; this.#saving !== undefined && before < this.#answers;) {
      before = this.#answers;
      await within(this.#init.client.runtime, closeMs, this.#saving);
    }
  }

  #renew(): void {
    this.#cancelRenewal = undefined;
    this.update();
  }

  #stopWatching(): void {
    this.#watch?.life.abort();
    this.#watch = undefined;
  }

  async #follow(watch: Watch): Promise<void> {
    const { client, names, active } = this.#init;
    const { signal } = watch.life;
    const take = (view: View | undefined, error?: unknown): void => {
      const [kv] = view?.values() ?? [];
      if (view !== undefined) watch.copy = copyIn(names, kv);
      watch.error = error;
      // Processes whose clocks show different days must not answer each other's saves.
      if (kv === undefined || watch.copy === undefined || !hasDigest(kv, this.draft.digest)) this.forget();
      if (!signal.aborted) void active.decide();
    };
    while (!signal.aborted && !this.#life.isClosing) {
      try {
        const view = await client.view(watch.key, { signal });
        take(view);
        watch.answered.resolve();
        for await (const _ of view.changes()) take(view);
        return;
      } catch (error) {
        if ((error as Error).message !== (watch.error as Error | undefined)?.message) take(undefined, error);
        watch.answered.resolve();
        await sleep(client.runtime, retryMs, { background: true });
      }
    }
    watch.answered.resolve();
  }

  async #keepSaving(): Promise<void> {
    const { client, onState } = this.#init;
    const { signal } = this.#life;
    let backoffMs = 0;
    while (this.#isSaveDue) {
      await pause(client, backoffMs + this.#spreadMs * Math.max(0, 1 + Math.log(client.runtime.random()) / crowding), signal);
      this.#isSaveDue = false;
      const startedAt = client.runtime.monotonic();
      let hasLost = false;
      let error: unknown;
      try {
        hasLost = !(await this.#save());
      } catch (cause) {
        error = cause;
      }
      const isTemporary = isRetryable(error) || isConclaveError(error, 'no-space');
      backoffMs = isTemporary ? retryMs : 0;
      // On a slow store, all processes would join each race, and keep the store slow.
      const wantedMs = hasLost ? spread.factor * (client.runtime.monotonic() - startedAt) : this.#spreadMs / 2;
      this.#spreadMs = Math.min(spread.msMax, Math.max(spread.msMin, wantedMs));
      if (hasLost) this.#isSaveDue = true;
      else if (isTemporary) this.#isSaveDue = !signal.aborted;
      else if (error !== this.#saveError && !signal.aborted) {
        this.#saveError = error;
        this.#warnIfMissing();
        onState();
      }
    }
    this.#saving = undefined;
  }

  /** Replaces the copy, unless it is newer, or has the same settings and was saved today. Resolves with false after a lost race. */
  async #save(): Promise<boolean> {
    const { client, names, active, program } = this.#init;
    const { usedRevision = 0n } = active;
    const key = copyKeyOf(names, this.program);
    const shared = copyKeyOf(names, program());
    const { draft } = this;
    const last = this.#saved;
    if (last?.key === key && last.start === draft.ofDay) return true;
    // The instance has lost its last setting. Its own copy would grow old.
    if (last !== undefined && last.key !== shared && key === shared) await client.background.delete(last.key);
    const { value } = keyOf(key);
    const check = client.txn().if(value.greaterThan(draft.ofDay), value.lessThan(`${draft.ofDay}~`));
    const { succeeded, revision: now, responses } = await check.else(get(key)).commit();
    this.#answers++;
    // The store was restored, and the process has yet to learn that.
    if (now < usedRevision) return true;
    const old = responses[0] as KeyValue | undefined;
    const { revision = 0n } = copyIn(names, old) ?? {};
    const isOlder = revision < usedRevision;
    const isDue = !succeeded && (isOlder || old === undefined || hasDigest(old, draft.digest));
    if (isDue && !(await this.#replace(key, old, draft.valueAt(isOlder ? usedRevision : revision)))) return false;
    this.#saved = { key, start: draft.ofDay };
    return true;
  }

  /** Writes the copy on a new lease, and revokes the lease that is left over. Resolves with false if another process was faster. */
  async #replace(key: string, old: KeyValue | undefined, value: string): Promise<boolean> {
    const { client } = this.#init;
    const lease = randomLeaseId(client.runtime);
    // A lease that stays by mistake has no key, and expires.
    const revoke = async (id = 0n): Promise<void> => void (id !== 0n && (await client.lease.revoke(id).catch(() => undefined)));
    await client.lease.grantById(lease, ttlSeconds);
    this.#answers++;
    const write = client.background
      .txn()
      .if(keyOf(key).modRevision.equals(old?.modRevision ?? 0n))
      .then(put(key, value, { lease }));
    try {
      const { succeeded } = await write.commit();
      this.#answers++;
      await revoke(succeeded ? old?.lease : lease);
      return succeeded;
    } catch (error) {
      if (isConclaveError(error) && error.outcome === 'not-applied') await revoke(lease);
      // The old copy would keep replaced secrets, and would take a new process far back.
      if (isConclaveError(error, 'request-too-large')) await revoke(old?.lease);
      throw error;
    }
  }

  #isOfInstance(key: string): boolean {
    return key.startsWith(prefixBelow('instance', []));
  }

  #warnIfMissing(): void {
    const { client, names, active } = this.#init;
    const why = this.whyMissing;
    // Without any valid settings, the start rejects with the reason.
    if (why !== undefined && why !== this.#warned && active.accepted !== undefined)
      client.runtime.log.warn(
        { code: 'CONCLAVE_INVALID_SETTING', service: names[1] },
        `a new process of ${names[1]} needs a cache to start until its settings are corrected, because it has no last good copy of them: ${why}`,
      );
    this.#warned = why;
  }
}
