import type { Comparison, Feed } from '@conclave/sdk';
import type { StartOptions } from '../core/arguments.ts';
import type { CallOptions } from '../core/options.ts';
import type { TimeLike } from '../core/time-like.ts';

export interface WorkQueueOptions {
  /** Maximum number of items, including running ones and dead letters. Beyond it, `add` rejects. From 1 to 1,000,000. Default: 10,000. */
  readonly maxItems?: number | undefined;
  /** Keeps the items in the memory of this object, for tests. The client may be undefined. Default: false. */
  readonly fixed?: boolean | undefined;
}

export interface QueueAddOptions extends CallOptions {
  /** Priority from 0 to 9. Items with a higher priority go first. Default: 0. */
  readonly priority?: number | undefined;
  /** Time before the item is handed out, in milliseconds. Default: 0. */
  readonly delayMs?: number | undefined;
  /** Time at which the item is handed out, before the year 10000, in place of `delayMs`. A time that has passed means now. */
  readonly at?: TimeLike | undefined;
  /** Id of up to 200 characters. While the queue has an item with this id, nothing is added, except with `replace`. Default: a random id. */
  readonly id?: string | undefined;
  /**
   * Replaces the item with this `id` in one transaction, also in a full queue. Nothing of the old item stays: its value, time, priority
   * and attempts are those of a new one. A running item first ends its attempt, and is then not retried. Costs as much as
   * {@link WorkQueue.remove}. Default: false.
   */
  readonly replace?: boolean | undefined;
  /** Maximum time for which the call waits for the store, in milliseconds. Default: the `deadlineMs` of the client for each request. */
  readonly timeoutMs?: number | undefined;
}

/** Result of {@link WorkQueue.add}. */
export interface QueueAdded {
  readonly id: string;
  /** False if the queue already had an item with this id. That item stays as it is, except with `replace`. */
  readonly isNew: boolean;
  /**
   * State of the item that the queue already had; missing if the item is new. `waiting` includes a delay. Without `replace`,
   * only a waiting item is certain to be worked on after this call.
   */
  readonly state?: 'waiting' | 'running' | 'dead';
}

/** Result of {@link WorkQueue.remove}. */
export interface QueueRemoved {
  /** True if this call has deleted the item. False if it is running or gone. */
  readonly isRemoved: boolean;
  /** State in which the call has found the item. `gone` means that it has finished, was removed, or never existed. */
  readonly state: 'waiting' | 'delayed' | 'running' | 'dead' | 'gone';
}

/** Numbers of the items of a queue. */
export interface QueueCounts {
  /** Items that are ready, and wait for a consumer. */
  readonly waiting: number;
  /** Items that wait for their delay, or for their next attempt. */
  readonly delayed: number;
  readonly running: number;
  readonly dead: number;
}

export interface QueueConsumeOptions extends StartOptions, Pick<CallOptions, 'deadlineMs'> {
  /** Number of items that this consumer works on at a time, from 1 to 1,000. Default: 1. */
  readonly concurrency?: number | undefined;
  /**
   * Number of times that an item is repeated after its body threw or passed its time limit. An earlier crash of a consumer uses up
   * one of them. Default: as many as `maxAttempts` allows.
   */
  readonly retries?: number | undefined;
  /**
   * Number of attempts after which an item becomes a dead letter, including those whose consumer crashed. Must be above `retries`,
   * and may be `Infinity`. Default: 5, or `retries` + 3 if `retries` is given.
   */
  readonly maxAttempts?: number | undefined;
  /**
   * Runs an item alone after a crash of its consumer, from its fourth attempt on and in its last one. With false, no concurrency is
   * lost, but an item that crashes the process can make dead letters of those beside it. Default: true.
   */
  readonly isolateAfterCrash?: boolean | undefined;
  /** Longest wait before the second attempt, in milliseconds. It doubles each time, and up to half is left out at random. Default: 1,000. */
  readonly retryDelayMs?: number | undefined;
  /** Longest wait between two attempts, in milliseconds. Default: 60,000, or `retryDelayMs` if that is more. */
  readonly maxRetryDelayMs?: number | undefined;
  /** Time after which `item.signal` aborts and the attempt counts as failed, in milliseconds. Default: none. */
  readonly timeLimitMs?: number | undefined;
  /** Time for which the items of a dead process stay claimed, in whole seconds. Default: 10. */
  readonly ttlSeconds?: number | undefined;
}

