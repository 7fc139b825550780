// `npm run conformance`: runs the conformance suite against every available server. Prints the failures, then one line per
// server.
//
//   --target NAME   only servers whose name and version contain NAME
//   --only TEXT     only cases whose name contains TEXT
//   --rest          skips the in-process server, which `npm run test:slow` covers
//   --all           fails if no etcd is installed
//   --slow          lists cases that take more than 500 ms
import { parseArgs } from 'node:util';
import { sampleOf } from '@conclave/testkit';
import { cases } from '../test/etcd/conformance/cases/index.ts';
import { Session, type Verdict } from '../test/etcd/conformance/session.ts';
import type { Target } from '../test/etcd/conformance/target.ts';
import { etcdTarget } from '../test/etcd/conformance/targets/etcd.ts';
import { commitPerEntryTarget, inMemoryTarget, inProcessTarget, stalledTarget } from '../test/etcd/conformance/targets/in-process.ts';
import { serverProcessTarget } from '../test/etcd/conformance/targets/server-process.ts';

const { values } = parseArgs({
  options: {
    all: { type: 'boolean', default: false },
    target: { type: 'string' },
    only: { type: 'string' },
    slow: { type: 'boolean', default: false },
    rest: { type: 'boolean', default: false },
  },
});

const selected = cases.filter((one) => values.only === undefined || one.name.includes(values.only));
const ours = [inProcessTarget, inMemoryTarget, stalledTarget, commitPerEntryTarget, serverProcessTarget];
const lines = ['3.7', '3.5', '3.4'] as const;
const etcds = lines.flatMap((line) => etcdTarget(line) ?? []);

function fits(target: Target): boolean {
  if (values.rest && target === inProcessTarget) return false;
  return values.target === undefined || `${target.name} ${target.version}`.includes(values.target);
}

interface Tally {
  readonly target: Target;
  readonly counts: Record<Verdict['kind'], number>;
  readonly seconds: number;
}

async function runAll(target: Target): Promise<Tally> {
  const counts: Tally['counts'] = { passed: 0, failed: 0, skipped: 0, differs: 0 };
  const started = performance.now();
  const title = `${target.name} ${target.version}`;
  console.log(title);
  await using session = new Session(target);
  for (const one of selected) {
    const began = performance.now();
    const verdict = await session.run(one);
    counts[verdict.kind]++;
    if (verdict.kind === 'failed') console.log(`  FAILED on ${title}: ${one.name}\n${indented(verdict.error)}`);
    const took = performance.now() - began;
    if (values.slow && took > 500) console.log(`  ${took.toFixed(0)} ms on ${title}: ${one.name}`);
  }
  return { target, counts, seconds: (performance.now() - started) / 1000 };
}

function indented(error: unknown): string {
  const text = error instanceof Error ? (error.stack ?? error.message) : String(error);
  return text.replaceAll(/^/gm, '    ');
}

async function runInTurn(chosen: readonly Target[]): Promise<Tally[]> {
  const ended: Tally[] = [];
  for (const target of chosen) ended.push(await runAll(target));
  return ended;
}

// The cases on etcd mostly wait for leases to expire, so they run beside ours.
const tallies = (await Promise.all([runInTurn(sampleOf(ours.filter(fits), 1)), runInTurn(etcds.filter(fits))])).flat();

console.log(
  `\n${'target'.padEnd(30)}${'version'.padEnd(10)}${'passed'.padStart(8)}${'failed'.padStart(8)}${'skipped'.padStart(9)}${'differs'.padStart(9)}${'time'.padStart(9)}`,
);
for (const { target, counts, seconds } of tallies) {
  const numbers = `${`${counts.passed}`.padStart(8)}${`${counts.failed}`.padStart(8)}${`${counts.skipped}`.padStart(9)}${`${counts.differs}`.padStart(9)}`;
  console.log(`${target.name.padEnd(30)}${target.version.padEnd(10)}${numbers}${`${seconds.toFixed(1)} s`.padStart(9)}`);
}
console.log(`${selected.length} cases`);
const missing = lines.filter((line) => etcdTarget(line) === undefined).join(', ');
if (missing !== '') {
  console.log(`Not run against etcd ${missing}: set ETCD_BIN_DIR to a folder with an etcd binary for each version, such as 3.5/etcd.`);
}
const failed = tallies.some(({ counts }) => counts.failed > 0) || (values.all && etcds.length === 0);
process.exit(failed ? 1 : 0);
