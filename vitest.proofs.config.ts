import { defineConfig } from 'vitest/config';
import base, { withoutWarnings } from './vitest.config.ts';

/** Runs one file at a time, for the proofs that measure or that load the machine. */
const oneByOne = {
  testTimeout: 1_200_000,
  // Deleting an installation takes minutes on a busy disk.
  hookTimeout: 900_000,
  fileParallelism: false,
  maxWorkers: 1,
  isolate: true,
  // Some proofs call npm, which may need the extra authorities.
  env: {},
  // Proofs measure with the defaults of V8.
  execArgv: [withoutWarnings],
};

/** Runs the proofs, `*.proof.ts`. With `--mode side-by-side` they share processes and cores, like those of `npm test`. */
export default defineConfig(({ mode }) => ({
  ...base,
  test: {
    ...base.test,
    include: ['packages/*/src/**/*.proof.ts', 'test/**/*.proof.ts'],
    // Proofs print their figures.
    reporters: ['default', './scripts/vitest-summary.ts'],
    ...(mode === 'side-by-side' ? { maxConcurrency: 3 } : oneByOne),
  },
}));
