import { LivenessCheck } from '../checks/liveness.ts';
import { lateHoldersCheck } from '../faults/late-holders.ts';
import type { World } from '../world/world.ts';
import { barrierCheck, latchCheck } from './barrier.ts';
import { counterCheck, idsCheck } from './counter.ts';
import { OwnerLocksCheck } from './owner-locks.ts';
import { QueueCheck } from './queue.ts';
import { rateLimitCheck } from './rate-limit.ts';
import type { RecipeCheck } from './recipe-check.ts';
import { ScheduleCheck } from './schedule.ts';
import { ShardsCheck } from './shards.ts';
import { readWriteCheck, semaphoreCheck, severalNamesCheck } from './turns.ts';

/** Specifications of the recipes of the kit, and other workloads, by the name for `--recipe`. */
export const recipeChecks: Readonly<Record<string, (world: World) => RecipeCheck>> = {
  'several-names': severalNamesCheck,
  'owner-locks': (world) => new OwnerLocksCheck(world),
  'read-write': readWriteCheck,
  semaphore: semaphoreCheck,
  barrier: barrierCheck,
  counter: counterCheck,
  ids: idsCheck,
  latch: latchCheck,
  'rate-limit': rateLimitCheck,
  shards: (world) => new ShardsCheck(world),
  queue: (world) => new QueueCheck(world),
  schedule: (world) => new ScheduleCheck(world),
  'late-holders': lateHoldersCheck,
  liveness: (world) => new LivenessCheck(world),
};
