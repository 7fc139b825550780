import {
  type Comparison,
  ConclaveError,
  del,
  type KeyValue,
  key as keyOf,
  type ListResult,
  list,
  type Namespace,
  type Operation,
  put,
  txn,
  type View,
  type ViewChange,
  type ViewResync,
} from '@conclave/sdk';
import { Following } from '../core/following.ts';
import { type LastGood, patience } from '../core/last-good.ts';
import { changed, type Decisions } from './decisions.ts';
import { type Layout, type Stored, type StoredKey, toStoredKey } from './layout.ts';
import type { Refused } from './rules.ts';
import type { ConfigStore, Snapshot, Writes } from './store.ts';

/** Maximum number of previous values looked up when the store contains invalid settings. */
const earlierMax = 100;
/** Number of operations in a nested transaction. */
const groupSize = 64;

export interface EtcdStoreInit<T> {
  readonly client: Namespace;
  readonly service: string;
  readonly layout: Layout;
  readonly decisions: Decisions<T>;
  readonly cache: LastGood | undefined;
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
export class EtcdStore<T> implements ConfigStore {
  readonly #init: EtcdStoreInit<T>;
  readonly #following: Following;
  /** Issues of the content of the latest view, if there are no valid settings at all. */
  #refused: Refused | undefined;
  /** Content of the view, as of the changes received so far. */
  #known: Map<string, StoredKey> = new Map();
  /** Changes that were received and are not processed yet. */
  #undecided: ReceivedChange[] = [];
  #work: Promise<void> | undefined;
  readonly #waiting: (() => void)[] = [];
  #saved: Stored | undefined;

