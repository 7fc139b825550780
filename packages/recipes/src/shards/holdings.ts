import { del, key, type Lease, prefix, txn, type View } from '@conclave/sdk';
import { toGuard } from '../core/guard.ts';
import { ResilientView } from '../core/resilient-view.ts';
import { batchMax, isReadable } from './coordinator.ts';
import type { Grant, Layout } from './layout.ts';
import type { Ownership, OwnershipHost, OwnershipInit } from './ownership.ts';

export interface HoldingsHost extends Pick<OwnershipHost, 'client' | 'name' | 'issues'> {
  readonly layout: Layout;
  /** Starts the body. */
  own(init: Omit<OwnershipInit, 'previous'>): Ownership;
  /** Resolves when the record of the member is written, so that a released item is not granted to it again. */
  announced(): Promise<void>;
  onSynced(): void;
}

/** Follows the grants under one lease, and deletes each when its body has ended. */
export class Holdings {
  readonly lease: Lease;
  readonly #host: HoldingsHost;
  readonly #resilientView: ResilientView;
  /** By key. An entry stays until the view shows its grant as deleted, so that no body runs for a released grant. */
  readonly #owned = new Map<string, Ownership>();
  readonly #ended = new Map<Ownership, string>();
  #highestToken = 0n;
  #isReleasing = false;
  isSynced = false;

  constructor(host: HoldingsHost, lease: Lease) {
    this.lease = lease;
    this.#host = host;
    this.#resilientView = new ResilientView({
      client: host.client,
      targets: [prefix(host.layout.grantsOf(lease.id))],
      subject: `the items of this member of the group ${host.name}`,
      onView: (view) => this.#load(view),
      onChange: (view, change) => (change.type === 'resync' ? this.#load(view) : this.#note(view, (change.kv ?? change.old).key)),
      onSynced: (isSynced) => {
        this.isSynced = isSynced;
        host.onSynced();
      },
      onEnd: () => undefined,
    });
    void this.#resilientView.open({ lazy: true });
  }

  checkAge(): void {
    this.#resilientView.checkAge();
  }

  /** Called when the lease has ended. */
  close(): void {
    void this.#resilientView.close();
    for (const ownership of this.#owned.values()) ownership.lose('the lease of the member ended', this.lease.signal.reason);
  }

  /** A restored store brings back grants that were released. They are released again, and start no body. */
  #load(view: View): void {
    if (!isReadable(view)) return;
    const seenToken = this.#highestToken;
    for (const [name, ownership] of this.#owned) this.#releaseAtEnd(ownership, name);
    for (const name of new Set([...this.#owned.keys(), ...Array.from(view.values(), (kv) => kv.key)])) this.#note(view, name, seenToken);
  }

  /** @param seenToken - a grant up to this token that is not owned here was released before */
  #note(view: View, name: string, seenToken = 0n): void {
    if (!isReadable(view)) return;
    const grant = this.#host.layout.grantIn(view.get(name));
    const known = this.#owned.get(name);
    if (known !== undefined && known.token !== grant?.kv.createRevision) {
      this.#owned.delete(name);
      known.lose('its key was deleted or overwritten');
    }
    if (grant === undefined) return;
    const ownership = this.#owned.get(name) ?? this.#begin(grant);
    if (ownership !== known && ownership.token <= seenToken) ownership.release('the store was restored');
    if (grant.isMoving) ownership.release('it moves to another member');
  }

  #begin({ item, kv: { key: name, createRevision: token } }: Grant): Ownership {
    const guard = toGuard(this.#host.client, key(name).createRevision.equals(token));
    const ownership = this.#host.own({ item, token, guard, lease: this.lease });
    this.#owned.set(name, ownership);
    if (token > this.#highestToken) this.#highestToken = token;
    this.#releaseAtEnd(ownership, name);
    return ownership;
  }

  #releaseAtEnd(ownership: Ownership, name: string): void {
    void ownership.ended.then(() => {
      if (this.#owned.get(name) !== ownership) return;
      this.#ended.set(ownership, name);
      if (!this.#isReleasing) void this.#release();
    });
  }

  async #release(): Promise<void> {
    const { client, issues } = this.#host;
    const { signal } = this.#resilientView;
    this.#isReleasing = true;
    // Bodies that were stopped together share a transaction.
    await new Promise<void>((resolve) => client.runtime.endOfTurn(resolve));
    while (this.#ended.size > 0 && !signal.aborted) {
      const deletions = [];
      for (const [ownership, name] of this.#ended) {
        if (deletions.length === batchMax) break;
        this.#ended.delete(ownership);
        // The guard keeps a late request from deleting a later grant of the item.
        if (this.#owned.get(name) === ownership) deletions.push(txn().if(ownership.guard).then(del(name)));
      }
      await this.#host.announced();
      const transaction = client.background.txn().then(...deletions);
      if (deletions.length > 0) await issues.persist(signal, (options) => transaction.commit(options));
    }
    this.#isReleasing = false;
  }
}
