import { type Comparison, del, get, key as keyOf, list, type Namespace, prefix, put } from '@conclave/sdk';
import type { Writes } from '../config/store.ts';
import { Following } from '../core/following.ts';
import { type LastGood, patience } from '../core/last-good.ts';
import type { FlagSnapshot, FlagStore, FlagStoreSink } from './flag-store.ts';
import type { FlagKey, FlagLayout } from './layout.ts';

export interface EtcdFlagStoreInit {
  readonly client: Namespace;
  readonly project: string;
  readonly layout: FlagLayout;
  readonly cache: LastGood | undefined;
  readonly sink: FlagStoreSink;
}

/** Content of the cache. */
interface Cached {
  /** Prefix of all keys, which contains the version of the format and the name of the project. */
  readonly of: string;
  readonly keys: readonly (readonly [key: string, value: string, revision: string])[];
}

/** Keys of a project in etcd, followed by a view. */
export class EtcdFlagStore implements FlagStore {
  readonly #init: EtcdFlagStoreInit;
  readonly #following: Following;
  #isTelling = false;

  constructor(init: EtcdFlagStoreInit) {
    this.#init = init;
    this.#following = new Following({
      client: init.client,
      targets: [prefix(init.layout.home)],
      subject: `the flags of ${init.project}`,
      onView: () => this.#tell(),
      onChange: () => this.#tellSoon(),
      onSynced: (isSynced) => init.sink.onSynced(isSynced),
      onEnd: () => void this.close(),
    });
  }

  /**
   * Resolves once the flags are loaded, from the store or from the cache.
   *
   * @throws errors of the view
   */
  async open(): Promise<void> {
    const { client, cache } = this.#init;
    if (await this.#restore()) await this.#following.openWithin((signal) => patience(client, signal), cache?.path);
    else await this.#following.open(undefined);
  }

  async read(changesKey: string): Promise<FlagSnapshot> {
    const { client, layout } = this.#init;
    const { revision, responses } = await client
      .txn()
      .then(list(prefix(layout.home)), get(changesKey))
      .commit();
    const [listed, changes] = responses;
    return { revision, keys: listed?.kvs ?? [], changes: changes?.value };
  }

  async write(writes: Writes, since: bigint, guarded?: readonly string[]): Promise<bigint | undefined> {
    const { client, layout } = this.#init;
    const untouched = (guarded ?? layout.targets).map((target): Comparison => keyOf(target).modRevision.lessThan(since + 1n));
    const operations = [...writes].map(([key, value]) => (value === undefined ? del(key) : put(key, value)));
    const { succeeded, revision } = await client
      .txn()
      .if(...untouched)
      .then(...operations)
      .commit();
    if (!succeeded) return undefined;
    // The write has succeeded, even if this process cannot see it yet.
    await this.#following.view?.reach({ atLeast: revision }).then(
      () => this.#tell(),
      () => undefined,
    );
    return revision;
  }

  async close(): Promise<void> {
    const closed = this.#following.close();
    this.#init.sink.onEnd();
    await closed;
    await this.#init.cache?.saved();
  }

  /** Reports the changes of a turn together. */
  #tellSoon(): void {
    if (this.#isTelling) return;
    this.#isTelling = true;
    this.#init.client.runtime.endOfTurn(() => {
      this.#isTelling = false;
      this.#tell();
    });
  }

  #tell(): void {
    const { view } = this.#following;
    if (view === undefined || view.state.state === 'failed' || view.state.state === 'closed') return;
    const { cache, layout, sink } = this.#init;
    const found = [...view.values()];
    sink.onKeys(found);
    const keys = found.map(({ key, value, modRevision }) => [key, value, `${modRevision}`] as const);
    cache?.save(JSON.stringify({ of: layout.home, keys } satisfies Cached));
  }

  /** Loads the cache. Resolves with false if there is none, or if it cannot be used. */
  async #restore(): Promise<boolean> {
    const { cache, layout, project, sink } = this.#init;
    const text = await cache?.read();
    if (text === undefined) return false;
    try {
      const { of, keys } = JSON.parse(text) as Cached;
      if (of !== layout.home) throw new TypeError(`the file contains ${of}`);
      sink.onKeys(keys.map(([key, value, revision]): FlagKey => ({ key, value, modRevision: BigInt(revision) })));
      return true;
    } catch {
      // The message of the parser would quote the file.
      cache?.ignore(`is damaged, or does not belong to the flags of ${project}`);
      return false;
    }
  }
}
