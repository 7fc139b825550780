import { type Mutant, simulatedWith } from './mutant.ts';

/** Bugs in rate limits. */
export const rateLimitMutants: readonly Mutant[] = [
  {
    name: 'rate-limit-forgives-its-overshoot',
    origin: 'planted: a report fills the bucket only to its limit, so the tokens that were taken on credit are never paid',
    edits: [
      {
        file: 'packages/recipes/src/rate-limit/ledger.ts',
        find: 'const used = this.#reportedAt(clockMs) + amount;',
        replace: 'const used = Math.min(this.#rate.limit, this.#reportedAt(clockMs) + amount);',
      },
    ],
    finders: [simulatedWith('rate-limit', 20)],
  },
];
