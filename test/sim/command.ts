// `npm run sim`: simulates clusters under faults, one per seed. See test/README.md.
//
//   --seeds N           number of seeds, default 20
//   --from N            first seed, default 1
//   --seed N            runs one seed and prints all findings
//   --recipe A,B        uses these recipes of the kit, or `all`, in place of locks and elections; each runs all seeds
//   --serve             runs `conclave serve` on each machine, and also takes its disks
//   --serve --recipe mistakes   lets an operator clone disks, roll them back, restore and reset, in place of the faults
//   --jobs N            number of processes, default 1
//   --keep-going        continues after a failed seed
//   --no-shrink         does not reduce the first failure to a smaller run
//   --without A,B       leaves out kinds of faults
//   --faulty-ms N, --clients N, --members N   change the plan
//   --history FILE, --verbose                 with --seed: write the recorded history, print the logs
import { execFileSync, fork } from 'node:child_process';
import { writeFileSync } from 'node:fs';
import { parseArgs } from 'node:util';
import { type History, historyLines, showFinding } from '@conclave/testkit';
import { Crossings } from '../../packages/server/test/index-check.ts';
import { drawPlan, type PlanLimits } from './plan.ts';
import { faultsOf, runSeed, runSeeds, type SeedOutcome, type SeedsOptions, simulateSeed } from './run-seeds.ts';
import { drawServePlan } from './serve/plan.ts';
import { wantedOfServe } from './serve/simulation.ts';
import { replayCommand, shrink } from './shrink.ts';
import { recipeChecks } from './workloads/recipes.ts';

const { values: flags } = parseArgs({
  options: {
    seeds: { type: 'string', default: '20' },
    from: { type: 'string', default: '1' },
    seed: { type: 'string' },
    recipe: { type: 'string' },
    serve: { type: 'boolean', default: false },
    jobs: { type: 'string', default: '1' },
    without: { type: 'string', default: '' },
    'faulty-ms': { type: 'string' },
    clients: { type: 'string' },
    members: { type: 'string' },
    'keep-going': { type: 'boolean', default: false },
    'no-shrink': { type: 'boolean', default: false },
    history: { type: 'string' },
    verbose: { type: 'boolean', default: false },
    worker: { type: 'boolean', default: false },
  },
});

const out = (line: string): void => void process.stdout.write(`${line}\n`);

function numberOf(flag: string): number {
  const number = Number(flag);
  if (!Number.isSafeInteger(number) || number < 0) throw new TypeError(`not a whole number: ${flag}`);
  return number;
}

function limitsOf(): PlanLimits {
  const kinds = faultsOf({ isServe: flags.serve, ...(flags.recipe !== undefined && { recipe: flags.recipe }) });
  const without = flags.without.split(',').filter((word) => word !== '');
  for (const kind of without) if (!kinds.includes(kind)) throw new TypeError(`unknown kind of fault: ${kind}. Kinds: ${kinds.join(', ')}`);
  return {
    ...(flags.serve && { isServe: true }),
    ...(without.length > 0 && { without }),
    ...(flags['faulty-ms'] !== undefined && { faultyMs: numberOf(flags['faulty-ms']) }),
    ...(flags.clients !== undefined && { clients: numberOf(flags.clients) }),
    ...(flags.members !== undefined && { members: numberOf(flags.members) }),
  };
}

function commit(): string {
  try {
    const git = (...args: string[]): string => execFileSync('git', args, { encoding: 'utf8', stdio: ['ignore', 'pipe', 'ignore'] }).trim();
    return `${git('rev-parse', '--short', 'HEAD')}${git('status', '--porcelain', '--', 'packages', 'test/sim') === '' ? '' : '+'}`;
  } catch {
    return 'unknown';
  }
}

/** Formats the simulated time per CPU time. */
function speed(simulatedMs: number, cpuMs: number): string {
  return `${(simulatedMs / cpuMs).toFixed(0)} times real time`;
}

