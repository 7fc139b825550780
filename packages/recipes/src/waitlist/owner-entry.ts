/** Keys of a lock that belongs to an owner. See "Locks of an owner" in DESIGN.md. */

import { hash } from 'node:crypto';
import {
  type Comparison,
  ConclaveError,
  del,
  get,
  type KeyValue,
  key,
  list,
  type Namespace,
  prefix,
  type RequestOptions,
} from '@conclave/sdk';
import { within } from '@conclave/sdk/internal';
import { beforeClose } from '../core/closing.ts';
import { askerFields, type Ownership, ownershipIn } from './holder.ts';
import { fullName } from './nesting.ts';
import type { Target } from './target.ts';

/** Longest time for which a closing client waits for the revocation of a lease without keys. */
const revokeMsMax = 1_000;

/** Oldest key of each queue of a lock; undefined for an empty queue. */
export type Heads = readonly (KeyValue | undefined)[];

/** Key with the revision of its last write. */
export type WrittenKey = Pick<KeyValue, 'key' | 'modRevision'>;

/** Keys that an owner has at the heads of the queues. */
export interface OwnerEntry extends Ownership {
  readonly kvs: readonly [KeyValue, ...KeyValue[]];
  /** False if somebody has deleted one of the keys of a held lock. The others then only block their queues. */
  readonly isWhole: boolean;
}

/** Lock as one owner asks for it. */
export class OwnerClaim {
  readonly client: Namespace;
  readonly name: string;
  readonly queues: readonly string[];
  readonly owner: string;
  /** If set, only the held keys with this token count as the owner's entry. */
  readonly token: bigint | undefined;
  /** Digest of the list of names. The list itself would make the keys of 64 names too large for one request. */
  readonly #names: string;

  constructor({ client, name, queues = [name] }: Omit<Target, 'kind'>, owner: string, token: bigint | undefined) {
    this.client = client;
    this.name = name;
    this.queues = queues;
    this.owner = owner;
    this.token = token;
    const names = queues.map((queue) => fullName(client, queue)).sort();
    this.#names = hash('sha256', JSON.stringify(names), 'base64url').slice(0, 16);
  }

  /** Returns the value of a key that waits. */
  value(ttlSeconds: number): string {
    const ownership: Ownership = { owner: this.owner, names: this.#names, ttlSeconds, isHeld: false };
    return `{"kind":"lock"${askerFields(this.client)},${JSON.stringify(ownership).slice(1)}`;
  }

  isOwn(kv: KeyValue | undefined): kv is KeyValue {
    return kv !== undefined && ownershipIn(kv.value)?.owner === this.owner;
  }

  async readHeads(options?: RequestOptions): Promise<Heads> {
    const reads = this.queues.map((queue) => list(prefix(`${queue}/`), { sort: { by: 'createRevision' }, limit: 1 }));
    const { responses } = await this.client
      .txn()
      .then(...reads)
      .commit(options);
    return responses.map(({ kvs }) => kvs[0]);
  }

  /**
   * Returns the owner's keys if it holds the lock, or if it is its turn.
   *
   * @throws ConclaveError `conflict` if it holds one of the names as part of another list
   */
  entryIn(heads: Heads): OwnerEntry | undefined {
    const own = heads
      .filter((head) => this.isOwn(head))
      .map((kv) => ({ kv, ...(ownershipIn(kv.value) as Ownership) }))
      .filter(({ kv, isHeld }) => this.token === undefined || (isHeld && kv.createRevision === this.token));
    const other = own.find(({ isHeld, names }) => isHeld && names !== this.#names);
    if (other !== undefined) throw this.#overlapError(other.kv);
    const first = own.find(({ isHeld }) => isHeld) ?? own[0];
    if (first?.names !== this.#names) return undefined;
    const { kv, ...ownership } = first;
    const rest = own.flatMap((one) => (one !== first && one.kv.createRevision === kv.createRevision ? one.kv : []));
    const isWhole = rest.length === heads.length - 1;
    return isWhole || ownership.isHeld ? { ...ownership, kvs: [kv, ...rest], isWhole } : undefined;
  }

  /** Deletes the keys of an entry, unless they were written since they were read. Then it returns the entry as it is now. */
  async remove({ kvs, isWhole }: OwnerEntry, options?: RequestOptions): Promise<OwnerEntry | 'removed' | 'ended'> {
    const result = await this.client
      .txn()
      .if(...unchanged(kvs))
      .then(...kvs.map((kv) => del(kv.key)))
      .else(...kvs.map((kv) => get(kv.key)))
      .commit(options);
    if (result.succeeded) return 'removed';
    const left = result.responses.filter((kv): kv is KeyValue => kv?.createRevision === kvs[0].createRevision);
    const [first, ...rest] = left;
    const ownership = first && ownershipIn(first.value);
    if (first === undefined || ownership === undefined) return 'ended';
    return { ...ownership, kvs: [first, ...rest], isWhole: isWhole && left.length === kvs.length };
  }

  /** Revokes a lease in the background. No key may be on it, or on its way there. It then blocks nobody, so a failure is ignored. */
  discard(lease: bigint): void {
    const { client } = this;
    const letClose = beforeClose(client, () => undefined);
    const revoked = client.lease.revoke(lease).catch(() => undefined);
    void within(client.runtime, revokeMsMax, revoked).finally(letClose);
  }

  #overlapError(held: KeyValue): ConclaveError {
    const { name, owner } = this;
    const taken = held.key.slice(0, held.key.lastIndexOf('/'));
    const message = `the owner ${owner} holds ${taken} as a lock whose names differ from ${name}, so nothing was changed: pass the names with which it was taken, or unlock those first`;
    return new ConclaveError({ code: 'conflict', message, outcome: 'not-applied', details: { name, owner, key: held.key } });
  }
}

export function unchanged(kvs: readonly WrittenKey[]): Comparison[] {
  return kvs.map((kv) => key(kv.key).modRevision.equals(kv.modRevision));
}

export function stillThere(kvs: readonly KeyValue[]): Comparison[] {
  return kvs.map((kv) => key(kv.key).createRevision.equals(kv.createRevision));
}
