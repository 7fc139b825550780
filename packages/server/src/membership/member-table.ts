import { ClusterVersion, MemberRecord } from '@conclave/protocol';
import type { ConfState, MemberId } from '@conclave/raft';
import type { Row } from '../storage/backend/backend.ts';
import type { Store } from '../storage/backend/store.ts';

/** A member of the cluster. */
export interface ClusterMember {
  readonly id: MemberId;
  /** Empty until the member has published it; known from the start for a founder. A member with a name counts as started. */
  readonly name: string;
  /** Ascending. */
  readonly peerUrls: readonly string[];
  readonly clientUrls: readonly string[];
  readonly isLearner: boolean;
  /** Highest entry version that the member can apply; 0 until it has published it. */
  readonly entryVersion: number;
  /** Release of the member; empty until it has published it. */
  readonly serverVersion: string;
}

/**
 * The members of the cluster: a replicated table, the same on every member. Raft reads its configuration from here, so there is a
 * single copy: in etcd, which has two, removed members could return (issue 20967). Ids of removed members stay in the table, so
 * that they are never used again.
 *
 * Tables: `members` (id → MemberRecord) and, in `meta`, the cluster version.
 */
export class MemberTable {
  readonly #store: Store;
  #members: Map<MemberId, ClusterMember> = new Map();
  #list: readonly ClusterMember[] = [];
  /** Peer URLs that are barred, by the id of each removed member. */
  #removed: Map<MemberId, readonly string[]> = new Map();
  #clusterVersion: ClusterVersion | undefined;
  readonly #listeners: (() => void)[] = [];

  /** Reads all members into memory. */
  constructor(store: Store) {
    this.#store = store;
    this.#read();
  }

  /** Returns the members by ascending id. Returns the same array until the members change. */
  list(): readonly ClusterMember[] {
    return this.#list;
  }

  get(id: MemberId): ClusterMember | undefined {
    return this.#members.get(id);
  }

  /** Returns whether a member with this id was removed. The id cannot be used again. */
  isRemoved(id: MemberId): boolean {
    return this.#removed.has(id);
  }

  /** Peer URLs of the members that a user has removed, and that no user has added again. `serve` gives them no new member. */
  get barredUrls(): readonly string[] {
    return [...this.#removed.values()].flat();
  }

  get confState(): ConfState {
    return confStateOf(this.#list);
  }

  /** Version that all members support; undefined until they have decided on one. */
  get clusterVersion(): ClusterVersion | undefined {
    return this.#clusterVersion;
  }

  /** Calls the listener after each change, during apply, and after {@link reload}. The listener must not write. */
  listen(listener: () => void): void {
    this.#listeners.push(listener);
  }

  /** Reads the members again after a snapshot replaced the store. */
  reload(): void {
    this.#read();
    this.#notify();
  }

  // ---- writes: apply only -----------------------------------------------------------------------------------------------------

  /** Adds a member, whose id must never have been used. */
  add(member: ClusterMember): void {
    if (this.#members.has(member.id) || this.#removed.has(member.id))
      throw new Error(`member id ${member.id.toString(16)} was used before`);
    this.#put(member);
  }

  /** Changes an existing member. */
  change(id: MemberId, changes: Partial<Omit<ClusterMember, 'id'>>): void {
    const member = this.#members.get(id);
    if (member === undefined) throw new Error(`there is no member ${id.toString(16)}`);
    this.#put({ ...member, ...changes });
  }

  /** Removes a member forever. */
  remove(id: MemberId, barredUrls: readonly string[] = []): void {
    if (!this.#members.has(id)) throw new Error(`there is no member ${id.toString(16)}`);
    this.#putRemoved(id, barredUrls);
    this.#members.delete(id);
    this.#changed();
  }

  unbar(peerUrls: readonly string[]): void {
    for (const [id, barred] of this.#removed) if (barred.some((url) => peerUrls.includes(url))) this.#putRemoved(id, []);
  }

  #putRemoved(id: MemberId, barredUrls: readonly string[]): void {
    this.#store.put('members', idBytes(id), MemberRecord.encode({ id, isRemoved: true, peerUrls: [...barredUrls] }));
    this.#removed.set(id, barredUrls);
  }

  setClusterVersion(version: ClusterVersion): void {
    this.#store.put('meta', clusterVersionRow, ClusterVersion.encode(version));
    this.#clusterVersion = version;
    this.#notify();
  }

  #put(member: ClusterMember): void {
    this.#store.put('members', idBytes(member.id), MemberRecord.encode(recordOf(member)));
    this.#members.set(member.id, member);
    this.#changed();
  }

  #changed(): void {
    this.#list = [...this.#members.values()].sort((a, b) => (a.id < b.id ? -1 : 1));
    this.#notify();
  }

  #notify(): void {
    for (const listener of this.#listeners) listener();
  }

  #read(): void {
    const records = Array.from(this.#store.scan('members', lowestId, undefined), decodeRow);
    const members = records.filter((record) => !record.isRemoved);
    this.#list = members;
    this.#members = new Map(members.map((member) => [member.id, member]));
    this.#removed = new Map(records.filter((record) => record.isRemoved).map(({ id, peerUrls }) => [id, peerUrls]));
    this.#clusterVersion = storedClusterVersion(this.#store);
  }
}

function storedClusterVersion(state: Pick<Store, 'get'>): ClusterVersion | undefined {
  const row = state.get('meta', clusterVersionRow);
  return row === undefined ? undefined : ClusterVersion.decode(new Uint8Array(row));
}

/** Returns voters and learners by ascending id from the rows of the table `members`, which must be in the order of their keys. */
export function confStateFrom(rows: Iterable<Row>): ConfState {
  return confStateOf(Array.from(rows, decodeRow).filter(({ isRemoved }) => !isRemoved));
}

/** Lowest key of the table `members`. */
export const lowestId: Uint8Array = new Uint8Array(8);

/** Returns the record that the table stores for a member. */
export function recordOf(member: ClusterMember): MemberRecord {
  const { peerUrls, clientUrls } = member;
  return MemberRecord.create({ ...member, peerUrls: [...peerUrls], clientUrls: [...clientUrls] });
}

function confStateOf(members: readonly ClusterMember[]): ConfState {
  return {
    voters: members.filter(({ isLearner }) => !isLearner).map(({ id }) => id),
    learners: members.filter(({ isLearner }) => isLearner).map(({ id }) => id),
  };
}

function decodeRow({ value }: Row): MemberRecord {
  return MemberRecord.decode(new Uint8Array(value));
}

const clusterVersionRow = new TextEncoder().encode('clusterVersion');

function idBytes(id: MemberId): Uint8Array {
  const bytes = new Uint8Array(8);
  new DataView(bytes.buffer).setBigUint64(0, id);
  return bytes;
}
