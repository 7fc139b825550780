// `npm run bench -- sizing`: the memory and disk of three members of `conclave serve`, while a service takes locks whose names never
// repeat. Exits with 1 unless both level off. Needs Linux.
//
//   --rate 200          locks a second
//   --retention 60      minutes of history. The store then has up to a tenth more
//   --minutes 270       length of the run. Default: 4.5 times the retention, so that slow growth shows
//   --members 3
//   --before 0910b81d   runs the members of this commit instead
import { randomUUID } from 'node:crypto';
import { readdirSync, statSync } from 'node:fs';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { lock } from '@conclave/recipes';
import { operations } from '@conclave/recipes/operations';
import { type Client, connect } from '@conclave/sdk';
import { ServeCluster } from '@conclave/testkit';
import { anonymousBytesOf } from './figures.ts';
import { positive } from './keys/options.ts';
import { earlierSubject } from './keys/subjects.ts';

const text = { type: 'string' } as const;
export const sizingOptions: Readonly<Record<'rate' | 'retention' | 'minutes' | 'members' | 'before', typeof text>> = {
  rate: text,
  retention: text,
  minutes: text,
  members: text,
  before: text,
};

/** Highest figures of any member within a part of the run. */
interface Part {
  readonly minute: number;
  readonly locks: number;
  readonly memoryMb: number;
  readonly diskMb: number;
  readonly longestLockMs: number;
}

interface Counts {
  begun: number;
  failed: number;
  /** Within the current part. */
  longestMs: number;
}

const partCount = 30;
/** Parts at the end that must stay within `growthMax` of the highest earlier one. Steady growth would give a fifth more. */
const lastParts = 5;
const growthMax = 1.1;
const callers = 64;
const columnWidths = [6, 11, 13, 11, 19];

export async function benchSizing(options: Readonly<Partial<Record<keyof typeof sizingOptions, string>>>): Promise<readonly Part[]> {
  const rate = positive(options, 'rate', 200);
  const retention = positive(options, 'retention', 60);
  const minutes = positive(options, 'minutes', 4.5 * retention);
  await using cluster = new ServeCluster({ args: ['--', '--auto-compaction-retention', `${retention * 60}s`] });
  const script = options.before === undefined ? undefined : earlierSubject(options.before).cli;
  for (const machine of await cluster.add(positive(options, 'members', 3))) {
    machine.script = script;
    await machine.start();
  }
  await cluster.whole();
  const { endpoints, machines } = cluster;
  const { root } = machines[0]!;
  await using admin = await connect({ endpoints, ...root });
  const { credentials } = await operations(admin).access.add('cart');
  await using client = await connect({ endpoints, tls: root.tls, credentials: credentials! });
  const startedAt = performance.now();
  const counts: Counts = { begun: 0, failed: 0, longestMs: 0 };
  const load = Array.from({ length: callers }, () => takeLocks(client, counts, { startedAt, rate, ms: minutes * 60_000 }));
  const parts: Part[] = [];
  console.log('minute      locks   memory, MB   disk, MB   longest lock, ms');
  for (let part = 1; part <= partCount; part++) {
    const minute = (minutes * part) / partCount;
    let memoryMb = 0;
    let diskMb = 0;
    do {
      await sleep(500);
      memoryMb = Math.max(memoryMb, ...machines.map(({ pid }) => Math.round(anonymousBytesOf(pid) / 1e6)));
      diskMb = Math.max(diskMb, ...machines.map(({ dataDir }) => Math.round(bytesIn(dataDir) / 1e6)));
    } while (performance.now() < startedAt + minute * 60_000);
    const longestLockMs = Math.round(counts.longestMs);
    counts.longestMs = 0;
    parts.push({ minute, locks: counts.begun, memoryMb, diskMb, longestLockMs });
    const cells = [minute.toFixed(1), counts.begun, memoryMb, diskMb, longestLockMs];
    console.log(cells.map((cell, at) => `${cell}`.padStart(columnWidths[at]!)).join(''));
  }
  await Promise.all(load);
  const reached = counts.begun / (minutes * 60);
  console.log(`\n${reached.toFixed(0)} locks a second, ${counts.failed} failed`);
  if (reached < 0.95 * rate) console.log(`This machine is too slow for ${rate} a second, so the figures are for the lower rate.`);
  if (counts.failed > 0) process.exitCode = 1;
  for (const figure of ['memoryMb', 'diskMb'] as const) judgeGrowth(figure, parts);
  return parts;
}

async function takeLocks(
  client: Client,
  counts: Counts,
  { startedAt, rate, ms }: { readonly startedAt: number; readonly rate: number; readonly ms: number },
): Promise<void> {
  for (;;) {
    const dueMs = (1_000 * counts.begun) / rate;
    if (dueMs >= ms || performance.now() >= startedAt + ms) return;
    counts.begun++;
    await sleep(Math.max(0, startedAt + dueMs - performance.now()));
    const calledAt = performance.now();
    await lock(client, `cart/orders/${randomUUID()}`, () => undefined).catch((error: unknown) => {
      if (counts.failed++ === 0) console.error(error);
    });
    counts.longestMs = Math.max(counts.longestMs, performance.now() - calledAt);
  }
}

function bytesIn(folder: string): number {
  const names = readdirSync(folder, { recursive: true, encoding: 'utf8' });
  // The member may rename a segment of its log in between.
  return names.reduce((sum, name) => sum + (statSync(join(folder, name), { throwIfNoEntry: false })?.size ?? 0), 0);
}

function judgeGrowth(figure: 'memoryMb' | 'diskMb', parts: readonly Part[]): void {
  const figures = parts.map((part) => part[figure]);
  const before = Math.max(...figures.slice(0, -lastParts));
  const last = Math.max(...figures.slice(-lastParts));
  const isLevel = last <= growthMax * before;
  console.log(
    `${figure === 'memoryMb' ? 'memory' : 'disk'}: ${last} MB at the end, ${before} MB before: ${isLevel ? 'level' : 'STILL GROWING'}`,
  );
  if (!isLevel) process.exitCode = 1;
}
