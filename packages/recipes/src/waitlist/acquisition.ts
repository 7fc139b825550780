import { isConclaveError, type ListResult, type Value } from '@conclave/sdk';
import { within } from '@conclave/sdk/internal';
import { type Entry, enqueue, enterIfEmpty } from './entry.ts';
import { askerOf, refuseStray, withHolder } from './holder.ts';
import { retryInScope } from './retry-in-scope.ts';
import type { Scope } from './scope.ts';
import type { Target } from './target.ts';
import { oldestFirst, type TurnRule } from './turn.ts';
import type { TurnRequest } from './wait-for-turn.ts';
import type { Waiter } from './waiter.ts';

/**
 * Maximum time for which a contender that gives up waits until its key is removed. Otherwise the key is removed later, at the
 * latest when its lease expires.
 */
const releaseMsMax = 1_000;

/** Waiter that has its turn. */
export interface Acquired {
  readonly waiter: Waiter;
  /** Revision at which the waiter was seen to have its turn; undefined with the option `fixed`. */
  readonly revision: bigint | undefined;
  /** Tells `client.drain()` that the call no longer waits. Call it after the body has registered with the drain. */
  readonly endWait?: (() => void) | undefined;
}

/** Single call for a lock, permit or leadership, with the steps that owned and shared leases have in common. */
export class Acquisition implements TurnRequest {
  readonly rule: TurnRule;
  readonly scope: Scope;
  readonly mayWait: boolean;
  readonly target: Target;
  readonly #value: Value;

  /** @param value - value of the waiter's keys; undefined for a lock, whose value names the process */
  constructor(target: Target, value: Value | undefined, scope: Scope, mayWait: boolean) {
    this.rule = target.rule ?? oldestFirst;
    this.scope = scope;
    this.mayWait = mayWait;
    this.target = target;
    this.#value = value ?? askerOf(target.client);
  }

  /** Returns whether a new waiter would have to wait. Only reads, because keys written as a probe would block each other. */
  async isFull(): Promise<boolean> {
    const { rule } = this;
    const { client, name, queues = [name] } = this.target;
    for (;;) {
      const read = () =>
        client
          .txn()
          .then(...rule.reads(queues, undefined))
          .commit();
      const { responses } = await retryInScope(client, this.scope, read, () => false);
      const found = (responses as readonly ListResult[]).map(({ kvs }) => kvs);
      const wait = rule.judge(queues, found);
      if (wait !== undefined && wait.wakes.length > 0) refuseStray(this.target, found);
      if (wait?.wakes.length !== 0) return wait !== undefined;
    }
  }

  /**
   * Writes the waiter's keys. Resolves with undefined if the call may not wait and the name is taken. The request is not cancelled when the
   * scope ends: it could still reach the server, after the removal of the key.
   */
  write(waiter: Waiter, isRepeat: boolean): Promise<Entry | undefined> {
    const { rule, onlyIf } = this.target;
    waiter.mayArriveLate = isRepeat;
    const request = { waiter, value: this.#value, isRepeat };
    return !this.mayWait && rule === undefined ? enterIfEmpty(request, onlyIf) : enqueue(request, this.rule);
  }

  /** Records that the store has accepted the waiter's keys. */
  onEntered(waiter: Waiter, { token }: Entry): void {
    waiter.token = token;
    waiter.onLeft = this.target.onEntered?.(waiter.lease, token);
  }
}

/** Adds the holder to a timeout error. Call it before the waiter is removed, because both requests wait for the same server. */
export async function rejectionOf(error: unknown, waiter: Waiter): Promise<unknown> {
  const { kind, blockedIn, queues } = waiter;
  return isConclaveError(error, kind.timeout) ? await withHolder(error, waiter, [blockedIn ?? (queues[0] as string)]) : error;
}

/** Waits a moment for the removal of a waiter that did not get its turn, so that a rejected caller finds no key left behind. */
export async function awaitRemoval({ client, key }: Waiter, removal: Promise<unknown>): Promise<void> {
  const removed = removal.catch((error: unknown) => {
    client.runtime.log.warn({ err: error, key }, 'a place in a queue could not be released; it is freed when its lease expires');
  });
  await within(client.runtime, releaseMsMax, removed);
}