async function one(seed: number, limits: PlanLimits): Promise<boolean> {
  out(
    `seed ${seed}@${commit()}: ${JSON.stringify(limits.recipe === 'mistakes' ? limits : (flags.serve ? drawServePlan : drawPlan)(seed, limits))}`,
  );
  if (flags.verbose || flags.history !== undefined) {
    const onHistory = (history: History): void => {
      if (flags.history !== undefined) writeFileSync(flags.history, [...historyLines(history)].join('\n'));
    };
    const result = await simulateSeed(seed, limits, { isVerbose: flags.verbose, onHistory });
    for (const finding of result.findings) out(showFinding(finding));
    return result.findings.length === 0;
  }
  const { result, cpuMs } = await runSeed(seed, limits, true);
  out(`${result.summary}; ${result.operations} operations, trace ${result.traceHash} of ${result.events} events`);
  out(
    `${(result.simulatedMs / 1000).toFixed(0)} simulated seconds in ${(cpuMs / 1000).toFixed(1)} s of CPU time: ${speed(result.simulatedMs, cpuMs)}`,
  );
  for (const finding of result.findings) out(showFinding(finding));
  return result.findings.length === 0;
}

async function report(failure: SeedOutcome, limits: PlanLimits): Promise<void> {
  out(`\nseed ${failure.seed}@${commit()} failed: ${failure.result.summary}`);
  for (const finding of failure.result.findings.slice(0, 3)) out(showFinding(finding));
  out(`repeat with:  ${replayCommand(failure.seed, limits)}`);
  if (flags['no-shrink']) return;
  const { limits: fewer, outcome, runs } = await shrink(failure, limits);
  out(`\nsmaller run with the same failure (found in ${runs} runs): ${outcome.result.summary}`);
  for (const finding of outcome.result.findings.slice(0, 3)) out(showFinding(finding));
  out(`repeat with:  ${replayCommand(failure.seed, fewer)}`);
}

/** Message from a worker process with the outcome of one seed. */
interface SeedMessage {
  readonly outcome: SeedOutcome;
}

/** Seeds per message to a worker: enough to warm up its process, and few enough that all workers end at about the same time. */
const portion = 10;

function inWorkers(jobs: number, options: SeedsOptions): Promise<void> {
  let next = options.from;
  const end = options.from + options.count;
  const recipe = options.recipe === undefined ? [] : ['--recipe', options.recipe];
  let isOver = false;
  const worker = (): Promise<void> =>
    new Promise((resolve, reject) => {
      const child = fork(process.argv[1] ?? '', ['--worker', ...process.argv.slice(2), ...recipe], { execArgv: process.execArgv });
      const give = (): void => {
        if (next >= end || isOver) {
          child.disconnect();
          return;
        }
        const count = Math.min(portion, end - next);
        child.send({ from: next, count });
        next += count;
      };
      child.on('message', (message: SeedMessage | 'ready') => {
        if (message === 'ready') give();
        else {
          options.onSeed?.(message.outcome);
          isOver ||= message.outcome.result.findings.length > 0 && options.keepGoing !== true;
        }
      });
      child.on('error', reject);
      child.on('exit', (code) => (code === 0 ? resolve() : reject(new Error(`a worker exited with code ${code}`))));
    });
  return Promise.all(Array.from({ length: jobs }, worker)).then(() => undefined);
}

function beWorker(limits: PlanLimits): void {
  const tell = (message: SeedMessage | 'ready'): void => void process.send?.(message);
  process.on('message', ({ from, count }: { readonly from: number; readonly count: number }) => {
    const options = { ...limits, from, count, keepGoing: flags['keep-going'], onSeed: (outcome: SeedOutcome) => tell({ outcome }) };
    void runSeeds(options).then(() => tell('ready'));
  });
  tell('ready');
}

