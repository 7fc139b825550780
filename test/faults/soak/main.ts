// `npm run soak -- --minutes 120`: runs a cluster of three under load and random faults. Checks the history, the memory and the
// open files.
import { parseArgs } from 'node:util';
import { launchCluster, type ProcessCluster } from '@conclave/testkit';
import { checkNoAlarm } from '../damage/false-alarm.ts';
import { judge, keepLogs } from '../nemesis/judge.ts';
import { recovered, shownError, warmUp } from '../nemesis/run.ts';
import { Workload } from '../nemesis/workload.ts';
import { MixedFaults } from './faults.ts';
import { MemoryWatch } from './memory.ts';
import { storeNow } from './store-now.ts';

const { values } = parseArgs({
  options: {
    minutes: { type: 'string', default: '120' },
    /** Seconds of load between two checks of the history. */
    segment: { type: 'string', default: '120' },
    /** Maximum pause of a client between two calls, in milliseconds. */
    rest: { type: 'string', default: '30' },
  },
});

const minutes = Number(values.minutes);
const segmentMs = Number(values.segment) * 1000;
const electionMs = 1000;
const sampleEveryMs = 5000;
/** Runs from an hour on are checked for the growth of memory after a warm-up. Shorter ones only have a generous upper limit. */
const isFull = minutes >= 60;
const warmUpHours = 0.25;
const windowHours = 0.1;
const slopeMax = 5;
const highestInShort = 600;
const filesMore = 20;
/** Time without faults after each fault, to reveal its lasting effects. */
const calmMs = 2000;

function say(line: string): void {
  process.stdout.write(`${line}\n`);
}

for (const signal of ['SIGINT', 'SIGTERM'] as const) process.on(signal, () => process.exit(1));

async function main(): Promise<boolean> {
  using faults = new MixedFaults(electionMs);
  const member = (name: string): { environment: Readonly<Record<string, string>> } => ({ environment: faults.environment(name) });
  const flags = ['--snapshot-count', '2000', '--snapshot-catchup-entries', '1000', '--corrupt-check-time', '10s'];
  await using cluster = await launchCluster({ kind: 'conclave', size: 3, electionMs, hasLinks: true, flags, member });
  const steady = cluster.members.slice(0, 2);
  const memories = new Map(steady.map(({ name, pid }) => [name, new MemoryWatch(pid)]));
  const sampler = setInterval(() => {
    for (const memory of memories.values()) memory.sample();
  }, sampleEveryMs);
  const problems: string[] = [];
  const endAt = performance.now() + minutes * 60_000;
  try {
    for (let segment = 1; performance.now() < endAt && problems.length === 0; segment++) {
      const { calls, found } = await runSegment(cluster, faults, segment, endAt);
      problems.push(...found);
      const memory = [...memories].map(([name, { latest }]) => `${name} ${latest.toFixed(0)} MiB`).join(', ');
      say(`segment ${segment}: ${calls} calls; so far ${faults.counts}; ${memory}`);
    }
  } catch (error) {
    problems.push(shownError(error));
  } finally {
    clearInterval(sampler);
  }
  for (const [name, memory] of memories) problems.push(...judgeMemory(name, memory));
  if (problems.length > 0) problems.push(keepLogs('soak', cluster));
  for (const problem of problems) say(`  ${problem}`);
  say(problems.length === 0 ? 'passed' : 'FAILED');
  return problems.length === 0;
}

/** Runs load and faults for a while, then checks the history. A history of hours would not fit into memory. */
async function runSegment(
  cluster: ProcessCluster,
  faults: MixedFaults,
  segment: number,
  endAt: number,
): Promise<{ readonly calls: number; readonly found: readonly string[] }> {
  const initial = await storeNow(cluster);
  const workload = new Workload({ restMs: Number(values.rest) });
  try {
    await workload.start(cluster.endpoints);
    await warmUp(workload);
    const until = Math.min(performance.now() + segmentMs, endAt);
    do {
      await faults.strike(cluster);
      for (const { output } of cluster.members) checkNoAlarm(output);
      await workload.changesThrough(cluster.endpoints);
      await new Promise((resolve) => setTimeout(resolve, calmMs));
    } while (performance.now() < until);
    await recovered(workload, cluster);
    const { history, settledRevision } = await workload.finish();
    const found = await judge({ name: `soak-${segment}`, cluster, history, settledRevision, initial });
    return { calls: workload.tally.ok, found };
  } finally {
    await workload.abandon();
  }
}

function judgeMemory(name: string, memory: MemoryWatch): string[] {
  const problems: string[] = [];
  const { first, last } = memory.files;
  say(`${name}: at most ${memory.highest.toFixed(0)} MiB of anonymous memory, ${first} open files at the start, ${last} at the end`);
  if (last > first + filesMore) problems.push(`${name} has ${last - first} more open files than at the start`);
  if (!isFull) {
    if (memory.highest > highestInShort)
      problems.push(`${name} used ${memory.highest.toFixed(0)} MiB of anonymous memory, more than ${highestInShort} MiB`);
    return problems;
  }
  const slope = memory.slope(warmUpHours, windowHours);
  say(`${name}: memory grew by ${slope.toFixed(2)} MiB per hour after the first ${warmUpHours * 60} minutes`);
  if (!(slope < slopeMax)) problems.push(`${name} grew by ${slope.toFixed(2)} MiB per hour, more than ${slopeMax} MiB`);
  return problems;
}

process.exitCode = (await main()) ? 0 : 1;
