import type { Namespace, View, ViewChange, ViewResync } from '@conclave/sdk';
import { waitUntil } from '@conclave/sdk/internal';
import { type LastGood, parseKeys, writeKeys } from '../../core/files/last-good.ts';
import { ResilientView, type ResilientViewStart } from '../../core/resilient-view.ts';
import { byKey, type Layout, type Stored, type StoredKey, toStoredKey, withChanges } from '../storage/layout.ts';
import { StorePast } from '../storage/store-past.ts';
import { isTrialKey } from '../storage/trial-record.ts';
import type { Verdicts, Witnesses } from '../storage/verdicts.ts';
import type { ActiveSettings, Stop } from '../validation/active-settings.ts';
import { refusal } from '../validation/schema-validator.ts';

/** Time for which a write waits for the first view, after a start without the store. */
const firstViewMs = 10_000;

export interface StoreFollowerInit<T> {
  readonly client: Namespace;
  readonly service: string;
  readonly layout: Layout;
  readonly active: ActiveSettings<T>;
  readonly cache: LastGood | undefined;
  readonly verdicts: Verdicts;
  readWitnesses(stored: Stored): Promise<Witnesses | undefined>;
  /** Called when all changes up to a revision are accepted or refused. */
  onDecided(revision: bigint): void;
  /** Called if the process cannot start with the content at a revision. */
  onStop(stop: Stop, revision: bigint): Promise<void> | undefined;
  /** Called when the client was closed, or the signal of the start was aborted. */
  onEnd(): void;
}

/** Changes of one revision. */
interface Received {
  readonly revision: bigint;
  /** Set if the history was compacted, and the changes are its net result. */
  readonly isResync: boolean;
  readonly changes: Map<string, StoredKey | undefined>;
  isComplete: boolean;
}

/**
 * Layers in etcd, followed by a view. Processes changes one revision at a time, so that the result does not depend on how they
 * are batched.
 */
export class StoreFollower<T> {
  readonly #init: StoreFollowerInit<T>;
  readonly #resilientView: ResilientView;
  /** Issues of the content of the latest view, if the process cannot start with it. */
  #refused: Stop | undefined;
  /** Revisions that were received and are not processed yet. */
  #undecided: Received[] = [];
  #work: Promise<void> | undefined;
  /** Set from the arrival of a change until all are processed. */
  #isDeciding = false;
  /** Set while the view is synced again, but its changes have not all been processed. */
  #isCatchingUp = false;
  readonly #waiting: (() => void)[] = [];
  #saved: string | undefined;
  #isRestored = false;

