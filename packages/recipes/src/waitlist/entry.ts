import {
  type Comparison,
  ConclaveError,
  del,
  get,
  type KeyValue,
  key,
  type ListResult,
  list,
  prefix,
  put,
  type RequestOptions,
  type Value,
} from '@conclave/sdk';
import { recipeError } from '../core/errors.ts';
import { refuseStray } from './holder.ts';
import { isReader } from './kind.ts';
import { LeaseState } from './lease-state.ts';
import type { TurnRule } from './turn.ts';
import { copyable, guardFailed, type Waiter, writeTo } from './waiter.ts';

/** Result of writing a waiter's keys. */
export interface Entry {
  readonly token: bigint;
  readonly revision: bigint;
  /** Results of the reads of the rule at that revision; undefined if they are not known. */
  readonly found: readonly (readonly KeyValue[])[] | undefined;
}

interface EntryRequest {
  readonly waiter: Waiter;
  readonly value: Value;
  /** Whether an earlier attempt, or a copy of this one, may have written the keys. */
  isRepeat: boolean;
}

/**
 * Writes the keys of a waiter, or finds those of an earlier attempt. The transaction can be retried after a lost response, because
 * the keys contain the id of the lease.
 */
export async function enqueue(request: EntryRequest, rule: TurnRule): Promise<Entry> {
  const { waiter, value } = request;
  const { client, queues, keys, lease } = waiter;
  const result = await client.background
    .txn()
    .if(...lease.guards, ...keys.map((own) => key(own).missing()))
    .then(...keys.map((own) => put(own, value, { lease })), ...rule.reads(queues, undefined))
    .else(...keys.map((own) => get(own)))
    .commit(optionsOf(request));
  const { revision } = result;
  if (result.succeeded) {
    const lists = result.responses.slice(keys.length) as ListResult[];
    return { token: revision, revision, found: lists.map(({ kvs }) => kvs.filter((other) => other.createRevision !== revision)) };
  }
  if (result.responses.every((existing) => existing === undefined)) throw guardFailed(lease);
  const token = await resume(request, result.responses);
  if (token === undefined) throw leaseInUse(waiter);
  return { token, revision, found: undefined };
}

/** Writes the keys of a waiter only if its queues are empty. */
export async function enterIfEmpty(request: EntryRequest, onlyIf: Comparison | undefined): Promise<Entry | undefined> {
  const { waiter, value } = request;
  const { client, queues, keys, lease } = waiter;
  const ranges = queues.map((queue) => prefix(`${queue}/`));
  const result = await client.background
    .txn()
    .if(...lease.guards, ...ranges.map((range) => key(range).missing()), ...(onlyIf === undefined ? [] : [onlyIf]))
    .then(...keys.map((own) => put(own, value, { lease })))
    .else(...ranges.map((range) => list(range, { sort: { by: 'createRevision', order: 'ascend' }, limit: 1 })))
    .commit(optionsOf(request));
  const { revision } = result;
  if (result.succeeded) return { token: revision, revision, found: [] };
  const oldest = result.responses.map(({ kvs }) => kvs[0]);
  if (onlyIf === undefined && oldest.every((one) => one === undefined)) throw guardFailed(lease);
  const found = result.responses.map(({ kvs }) => kvs);
  refuseStray(waiter, found);
  const token = await resume(request, oldest);
  return token === undefined ? undefined : { token, revision, found: [] };
}

/** Allows a copy only if the lease can be revoked afterwards, because a late copy would create the keys again. */
function optionsOf(request: EntryRequest): RequestOptions | undefined {
  if (!request.waiter.ownsLease) return undefined;
  return copyable(() => {
    request.isRepeat = true;
    request.waiter.mayArriveLate = true;
  });
}

/** Returns the token of existing keys, if they are those of this waiter and it may continue with them. */
async function resume({ waiter, value, isRepeat }: EntryRequest, existing: readonly (KeyValue | undefined)[]): Promise<bigint | undefined> {
  const { keys, lease } = waiter;
  const [first] = existing;
  const strays = waiter.mayFindStray ? existing.filter((one, at) => one?.key === keys[at]) : [];
  // After a lost response the keys are usually those of this call, which keeps its position unless a sweep is about to delete them.
  const isKept = isRepeat && strays.length === keys.length && strays.every((one) => isOwnWrite(waiter, one, first));
  if (strays.length > 0 && !isKept) {
    for (const { key: name, createRevision: token } of strays as KeyValue[])
      await writeTo({ ...waiter, key: name, keys: [name], token }, del(name));
    throw new ConclaveError({ code: 'guard-failed', message: `a stray place of ${waiter.name} was removed`, outcome: 'not-applied' });
  }
  // A lease that was taken over still has the keys of its previous process. Within this process, `LeaseState` prevents two calls from using
  // the same keys.
  if (first === undefined || !(isRepeat || lease.isTakenOver)) return undefined;
  const token = first.createRevision;
  if (existing.some((one, at) => one === undefined || one.key !== keys[at] || one.createRevision !== token)) return undefined;
  if (Buffer.compare(first.valueBytes, typeof value === 'object' ? value : Buffer.from(String(value))) === 0) return token;
  if (isReader(first) && !isReader({ value: String(value) })) {
    // Readers may have joined a writer that has downgraded its lock, so a new writer queues behind them.
    await writeTo({ ...waiter, token }, del(waiter.key));
    throw new ConclaveError({ code: 'guard-failed', message: `the downgraded lock ${waiter.name} is taken anew`, outcome: 'not-applied' });
  }
  // If a key is deleted in the meantime, the waiting or holding caller notices it.
  for (const own of keys) await writeTo({ ...waiter, key: own, keys: [own], token }, put(own, value, { lease }));
  return token;
}

function isOwnWrite({ lease }: Waiter, one: KeyValue | undefined, first: KeyValue | undefined): boolean {
  return one !== undefined && one.createRevision === first?.createRevision && !LeaseState.of(lease).isBeingSwept(one.createRevision);
}

export function leaseInUse({ lease, queues }: Waiter): ConclaveError {
  const remedy = lease.isTakenOver
    ? 'continue it with the same names as its previous process'
    : 'release it first, or pass no lease or session';
  return recipeError('lease-in-use', `lease ${lease.id.toString(16)} already has a place under ${queues.join('/ or ')}/: ${remedy}`);
}
