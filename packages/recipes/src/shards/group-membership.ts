import { type HeldKey, key, type Lease, prefix, put, type Session } from '@conclave/sdk';
import { onAbort } from '@conclave/sdk/internal';
import type { StartOptions } from '../core/arguments.ts';
import { Presence, presenceKeysOf, waitBriefly } from '../core/presence/presence.ts';
import { ResilientView } from '../core/resilient-view.ts';
import { Coordinator, type CoordinatorInit } from './coordinator.ts';
import { Holdings, type HoldingsHost } from './holdings.ts';
import type { ItemList } from './item-list.ts';
import { type MemberEntry, type Roster, recordOf, type ShardMember } from './layout.ts';

export interface MembershipHost extends CoordinatorInit, Pick<HoldingsHost, 'own'> {
  readonly id: string;
  readonly ttlSeconds: number;
  self(): ShardMember;
  list(): ItemList;
  onMembers(members: readonly ShardMember[]): void;
  onSynced(): void;
}

/** Part of a member that uses the store: its session and record, the roster, and the roles that follow from the roster. */
export class GroupMembership {
  readonly #host: MembershipHost;
  readonly #resilientView: ResilientView;
  /** Uses the member's key as its mark. A coordinator may attach grants to a lease only if its role covers all keys of that lease. */
  readonly #presence: Presence;
  #session: Session | undefined;
  #record: HeldKey | undefined;
  /** Latest record without its time, and that time. */
  #change: { readonly content: string; readonly at: string } | undefined;
  #announced: Promise<void> = Promise.resolve();
  #rewriting: Promise<void> | undefined;
  #roster: Roster = { entries: [], lists: new Map() };
  #holdings: Holdings | undefined;
  #coordinator: Coordinator | undefined;
  /** Record of this member under its present lease, as the roster shows it. */
  #entry: MemberEntry | undefined;
  #isRosterSynced = false;
  #isPublishing = false;
  #isReviewDue = false;

