import type { RecipeCheck } from './recipe-check.ts';
import { readWriteCheck, semaphoreCheck, severalNamesCheck } from './turns.ts';
import type { World } from './world.ts';

/** Specifications of the recipes of the kit, by the name for `--recipe`. */
export const recipeChecks: Readonly<Record<string, (world: World) => RecipeCheck>> = {
  'several-names': severalNamesCheck,
  'read-write': readWriteCheck,
  semaphore: semaphoreCheck,
};
