/** Semaphores, read-write locks, shards, barriers, counters, rate limits and queues. The main entry loads none of them. */

export type { StartOptions } from './core/arguments.ts';
