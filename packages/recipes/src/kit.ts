/** Semaphores, read-write locks, shards, barriers, counters, rate limits and queues. The main entry loads none of them. */

export type { StartOptions } from './core/arguments.ts';
export { type ReadWriteOptions, readLock, type WriteLock, type WriteLockBody, writeLock } from './lock/read-write.ts';
export {
  type Permit,
  type PermitBody,
  type SemaphoreOptions,
  semaphore,
  type TrySemaphoreOptions,
  trySemaphore,
} from './semaphore/semaphore.ts';
