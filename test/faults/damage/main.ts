// `npm run damage`: damages the database of a running or stopped member, and checks that each answer is right or an error.
// Then it salvages our data dir, and checks that each key is right or reported.
//
//   --trials 2000          number of trials for each subject; one in 20 is repeated without damage, as a control
//   --from 1               seed of the first trial
//   --subjects ours,etcd   of ours, etcd and commits. Only ours is judged. Default: ours, and etcd if ETCD_BIN_DIR has one
//   --jobs 2               trials that run at the same time
import { resolve } from 'node:path';
import { parseArgs } from 'node:util';
import { etcdBinary, etcdVersion } from '@conclave/testkit';
import { buildLibrary } from '../../release/upgrade/release.ts';
import { planOf } from './plan.ts';
import { salvageOutcomes } from './salvage.ts';
import { setUp } from './setup.ts';
import { Conclave, Etcd, type Subject } from './subjects.ts';
import { runTrial, type Setup } from './trial.ts';
import { isAtLeast, verdicts, worstOf } from './verdict.ts';

const etcdLine = (['3.7', '3.5'] as const).find((line) => etcdBinary(line, 'etcd') !== undefined);
const { values } = parseArgs({
  options: {
    trials: { type: 'string', default: '2000' },
    from: { type: 'string', default: '1' },
    subjects: { type: 'string', default: etcdLine === undefined ? 'ours' : 'ours,etcd' },
    jobs: { type: 'string', default: '2' },
  },
});
const trials = wholeNumber('trials', 1);
const from = wholeNumber('from', 0);
const jobs = Math.min(trials, wholeNumber('jobs', 1));
const controlEvery = 20;

/** A subject's column of the table. */
interface Column {
  readonly name: string;
  readonly create: () => Subject;
  readonly counts: Map<string, number>;
}

function wholeNumber(option: 'trials' | 'from' | 'jobs', min: number): number {
  const value = Number(values[option]);
  return Number.isInteger(value) && value >= min
    ? value
    : refuse(`--${option} must be a whole number from ${min}, not "${values[option]}"`);
}

function refuse(message: string): never {
  process.stderr.write(`${message}.\n`);
  process.exit(2);
}

function say(line: string): void {
  process.stdout.write(`${line}\n`);
}

async function columnOf(name: string): Promise<Column> {
  if (name === 'etcd') {
    const line = etcdLine ?? refuse('there is no etcd: set ETCD_BIN_DIR to a folder that holds 3.5/etcd or 3.7/etcd');
    return { name: `etcd ${etcdVersion(line)}`, create: () => new Etcd(etcdBinary(line, 'etcd')!), counts: new Map() };
  }
  const library = name === 'ours' ? resolve(import.meta.dirname, '../../../packages/server/dist/index.js') : await buildLibrary(name);
  if (library === undefined) refuse(`the subject "${name}" is neither ours, etcd nor a commit of this checkout`);
  return { name, create: () => new Conclave(library), counts: new Map() };
}

function count({ counts }: Column, row: string): void {
  counts.set(row, (counts.get(row) ?? 0) + 1);
}

async function damage(column: Column, setup: Setup, seed: number): Promise<void> {
  const plan = planOf(seed);
  const isOurs = column.name === 'ours';
  const { findings, story, salvage } = await runTrial(setup, plan, isOurs);
  const { verdict, detail } = worstOf(findings);
  count(column, verdict);
  if (plan.steps[0] === 'start') count(column, `${verdict}, running`);
  for (const question of new Set(findings.flatMap((finding) => finding.question ?? []))) count(column, `wrong in: ${question}`);
  if (salvage !== undefined) count(column, `salvage: ${salvage.outcome}`);
  if (trials === 1 || isAtLeast(verdict, isOurs ? 'other error' : 'held lock looked free'))
    say(`${column.name}, seed ${seed}: ${verdict}: ${detail}\n    ${story.join(', ')}`);
  if (trials === 1 && findings.length > 1) for (const finding of findings) say(`    ${finding.verdict}: ${finding.detail}`);
  if (isOurs && isAtLeast(verdict, 'hung')) process.exitCode = 1;
}

async function control(column: Column, setup: Setup, seed: number): Promise<void> {
  const run = async () => worstOf((await runTrial(setup, { ...planOf(seed), fault: undefined }, column.name === 'ours')).findings);
  const first = await run();
  // The damage of an earlier trial may have reached the memory of the process. The second run has a new one.
  const { verdict, detail } = first.verdict === 'crashed' ? await run() : first;
  count(column, verdict === 'right' ? 'controls right' : 'controls failed');
  if (verdict === 'right') return;
  say(`${column.name}, seed ${seed} without damage: ${verdict}: ${detail}`);
  if (column.name === 'ours') process.exitCode = 1;
}

async function runJob(column: Column, seeds: number[]): Promise<void> {
  const subject = column.create();
  try {
    const setup = await setUp(subject, column.name === 'ours' ? 60_000 : 15_000);
    for (let seed = seeds.shift(); seed !== undefined; seed = seeds.shift()) {
      if ((seed - from) % controlEvery === 0) await control(column, setup, seed);
      await damage(column, setup, seed);
      if ((seed - from + 1) % 200 === 0) say(`${column.name}: ${seed - from + 1} trials after ${process.uptime().toFixed(0)} s`);
    }
  } finally {
    await subject.kill();
  }
}

function printTable(columns: readonly Column[]): void {
  const print = (title: string, cell: (column: Column) => string): void =>
    say(`${title.padEnd(34)}${columns.map((column) => cell(column).padStart(14)).join('')}`);
  say(`\n${trials} trials from seed ${from}, by their worst finding; in brackets, those with damage under a running member`);
  print('', ({ name }) => name);
  for (const row of verdicts) print(row, ({ counts }) => `${counts.get(row) ?? 0} (${counts.get(`${row}, running`) ?? 0})`);
  const questions = new Set(columns.flatMap(({ counts }) => [...counts.keys()].filter((row) => row.startsWith('wrong in'))).sort());
  const salvages = salvageOutcomes.map((outcome) => `salvage: ${outcome}`);
  for (const row of ['controls right', 'controls failed', ...salvages, ...questions])
    print(row, ({ counts }) => String(counts.get(row) ?? 0));
}

for (const signal of ['SIGINT', 'SIGTERM'] as const) process.on(signal, () => process.exit(1));
const columns = await Promise.all(values.subjects.split(',').map(columnOf));
for (const column of columns) {
  const seeds = Array.from({ length: trials }, (_, at) => from + at);
  await Promise.all(Array.from({ length: jobs }, () => runJob(column, seeds)));
}
printTable(columns);
if (process.exitCode === 1) say('FAILED. To repeat a trial: npm run damage -- --subjects ours --trials 1 --from SEED');