  constructor(init: StoreFollowerInit<T>) {
    this.#init = init;
    this.#resilientView = new ResilientView({
      client: init.client,
      targets: init.layout.targets,
      subject: `the settings of ${init.service}`,
      offersCache: true,
      onView: (view) => this.#beginView(view),
      onChange: (view, change) => this.#onChange(view, change),
      onSynced: (isSynced) => {
        // A caller that waits for `isSynced` must find the changes that it has missed.
        this.#isCatchingUp = isSynced && this.#isDeciding;
        init.active.setSynced(isSynced && !this.#isCatchingUp && init.active.hasLoaded);
        this.#wake();
      },
      onEnd: init.onEnd,
    });
  }

  get isLoaded(): boolean {
    return this.#isRestored || this.#init.active.hasLoaded;
  }

  /**
   * Resolves once there are valid settings, from the store or from the cache. Resolves with the issues if there are none.
   *
   * @throws errors of the view
   */
  async open(start: ResilientViewStart): Promise<Stop | undefined> {
    const { cache, active, service } = this.#init;
    const isRestored = await this.#restore();
    this.#isRestored = isRestored;
    const refused = start.lazy === true && !isRestored ? await active.restore(new Map()) : undefined;
    if (refused !== undefined)
      throw refusal(`with the option lazy, ${service} needs valid settings without the store: add defaults, or remove lazy`, refused);
    await this.#resilientView.open({ ...start, cache: isRestored ? cache : undefined });
    return this.#refused;
  }

  /**
   * Resolves once all changes up to a revision are processed.
   *
   * @throws ConclaveError `deadline-exceeded`, …
   */
  async settled(revision: bigint): Promise<void> {
    if (this.#resilientView.view === undefined && !this.#resilientView.signal.aborted)
      await waitUntil<void>(
        this.#init.client,
        { deadlineMs: firstViewMs },
        (resolve) => void this.#waiting.push(resolve),
        () => undefined,
      );
    const { view } = this.#resilientView;
    if (view === undefined) return;
    await view.reach({ atLeast: revision });
    await this.#work;
  }

  /** Takes note of new content of the secret files, which may have put refused changes into use. */
  onSecretFiles(): void {
    const { active, verdicts } = this.#init;
    if (this.#resilientView.view === undefined || this.#work !== undefined || !active.hasLoaded) return;
    verdicts.update(active);
    this.#updateSynced();
    this.#save();
  }

  checkAge(): void {
    this.#resilientView.checkAge();
  }

  async close(): Promise<void> {
    const closed = this.#resilientView.close();
    this.#wake();
    this.#init.active.end();
    await closed;
    await this.#init.cache?.saved();
  }

  async #beginView(view: View): Promise<void> {
    this.#undecided = [];
    this.#isDeciding = false;
    const { revision } = view;
    const begun = this.#begin(byKey(view.values()), revision);
    this.#work = begun.then(() => {
      if (this.#resilientView.view === view) this.#init.onDecided(revision);
      return this.#decideAll(view);
    });
    this.#refused = await begun;
    if (this.#refused === undefined) this.#save();
  }

  async #begin(stored: Stored, revision: bigint): Promise<Stop | undefined> {
    const { client, layout, active, verdicts, readWitnesses } = this.#init;
    const past = new StorePast(client, layout, { revision, stored });
    const refused = await active.begin(past, async () => verdicts.evidence(active, await readWitnesses(stored)));
    if (refused !== undefined) await this.#init.onStop(refused, revision);
    else verdicts.update(active);
    this.#updateSynced();
    return refused;
  }

  #updateSynced(): void {
    const { active } = this.#init;
    const { view, signal } = this.#resilientView;
    active.setSynced(!signal.aborted && view?.state.state === 'synced' && !this.#isCatchingUp && active.hasLoaded);
  }

  #onChange(view: View, change: ViewChange | ViewResync): void {
    const { revision, endsRevision } = change;
    const last = this.#undecided.at(-1);
    const isNew = last?.revision !== revision || change.type === 'resync';
    const received: Received = isNew ? { revision, isResync: change.type === 'resync', changes: new Map(), isComplete: false } : last;
    if (isNew) this.#undecided.push(received);
    if (change.type !== 'resync') received.changes.set((change.kv ?? change.old).key, change.kv && toStoredKey(change.kv));
    this.#isDeciding = true;
    if (endsRevision !== true) return;
    received.isComplete = true;
    this.#work ??= Promise.resolve().then(() => this.#decideAll(view));
  }

  /** Processes the received changes, revision by revision. */
  async #decideAll(view: View): Promise<void> {
    const { active, verdicts } = this.#init;
    while (this.#undecided[0]?.isComplete === true && this.#resilientView.view === view && !isOver(view)) {
      const { revision, isResync, changes } = this.#undecided.shift() as Received;
      // A resync can combine many changes. One invalid setting must not block the others. Nor may a change be laid over nothing.
      if (isResync || !active.hasLoaded) await this.#begin(withChanges(active.actual, changes), revision);
      else {
        await active.decide(changes);
        verdicts.update(active, { revision, changes });
      }
      if (this.#resilientView.view === view) this.#init.onDecided(revision);
      this.#save();
    }
    if (this.#resilientView.view !== view) return;
    this.#work = undefined;
    this.#isDeciding = this.#undecided.length > 0;
    if (this.#isCatchingUp && !this.#isDeciding) {
      this.#isCatchingUp = false;
      this.#updateSynced();
    }
  }

  /** Wakes the callers of `settled` that wait for the first view. */
  #wake(): void {
    for (const resolve of this.#waiting.splice(0)) resolve();
  }

  /** Loads the cache. Resolves with false if there is none, or if its settings are no longer valid. */
  async #restore(): Promise<boolean> {
    const { cache, active, client, layout, service, verdicts } = this.#init;
    const cached = await cache?.read(`the settings of ${service}`, (text) => ({
      stored: byKey(parseKeys(layout.prefixOf('service'), text)),
      verdicts: JSON.parse(text).verdicts as unknown,
    }));
    if (cached === undefined) return false;
    verdicts.restore(cached.stored, cached.verdicts);
    if ((await active.restore(cached.stored)) === undefined) return true;
    // This is normal after a change of the schema.
    client.runtime.log.warn({ service }, 'ignoring the cached settings, which are no longer valid');
    return false;
  }

  #save(): void {
    const { cache, active, client, layout, verdicts } = this.#init;
    if (cache === undefined || !active.hasLoaded) return;
    const lasting = [...active.inUse.values()].filter(({ key }) => !isTrialKey(key));
    const keys = lasting.map(({ key, value, revision = 0n }) => ({ key, value, modRevision: revision }));
    const text = writeKeys(layout.prefixOf('service'), keys, { verdicts });
    if (text !== this.#saved) cache.save(text, client);
    this.#saved = text;
  }
}

function isOver({ state: { state } }: View): boolean {
  return state === 'failed' || state === 'closed';
}
