// `npm run mutants`: puts historical bugs of etcd, Raft and similar systems back into the source, one at a time. The tests listed
// for a bug must detect it. Arguments select mutants by a part of their name.
import { parseArgs } from 'node:util';
import { sampleOf } from '../../packages/testkit/src/proof-size.ts';
import { type Finder, type Mutant, simulated } from './mutant.ts';
import { mutants } from './mutants.ts';
import { type Finding, runFinder } from './run-finder.ts';

const { values: flags, positionals } = parseArgs({
  allowPositionals: true,
  options: {
    jobs: { type: 'string', default: '2' },
    /** Skips the check that all tests pass without a mutant. */
    'no-baseline': { type: 'boolean', default: false },
    /** Runs only the first test of each mutant, and skips the check without a mutant, which `npm test` and `npm run sim` cover. */
    sample: { type: 'boolean', default: false },
    verbose: { type: 'boolean', default: false },
    /** Uses this many seeds of the simulation for all mutants, instead of the tests listed for them. */
    sim: { type: 'string' },
  },
});

const out = (line: string): void => void process.stdout.write(`${line}\n`);

/** Mutant with one of the finders that must detect it. */
interface Hunt {
  readonly mutant: Mutant;
  readonly finder: Finder;
}

/** Returns the finders to run without a mutant. Of equal ones with different numbers of seeds, keeps the largest. */
function baselines(chosen: readonly Hunt[]): Finder[] {
  const byTest = new Map<string, Finder>();
  for (const { finder } of chosen) {
    const place = JSON.stringify([finder.file, finder.test, finder.environment]);
    const known = byTest.get(place);
    if (known === undefined || (finder.seeds ?? 0) > (known.seeds ?? 0)) byTest.set(place, finder);
  }
  return [...byTest.values()];
}

/** Runs `run` for all items, `jobs` at a time. Returns the results in the order of the items. */
async function atOnce<T, R>(items: readonly T[], jobs: number, run: (item: T) => Promise<R>): Promise<R[]> {
  const results: R[] = [];
  let next = 0;
  const work = async (): Promise<void> => {
    for (let at = next++; at < items.length; at = next++) results[at] = await run(items[at] as T);
  };
  await Promise.all(Array.from({ length: jobs }, work));
  return results;
}

const budget = ({ seeds }: Finder): string => (seeds === undefined ? '' : `${seeds} seeds`);

/** Returns the failed seed, if the message contains one. */
const seedOf = (message: string): string => /SEED=(\d+)/.exec(message)?.[1] ?? '';

const brief = (message: string): string => {
  const lines = message.split('\n').map((line) => line.trim());
  return (lines.find((line) => /SEED=/.test(line)) ?? lines[0] ?? '').slice(0, 160);
};

const all = sampleOf(mutants, 5);
const named = positionals.length === 0 ? all : mutants.filter(({ name }) => positionals.some((word) => name.includes(word)));
const unknown = positionals.find((word) => !mutants.some(({ name }) => name.includes(word)));
if (unknown !== undefined) {
  out(`No mutant has "${unknown}" in its name. Choose from:\n${mutants.map(({ name }) => `  ${name}`).join('\n')}`);
  process.exit(2);
}
const everywhere = flags.sim === undefined ? undefined : [simulated(Number(flags.sim))];
const chosen: readonly Hunt[] = named.flatMap((mutant) =>
  (everywhere ?? (flags.sample ? mutant.finders.slice(0, 1) : mutant.finders)).map((finder) => ({ mutant, finder })),
);
const jobs = Number(flags.jobs);
let failed = 0;

if (!flags['no-baseline'] && !flags.sample) {
  const finders = baselines(chosen);
  out(`${finders.length} tests must pass without a mutant:`);
  await atOnce(finders, jobs, async (finder) => {
    const { isFailed, message, seconds } = await runFinder(finder);
    if (isFailed) failed++;
    out(`  ${isFailed ? 'FAILED' : 'passed'}  ${seconds.toFixed(0).padStart(4)} s  ${finder.file} ${finder.test ?? ''} ${budget(finder)}`);
    if (isFailed) out(message);
  });
}

out(`\n${named.length} mutants must be detected:`);
await atOnce(chosen, jobs, async ({ mutant: { name, origin }, finder }) => {
  const finding: Finding | Error = await runFinder(finder, name).catch((error: unknown) =>
    error instanceof Error ? error : new Error(String(error)),
  );
  const isFound = !(finding instanceof Error) && finding.isFailed;
  if (!isFound) failed++;
  const seconds = finding instanceof Error ? '' : finding.seconds.toFixed(0);
  const seed = finding instanceof Error ? '' : seedOf(finding.message);
  out(
    `  ${(finding instanceof Error ? 'BROKEN' : isFound ? 'found' : 'MISSED').padEnd(6)}  ${seconds.padStart(4)} s  ${name.padEnd(36)} ` +
      `${(seed === '' ? '' : `seed ${seed} of ${finder.seeds}`).padEnd(18)} ${finder.file}`,
  );
  if (finding instanceof Error) out(finding.message);
  else if (flags.verbose || !isFound) out(`          ${origin}\n          ${brief(finding.message)}`);
});

out(failed === 0 ? '\nAll mutants were detected.' : `\n${failed} failures.`);
process.exit(failed === 0 ? 0 : 1);
