// `npm run ci:proofs`: runs the tests that need a real etcd or take minutes, as samples; `-- --whole` runs them at full length.
// The commit selects the sample, unless `--sample N` does. Arguments select parts by their name, or a part of it.
// `--list` prints the names as JSON. Fails if no etcd is installed.
import { execFile, spawn, spawnSync } from 'node:child_process';
import { existsSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { parseArgs, promisify } from 'node:util';
import { listFolder } from '../packages/testkit/src/list-folder.ts';
import { sampleOf } from '../packages/testkit/src/proof-size.ts';
import { errorMessages } from './error-messages.ts';

const { values, positionals: only } = parseArgs({
  allowPositionals: true,
  options: { whole: { type: 'boolean', default: false }, sample: { type: 'string' }, list: { type: 'boolean', default: false } },
});

/** Returns a number from the hash of the commit, or 0 outside a clone. */
function sampleOfCommit(): number {
  const { status, stdout } = spawnSync('git', ['rev-parse', 'HEAD'], { encoding: 'utf8' });
  return status === 0 ? Number.parseInt(stdout.slice(0, 5), 16) : 0;
}

if (values.sample !== undefined && (values.whole || !/^\d{1,9}$/.test(values.sample))) {
  console.error('--sample takes the number that an earlier run has printed, and cannot be combined with --whole.');
  process.exit(2);
}
const sample = Number(values.sample ?? sampleOfCommit());

/** Ignores the last digits, which choose the shards and the cases within a part. */
const turnOfSample = Math.floor(sample / 1_000) % 3;

/** Returns the first of `count` seeds among those of the whole run. */
const firstSeed = (count: number, pool: number): string => `${1 + (sample % Math.floor(pool / count)) * count}`;
const seeds = (count: number, pool: number): string[] => ['--seeds', `${count}`, '--from', firstSeed(count, pool)];

interface Part {
  readonly name: string;
  readonly args: readonly string[];
  /** Folders and files of the `*.proof.ts` that this part runs. The part `other proofs` runs all that no part names. */
  readonly paths?: readonly string[];
  /** Used instead of `args` with `--whole`. Tests that run in Vitest call `proofSize` instead. */
  readonly whole?: readonly string[];
  /** Runs only with `--whole`, or if it is named. */
  readonly isLong?: true;
  /** Runs in every third sample, those with this turn from 0 to 2, or if it is named. */
  readonly turn?: number;
  /** Limits a sample to this number of tests. */
  readonly sample?: number;
  /** Divides the files into this many groups, of which a sample runs one. */
  readonly shards?: number;
  /** First seed of the tests in a sample. */
  readonly seed?: string;
  /** Keeps the machine's extra certificate authorities, for npm. Loading them costs each process up to 0.2 s. */
  readonly installs?: true;
}

const vitest = 'node_modules/vitest/vitest.mjs';
const onSources = ['--conditions=@conclave/source'];
const proofs = [vitest, 'run', '--config', 'vitest.proofs.config.ts'];
// Loading the browser's driver or the command anew for each file takes seconds.
const proofsInOneProcess = [...proofs, '--no-isolate'];
const proofOfRecipe = (name: string): string => `packages/recipes/src/${name}.proof.ts`;

/** Tests of `npm test` that call `repetitions`, and so run more often here. */
const repeating = ['test', ...listFolder('packages').map((name) => join('packages', name, 'src'))]
  .flatMap((folder) => listFolder(folder, { recursive: true }).map((file) => join(folder, file)))
  .filter((file) => file.endsWith('.test.ts') && readFileSync(file, 'utf8').includes('repetitions('));

const isOfServer = (file: string): boolean => /^(packages\/(raft|server)|test\/network\/tls)\//.test(file);

/**
 * Parts that mostly wait, for elections and timers, run at the same time as parts that use one core. Parts that
 * need both cores run alone. Last, those that need much memory run beside those that wait for crashed members.
 */
const lanes: Readonly<Record<'waiting' | 'computing' | 'alone' | 'large' | 'crashing', readonly Part[]>> = {
  waiting: [
    {
      name: 'nemesis',
      args: [...onSources, 'test/faults/nemesis/main.ts', '--short'],
    },
    { name: 'crash', args: proofs, paths: ['test/faults/crash/'] },
    {
      name: 'soak',
      isLong: true,
      args: [...onSources, 'test/faults/soak/main.ts', '--minutes', '1'],
      whole: [...onSources, 'test/faults/soak/main.ts', '--minutes', '3'],
    },
    { name: 'conformance', args: [...onSources, 'scripts/conformance.ts', '--all', '--rest'] },
    {
      name: 'upgrade',
      args: [...onSources, 'test/release/upgrade/main.ts'],
      whole: [...onSources, 'test/release/upgrade/main.ts', '--whole'],
    },
    { name: 'fleets of two releases', turn: 1, args: proofs, paths: ['test/release/upgrade/'], shards: 3 },
    { name: 'proxies', turn: 2, args: [...proofs, '--maxConcurrency', '8'], paths: ['test/network/proxies/'], installs: true },
    {
      name: 'serve',
      args: [...proofs, '--maxConcurrency', '2'],
      sample: 1,
      paths: ['test/faults/serve/'],
    },
    { name: 'operations', turn: 1, args: proofs, paths: ['test/docs/production/'], installs: true },
    { name: 'deploy', args: proofs, paths: ['test/release/deploy/'], installs: true },
    {
      name: 'kit on etcd',
      turn: 0,
      args: proofs,
      paths: ['counter/counters', 'queue/queue', 'shards/shards', 'waitlist/turns'].map(proofOfRecipe),
    },
    { name: 'registry', args: proofs, paths: ['test/release/package/'], installs: true, isLong: true },
    { name: 'tutorial', args: proofs, paths: ['test/docs/tutorial.proof.ts'] },
    { name: 'frameworks', turn: 2, args: [...proofs, '--maxConcurrency', '3'], paths: ['test/product/frameworks/'], installs: true },
    { name: 'schedules', args: proofs, paths: [proofOfRecipe('jobs/jobs')] },
    { name: 'trials', args: proofs, paths: ['test/faults/trials/'] },
  ],
  computing: [
    {
      name: 'sim',
      args: [...onSources, 'test/sim/main.ts', ...seeds(10, 1_000)],
      whole: [...onSources, 'test/sim/main.ts', '--seeds', '1000', '--jobs', '2'],
    },
    {
      name: 'sim of the kit',
      args: [...onSources, 'test/sim/main.ts', '--recipe', 'all', ...seeds(1, 200), '--faulty-ms', '15000'],
      whole: [...onSources, 'test/sim/main.ts', '--recipe', 'all', '--seeds', '200', '--jobs', '2'],
    },
    {
      name: 'sim of liveness',
      args: [...onSources, 'test/sim/main.ts', '--recipe', 'liveness', ...seeds(10, 1_000)],
      whole: [...onSources, 'test/sim/main.ts', '--recipe', 'liveness', '--seeds', '1000', '--jobs', '2'],
    },
    {
      name: 'sim of serve',
      args: [...onSources, 'test/sim/main.ts', '--serve', ...seeds(8, 1_000)],
      whole: [...onSources, 'test/sim/main.ts', '--serve', '--seeds', '1000', '--jobs', '2'],
    },
    {
      name: 'sim of mistakes',
      args: [...onSources, 'test/sim/main.ts', '--serve', '--recipe', 'mistakes', ...seeds(2, 300)],
      whole: [...onSources, 'test/sim/main.ts', '--serve', '--recipe', 'mistakes', '--seeds', '300', '--jobs', '2'],
    },
    {
      name: 'damage',
      args: [...onSources, 'test/faults/damage/main.ts', '--subjects=ours', '--jobs=1', '--trials=25', `--from=${firstSeed(25, 2_000)}`],
      whole: [...onSources, 'test/faults/damage/main.ts'],
    },
    { name: 'sim of trials', args: proofs, paths: ['test/sim/trials/trials.proof.ts'], seed: firstSeed(30, 3_000) },
    {
      name: 'mutants',
      isLong: true,
      args: [...onSources, 'test/mutants/main.ts', '--sample', '--jobs', '1'],
      whole: [...onSources, 'test/mutants/main.ts'],
    },
    {
      name: 'repetitions',
      shards: 4,
      args: [vitest, 'run', '--maxWorkers', '1', ...repeating.filter(isOfServer)],
      whole: [vitest, 'run', '--maxWorkers', '1', ...repeating],
    },
    { name: 'command', args: proofsInOneProcess, paths: ['test/product/cli/'], shards: 3 },
    { name: 'dashboard', turn: 2, args: proofsInOneProcess, paths: ['test/product/dashboard/'], shards: 2 },
    { name: 'site', turn: 1, args: proofs, paths: ['test/docs/site.proof.ts'], installs: true },
    { name: 'checkers', args: proofs, paths: ['test/etcd/checkers/'] },
    { name: 'differential', args: proofs, paths: ['test/etcd/differential/'], seed: `${sample}` },
    {
      name: 'package',
      turn: 0,
      installs: true,
      args: [...onSources, 'test/release/package/main.ts'],
      whole: [...onSources, 'test/release/package/main.ts', '--whole'],
    },
    // Mostly waits, but makes both lanes end at about the same time.
    { name: 'interop', turn: 1, args: proofs, paths: ['test/etcd/interop/'] },
  ],
  alone: [
    { name: 'sim of releases', args: [...onSources, 'test/sim/releases/main.ts'] },
    // Runs the tests that are left out without etcd. Their names contain its version.
    {
      name: 'tests that need etcd',
      shards: 3,
      args: [vitest, 'run', '-t', 'etcd(ctl)? 3\\.\\d', '--exclude', 'test/etcd/conformance/**'],
    },
    { name: 'promise', args: [...proofs, '--maxConcurrency', '3'], paths: ['test/release/promise/'] },
    // The emulated tour misses its deadlines beside another part.
    { name: 'arm', args: proofs, paths: ['test/release/machines/arm.proof.ts'], installs: true, isLong: true },
  ],
  large: [
    { name: 'store', args: proofs, paths: ['test/faults/store/'] },
    { name: 'limits of HTTP/2', args: proofs, paths: ['test/network/http2/'], sample: 3 },
    { name: 'watches', args: proofs, paths: ['test/faults/watch/'], sample: 4 },
  ],
  crashing: [
    { name: 'loss of a member', args: proofs, paths: ['test/product/e2e/failures/member-loss.proof.ts'], sample: 3 },
    {
      name: 'powerloss',
      args: [...onSources, 'test/faults/powerloss/main.ts', '--images', '30'],
      whole: [...onSources, 'test/faults/powerloss/main.ts', '--images', '400'],
    },
  ],
};

const namedPaths = Object.values(lanes).flatMap((parts) => parts.flatMap(({ paths = [] }) => paths));
const otherProofs: Part = {
  name: 'other proofs',
  args: [...proofs, '--mode', 'side-by-side', ...namedPaths.flatMap((path) => ['--exclude', path.endsWith('/') ? `${path}**` : path])],
};

/** Lines of each failed part's output that are repeated after all parts have ended. */
const lastLines = 40;
/** Characters of error messages at the very end, because CI systems may show only the end of a long log. */
const charactersAtEnd = 600;

interface Ended {
  readonly name: string;
  readonly isPassed: boolean;
  readonly seconds: number;
  readonly last: string;
}

/** Returns the arguments that select `count` of the tests under the paths. */
async function sampleOfTests(paths: readonly string[], count: number): Promise<string[]> {
  const list = [vitest, 'list', ...paths, '--config', 'vitest.proofs.config.ts', '--no-isolate', '--staticParse=false', '--json'];
  const tests = JSON.parse((await promisify(execFile)(process.execPath, list)).stdout) as { name: string; file: string }[];
  // Vitest orders files by the duration of their last run.
  tests.sort((one, other) => one.file.localeCompare(other.file, 'en'));
  const chosen = sampleOf(tests, count, `${sample}`);
  const patterns = chosen.map(({ name }) => name.replace(/[$()*+.?[\\\]^{|}]/g, '\\$&').replaceAll(' > ', ' (> )?'));
  return [...new Set(chosen.map(({ file }) => file)), '-t', `(${patterns.join('|')})$`];
}

async function argumentsOf({ args, whole = args, paths = [], sample: size, shards }: Part): Promise<string[]> {
  if (values.whole) return [...whole, ...paths];
  if (size !== undefined) return [...args, ...(await sampleOfTests(paths, size))];
  return [...args, ...paths, ...(shards === undefined ? [] : [`--shard=${1 + (sample % shards)}/${shards}`])];
}

function variablesOf({ seed, installs }: Part): NodeJS.ProcessEnv {
  const inherited = { ...process.env, ...(installs === undefined && { NODE_EXTRA_CA_CERTS: '' }) };
  if (values.whole) return { ...inherited, CONCLAVE_PROOFS: 'whole' };
  return { SEED: seed, ...inherited, CONCLAVE_PROOFS: 'sample', CONCLAVE_SAMPLE: `${sample}` };
}

const repeatCommand = `npm run ci:proofs -- ${values.whole ? '--whole' : `--sample ${sample}`}`;

/** Runs a part. Prints its output immediately if nothing else runs, else when it ends. */
async function run(part: Part, isAlone: boolean): Promise<Ended> {
  const { name } = part;
  const started = Date.now();
  console.log(`\n=== proof: ${name}${isAlone ? '' : ' started'}`);
  const child = spawn(process.execPath, await argumentsOf(part), {
    stdio: ['ignore', 'pipe', 'pipe'],
    env: variablesOf(part),
  });
  const kept: Buffer[] = [];
  let last = '';
  const take = (chunk: Buffer): void => {
    if (isAlone) process.stdout.write(chunk);
    else kept.push(chunk);
    last = (last + chunk.toString()).slice(-20_000);
  };
  child.stdout.on('data', take);
  child.stderr.on('data', take);
  return new Promise((resolve, reject) => {
    child.on('error', reject);
    child.on('close', (code, signal) => {
      if (signal !== null) last += `\nError: the process ended with signal ${signal}\n`;
      const seconds = (Date.now() - started) / 1000;
      if (!isAlone) process.stdout.write(`\n=== proof: ${name}, ${seconds.toFixed(0)} s\n${Buffer.concat(kept).toString()}`);
      resolve({ name, isPassed: code === 0, seconds, last });
    });
  });
}

async function runAll(parts: readonly Part[], isAlone: boolean): Promise<Ended[]> {
  const ended: Ended[] = [];
  for (const part of parts) ended.push(await run(part, isAlone));
  return ended;
}

const names = [...Object.values(lanes).flat(), otherProofs].map(({ name }) => name);
if (values.list) {
  console.log(JSON.stringify(names));
  process.exit();
}

const binaries = process.env['ETCD_BIN_DIR'];
if (binaries === undefined || !['3.5', '3.4'].some((version) => existsSync(join(binaries, version, 'etcd')))) {
  console.error(
    'ci:proofs needs a real etcd: set ETCD_BIN_DIR to a folder holding 3.5/etcd and 3.5/etcdctl (on Debian: export ETCD_BIN_DIR=$(.ci/etcd.sh)).',
  );
  process.exit(1);
}

const isWanted = ({ name, isLong, turn = turnOfSample }: Part): boolean =>
  only.length === 0
    ? values.whole || (isLong === undefined && turn === turnOfSample)
    : only.some((word) => (names.includes(word) ? name === word : name.includes(word)));
/** The lanes of a phase run side by side. */
const phases = [[lanes.waiting, lanes.computing], [[otherProofs, ...lanes.alone]], [lanes.large, lanes.crashing]].map((phase) =>
  phase.map((lane) => lane.filter(isWanted)).filter((lane) => lane.length > 0),
);
if (phases.flat().length === 0) {
  console.error(`No part has ${only.join(' or ')} in its name. Parts: ${names.join(', ')}.`);
  process.exit(2);
}
console.log(`Repeat with: ${[repeatCommand, ...only.map((word) => JSON.stringify(word))].join(' ')}`);
const ended: Ended[] = [];
for (const phase of phases) ended.push(...(await Promise.all(phase.map((lane) => runAll(lane, phase.length === 1)))).flat());
ended.sort((one, other) => other.seconds - one.seconds);

const failed = ended.filter(({ isPassed }) => !isPassed);
for (const { name, last } of failed) console.log(`\n=== failed: ${name}, last output:\n${last.split('\n').slice(-lastLines).join('\n')}`);
const passed = ended.filter(({ isPassed }) => isPassed);
console.log(`\npassed: ${passed.map(({ name, seconds }) => `${name} ${seconds.toFixed(0)} s`).join(', ')}`);
for (const { name, seconds, last } of failed)
  console.log(
    `FAILED: ${name} ${seconds.toFixed(0)} s. Repeat with: ${repeatCommand} "${name}"\n${errorMessages(last, Math.floor(charactersAtEnd / failed.length))}`,
  );
process.exit(failed.length > 0 ? 1 : 0);
