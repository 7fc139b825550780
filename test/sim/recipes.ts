import { barrierCheck, latchCheck } from './barrier.ts';
import { counterCheck, idsCheck } from './counter.ts';
import { formatChangesCheck } from './format-changes.ts';
import { lateHoldersCheck } from './late-holders.ts';
import { LivenessCheck } from './liveness.ts';
import { QueueCheck } from './queue.ts';
import { rateLimitCheck } from './rate-limit.ts';
import type { RecipeCheck } from './recipe-check.ts';
import { ShardsCheck } from './shards.ts';
import { readWriteCheck, semaphoreCheck, severalNamesCheck } from './turns.ts';
import type { World } from './world.ts';

/** Specifications of the recipes of the kit, and other workloads, by the name for `--recipe`. */
export const recipeChecks: Readonly<Record<string, (world: World) => RecipeCheck>> = {
  'several-names': severalNamesCheck,
  'read-write': readWriteCheck,
  semaphore: semaphoreCheck,
  barrier: barrierCheck,
  counter: counterCheck,
  ids: idsCheck,
  latch: latchCheck,
  'rate-limit': rateLimitCheck,
  shards: (world) => new ShardsCheck(world),
  queue: (world) => new QueueCheck(world),
  'late-holders': lateHoldersCheck,
  'format-changes': formatChangesCheck,
  liveness: (world) => new LivenessCheck(world),
};
