import type { Namespace, View, ViewChange, ViewResync } from '@conclave/sdk';
import { waitUntil } from '@conclave/sdk/internal';
import type { LastGood } from '../../core/files/last-good.ts';
import { ResilientView, type ResilientViewStart } from '../../core/resilient-view.ts';
import { cacheTextOf, storedInCache } from '../storage/copy-record.ts';
import { byKey, Layout, type StoredKey, toStoredKey, withChanges } from '../storage/layout.ts';
import type { ActiveSettings } from '../validation/active-settings.ts';
import { refusal } from '../validation/schema-validator.ts';

/** Time for which a write waits for the first view, after a start without the store. */
const firstViewMs = 10_000;

export interface StoreFollowerInit<T> {
  readonly client: Namespace;
  /** Environment, service, and the instance if there is one. */
  readonly names: readonly string[];
  readonly active: ActiveSettings<T>;
  readonly cache: LastGood | undefined;
  /** Called before content is decided that does not continue the history so far. The store may have been restored. */
  onGap(): void;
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
      targets: new Layout(init.names).targets,
      subject: `the settings of ${init.names[1]}`,
      offersCache: true,
      onView: (view) => this.#beginView(view),
      onChange: (view, change) => this.#onChange(view, change),
      onSynced: (isSynced) => {
        // A caller that waits for `isSynced` must find the changes that it has missed.
        this.#isCatchingUp = isSynced && this.#isDeciding;
        init.active.setSynced(isSynced && !this.#isCatchingUp && init.active.usedRevision !== undefined);
        this.#wake();
      },
      onEnd: init.onEnd,
    });
  }

  get isLoaded(): boolean {
    return this.#isRestored || this.#init.active.usedRevision !== undefined;
  }

  /**
   * Resolves once the content of the store is decided, or sooner with a cache or `lazy`.
   *
   * @throws errors of the view
   */
  async open(start: ResilientViewStart): Promise<void> {
    const { cache, active, names } = this.#init;
    const isRestored = await this.#restore();
    this.#isRestored = isRestored;
    const refused = start.lazy === true && !isRestored ? await active.restore(new Map()) : undefined;
    if (refused !== undefined)
      throw refusal(`with the option lazy, ${names[1]} needs valid settings without the store: add defaults, or remove lazy`, refused);
    await this.#resilientView.open({ ...start, cache: isRestored ? cache : undefined });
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

  /** Takes note of a decision, which a change of the copy or of a secret file may have caused. */
  onDecided(): void {
    const { cache, active, client, names } = this.#init;
    if (active.usedRevision === undefined) return;
    this.#updateSynced();
    const text = cache && cacheTextOf(names, active.inUse);
    if (text !== undefined && text !== this.#saved) cache?.save(text, client);
    this.#saved = text;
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
    this.#init.onGap();
    const begun = this.#init.active.decide({ revision: view.revision, stored: byKey(view.values()) });
    this.#work = begun.then(() => this.#decideAll(view));
    await begun;
  }

  #updateSynced(): void {
    const { active } = this.#init;
    const { view, signal } = this.#resilientView;
    active.setSynced(!signal.aborted && view?.state.state === 'synced' && !this.#isCatchingUp && active.usedRevision !== undefined);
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
    const { active, onGap } = this.#init;
    while (this.#undecided[0]?.isComplete === true && this.#resilientView.view === view && !isOver(view)) {
      const { revision, isResync, changes } = this.#undecided.shift() as Received;
      if (isResync) onGap();
      await active.decide({ revision, stored: withChanges(active.actual, changes) });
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
    const { cache, active, client, names } = this.#init;
    const [, service] = names;
    const cached = await cache?.read(`the settings of ${service}`, (text) => storedInCache(names, text));
    if (cached === undefined) return false;
    if ((await active.restore(cached)) === undefined) return true;
    // This is normal after a change of the schema.
    client.runtime.log.warn({ service }, 'ignoring the cached settings, which are no longer valid');
    return false;
  }
}

function isOver({ state: { state } }: View): boolean {
  return state === 'failed' || state === 'closed';
}
