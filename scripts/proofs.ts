// `npm run ci:proofs`: runs the tests that need a real etcd or take minutes, as samples; `-- --whole` runs them at full length.
// Arguments select parts by a part of their name. Fails if no etcd is installed.
import { spawn } from 'node:child_process';
import { existsSync, readdirSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { parseArgs } from 'node:util';
import { errorMessages } from './error-messages.ts';

const binaries = process.env['ETCD_BIN_DIR'];
if (binaries === undefined || !['3.5', '3.4'].some((version) => existsSync(join(binaries, version, 'etcd')))) {
  console.error(
    'ci:proofs needs a real etcd: set ETCD_BIN_DIR to a folder holding 3.5/etcd and 3.5/etcdctl (on Debian: export ETCD_BIN_DIR=$(.ci/etcd.sh)).',
  );
  process.exit(1);
}

const { values, positionals: only } = parseArgs({ allowPositionals: true, options: { whole: { type: 'boolean', default: false } } });

interface Part {
  readonly name: string;
  readonly args: readonly string[];
  /** Folders and files of the `*.proof.ts` that this part runs. The part `other proofs` runs all that no part names. */
  readonly paths?: readonly string[];
  /** Used instead of `args` with `--whole`. Tests that run in Vitest call `proofSize` instead. */
  readonly whole?: readonly string[];
}

const vitest = 'node_modules/vitest/vitest.mjs';
const onSources = ['--conditions=@conclave/source', '--import', 'tsx'];
const proofs = [vitest, 'run', '--config', 'vitest.proofs.config.ts'];
// Loading the browser's driver or the command anew for each file takes seconds.
const proofsInOneProcess = [...proofs, '--no-isolate'];
const proofOfRecipe = (name: string): string => `packages/recipes/src/${name}.proof.ts`;

/** Tests of `npm test` that call `repetitions`, and so run more often here. */
const repeating = ['test', ...readdirSync('packages').map((name) => join('packages', name, 'src'))]
  .flatMap((folder) => readdirSync(folder, { recursive: true, encoding: 'utf8' }).map((file) => join(folder, file)))
  .filter((file) => file.endsWith('.test.ts') && readFileSync(file, 'utf8').includes('repetitions('));

const isOfServer = (file: string): boolean => /^(packages\/(raft|server)|test\/network\/tls)\//.test(file);

/** Parts of the names of scenarios: at least one for each kind of fault. */
const nemesisSample = [
  'kill-leader',
  'kill-all',
  'pause-leader',
  'partial-partition',
  'slow-disk',
  'eio-state',
  'disk-full',
  'clock',
  'replace',
  'snapshot',
];

/**
 * Parts that mostly wait, for elections and timers, run at the same time as parts that use one core. Parts that
 * need much memory, or both cores, run alone at the end.
 */
const lanes: Readonly<Record<'waiting' | 'computing' | 'alone', readonly Part[]>> = {
  waiting: [
    {
      name: 'nemesis',
      args: [...onSources, 'test/faults/nemesis/main.ts', '--short', ...nemesisSample],
      whole: [...onSources, 'test/faults/nemesis/main.ts', '--short'],
    },
    { name: 'crash', args: proofs, paths: ['test/faults/crash/'] },
    {
      name: 'soak',
      args: [...onSources, 'test/faults/soak/main.ts', '--minutes', '1'],
      whole: [...onSources, 'test/faults/soak/main.ts', '--minutes', '3'],
    },
    { name: 'conformance', args: [...onSources, 'scripts/conformance.ts', '--all', '--rest'] },
    {
      name: 'upgrade',
      args: [...onSources, 'test/release/upgrade/main.ts'],
      whole: [
        ...onSources,
        'test/release/upgrade/main.ts',
        '25cf86d',
        'e1cadc5+825d2c1',
        '07f0b86',
        'bc72502',
        '825d2c1',
        'ac16f633',
        '00a60365',
      ],
    },
    { name: 'fleets of two releases', args: proofs, paths: ['test/release/upgrade/'] },
    { name: 'interop', args: proofs, paths: ['test/etcd/interop/'] },
    { name: 'proxies', args: [...proofs, '--maxConcurrency', '6'], paths: ['test/network/proxies/'] },
    {
      name: 'serve',
      // These files have no sample, and loading them takes seconds.
      args: [...proofs, '--exclude', 'test/faults/serve/{backups,changes,moving,recovery}.proof.ts'],
      whole: [...proofs, '--maxConcurrency', '2'],
      paths: ['test/faults/serve/'],
    },
    { name: 'operations', args: proofs, paths: ['test/docs/production/'] },
    { name: 'deploy', args: proofs, paths: ['test/release/deploy/'] },
    { name: 'kit on etcd', args: proofs, paths: ['counter/counters', 'queue/queue', 'shards/shards', 'waitlist/turns'].map(proofOfRecipe) },
    { name: 'tutorial', args: proofs, paths: ['test/docs/tutorial.proof.ts'] },
    { name: 'frameworks', args: [...proofs, '--maxConcurrency', '3'], paths: ['test/product/frameworks/'] },
    { name: 'schedules', args: proofs, paths: [proofOfRecipe('jobs/jobs')] },
    { name: 'trials', args: proofs, paths: ['test/faults/trials/'] },
  ],
  computing: [
    {
      name: 'sim',
      args: [...onSources, 'test/sim/main.ts', '--seeds', '10', '--jobs', '1'],
      whole: [...onSources, 'test/sim/main.ts', '--seeds', '1000', '--jobs', '2'],
    },
    {
      name: 'sim of the kit',
      args: [...onSources, 'test/sim/main.ts', '--recipe', 'all', '--seeds', '1', '--faulty-ms', '15000'],
      whole: [...onSources, 'test/sim/main.ts', '--recipe', 'all', '--seeds', '200', '--jobs', '2'],
    },
    {
      name: 'sim of serve',
      args: [...onSources, 'test/sim/main.ts', '--serve', '--seeds', '8'],
      whole: [...onSources, 'test/sim/main.ts', '--serve', '--seeds', '1000', '--jobs', '2'],
    },
    { name: 'sim of trials', args: proofs, paths: ['test/sim/trials.proof.ts'] },
    {
      name: 'mutants',
      args: [...onSources, 'test/mutants/main.ts', '--sample', '--jobs', '1'],
      whole: [...onSources, 'test/mutants/main.ts'],
    },
    {
      name: 'repetitions',
      args: [vitest, 'run', '--maxWorkers', '1', ...repeating.filter(isOfServer)],
      whole: [vitest, 'run', '--maxWorkers', '1', ...repeating],
    },
    { name: 'command', args: proofsInOneProcess, paths: ['test/product/cli/'] },
    { name: 'dashboard', args: proofsInOneProcess, paths: ['test/product/dashboard/'] },
    { name: 'site', args: proofs, paths: ['test/docs/site.proof.ts'] },
    { name: 'checkers', args: proofs, paths: ['test/etcd/checkers/'] },
    { name: 'differential', args: proofs, paths: ['test/etcd/differential/'] },
    {
      name: 'package',
      args: [...onSources, 'test/release/package/main.ts'],
      whole: [...onSources, 'test/release/package/main.ts', '--nodes', '20,22,24,26'],
    },
  ],
  alone: [
    // Runs the tests that are left out without etcd. Their names contain its version.
    {
      name: 'tests that need etcd',
      args: [vitest, 'run', '-t', 'etcd(ctl)? 3\\.\\d', '--exclude', 'test/etcd/conformance/**'],
    },
    {
      name: 'promise',
      args: [...onSources, 'test/release/promise/main.ts'],
      whole: [...onSources, 'test/release/promise/main.ts', '--whole'],
    },
    { name: 'store', args: proofs, paths: ['test/faults/store/'] },
    { name: 'limits of HTTP/2', args: proofs, paths: ['test/network/http2/'] },
    { name: 'watches', args: proofs, paths: ['test/faults/watch/cut-watch.proof.ts', 'test/faults/watch/slow-watch.proof.ts'] },
    { name: 'loss of a member', args: proofs, paths: ['test/product/e2e/member-loss.proof.ts'] },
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

/** Runs a part. Prints its output immediately if nothing else runs, else when it ends. */
function run({ name, args, paths = [], whole = args }: Part, isAlone: boolean): Promise<Ended> {
  const started = Date.now();
  console.log(`\n=== proof: ${name}${isAlone ? '' : ' started'}`);
  const child = spawn(process.execPath, [...(values.whole ? whole : args), ...paths], {
    stdio: ['ignore', 'pipe', 'pipe'],
    env: { ...process.env, CONCLAVE_PROOFS: values.whole ? 'whole' : 'sample' },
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

const isWanted = ({ name }: Part): boolean => only.length === 0 || only.some((word) => name.includes(word));
const waiting = lanes.waiting.filter(isWanted);
const computing = lanes.computing.filter(isWanted);
const alone = [otherProofs, ...lanes.alone].filter(isWanted);
if (waiting.length + computing.length + alone.length === 0) {
  const names = [...Object.values(lanes).flat(), otherProofs].map(({ name }) => name);
  console.error(`No part has ${only.join(' or ')} in its name. Parts: ${names.join(', ')}.`);
  process.exit(2);
}
const isAlone = waiting.length === 0 || computing.length === 0;
const ended = (await Promise.all([runAll(waiting, isAlone), runAll(computing, isAlone)])).flat();
ended.push(...(await runAll(alone, true)));
ended.sort((one, other) => other.seconds - one.seconds);

const failed = ended.filter(({ isPassed }) => !isPassed);
for (const { name, last } of failed) console.log(`\n=== failed: ${name}, last output:\n${last.split('\n').slice(-lastLines).join('\n')}`);
const passed = ended.filter(({ isPassed }) => isPassed);
console.log(`\npassed: ${passed.map(({ name, seconds }) => `${name} ${seconds.toFixed(0)} s`).join(', ')}`);
for (const { name, seconds, last } of failed)
  console.log(`FAILED: ${name} ${seconds.toFixed(0)} s\n${errorMessages(last, Math.floor(charactersAtEnd / failed.length))}`);
process.exit(failed.length > 0 ? 1 : 0);
