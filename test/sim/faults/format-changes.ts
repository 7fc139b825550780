import type { RecipeCheck } from '../workloads/recipe-check.ts';
import { repeating } from '../workloads/repeating.ts';

/** Begins and cancels downgrades, so that faults meet members that convert their data in either direction. */
export function formatChangesCheck(): RecipeCheck {
  return {
    start: (process) =>
      repeating(process, {
        loops: 1,
        pauseMs: 3000,
        expected: ['not-capable', 'downgrade-in-progress', 'downgrade-version-invalid', 'cluster-version-unavailable'],
        async step() {
          const { client, random } = process;
          if (random.chance(0.5)) await client.maintenance.cancelDowngrade();
          else await client.maintenance.enableDowngrade(random.pick(['3.6', '3.7.0-format1']));
        },
      }),
  };
}
