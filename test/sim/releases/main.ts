// `npm run sim:releases`: runs one application on this tree and on the last release, and fails where this tree is clearly worse.
// Arguments select cells by a part of their name. See test/README.md.
//
//   --seeds N   number of seeds for each cell, default 3
//   --reuse     takes the figures of the release from earlier runs; do not use it after a change to this folder
import { type ChildProcess, fork } from 'node:child_process';
import { once } from 'node:events';
import { existsSync, mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { parseArgs } from 'node:util';
import { sampleOf } from '../../../packages/testkit/src/proof-size.ts';
import { bundle, unpack } from '../../release/upgrade/release.ts';
import { lastRelease } from '../../release/versions.ts';
import { type Cell, cells } from './cells.ts';
import { type Exception, exceptions } from './exceptions.ts';
import { type Figure, type Figures, figureNames, hasWorseMedian, medianOf, worseFigures } from './figures.ts';

const { values, positionals } = parseArgs({
  allowPositionals: true,
  options: { seeds: { type: 'string', default: '3' }, reuse: { type: 'boolean', default: false } },
});
const seeds = Number(values.seeds);
if (!Number.isInteger(seeds) || seeds < 1) throw new Error(`--seeds takes a whole number from 1, not ${values.seeds}.`);
const chosen = positionals.length === 0 ? sampleOf(cells, 3) : cells.filter(({ name }) => positionals.some((part) => name.includes(part)));
if (chosen.length === 0) throw new Error(`No cell has that name. The cells are:\n${cells.map(({ name }) => name).join('\n')}`);

/** Number of seeds that decide a figure which looks worse. In an overload, the failed calls of one release range from 0 to over 30. */
const decidingSeeds = Math.max(seeds, 25);
const dir = join('.cache', 'sim', 'releases');
const say = (line: string): void => void process.stdout.write(`${line}\n`);

/** Starts a process that runs cells on the packages of a commit, or of this tree. */
async function startWorker(commit?: string): Promise<ChildProcess> {
  const unpacked = commit && unpack(commit, 'comparison');
  if (commit !== undefined && unpacked === undefined)
    throw new Error(`This checkout lacks the commit ${commit}: run git fetch --unshallow.`);
  const outfile = join(dir, `${commit ?? 'tree'}.mjs`);
  const contents = readFileSync(join(import.meta.dirname, 'product.ts'), 'utf8');
  await bundle({ stdin: { contents, resolveDir: unpacked === undefined ? '.' : join(unpacked, 'tree') }, outfile });
  const worker = fork(join(dir, 'worker.mjs'), [outfile], { execArgv: ['--single-threaded-gc', '--max-semi-space-size=64'] });
  worker.on('exit', (code, signal) => {
    if (code !== 0) throw new Error(`The simulation of ${commit ?? 'this tree'} has ended with ${signal ?? `the exit code ${code}`}.`);
  });
  return worker;
}

async function runsOf(cell: Cell, count: number, commit?: string): Promise<Figures[]> {
  const worker = commit === undefined ? ourWorker : theirWorker;
  const file = join(dir, `${commit ?? 'tree'} ${count} ${cell.name}.json`);
  if (values.reuse && commit !== undefined && existsSync(file)) return JSON.parse(readFileSync(file, 'utf8'));
  worker.send({ name: cell.name, seeds: count });
  const [runs] = await once(worker, 'message');
  writeFileSync(file, JSON.stringify(runs));
  return runs;
}

mkdirSync(dir, { recursive: true });
await bundle({ entryPoints: [join(import.meta.dirname, 'worker.ts')], outfile: join(dir, 'worker.mjs') });
const [theirWorker, ourWorker] = await Promise.all([startWorker(lastRelease), startWorker()]);

const problems: string[] = [];
const used = new Set<Exception>();
const row = (title: string, columns: readonly string[]): string =>
  `  ${title.padEnd(26)}${columns.map((text) => text.padStart(11)).join('')}`;
for (const cell of chosen) {
  say(`\n${cell.name}\n${row('', ['release', 'this tree'])}`);
  const runBoth = (count: number): Promise<[Figures[], Figures[]]> => Promise.all([runsOf(cell, count, lastRelease), runsOf(cell, count)]);
  let [released, today] = await runBoth(seeds);
  const exceptionFor = (figure: Figure): Exception | undefined =>
    exceptions.find(({ cells, bounds }) => cells.test(cell.name) && medianOf(today, figure) <= (bounds[figure] ?? 0));
  const suspects = worseFigures(today, released);
  if (decidingSeeds > seeds && suspects.some((figure) => exceptionFor(figure) === undefined)) {
    say(`  with ${decidingSeeds} seeds:`);
    [released, today] = await runBoth(decidingSeeds);
  }
  for (const figure of figureNames) {
    const medians = [released, today].map((runs) => `${Number(medianOf(runs, figure).toFixed(figure === 'log entries a lock' ? 2 : 0))}`);
    let remark = '';
    if (suspects.includes(figure) && hasWorseMedian(today, released, figure)) {
      const listed = exceptionFor(figure);
      if (listed === undefined) problems.push(`${cell.name}: "${figure}" is ${medians[1]}, and ${medians[0]} in the last release.`);
      else used.add(listed);
      remark = `  worse (${listed === undefined ? 'NOT LISTED' : 'accepted'})`;
    }
    if (medians.some((median) => median !== '0')) say(row(figure, medians) + remark);
  }
}
for (const worker of [theirWorker, ourWorker]) worker.disconnect();

say('');
for (const exception of exceptions) {
  if (used.has(exception)) say(`Accepted: ${exception.reason}`);
  else if (chosen.length === cells.length) problems.push(`No cell needs this exception, so remove it: ${exception.reason}`);
}
for (const problem of problems) say(`Error: ${problem}`);
say(`${chosen.length} of ${cells.length} cells, ${seeds} seeds each: ${problems.length} problems that are not listed.`);
process.exitCode = problems.length > 0 ? 1 : 0;
