import type { Feed } from '@conclave/sdk';
import { toName } from '../../core/arguments.ts';
import type { ChangeSource } from '../../core/journal/history.ts';
import type { Listing } from '../../core/listings/listing.ts';
import { filterRules, type NameFilter } from '../../core/listings/name-filter.ts';
import { OperationTable, type Operator } from '../../core/operator.ts';
import { type CallOptions, OptionTable } from '../../core/options.ts';
import { hasNamedCandidate } from '../../election/candidate-keys.ts';
import { ownershipIn } from '../../waitlist/holder.ts';
import { readerPart } from '../../waitlist/kind.ts';
import { type Contender, type ElectionRecords, followQueues, holdersIn, isOfLock, type Queue, readQueues } from '../../waitlist/queues.ts';
import { type HolderRemoved, queueRemoval, type RemoveOptions, removeHolder, removeRules } from '../../waitlist/removal.ts';
import { type DeadlockStep, deadlocksIn } from './deadlocks.ts';

/** Lock that is held or waited for. */
export interface LockInfo {
  readonly name: string;
  /** `unknown` if no contender says that it is a lock. It may then be an election of Go without values. */
  readonly kind: 'lock' | 'unknown';
  /** Null while the lock is blocked. A lock on several names has a holder only once that has all of them. */
  readonly holder: Contender | null;
  /** Further readers that hold the lock together with `holder`. Missing if there are none. */
  readonly coReaders?: readonly Contender[];
  /** Next holder first. */
  readonly waiters: readonly Contender[];
  /** Key that keeps everyone from getting the lock: data below `<name>/`, the holder of a nested name, or the first key of `waitsFor`. */
  readonly blockedBy: string | null;
  /** Set if the first waiter has asked for several names, and still waits for this other one. */
  readonly waitsFor?: string;
}

export interface LockList extends Listing {
  readonly locks: readonly LockInfo[];
  /**
   * Up to 100 circles of processes or owners that wait for each other. They are only possible deadlocks, because two requests of a process
   * may be independent. A circle is listed once each of its waits has lasted 10 s.
   */
  readonly deadlocks: readonly (readonly DeadlockStep[])[];
}

/** Forced releases, which cannot be undone. */
export const lockChanges: ChangeSource = {
  kind: 'lock',
  scopes: ['locks/'],
  prefixes: [],
  locate: (key) => {
    const queue = key.slice(0, key.lastIndexOf('/') + 1);
    const name = queue.slice(0, queue.endsWith(`/${readerPart}`) ? -readerPart.length - 1 : -1);
    return { scope: 'locks', subject: name, name };
  },
  summarize: ({ old, value }) => {
    if (value !== null) return 'kept by the holder until its work ends';
    const owner = ownershipIn(old ?? '')?.owner;
    return owner === undefined ? undefined : `taken from the owner ${owner}`;
  },
};

const listTable = new OperationTable<NameFilter & CallOptions>('locks.list', filterRules);
const watchTable = new OptionTable<NameFilter>('locks.watch', filterRules);
const releaseTable = new OperationTable<RemoveOptions>('locks.release', removeRules);

/**
 * Locks of all processes, including those of Go and `etcdctl`.
 *
 * @example
 * ```ts
 * import { operations } from '@conclave/recipes/operations';
 *
 * const ops = operations(client, { by: 'ada' });
 * ops.locks.watch({ prefix: 'accounts/' }).subscribe(({ deadlocks }) => console.log(deadlocks.length)).unsubscribe();
 * for (const { name, holder, waiters } of (await ops.locks.list()).locks) {
 *   console.log(name, holder?.process?.host, holder?.askedAt, waiters.length);
 *   if (holder?.process?.host === 'web-3') await ops.locks.release(name, { token: holder.token, reason: 'web-3 hangs' });
 * }
 * ```
 */
export class LockOperations {
  readonly #operator: Operator;

  /** @internal */
  constructor(operator: Operator) {
    this.#operator = operator;
  }

  /**
   * Returns the locks with their holders and queues, sorted by name. A lagging server may omit the newest locks. The process behind
   * a lock of Go or `etcdctl` is unknown.
   *
   * @throws ConclaveError `invalid-argument`, `unavailable`, `deadline-exceeded`, `cancelled`, …
   */
  async list(options: NameFilter & CallOptions = {}): Promise<LockList> {
    return await readQueues(this.#operator.client, { ...listTable.check(options), times: 'all' }, (queues, { kvs }) =>
      locksIn(queues, kvs, this.#operator.client.runtime.wall()),
    );
  }

  /** Emits the result of `list`, and again after each change. Without `name` or `prefix`, it receives every write of the store. */
  watch(options: NameFilter = {}): Feed<LockList> {
    return followQueues(this.#operator.client, { ...watchTable.check(options), times: 'all' }, (queues, { kvs }) =>
      locksIn(queues, kvs, this.#operator.client.runtime.wall()),
    );
  }

  /**
   * Takes a lock from its holder, so that the next waiter gets it. The signal of the holder aborts with `lock-lost`, but its work
   * may go on: a holder in Go is not told at all. The holder of a lock on several names keeps the others until its work has
   * ended, unless you pass them too. An owner is not told, and all names of its lock are freed at once, which needs the permission for each.
   *
   * @param name - a name, or several names of one holder
   * @throws ConclaveError `conflict` if the holder no longer has the token or the effect is not `ifValue`, `permission-denied`, …
   */
  async release(name: string | readonly string[], options: RemoveOptions): Promise<HolderRemoved> {
    const checked = releaseTable.check(options);
    const [first, ...rest] = [name].flat();
    const names = [toName(first as string, 'a lock'), ...rest.map((one) => toName(one, 'a lock'))] as const;
    return await removeHolder(this.#operator, queueRemoval(this.#operator.client, names, 'release'), checked);
  }
}

export function locksIn(all: readonly Queue[], records: ElectionRecords['kvs'], now: number): Pick<LockList, 'locks' | 'deadlocks'> {
  // Locks never have a value of their own.
  const mayBeLock = (queue: Queue): boolean => queue.contenders.some(({ value }) => value === '') && !hasNamedCandidate(records, queue);
  const queues = all.filter((queue) => queue.contenders.some(isOfLock) || mayBeLock(queue));
  const locks = queues.map((queue): LockInfo => {
    const { contenders, ...rest } = queue;
    const holders = holdersIn(queue);
    return {
      ...rest,
      kind: contenders.some(isOfLock) ? 'lock' : 'unknown',
      holder: holders[0] ?? null,
      ...(holders.length > 1 && { coReaders: holders.slice(1) }),
      waiters: contenders.slice(holders.length),
    };
  });
  return { locks, deadlocks: deadlocksIn(queues, now) };
}