/** Item during one attempt. */
export interface QueueItem<T> {
  readonly id: string;
  readonly value: T;
  readonly priority: number;
  /** Number of this attempt, from 1. */
  readonly attempt: number;
  /** Fencing token, which is higher in each attempt. */
  readonly token: bigint;
  /** Condition for transactions that holds only during this attempt. */
  readonly guard: Comparison;
  /** Aborted with `claim-lost` before another consumer can get the item, with `item-timeout`, or with `client-closed`. */
  readonly signal: AbortSignal;
}

/** Works on an item. Returning acknowledges it, unless its signal was aborted. Throwing makes the attempt fail. */
export type QueueBody<T> = (item: QueueItem<T>) => unknown;

export interface QueueConsumerState {
  /** False while the consumer cannot take or acknowledge items, and after it was closed. */
  readonly isSynced: boolean;
  /** Reasons why `isSynced` is false. */
  readonly issues: readonly { readonly code: string; readonly message: string }[];
  /** Number of bodies that are running. */
  readonly running: number;
}

/**
 * Takes items until it is closed. Created by {@link WorkQueue.consume}.
 *
 * @example
 * ```ts
 * import { queue } from '@conclave/recipes/kit';
 *
 * const consumer = await (await queue(client, 'mails')).consume(({ value }) => console.log(value));
 * consumer.status().subscribe(({ isSynced, running }) => console.log(isSynced, running));
 * await consumer.close();
 * ```
 */
export interface QueueConsumer extends AsyncDisposable {
  readonly state: QueueConsumerState;
  /** Emits the present state, then each change. Completes when the consumer is closed. */
  status(): Feed<QueueConsumerState>;
  /** Takes no more items, and resolves when the running ones have ended. A body must therefore not wait for it. Never rejects. */
  close(): Promise<void>;
}

/**
 * Queue of small work items. Created by {@link queue}.
 *
 * @example
 * ```ts
 * import { queue } from '@conclave/recipes/kit';
 *
 * const mails = await queue<{ to: string }>(client, 'mails');
 * await mails.add({ to: 'ada@example.com' }, { priority: 9 });
 * await mails.add({ to: 'bob@example.com' }, { id: 'reminder-42', delayMs: 3_600_000 });
 * await mails.add({ to: 'bob@example.com' }, { id: 'reminder-42', at: new Date('2040-01-01T09:00Z'), replace: true });
 * console.log(await mails.remove('reminder-42'), await mails.counts());
 * const consumer = await mails.consume({ concurrency: 4 }, ({ value, attempt }) => console.log(value.to, attempt));
 * await consumer.close();
 * ```
 */
export interface WorkQueue<T> {
  readonly name: string;
  /**
   * Adds an item, whose value is stored as JSON of at most 64 KiB. A request that is lost or late never adds it twice. After an error
   * with the outcome `unknown`, the item may have been added. Refuses a value of which JSON would lose a part, such as a Set.
   *
   * @throws ConclaveError `conflict` if `replace` meets an item that is `dead`, or `running` while the queue has a consumer of 0.9.0 or
   * older. `details.state` tells which. Also `queue-full`, `invalid-argument`, `cancelled`, `unavailable`, `deadline-exceeded`, …
   */
  add(value: T, options?: QueueAddOptions): Promise<QueueAdded>;
  /**
   * Deletes a waiting, delayed or dead item. Leaves a running one alone, but cancels its replacement. The journal does not record it.
   * To find the item, the server visits all waiting and delayed ones. After an error with the outcome `unknown`, the item may have been removed.
   *
   * @throws ConclaveError `no-space` if the store is full, and an `add` on this object with the outcome `unknown` may still arrive.
   * Also `invalid-argument`, `cancelled`, `unavailable`, `deadline-exceeded`, …
   */
  remove(id: string, options?: CallOptions): Promise<QueueRemoved>;
  /**
   * Calls the body for each item that this consumer gets. Resolves once the store knows the consumer.
   *
   * @throws ConclaveError `invalid-argument`, `cancelled`, `permission-denied`, `unavailable`, `deadline-exceeded`, …
   */
  consume(body: QueueBody<T>, options?: QueueConsumeOptions): Promise<QueueConsumer>;
  consume(options: QueueConsumeOptions, body: QueueBody<T>): Promise<QueueConsumer>;
  /**
   * Counts the items at one revision. The server visits each of them, so do not call this for every request.
   *
   * @throws ConclaveError `unavailable`, `deadline-exceeded`, …
   */
  counts(options?: CallOptions): Promise<QueueCounts>;
}