  constructor(init: EtcdStoreInit<T>) {
    this.#init = init;
    this.#following = new Following({
      client: init.client,
      targets: init.layout.targets,
      subject: `the settings of ${init.service}`,
      onView: (view) => this.#take(view),
      onChange: (view, change) => this.#onChange(view, change),
      onSynced: (isSynced) => {
        init.decisions.setSynced(isSynced);
        this.#wake();
      },
      onEnd: () => void this.close(),
    });
  }

  /**
   * Resolves once there are valid settings, from the store or from the cache. Resolves with the issues if there are none.
   *
   * @throws errors of the view
   */
  async open(): Promise<Refused | undefined> {
    const { client, cache } = this.#init;
    if (await this.#restore()) await this.#following.openWithin((signal) => patience(client, signal), cache?.path);
    else await this.#following.open(undefined);
    return this.#refused;
  }

  async read(revision?: bigint): Promise<Snapshot> {
    const lists = this.#init.layout.targets.map((target) => list(target, { revision }));
    const result = await this.#init.client
      .txn()
      .then(...lists)
      .commit();
    const kvs = (result.responses as readonly ListResult[]).flatMap((listed) => listed.kvs);
    return { revision: revision ?? result.revision, stored: byKey(kvs) };
  }

  async write(writes: Writes, since: bigint): Promise<bigint | undefined> {
    const { client, layout } = this.#init;
    const untouched = layout.targets.map((target): Comparison => keyOf(target).modRevision.lessThan(since + 1n));
    const { succeeded, revision } = await client
      .txn()
      .if(...untouched)
      .then(...operationsOf(writes))
      .commit();
    if (!succeeded) return undefined;
    // The write has succeeded, even if this process cannot see it yet.
    await this.settled(revision).catch(() => undefined);
    return revision;
  }

  async settled(revision: bigint): Promise<void> {
    const { view } = this.#following;
    if (view === undefined) return;
    await view.reach({ atLeast: revision });
    await this.#work;
    // The view may deliver the rest of its changes in a later turn.
    while (!isOver(view) && !this.#knowsAll(view)) await new Promise<void>((resolve) => this.#waiting.push(resolve));
  }

  async close(): Promise<void> {
    const closed = this.#following.close();
    this.#wake();
    this.#init.decisions.end();
    await closed;
    await this.#init.cache?.saved();
  }

  async #take(view: View): Promise<void> {
    this.#known = new Map(byKey(view.values()));
    this.#undecided = [];
    const begun = this.#begin(new Map(this.#known));
    this.#work = begun.then(() => this.#decideAll(view));
    this.#refused = await begun;
    this.#save();
  }

  #begin(stored: Stored): Promise<Refused | undefined> {
    let left = earlierMax;
    return this.#init.decisions.begin(stored, async (one) => (left-- > 0 ? await this.#earlier(one) : undefined));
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
    this.#work ??= Promise.resolve().then(() => this.#decideAll(view));
  }

  /** Processes the received changes, revision by revision. */
  async #decideAll(view: View): Promise<void> {
    const { decisions } = this.#init;
    for (let [first] = this.#undecided; first !== undefined && this.#following.view === view && !isOver(view); [first] = this.#undecided) {
      const { revision } = first;
      const next = this.#undecided.findIndex((change) => change.revision !== revision);
      // More changes of this revision are still to come.
      if (next < 0 && !this.#knowsAll(view)) break;
      const received = this.#undecided.splice(0, next < 0 ? this.#undecided.length : next);
      const changes = new Map(received.flatMap(({ key, now }) => (key === undefined ? [] : [[key, now]])));
      // A resync can combine many changes. One invalid setting must not block the others.
      if (received.some(({ key }) => key === undefined)) await this.#begin(changed(decisions.actual, changes));
      else await decisions.decide(changes);
      this.#save();
    }
    if (this.#following.view !== view) return;
    this.#work = undefined;
    this.#wake();
  }

  /** Wakes the callers of `settled`. */
  #wake(): void {
    for (const resolve of this.#waiting.splice(0)) resolve();
  }

  /** Returns whether all changes of the view were received. */
  #knowsAll(view: View): boolean {
    if (view.size !== this.#known.size) return false;
    for (const { key, modRevision } of view.values()) if (this.#known.get(key)?.revision !== modRevision) return false;
    return true;
  }

  async #earlier({ key, revision = 0n }: StoredKey): Promise<StoredKey | undefined> {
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
    const { cache, decisions, client, service } = this.#init;
    const text = await cache?.read();
    if (text === undefined) return false;
    const stored = this.#cachedIn(text);
    if (stored === undefined) cache?.ignore(`is damaged, or does not belong to the settings of ${service}`);
    else if (await decisions.restore(stored)) return true;
    // This is normal after a change of the schema.
    else client.runtime.log.warn({ service }, 'ignoring the cached settings, which are no longer valid');
    return false;
  }

  #save(): void {
    const { cache, decisions, layout } = this.#init;
    if (cache === undefined || decisions.accepted === undefined || this.#saved === decisions.taken) return;
    this.#saved = decisions.taken;
    const keys = [...decisions.taken.values()].map(({ key, value, revision }) => [key, value, `${revision}`] as const);
    cache.save(JSON.stringify({ of: layout.prefixOf('service'), keys } satisfies Cached));
  }

  /** Parses the cache. Returns undefined if it is damaged or belongs to another service. */
  #cachedIn(text: string): Stored | undefined {
    try {
      const { of, keys } = JSON.parse(text) as Cached;
      if (of !== this.#init.layout.prefixOf('service')) return undefined;
      return new Map(keys.map(([key, value, revision]) => [key, { key, value, revision: BigInt(revision) }]));
    } catch {
      return undefined;
    }
  }
}

/** Content of the cache. */
interface Cached {
  /** Prefix of the service layer, which contains the version of the format and the name of the service. */
  readonly of: string;
  readonly keys: readonly (readonly [key: string, value: string, revision: string])[];
}

/**
 * Returns the operations of one transaction. Servers allow 128 by default, counted along each path through nested transactions, so
 * more operations are sent in groups.
 */
function operationsOf(writes: Writes): readonly Operation[] {
  const operations = [...writes].map(([key, value]) => (value === undefined ? del(key) : put(key, value)));
  if (operations.length <= 2 * groupSize) return operations;
  if (operations.length > groupSize ** 2) {
    const message = `nothing was written: one change can affect at most ${groupSize ** 2 / 2} keys of settings, not ${operations.length / 2}`;
    throw new ConclaveError({ code: 'too-many-operations', message, outcome: 'not-applied' });
  }
  const groups = Math.ceil(operations.length / groupSize);
  return Array.from({ length: groups }, (_, at) => txn().then(...operations.slice(at * groupSize, (at + 1) * groupSize)));
}

/** Returns whether the view has ended. The last changes received may then be an incomplete transaction. */
function isOver({ state: { state } }: View): boolean {
  return state === 'failed' || state === 'closed';
}

function byKey(kvs: Iterable<KeyValue>): Stored {
  return new Map([...kvs].map((kv) => [kv.key, toStoredKey(kv)]));
}
