import { get, isConclaveError, type KeyValue, type ListResult, type Operation, put, type RequestOptions } from '@conclave/sdk';
import { recipeError } from '../core/errors.ts';
import { ClientState } from './client-state.ts';
import { ttlSecondsDefault } from './contend-options.ts';
import type { Entry } from './entry.ts';
import { logWaiting, refuseStray, warnOfStray } from './holder.ts';
import { isBriefFailure, retryInScope } from './retry-in-scope.ts';
import type { Scope } from './scope.ts';
import type { Target } from './target.ts';
import type { TurnRule, Wait, Wake } from './turn.ts';
import { isTransient, type ReadResults, unwatchedMs, type Waiter, writeTo } from './waiter.ts';

/** Time after which the next contender in the queue logs which holder it waits for. A crashed holder is gone by then. */
const quietMs = 1_000 * ttlSecondsDefault;
/** Sends a read to the member that answers writes fastest. It stays linearizable. */
const atQuickestMember: RequestOptions & { readonly followsWrites: true } = { followsWrites: true };

/** Call that wants a turn. */
export interface TurnRequest {
  readonly rule: TurnRule;
  readonly scope: Scope;
  /** False if the call gives up instead of waiting for other processes. */
  readonly mayWait: boolean;
  readonly target: Pick<Target, 'outwaitsStray'>;
}

/**
 * Waits until the rule gives the waiter its turn, and returns the revision at which it did. Returns undefined if the call may not wait.
 *
 * The turn counts only if the keys of the waiter are read in the same transaction: between two reads, the lease could end and another
 * contender could have its turn.
 */
export async function waitForTurn(
  waiter: Waiter,
  entry: Entry,
  { rule, scope, mayWait, target }: TurnRequest,
): Promise<bigint | undefined> {
  const { client, kind, name, queues, keys, token, lease } = waiter;
  const gone = (): Error => recipeError(kind.lost, `the place in the queue for ${kind.noun} ${name} is gone`);
  let { found, revision } = entry;
  let results: ReadResults | undefined;
  const reads = (): Operation[] => [...keys.map((own) => get(own)), ...rule.reads(queues, token)];
  for (; ; found = undefined) {
    if (found === undefined) {
      const read = (): Promise<ReadResults> =>
        client
          .txn()
          .then(...reads())
          .commit(atQuickestMember);
      const { responses, revision: readAt } = results ?? (await retryInScope(client, scope, read));
      if (keys.some((_, at) => (responses[at] as KeyValue | undefined)?.createRevision !== token)) throw gone();
      for (const own of responses.slice(0, keys.length)) (own as KeyValue).keep();
      found = (responses.slice(keys.length) as ListResult[]).map(({ kvs }) => kvs);
      revision = readAt;
      results = undefined;
    }
    const wait = rule.judge(queues, found);
    if (wait === undefined) break;
    if (wait.wakes.length === 0) continue;
    if (target.outwaitsStray === true) warnOfStray(waiter, found);
    else refuseStray(waiter, found);
    if (!mayWait) return undefined;
    for (const kv of found.flat()) kv.keep();
    waiter.blockedIn = wait.queue;
    results = await untilWoken(waiter, scope, { ...wait, startRevision: revision + 1n, reads });
  }
  const value = rule.valueAtTurn?.();
  if (value === undefined) return revision;
  const write = (): Promise<boolean> => writeTo(waiter, put(waiter.key, value, { lease }));
  const isWritten = await retryInScope(client, scope, write, mayWait ? isTransient : isBriefFailure);
  if (!isWritten) throw gone();
  return revision;
}

/**
 * Waits for a change that the rule names, or for the deletion of a key of the waiter. If the predecessor is in the same client, its
 * release includes `reads`, and the promise resolves with their results.
 */
function untilWoken(
  waiter: Waiter,
  scope: Scope,
  wait: Wait & { readonly startRevision: bigint; reads(): Operation[] },
): Promise<ReadResults | undefined> {
  const { client, kind, keys: own } = waiter;
  const { wakes, holder, startRevision } = wait;
  return scope.wait<ReadResults | undefined>((wake, reject) => {
    const resolve = (): void => wake(undefined);
    const onError = (error: unknown): void => {
      // The changes to watch for are compacted, or the store was restored. The next read shows the current state.
      if (isConclaveError(error, 'compacted')) resolve();
      else reject(error);
    };
    // A closed client completes its watches. The next read reports that as well, even if the lease belongs to another client.
    const watch = ({ keys, onPut }: Wake) =>
      client
        .watch(keys, { startRevision, ignore: onPut ? undefined : 'put', skipsProgress: true })
        .subscribe({ next: () => predecessor?.successor?.areReadsSent || resolve(), error: onError, complete: resolve });
    const [only] = wakes;
    const isPlain = wakes.length === 1 && own.length === 1 && only?.onPut === false;
    const predecessor = isPlain && typeof only.keys === 'string' ? ClientState.of(client).predecessorOf(waiter, only.keys) : undefined;
    if (predecessor !== undefined) predecessor.successor = { reads: wait.reads(), areReadsSent: false, wake };
    const endUrgency = client.context.watchLock();
    const subscriptions = predecessor === undefined ? wakes.map(watch) : [];
    const watchAll = (): void => {
      if (predecessor !== undefined) subscriptions.push(...wakes.map(watch));
      subscriptions.push(...own.map((keys) => watch({ keys, onPut: false })));
      // Only the next contender logs this, so there is one line for each lock regardless of the number of waiters.
      if (holder !== undefined) timer = client.runtime.timer(quietMs, () => logWaiting(waiter, holder), { background: true });
    };
    let timer = kind.isBrief ? client.runtime.timer(unwatchedMs, watchAll, { background: true }) : undefined;
    if (timer === undefined) watchAll();
    return () => {
      timer?.cancel();
      endUrgency();
      if (predecessor !== undefined) predecessor.successor = undefined;
      for (const subscription of subscriptions) subscription.unsubscribe();
    };
  });
}
