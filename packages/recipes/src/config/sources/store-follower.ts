import { type Namespace, type View, type ViewChange, type ViewResync, waitUntil } from '@conclave/sdk';
import { type LastGood, parseKeys, writeKeys } from '../../core/files/last-good.ts';
import { Following, type FollowingStart } from '../../core/following.ts';
import { byKey, type Layout, type Stored, type StoredKey, toStoredKey, withChanges } from '../storage/layout.ts';
import { isTrialKey } from '../storage/trial-record.ts';
import type { ActiveSettings } from '../validation/active-settings.ts';
import { type Refused, refusal } from '../validation/schema-validator.ts';

/** Maximum number of previous values looked up when the store contains invalid settings. */
const previousValuesMax = 100;
/** Time for which a write waits for the first view, after a start without the store. */
const firstViewMs = 10_000;

export interface StoreFollowerInit<T> {
  readonly client: Namespace;
  readonly service: string;
  readonly layout: Layout;
  readonly active: ActiveSettings<T>;
  readonly cache: LastGood | undefined;
  /** Called when all changes up to a revision are accepted or refused. */
  onDecided(revision: bigint): void;
  /** Called when the client was closed, or the signal of the start was aborted. */
  onEnd(): void;
}

interface ReceivedChange {
  readonly revision: bigint;
  /** Undefined after a resync: the history was compacted, and the other changes of this revision are its net result. */
  readonly key: string | undefined;
  /** Undefined if the key was deleted. */
  readonly now: StoredKey | undefined;
}

/**
 * Layers in etcd, followed by a view. Processes changes one revision at a time, so that the result does not depend on how they
 * are batched.
 */
export class StoreFollower<T> {
  readonly #init: StoreFollowerInit<T>;
  readonly #following: Following;
  /** Issues of the content of the latest view, if there are no valid settings at all. */
  #refused: Refused | undefined;
  /** Content of the view, as of the changes received so far. */
  #known: Map<string, StoredKey> = new Map();
  /** Changes that were received and are not processed yet. */
  #undecided: ReceivedChange[] = [];
  #work: Promise<void> | undefined;
  /** Set from the arrival of a change until all are processed. */
  #isDeciding = false;
  /** Set while the view is synced again, and the settings are not yet. */
  #isCatchingUp = false;
  readonly #waiting: (() => void)[] = [];
  #saved: Stored | undefined;