/** Returns the crossings without which a run is invalid. Few seeds, or a reduced plan, may miss any. */
function wantedCrossings(seeds: number, { recipe, isServe, ...reductions }: PlanLimits): readonly string[] {
  if (seeds < 20 || Object.keys(reductions).length > 0) return [];
  if (recipe === 'mistakes') return ['restored', 'followed advice', 'whole again'];
  if (isServe === true) return seeds < 1_000 ? [] : wantedOfServe;
  if (recipe === 'schedule') return ['scheduled run', 'manual run', 'further attempt', 'pause', 'deploy', 'seed with true clocks'];
  if (recipe !== undefined) return [];
  return ['crash with deferred rows', 'crash with half a batch', 'crash with conversion to 2', 'snapshot with deferred rows'];
}

async function many(limits: PlanLimits): Promise<boolean> {
  const from = numberOf(flags.from);
  const count = numberOf(flags.seeds);
  const jobs = numberOf(flags.jobs);
  const failed: SeedOutcome[] = [];
  let seeds = 0;
  let simulatedMs = 0;
  let cpuMs = 0;
  let operations = 0;
  /** Totals of the clusters of three, for which the speed is reported. */
  const ofThree = { simulatedMs: 0, cpuMs: 0 };
  const crossings = new Crossings();
  const onSeed = (outcome: SeedOutcome): void => {
    seeds += 1;
    for (const [what, times] of Object.entries(outcome.result.crossings)) crossings.add(what, times);
    simulatedMs += outcome.result.simulatedMs;
    cpuMs += outcome.cpuMs;
    operations += outcome.result.operations;
    if (!flags.serve && drawPlan(outcome.seed, limits).members === 3) {
      ofThree.simulatedMs += outcome.result.simulatedMs;
      ofThree.cpuMs += outcome.cpuMs;
    }
    if (outcome.result.findings.length > 0) {
      failed.push(outcome);
      out(`seed ${outcome.seed} failed: [${outcome.result.findings[0]?.rule}] ${outcome.result.findings[0]?.what.slice(0, 200)}`);
    }
    if (seeds % 50 === 0) out(`${seeds} seeds, ${(simulatedMs / 3_600_000).toFixed(1)} simulated hours, ${speed(simulatedMs, cpuMs)}`);
  };
  const options = { ...limits, from, count, keepGoing: flags['keep-going'], onSeed };
  if (jobs <= 1) await runSeeds(options);
  else await inWorkers(jobs, options);
  const hours = (simulatedMs / 3_600_000).toFixed(1);
  out(
    `${limits.recipe ?? (flags.serve ? 'serve' : 'locks and elections')}, ${seeds} seeds from ${from}@${commit()}: ${failed.length} failed; ${hours} simulated hours, ${operations} operations, ${speed(simulatedMs, cpuMs)}`,
  );
  if (ofThree.cpuMs > 0) out(`clusters of three: ${speed(ofThree.simulatedMs, ofThree.cpuMs)}`);
  out(
    `${flags.serve || limits.recipe === 'liveness' || limits.recipe === 'schedule' ? 'reached' : 'unfinished work on the index'}: ${crossings}`,
  );
  const missing = crossings.missing(wantedCrossings(seeds, limits));
  for (const what of missing) out(`invalid: no ${what}`);
  const first = failed.toSorted((a, b) => a.seed - b.seed)[0];
  if (first !== undefined) await report(first, limits);
  return failed.length === 0 && missing.length === 0;
}

const recipes = flags.recipe === 'all' ? Object.keys(recipeChecks) : flags.recipe?.split(',');
const runs = recipes?.map((recipe) => ({ ...limitsOf(), recipe })) ?? [limitsOf()];
if (flags.worker) runs.forEach(beWorker);
else {
  let isGood = true;
  for (const limits of runs) isGood = (flags.seed === undefined ? await many(limits) : await one(numberOf(flags.seed), limits)) && isGood;
  process.exit(isGood ? 0 : 1);
}
