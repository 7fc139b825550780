// Runs the tasks of package.json. Installs dependencies if the lockfile changed and builds outdated packages first. Uses only
// JavaScript and Node's built-in modules, because it runs on fresh clones before anything is installed.
import { spawn, spawnSync } from 'node:child_process';
import { createHash } from 'node:crypto';
import { existsSync, mkdirSync, readdirSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import './node-version.mjs';

const root = join(import.meta.dirname, '..');
const [task, ...args] = process.argv.slice(2);

function run(command, commandArgs, options = {}) {
  const result = spawnSync(command, commandArgs, { cwd: root, stdio: 'inherit', ...options });
  if (result.error) throw result.error;
  if (result.status !== 0) process.exit(result.status ?? 1);
}

/** Runs a tool in node_modules by its entry file, without a shell and independent of PATH. */
function tool(packageName, binName, toolArgs, options = {}) {
  const { status } = toolStatus(packageName, binName, toolArgs, options);
  if (status !== 0) process.exit(status ?? 1);
}

function toolStatus(packageName, binName, toolArgs, options = {}) {
  const dir = join(root, 'node_modules', packageName);
  const { bin } = JSON.parse(readFileSync(join(dir, 'package.json'), 'utf8'));
  const entry = typeof bin === 'string' ? bin : bin[binName];
  return spawnSync(process.execPath, [join(dir, entry), ...toolArgs], { cwd: root, stdio: 'inherit', ...options });
}

function ensureInstalled() {
  const digest = createHash('sha256')
    .update(readFileSync(join(root, 'package-lock.json')))
    .digest('hex');
  const stamp = join(root, 'node_modules', '.conclave-lock');
  if (existsSync(stamp) && readFileSync(stamp, 'utf8') === digest) return;
  console.log('Installing from the lockfile (once) ...');
  const npm = process.env.npm_execpath;
  if (npm?.endsWith('.js')) run(process.execPath, [npm, 'ci', '--no-audit', '--no-fund', '--loglevel=error']);
  else run('npm', ['ci', '--no-audit', '--no-fund', '--loglevel=error'], { shell: process.platform === 'win32' });
  writeFileSync(stamp, digest);
}

/** Builds incrementally. Without changes it only compares timestamps. */
function ensureBuilt() {
  const started = Date.now();
  run(process.execPath, [join('scripts', 'build.mjs')]);
  if (Date.now() - started > 1500) console.log(`Built in ${((Date.now() - started) / 1000).toFixed(1)} s.`);
}

/** Lists the examples and exits, unless `name` is one of them. */
function ensureExample(name) {
  const files = readdirSync(join(root, 'examples')).filter((file) => /^[^.].*\.ts$/.test(file) && file !== 'store.ts');
  const names = files.map((file) => file.slice(0, -'.ts'.length)).sort();
  if (names.includes(name)) return;
  const usage = `Usage: npm run example -- NAME [URL]\nExamples: ${names.join(', ')}.`;
  if (name === undefined) console.log(usage);
  else console.error(`Unknown example ${name}.\n${usage}`);
  process.exit(name === undefined ? 0 : 2);
}

const onSources = ['--conditions=@conclave/source', '--import', import.meta.resolve('./compile-cache.ts')];
const script = (file) => run(process.execPath, [...onSources, file, ...args]);
const vitest = (vitestArgs, env = {}) => tool('vitest', 'vitest', ['run', ...vitestArgs], { env: { ...process.env, ...env } });

/** Scripts that need no build, by task. */
const scripts = {
  check: 'scripts/check.ts',
  generate: 'scripts/generate.ts',
  docs: 'scripts/docs.ts',
  sim: 'test/sim/main.ts',
  'sim:releases': 'test/sim/releases/main.ts',
};

/** Scripts that need the built packages, by task. */
const scriptsAfterBuild = {
  api: 'scripts/api-reports.ts',
  package: 'test/release/package/main.ts',
  release: 'scripts/release.ts',
  conformance: 'scripts/conformance.ts',
  proofs: 'scripts/proofs.ts',
  bench: 'bench/main.ts',
  compare: 'bench/compare/main.ts',
  screenshots: 'scripts/screenshots.ts',
  // Some of the tests that must find the mutants start the built server.
  mutants: 'test/mutants/main.ts',
  nemesis: 'test/faults/nemesis/main.ts',
  powerloss: 'test/faults/powerloss/main.ts',
  damage: 'test/faults/damage/main.ts',
  upgrade: 'test/release/upgrade/main.ts',
  guest: 'test/release/guest/main.ts',
  soak: 'test/faults/soak/main.ts',
};

const tasks = {
  start: () => {
    ensureBuilt();
    // spawn instead of spawnSync, to forward Ctrl-C to the tour.
    const child = spawn(process.execPath, ['examples/tour/dist/main.js', ...args], { cwd: root, stdio: 'inherit' });
    for (const signal of ['SIGINT', 'SIGTERM']) process.on(signal, () => child.kill(signal));
    child.on('exit', (code, signal) => process.exit(code ?? (signal ? 1 : 0)));
  },
  build: ensureBuilt,
  test: () => {
    ensureBuilt();
    // A path or a title selects among all tests, also the slow ones.
    if (args.some((arg) => !arg.startsWith('-'))) return vitest(args);
    vitest(['--exclude', '**/*.slow.test.ts', ...args]);
    console.log('More: "npm run test:slow" runs the slow tests, and "npm run ci:proofs" those that need etcd or other programs.');
  },
  'test:slow': () => {
    ensureBuilt();
    vitest(['.slow.test.ts', ...args]);
  },
  example: () => {
    ensureBuilt();
    const [name, ...url] = args;
    // Without the condition for sources, so that the example uses the built packages, as an application does.
    run(process.execPath, [join('examples', `${name}.ts`), ...url]);
  },
  examples: () => {
    ensureBuilt();
    const selection = args.length === 0 ? ['test/docs/examples'] : ['test/docs/examples/pages', '--reporter=default', '-t', args.join('|')];
    vitest(['--config', 'vitest.proofs.config.ts', '--mode', 'side-by-side', ...selection]);
  },
};
for (const [name, file] of Object.entries({ ...scripts, ...scriptsAfterBuild }))
  tasks[name] = () => {
    if (name in scriptsAfterBuild) ensureBuilt();
    script(file);
  };

if (!Object.hasOwn(tasks, task)) {
  console.error(`Unknown task ${task}. Known: ${Object.keys(tasks).join(', ')}.`);
  process.exit(2);
}
// Before the install, so that nobody waits for it to get a list of names.
if (task === 'example') ensureExample(args[0]);
mkdirSync(join(root, '.cache'), { recursive: true });
ensureInstalled();
tasks[task]();
