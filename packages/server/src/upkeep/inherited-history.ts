import type { Applier } from '../apply/apply.ts';
import type { MemberTable } from '../membership/member-table.ts';
import type { Store } from '../storage/backend/store.ts';

export interface InheritedHistoryOptions {
  readonly store: Pick<Store, 'get' | 'put' | 'isFull' | 'isReadable' | 'isEntryOpen'>;
  readonly applier: Pick<Applier, 'maintain'>;
  readonly members: Pick<MemberTable, 'clusterVersion'>;
  readonly mvcc: { readonly revision: number; readonly compactRevision: number };
}

/** Row of the table `meta`: the last inherited revision, in 8 bytes, big endian. */
const endRow = new TextEncoder().encode('inheritedRevision');

/**
 * Knows whether the store has history from a backup, or from a release up to entry version 3. Those releases never compacted by
 * themselves, so their users may rely on old revisions. A row keeps that knowledge across restarts, and snapshots pass it on.
 */
export class InheritedHistory {
  readonly #options: InheritedHistoryOptions;
  #endRevision = 0;

  constructor(options: InheritedHistoryOptions) {
    this.#options = options;
    // A restored backup has keys, and no cluster version yet.
    if (options.members.clusterVersion === undefined && options.mvcc.revision > 1) this.#endRevision = options.mvcc.revision;
    this.update();
  }

  /** True until a compaction has passed the inherited revisions, and while the cluster has the version of such a release. */
  get isPresent(): boolean {
    return this.#isClusterOlder || Math.max(0, this.#options.mvcc.compactRevision) < this.#endRevision;
  }

  /** Stores the row if it is due, or reads the one that a snapshot has brought. */
  update(): void {
    const { store, applier, mvcc } = this.#options;
    if (!store.isReadable) return;
    const row = store.get('meta', endRow);
    const stored = row === undefined ? 0 : Number(Buffer.from(row).readBigUint64BE());
    this.#endRevision = Math.max(this.#endRevision, stored, this.#isClusterOlder ? mvcc.revision : 0);
    if (this.#endRevision === stored || store.isFull || store.isEntryOpen) return;
    const value = Buffer.alloc(8);
    value.writeBigUint64BE(BigInt(this.#endRevision));
    applier.maintain(() => store.put('meta', endRow, value));
  }

  get #isClusterOlder(): boolean {
    const { clusterVersion } = this.#options.members;
    return clusterVersion !== undefined && clusterVersion.entryVersion <= 3;
  }
}
