// `npm run sim`: bundles the simulation into one file and runs it, which is a third faster than running the sources. See
// command.ts for the options.
import { spawnSync } from 'node:child_process';
import { join } from 'node:path';
import { build } from 'esbuild';

const root = join(import.meta.dirname, '../..');
const bundle = `${root}/.cache/sim/command.mjs`;

await build({
  absWorkingDir: root,
  entryPoints: ['test/sim/command.ts'],
  outfile: bundle,
  bundle: true,
  platform: 'node',
  format: 'esm',
  target: 'node26',
  conditions: ['@conclave/source'],
  sourcemap: true,
  // The simulation never loads these packages.
  external: ['lmdb', 'fs-native-extensions', '@grpc/*'],
  banner: { js: "import { createRequire as requireHere } from 'node:module'; const require = requireHere(import.meta.url);" },
  logLevel: 'warning',
});
const args = process.argv.slice(2);
// Garbage collection on other threads would cost the same CPU time, and other simulations use those cores.
const tuned = ['--single-threaded-gc', '--max-semi-space-size=64'];
const shown = args.some((arg) => arg.startsWith('--seed=') || arg === '--seed') ? ['--enable-source-maps'] : [];
const { status, error } = spawnSync(process.execPath, [...tuned, ...shown, bundle, ...args], { cwd: root, stdio: 'inherit' });
if (error !== undefined) throw error;
process.exitCode = status ?? 1;
