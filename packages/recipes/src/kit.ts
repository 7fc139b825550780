/** Semaphores, read-write locks, shards, barriers, counters, rate limits and queues. The main entry loads none of them. */

export { type Barrier, type BarrierOptions, barrier } from './barrier/barrier.ts';
export { type Latch, type LatchOptions, type LatchParticipant, latch } from './barrier/latch.ts';
export type { BarrierState } from './barrier/membership.ts';
export type { BarrierWaitOptions } from './barrier/waiting.ts';
export type { BodyArguments, StartOptions } from './core/arguments.ts';
export type { CallOptions } from './core/options.ts';
export type { TimeLike } from './core/time-like.ts';
export { type Counter, type CounterCallOptions, type CounterOptions, counter } from './counter/counter.ts';
export { type Ids, type IdsOptions, ids } from './counter/ids.ts';
export { type ReadWriteOptions, readLock, type WriteLock, type WriteLockBody, writeLock } from './lock/read-write.ts';
export { queue } from './queue/queue.ts';
export type {
  QueueAdded,
  QueueAddOptions,
  QueueBody,
  QueueConsumeOptions,
  QueueConsumer,
  QueueConsumerState,
  QueueCounts,
  QueueItem,
  QueueRemoved,
  WorkQueue,
  WorkQueueOptions,
} from './queue/types.ts';
export type { RateLimitState } from './rate-limit/limiter.ts';
export { type RateLimit, type RateLimitOptions, type RateLimitTakeOptions, rateLimit } from './rate-limit/rate-limit.ts';
export {
  type Permit,
  type PermitBody,
  type SemaphoreOptions,
  semaphore,
  type TrySemaphoreOptions,
  trySemaphore,
} from './semaphore/semaphore.ts';
export type { ShardIssue } from './shards/issues.ts';
export type { ShardItems } from './shards/item-list.ts';
export type { ShardMember } from './shards/layout.ts';
export type { Shard, ShardBody } from './shards/ownership.ts';
export type { ShardGroup, ShardGroupState } from './shards/shard-group.ts';
export { type ShardsOptions, shards } from './shards/shards.ts';