  constructor(init: StoreFollowerInit<T>) {
    this.#init = init;
    this.#following = new Following({
      client: init.client,
      targets: init.layout.targets,
      subject: `the settings of ${init.service}`,
      offersCache: true,
      onView: (view) => this.#beginView(view),
      onChange: (view, change) => this.#onChange(view, change),
      onSynced: (isSynced) => {
        // A caller that waits for `isSynced` must find the changes that it has missed.
        this.#isCatchingUp = isSynced && this.#isDeciding;
        init.active.setSynced(isSynced && !this.#isCatchingUp);
        this.#wake();
      },
      onEnd: init.onEnd,
    });
  }

  /**
   * Resolves once there are valid settings, from the store or from the cache. Resolves with the issues if there are none.
   *
   * @throws errors of the view
   */
  async open(start: FollowingStart): Promise<Refused | undefined> {
    const { cache, active, service } = this.#init;
    const isRestored = await this.#restore();
    const refused = start.lazy === true && !isRestored ? await active.restore(new Map()) : undefined;
    if (refused !== undefined)
      throw refusal(`with the option lazy, ${service} needs valid settings without the store: add defaults, or remove lazy`, refused);
    await this.#following.open({ ...start, cachePath: isRestored ? cache?.path : undefined });
    return this.#refused;
  }

  /**
   * Resolves once all changes up to a revision are processed.
   *
   * @throws ConclaveError `deadline-exceeded`, …
   */
  async settled(revision: bigint): Promise<void> {
    if (this.#following.view === undefined && !this.#following.signal.aborted)
      await waitUntil<void>(
        this.#init.client,
        { deadlineMs: firstViewMs },
        (resolve) => void this.#waiting.push(resolve),
        () => undefined,
      );
    const { view } = this.#following;
    if (view === undefined) return;
    await view.reach({ atLeast: revision });
    await this.#work;
    // The view may deliver the rest of its changes in a later turn.
    while (!isOver(view) && !this.#hasReceivedAll(view)) await new Promise<void>((resolve) => this.#waiting.push(resolve));
  }

  checkAge(): void {
    this.#following.checkAge();
  }

  async close(): Promise<void> {
    const closed = this.#following.close();
    this.#wake();
    this.#init.active.end();
    await closed;
    await this.#init.cache?.saved();
  }

  async #beginView(view: View): Promise<void> {
    this.#known = new Map(byKey(view.values()));
    this.#undecided = [];
    this.#isDeciding = false;
    const { revision } = view;
    const begun = this.#begin(new Map(this.#known));
    this.#work = begun.then(() => {
      if (this.#following.view === view) this.#init.onDecided(revision);
      return this.#decideAll(view);
    });
    this.#refused = await begun;
    this.#save();
  }

  #begin(stored: Stored): Promise<Refused | undefined> {
    let left = previousValuesMax;
    return this.#init.active.begin(stored, async (one) => (left-- > 0 ? await this.#previousValue(one) : undefined));
  }

  #onChange(view: View, change: ViewChange | ViewResync): void {
    const { revision } = change;
    if (change.type === 'resync') this.#undecided.push({ revision, key: undefined, now: undefined });
    else {
      const { key } = change.kv ?? change.old;
      const now = change.kv === undefined ? undefined : toStoredKey(change.kv);
      if (now === undefined) this.#known.delete(key);
      else this.#known.set(key, now);
      this.#undecided.push({ revision, key, now });
    }
    this.#isDeciding = true;
    this.#work ??= Promise.resolve().then(() => this.#decideAll(view));
  }

  /** Processes the received changes, revision by revision. */
  async #decideAll(view: View): Promise<void> {
    const { active } = this.#init;
    for (let [first] = this.#undecided; first !== undefined && this.#following.view === view && !isOver(view); [first] = this.#undecided) {
      const { revision } = first;
      const next = this.#undecided.findIndex((change) => change.revision !== revision);
      // More changes of this revision are still to come.
      if (next < 0 && !this.#hasReceivedAll(view)) break;
      const received = this.#undecided.splice(0, next < 0 ? this.#undecided.length : next);
      const changes = new Map(received.flatMap(({ key, now }) => (key === undefined ? [] : [[key, now]])));
      // A resync can combine many changes. One invalid setting must not block the others.
      if (received.some(({ key }) => key === undefined)) await this.#begin(withChanges(active.actual, changes));
      else await active.decide(changes);
      if (this.#following.view === view) this.#init.onDecided(revision);
      this.#save();
    }
    if (this.#following.view !== view) return;
    this.#work = undefined;
    this.#isDeciding = this.#undecided.length > 0;
    if (this.#isCatchingUp && !this.#isDeciding) {
      this.#isCatchingUp = false;
      active.setSynced(view.state.state === 'synced');
    }
    this.#wake();
  }

  /** Wakes the callers of `settled`. */
  #wake(): void {
    for (const resolve of this.#waiting.splice(0)) resolve();
  }

  /** Returns whether all changes of the view were received. */
  #hasReceivedAll(view: View): boolean {
    if (view.size !== this.#known.size) return false;
    for (const { key, modRevision } of view.values()) if (this.#known.get(key)?.revision !== modRevision) return false;
    return true;
  }

  async #previousValue({ key, revision = 0n }: StoredKey): Promise<StoredKey | undefined> {
    if (revision < 2n) return undefined;
    try {
      const kv = await this.#init.client.get(key, { revision: revision - 1n });
      return kv === undefined ? undefined : toStoredKey(kv);
    } catch {
      // If the history or the store is unavailable, the setting is left out.
      return undefined;
    }
  }

  /** Loads the cache. Resolves with false if there is none, or if its settings are no longer valid. */
  async #restore(): Promise<boolean> {
    const { cache, active, client, layout, service } = this.#init;
    const keys = await cache?.read(`the settings of ${service}`, (text) => parseKeys(layout.prefixOf('service'), text));
    if (keys === undefined) return false;
    if ((await active.restore(byKey(keys))) === undefined) return true;
    // This is normal after a change of the schema.
    client.runtime.log.warn({ service }, 'ignoring the cached settings, which are no longer valid');
    return false;
  }

  #save(): void {
    const { cache, active, layout } = this.#init;
    if (cache === undefined || active.accepted === undefined || this.#saved === active.inUse) return;
    this.#saved = active.inUse;
    const lasting = [...active.inUse.values()].filter(({ key }) => !isTrialKey(key));
    const keys = lasting.map(({ key, value, revision = 0n }) => ({ key, value, modRevision: revision }));
    cache.save(writeKeys(layout.prefixOf('service'), keys));
  }
}

/** Returns whether the view has ended. The last changes received may then be an incomplete transaction. */
function isOver({ state: { state } }: View): boolean {
  return state === 'failed' || state === 'closed';
}
