import { defineConfig } from 'vitest/config';

// Tests run against the sources: the private condition comes first in every package's exports.
const conditions = ['@conclave/source'];

export default defineConfig({
  resolve: { conditions },
  ssr: { resolve: { conditions, externalConditions: conditions } },
  test: {
    include: ['packages/*/src/**/*.test.ts', 'test/**/*.test.ts', 'scripts/**/*.test.ts'],
    reporters: ['default', './scripts/vitest-summary.ts'],
    setupFiles: ['./scripts/vitest-setup.ts', './scripts/vitest-leftovers.ts'],
    // Tests start hundreds of processes, which stay on loopback. Loading extra authorities would cost each up to 0.2 s.
    env: { NODE_EXTRA_CA_CERTS: '' },
    // Many tests provoke warnings. Tests that check them listen with `captureWarnings`.
    execArgv: ['--disable-warning=ConclaveWarning'],
    // For what hangs, and above every deadline within the tests: a busy machine is no failure.
    testTimeout: 180_000,
    hookTimeout: 180_000,
    // More than two cores need: many tests wait for leases and elections.
    maxWorkers: 4,
    // Loading every module anew for each file takes more processor time than most files do.
    isolate: false,
    // Keeps transformed sources on disk, because the proofs start Vitest about sixty times.
    experimental: { fsModuleCache: true },
  },
});