  constructor(host: MembershipHost) {
    const { client, name, layout } = host;
    this.#host = host;
    this.#presence = new Presence(client, { ...presenceKeysOf('shards', name), marks: layout.members }, { key: layout.members + host.id });
    this.#resilientView = new ResilientView({
      client,
      targets: [prefix(layout.roster)],
      subject: `the members of the group ${name}`,
      onKeys: (view) => {
        this.#roster = layout.rosterIn(view.values());
        this.#review();
        host.onMembers(this.#roster.entries.map(({ member }) => member));
      },
      onSynced: (isSynced) => {
        this.#isRosterSynced = isSynced;
        host.onSynced();
      },
      onEnd: () => undefined,
    });
  }

  get isSynced(): boolean {
    const holdings = this.#holdings;
    holdings?.checkAge();
    this.#resilientView.checkAge();
    return holdings?.lease.state === 'held' && holdings.isSynced && this.#isRosterSynced && this.#entry !== undefined;
  }

  /** Joins the group. Unless it is lazy, it resolves when the store has the record. */
  async open({ timeoutMs, lazy, signal }: StartOptions): Promise<void> {
    const { client, id, layout, ttlSeconds } = this.#host;
    const startedAt = client.runtime.monotonic();
    const rest = () => ({ signal, deadlineMs: timeoutMs ? Math.max(1, startedAt + timeoutMs - client.runtime.monotonic()) : undefined });
    const session = await client.session({ ttlSeconds, lazy, ...rest() });
    if (this.#resilientView.signal.aborted) return await session.close();
    this.#session = session;
    this.#presence.start();
    this.#record = session.hold(layout.members + id, this.#presentRecord(), { ifTaken: 'overwrite' });
    this.#record.status().subscribe(({ state }) => {
      if (state === 'failed') void this.#rewrite();
    });
    session.hold(async ({ lease }) => {
      this.#use(lease);
      return undefined;
    });
    if (lazy !== true) await this.#record.placed(rest());
    await this.#resilientView.open({ lazy, timeoutMs: rest().deadlineMs });
  }

  /** Writes the present record. Keeps trying after a rejection. */
  announce(): Promise<void> {
    const written = this.#record?.update(this.#presentRecord()) ?? Promise.resolve();
    this.#announced = written.catch(() => this.#rewrite());
    // Reviews now, because a record that returns to its stored value causes no event in the roster.
    this.#review();
    return written;
  }

  /** Revokes the lease, which deletes the record and the remaining grants. */
  async close(): Promise<void> {
    void this.#resilientView.close();
    // Members that record no stop would otherwise leave the group as dead.
    const ignoresOthers = this.#roster.entries.some(({ recordsPresence }) => !recordsPresence);
    try {
      await this.#session?.close();
    } finally {
      // Comes after the revocation, so that the last of several leaving members finds no other.
      await waitBriefly(this.#host.client, this.#presence.stop(ignoresOthers));
    }
  }

  /** Keeps the time while the rest is the same, so that a repeated list does not look like a deploy to the doctor. */
  #presentRecord(): string {
    const self = this.#host.self();
    const content = recordOf(self);
    if (this.#change?.content !== content) this.#change = { content, at: new Date(this.#host.client.runtime.wall()).toISOString() };
    return recordOf(self, { changedAt: this.#change.at, recordsPresence: !this.#presence.isRefused });
  }

  /** Resolves when the record is in place, or the member has closed. A session does not repeat a write that was refused. */
  #rewrite(): Promise<void> {
    this.#rewriting ??= this.#host.issues
      .persist(this.#resilientView.signal, async (options) => await this.#record?.update(this.#presentRecord(), options))
      .finally(() => {
        this.#rewriting = undefined;
      });
    return this.#rewriting;
  }

  #use(lease: Lease): void {
    if (lease.state !== 'held' || this.#holdings?.lease === lease) return;
    const holdings = new Holdings({ ...this.#host, announced: () => this.#announced }, lease);
    this.#holdings = holdings;
    onAbort(lease.signal, () => {
      this.#holdings = undefined;
      holdings.close();
      this.#review();
    });
    this.#review();
  }

  #review(): void {
    const host = this.#host;
    const { entries } = this.#roster;
    const lease = this.#holdings?.lease;
    const entry = entries.find(({ member, kv }) => member.id === host.id && kv.lease === lease?.id);
    if (lease !== undefined && entry !== undefined && entry.kv.lease !== this.#entry?.kv.lease)
      void this.#recordStart(lease, entry.kv.modRevision);
    this.#entry = entry;
    const own = entry === entries[0] ? entry?.kv : undefined;
    if (this.#coordinator?.own.createRevision !== own?.createRevision || this.#coordinator?.own.lease !== own?.lease) {
      this.#coordinator?.close();
      this.#coordinator = own && new Coordinator(host, own);
    }
    this.#coordinator?.setRoster(this.#roster, host.list());
    if (lease !== undefined && entry !== undefined && this.#mustPublish(entry)) void this.#publish(lease);
    host.onSynced();
  }

  async #recordStart(lease: Lease, joinedAt: bigint): Promise<void> {
    const wasRefused = this.#presence.isRefused;
    await this.#presence.use(lease, joinedAt);
    // After a rejection, `announce` keeps trying, and reports an issue.
    if (this.#presence.isRefused !== wasRefused && !this.#resilientView.signal.aborted) await this.announce().catch(() => undefined);
  }

  /** The coordinator knows its own list. It gets each other list from the oldest member that has it. */
  #mustPublish(entry: MemberEntry): boolean {
    const { entries, lists } = this.#roster;
    const { digest } = this.#host.list();
    if (digest === entries[0]?.member.digest || lists.has(digest)) return false;
    return entries.find(({ member }) => member.digest === digest && !member.isLeaving) === entry;
  }

  async #publish(lease: Lease): Promise<void> {
    this.#isReviewDue = this.#isPublishing;
    if (this.#isPublishing) return;
    this.#isPublishing = true;
    const { client, layout, issues } = this.#host;
    const { digest, text } = this.#host.list();
    const name = layout.lists + digest;
    const transaction = client.background
      .txn()
      .if(key(name).missing())
      .then(put(name, text, { lease }));
    await issues.persist(lease.signal, (options) => transaction.commit(options));
    this.#isPublishing = false;
    if (this.#isReviewDue) this.#review();
  }
}
