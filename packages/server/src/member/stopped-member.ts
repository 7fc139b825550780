import { decodeConfChange, type Entry } from '@conclave/raft';
import { type Applied, Applier } from '../apply/apply.ts';
import { decodeEntry } from '../apply/entry.ts';
import { LeaseTable } from '../lease/lease-table.ts';
import { MemberTable } from '../membership/member-table.ts';
import { Mvcc } from '../mvcc/mvcc.ts';
import type { Store } from '../storage/backend/store.ts';
import { type MemberStorage, type MemberStorageOptions, openMemberStorage } from './member-storage.ts';

/** The applied state of a member that does not run, for the commands that work on data dirs. */
export class StoppedMember {
  readonly mvcc: Mvcc;
  readonly leases: LeaseTable;
  readonly members: MemberTable;
  readonly applier: Applier;
  readonly #store: Store;

  constructor(store: Store) {
    this.#store = store;
    this.mvcc = new Mvcc(store);
    this.leases = new LeaseTable(store);
    this.members = new MemberTable(store);
    this.applier = new Applier({ store, mvcc: this.mvcc, leases: this.leases, members: this.members });
  }

  /** Applies the next entry of the log. Returns the result of a normal request. */
  async apply({ index, term, type, data }: Entry): Promise<Applied | undefined> {
    let applied: Applied | undefined;
    if (type === 'confChange') {
      const change = decodeConfChange(data);
      this.applier.applyMembership(index, term, change, decodeEntry(change.context));
    } else if (data.length > 0) {
      applied = this.applier.apply(index, term, decodeEntry(data), false);
    } else {
      this.applier.applyEmpty(index, term);
    }
    if (this.#store.isFull) await this.#store.flush();
    return applied;
  }
}

/** Keeps a member's storage open during `use`. Rejects when the disk fails or is full. */
export async function withStorage<T>(
  options: Pick<MemberStorageOptions, 'runtime' | 'dataDir' | 'founder'>,
  use: (storage: MemberStorage) => Promise<T>,
): Promise<T> {
  let fail: (cause: Error) => void = () => undefined;
  const fatal = (cause: Error): never => {
    fail(cause);
    throw cause;
  };
  const storage = await openMemberStorage({ ...options, fatal, ports: {} });
  try {
    storage.giveUpRoom();
    return await new Promise<T>((resolve, reject) => {
      fail = reject;
      use(storage).then(resolve, reject);
    });
  } finally {
    await storage.log.close().finally(() => storage.close());
  }
}
