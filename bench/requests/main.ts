// `npm run bench -- requests`: times what a service pays in each request, and prints the rows for docs/reference/performance.md.
// `--rows flags` runs only the flags beside their peers, and `--rows others` only the rest.
import { join } from 'node:path';
import { median, medianRatio } from '../figures.ts';
import { forkLoad, launchServerOf, perform } from '../peers.ts';
import { installPeers } from './flag-peers.ts';
import type { Timed, Timing } from './row.ts';

const groups = ['flags', 'others'];

export interface Order extends Timing {
  readonly group: string;
}

/** Fails if a flag with a rule misses its floor. */
export async function benchRequests(timing: Timing, rows: string | undefined): Promise<readonly Timed[]> {
  const wanted = rows?.split(',') ?? groups;
  if (!wanted.every((group) => groups.includes(group))) throw new Error(`unknown rows: ${rows}. Rows: ${groups.join(', ')}`);
  if (wanted.includes('flags')) installPeers();
  await using server = await launchServerOf(join(import.meta.dirname, '../..'));
  console.log('| ns per call | Conclave | beside | its ns | ratio |\n|---|---|---|---|---|');
  const all: Timed[] = [];
  for (const group of wanted) {
    const worker = await forkLoad('./requests/worker.ts', [server.address]);
    const timed = await perform<readonly Timed[]>(worker, { group, ...timing } satisfies Order);
    worker.disconnect();
    for (const row of timed) console.log(lineOf(row));
    all.push(...timed);
  }
  for (const row of all) {
    if (row.floor === undefined || ratioOf(row) <= 1 / row.floor) continue;
    process.exitCode = 1;
    console.log(`MISSED: "${row.name}" has ${(1 / ratioOf(row)).toFixed(2)} times the rate of the fastest peer, floor ${row.floor}`);
  }
  return all;
}

/** Returns our time divided by that of the fastest other. */
function ratioOf({ ours, others }: Timed): number {
  return Math.max(...Object.values(others).map((theirs) => medianRatio(ours, theirs)));
}

function lineOf(row: Timed): string {
  const nanoseconds = (times: readonly number[]): string => Math.round(median(times)).toLocaleString('en');
  const { name, ours, others } = row;
  const ratio = ratioOf(row);
  const digits = ratio.toFixed(ratio < 10 ? 2 : 0);
  const isLoss = ratio > 1 && Object.keys(others).length > 1;
  const cells = [name, nanoseconds(ours), Object.keys(others).join(' / '), Object.values(others).map(nanoseconds).join(' / ')];
  return `| ${cells.join(' | ')} | ${isLoss ? `**${digits}**` : digits} |`;
}
