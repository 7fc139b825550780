import { compareBytes, type DeleteRangeRequest, KeyRange, MemberLimits, type PutRequest, type RequestOp } from '@conclave/protocol';
import type { LeaseTable } from '../lease/lease-table.ts';
import type { MemberTable } from '../membership/member-table.ts';
import type { Mvcc } from '../mvcc/mvcc.ts';
import type { Steps } from '../mvcc/steps.ts';
import { overLimit } from '../refusal.ts';
import type { Store } from '../storage/backend/store.ts';
import { versionOf } from './entry.ts';

interface State {
  readonly store: Store;
  readonly mvcc: Mvcc;
  readonly leases: LeaseTable;
  readonly members: MemberTable;
}

/**
 * Limits the keys that one entry deletes, because every member holds all changes of an entry in memory. A lease must be able to
 * expire, and does so in one revision: so the limit applies when keys are attached to it, never when it ends.
 *
 * All members must refuse the same entries. So each publishes its setting through the log, into a row of `meta`, and the lowest
 * one holds. There is no limit while the cluster version allows members that know none.
 */
export class DeleteLimit {
  readonly #state: State;
  #cached: number | undefined;
  #listener: (() => void) | undefined;

  constructor(state: State) {
    this.#state = state;
    state.members.listen(() => this.#changed());
  }

  /** Returns the limit of a member; undefined if it has published none. */
  of(member: bigint): number | undefined {
    const row = this.#state.store.get('meta', rowKey(member));
    return row === undefined ? undefined : MemberLimits.decode(row).maxDeleteKeys;
  }

  /** Stores the limit of a member. For apply only. */
  publish(member: bigint, limits: MemberLimits): void {
    this.#state.store.put('meta', rowKey(member), new Uint8Array(MemberLimits.encode(limits)));
    this.#changed();
  }

  /** Calls the listener, during apply, whenever the limits or the cluster version may have changed. At most one listener. */
  listen(listener: () => void): void {
    this.#listener = listener;
  }

  /** @throws StatusError `too-many-deletions`, `too-many-lease-keys` */
  *checkTxn(steps: readonly RequestOp[]): Steps<void> {
    const deletions: DeleteRangeRequest[] = [];
    const attachments: PutRequest[] = [];
    for (const { requestDeleteRange, requestPut } of steps) {
      if (requestDeleteRange !== undefined) deletions.push(requestDeleteRange);
      if (requestPut !== undefined && requestPut.lease !== 0n) attachments.push(requestPut);
    }
    if (deletions.length > 0) yield* this.checkDeletions(deletions);
    this.checkAttachments(attachments);
  }

  /** @throws StatusError `too-many-deletions` */
  *checkDeletions(deletions: readonly DeleteRangeRequest[]): Steps<void> {
    const max = this.#maxKeys;
    if (max === Number.POSITIVE_INFINITY || (deletions.length <= max && deletions.every(({ rangeEnd }) => rangeEnd.length === 0))) return;
    const ranges = deletions.map(({ key, rangeEnd }) => KeyRange.fromWire(key, rangeEnd)).filter((range) => !range.isEmpty());
    let count = 0;
    let countedTo: Uint8Array = new Uint8Array(0);
    for (const { start, end } of ranges.sort((a, b) => compareBytes(a.start, b.start))) {
      if (end !== undefined && compareBytes(end, countedTo) <= 0) continue;
      count += yield* this.#state.mvcc.countUpTo(compareBytes(start, countedTo) < 0 ? countedTo : start, end, max + 1 - count);
      if (count > max) throw overLimit('too-many-deletions', `the limit is ${max}: delete smaller ranges, ${raiseIt}`);
      if (end === undefined) return;
      countedTo = end;
    }
  }

  /** @throws StatusError `too-many-lease-keys` */
  checkAttachments(puts: readonly PutRequest[]): void {
    const { leases, mvcc } = this.#state;
    const max = this.#maxKeys;
    if (max === Number.POSITIVE_INFINITY || puts.every(({ lease }) => leases.keyCount(lease) + puts.length <= max)) return;
    const counts = new Map<bigint, number>();
    for (const { key, lease } of puts) {
      if (mvcc.index.head(key)?.lease === lease) continue;
      const count = (counts.get(lease) ?? leases.keyCount(lease)) + 1;
      if (count > max) throw overLimit('too-many-lease-keys', `the limit is ${max}: use another lease, ${raiseIt}`);
      counts.set(lease, count);
    }
  }

  get #maxKeys(): number {
    const { members } = this.#state;
    if ((members.clusterVersion?.entryVersion ?? 0) < versionOf('memberLimits')) return Number.POSITIVE_INFINITY;
    this.#cached ??= Math.min(...members.list().map(({ id }) => this.of(id) ?? Number.POSITIVE_INFINITY));
    return this.#cached;
  }

  #changed(): void {
    this.#cached = undefined;
    this.#listener?.();
  }
}

const raiseIt = 'or raise --max-delete-keys on all members';

function rowKey(member: bigint): Uint8Array {
  return new TextEncoder().encode(`limits/${member.toString(16)}`);
}
