import { del, key, type Lease, type Namespace, txn } from '@conclave/sdk';
import { Backoff } from '@conclave/sdk/internal';
import { ClientState } from './client-state.ts';
import type { Waiter } from './waiter.ts';

export type WaiterKeys = Pick<Waiter, 'client' | 'keys'>;

/** Number of keys that are remembered for each lease and namespace. */
const keysMax = 10_000;
const sweepMsMin = 1_000;

/** Keys of the waiters that have left a lease in one namespace, the oldest first. */
interface FormerKeys {
  readonly client: Namespace;
  readonly keys: Set<string>;
}

/**
 * Deletes *strays*: keys of former waiters that a late copy of a request, or a restore, has brought back. A stray would block its queue for
 * as long as the lease is renewed.
 */
export class Sweeper {
  /** Create revisions of the keys for which a deletion was sent. */
  readonly sweptRevisions: Set<bigint> = new Set();
  readonly #runtime: Namespace['runtime'];
  readonly #lease: Lease;
  readonly #former = new Map<string, FormerKeys>();
  #timer: { cancel(): void } | undefined;
  /** Sweeps since a waiter last left. They back off up to the TTL, because late requests become rare. */
  #sweeps = 0;

  constructor(client: Namespace, lease: Lease) {
    this.#runtime = client.runtime;
    this.#lease = lease;
  }

  add({ client, keys }: WaiterKeys): void {
    const { namespaceId } = ClientState.of(client);
    const left = this.#former.getOrInsertComputed(namespaceId, () => ({ client, keys: new Set() }));
    for (const name of keys) left.keys.add(name);
    if (left.keys.size > 2 * keysMax) for (const name of [...left.keys].slice(0, keysMax)) left.keys.delete(name);
    if (this.#timer !== undefined && this.#delayMs === sweepMsMin) return;
    this.#sweeps = 0;
    this.#sweepLater();
  }

  remove({ client, keys }: WaiterKeys): boolean {
    const left = this.#former.get(ClientState.of(client).namespaceId);
    if (this.#timer === undefined) this.#sweepLater();
    return keys.filter((name) => left?.keys.delete(name)).length > 0;
  }

  get #delayMs(): number {
    return this.#sweeps === 0 ? sweepMsMin : Backoff.ceilingMs(sweepMsMin, this.#lease.ttlSeconds * 1_000, this.#sweeps);
  }

  #sweepLater(): void {
    this.#timer?.cancel();
    this.#timer = this.#runtime.timer(this.#delayMs, () => void this.#sweep(), { background: true });
  }

  async #sweep(): Promise<void> {
    const lease = this.#lease;
    const present = [...this.#former.values()].filter(({ keys }) => keys.size > 0);
    this.#timer = undefined;
    // An idle lease expires with its strays.
    if (lease.state !== 'held' || present.length === 0 || (present[0] as FormerKeys).client.lease.isIdle(lease)) return;
    this.#sweeps++;
    this.#sweepLater();
    try {
      for (const left of present) await this.#deleteStrays(left);
    } catch (err) {
      this.#runtime.log.debug({ err }, 'a lease could not be checked for stray places; the next check follows');
    }
  }

  async #deleteStrays({ client, keys }: FormerKeys): Promise<void> {
    const lease = this.#lease;
    const attached = (await client.lease.timeToLive(lease.id, { keys: true }))?.keys ?? [];
    for (const name of attached) {
      const stray = keys.has(name) ? await client.get(name) : undefined;
      // A call that has taken the key since then deals with the stray itself.
      if (stray === undefined || !keys.has(name)) continue;
      this.sweptRevisions.add(stray.createRevision);
      // A call of an owner may move the stray to another lease, and then holds the lock with it.
      const deletion = txn().if(key(name).createRevision.equals(stray.createRevision), key(name).lease.equals(lease.id)).then(del(name));
      await client.background
        .txn()
        .if(...lease.guards)
        .then(deletion)
        .commit();
    }
  }
}
