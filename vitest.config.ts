import { defaultExclude, defineConfig } from 'vitest/config';
import { BaseSequencer, type TestSpecification } from 'vitest/node';

// Tests run against the sources: the private condition comes first in every package's exports.
const conditions = ['@conclave/source'];

/** Small files that run for long, because their cases come from other files. */
const long = /^test\/(etcd|docs|sim)\//;

/** Starts the long files first, and then goes from package to package, so that results appear throughout the run. */
class LongFirst extends BaseSequencer {
  override async sort(files: TestSpecification[]): Promise<TestSpecification[]> {
    const groupOf = ({ moduleId }: TestSpecification): string => {
      const path = moduleId.slice(this.ctx.config.root.length + 1);
      return long.test(path) ? '' : path.split('/', 2).join('/');
    };
    return (await super.sort(files)).sort((one, other) => groupOf(one).localeCompare(groupOf(other)));
  }
}

/** Many tests provoke warnings. Tests that check them listen with `captureWarnings`. */
export const withoutWarnings = '--disable-warning=ConclaveWarning';

// Makes the workers spend less time on collecting garbage, and on optimising code that only one test file uses.
const thrifty = ['--max-semi-space-size=64', '--initial-old-space-size=512', '--single-threaded-gc'];

export default defineConfig({
  resolve: { conditions },
  ssr: { resolve: { conditions, externalConditions: conditions } },
  test: {
    include: ['packages/*/src/**/*.test.ts', 'test/**/*.test.ts', 'scripts/**/*.test.ts'],
    // macOS keeps the attributes of `a.test.ts` in `._a.test.ts` on some disks.
    exclude: [...defaultExclude, '**/.*'],
    reporters: ['./scripts/vitest-progress.ts', './scripts/vitest-summary.ts'],
    setupFiles: ['./scripts/vitest-setup.ts', './scripts/vitest-leftovers.ts'],
    // Tests start hundreds of processes, which stay on loopback. Loading extra authorities would cost each up to 0.2 s.
    env: { NODE_EXTRA_CA_CERTS: '' },
    execArgv: [withoutWarnings, ...thrifty],
    // For what hangs, and above every deadline within the tests: a busy machine is no failure.
    testTimeout: 180_000,
    hookTimeout: 180_000,
    // More than two cores need: many tests wait for leases and elections.
    maxWorkers: 6,
    sequence: { sequencer: LongFirst },
    // Loading every module anew for each file takes more processor time than most files do.
    isolate: false,
    // Keeps transformed sources on disk, because the proofs start Vitest about sixty times.
    // After you move the source of an entry point, run `npx vitest --clearCache`.
    fsModuleCache: true,
  },
});
