import { counter, ids } from '@conclave/recipes/kit';
import { isConclaveError } from '@conclave/sdk';
import type { World } from '../world/world.ts';
import type { RecipeCheck } from './recipe-check.ts';
import { expectProgress, repeating } from './repeating.ts';

/** Each addition owns the numbers up to its result. None has two owners, and only additions with an unknown outcome leave gaps. */
export function counterCheck(world: World): RecipeCheck {
  const owned = new Set<number>();
  /** Sum of the additions that were begun, and not refused as `not-applied`. */
  let possible = 0;
  let highest = 0;
  const assertPossible = (value: number, least: number): void => {
    if (value > possible) world.findings.add('counted-twice', `the counter is ${value}, but at most ${possible} were added`);
    if (value < least) world.findings.add('count-lost', `the counter is ${value}, but must be at least ${least}`);
  };
  return {
    outgrowsQuota: true,
    start: (process) =>
      repeating(process, {
        loops: 3,
        pauseMs: 600,
        expected: ['lease-not-found'],
        async step() {
          const shared = await counter(process.client, 'sold');
          const amount = 1 + process.random.below(3);
          const before = highest;
          if (process.random.chance(0.1)) return assertPossible(await shared.get(), before);
          possible += amount;
          const value = await shared.add(amount, { timeoutMs: process.random.chance(0.02) ? 5 : 20_000 }).catch((error: unknown) => {
            if (isConclaveError(error) && error.outcome === 'not-applied') possible -= amount;
            throw error;
          });
          assertPossible(value, before + amount);
          for (let number = value - amount + 1; number <= value; number++) {
            if (owned.has(number)) world.findings.add('count-lost', `two additions made the counter pass ${number}`);
            owned.add(number);
          }
          highest = Math.max(highest, value);
        },
      }),
    async recovered() {
      const goal = owned.size + 20;
      await expectProgress(world, 'the counter did not grow', () => owned.size >= goal);
    },
    finish: async (client) => assertPossible(await (await counter(client, 'sold')).get(), highest),
  };
}

/** No id is returned twice, and the ids of one object rise. */
export function idsCheck(world: World): RecipeCheck {
  const seen = new Set<number>();
  return {
    start(process) {
      const source = ids(process.client, 'orders', { batch: process.random.pick([1, 2, 5]) });
      let last = 0;
      return repeating(process, {
        loops: 1,
        pauseMs: 60,
        expected: ['conflict'],
        async step() {
          const id = await (await source).next({ timeoutMs: 5_000 });
          if (seen.has(id) || id <= last) world.findings.add('id-repeated', `${process.name} got ${id} after ${last}`);
          seen.add(id);
          last = id;
        },
      });
    },
    async recovered() {
      const goal = seen.size + 20;
      await expectProgress(world, 'no ids were returned', () => seen.size >= goal);
    },
  };
}
