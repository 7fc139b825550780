// `npm run bench -- failover`: measures what applications with default options feel while one member of three is sick. Needs Linux,
// gcc, and strace to slow the disk of etcd.
import { fork } from 'node:child_process';
import { fileURLToPath } from 'node:url';
import type { EtcdLine } from '@conclave/testkit';
import { median } from './figures.ts';

export const failoverOptions = {
  /** Selects faults by a part of their name. */
  fault: { type: 'string', default: '' },
  /** Number of faults that are measured at a time, each on its own clusters. */
  jobs: { type: 'string', default: '2' },
} as const;

export interface Options {
  readonly rounds: number;
  readonly etcd: EtcdLine;
  readonly heartbeatMs: number;
  readonly electionMs: number;
  readonly fault: string;
  readonly jobs: number;
}

export interface Fault {
  readonly who: 'leader' | 'follower';
  readonly kind: 'killed' | 'frozen' | 'cut off' | 'disk hangs' | 'flushes in 1 s' | 'flushes in 2 s';
  /** Upper limit of the longest `lock()` on our server. */
  readonly floorMs: number;
}

const faults: readonly Fault[] = [
  { who: 'leader', kind: 'killed', floorMs: 300 },
  { who: 'follower', kind: 'frozen', floorMs: 300 },
  { who: 'follower', kind: 'cut off', floorMs: 1_500 },
  { who: 'leader', kind: 'frozen', floorMs: 2_000 },
  { who: 'leader', kind: 'cut off', floorMs: 3_000 },
  ...(['leader', 'follower'] as const).flatMap((who) =>
    (['disk hangs', 'flushes in 1 s', 'flushes in 2 s'] as const).map((kind) => ({ who, kind, floorMs: 1_500 })),
  ),
];
const flagFloorMs = { conclave: 6_000, etcd: 12_000 };

export interface Round {
  /** Longest `lock()` of a free name, with its release. */
  lockMs: number;
  /** Longest time from the first attempt of a kill until the last application has seen it. */
  flagMs: number;
  /** Attempts to kill a flag that rejected. The operator has all addresses, and tries until it succeeds. */
  failedKills: number;
  /** Puts without `once`. They have no floor, because a put that was sent to the sick member cannot be sent again. */
  plainWrites: number;
  failedPlainWrites: number;
  /** Lost locks, leaderships and registrations, and other failed calls. */
  readonly harm: string[];
}

/** Prints the medians of the rounds, and fails above a floor. */
export async function benchFailover(options: Options): Promise<unknown> {
  const waiting = faults.filter(({ who, kind }) => `${who} ${kind}`.includes(options.fault));
  if (waiting.length === 0) throw new TypeError(`no such fault. Faults: ${faults.map(({ who, kind }) => `${who} ${kind}`).join(', ')}`);
  console.log(`# three members with TLS, conclave / etcd ${options.etcd}; seconds, median (worst) of ${options.rounds} rounds`);
  const results: unknown[] = [];
  const work = async (queue: Fault[]): Promise<void> => {
    for (let fault = queue.shift(); fault !== undefined; fault = queue.shift()) {
      const [ours, theirs] = await Promise.all([measure('conclave', fault, options), measure('etcd', fault, options)]);
      judge(fault, ours, theirs);
      results.push({ ...fault, ours, theirs });
    }
  };
  // Other clusters on the same cores add about 0.2 s, so faults with a floor below a second run alone.
  await work(waiting.filter(({ floorMs }) => floorMs < 1_000));
  const rest = waiting.filter(({ floorMs }) => floorMs >= 1_000);
  await Promise.all(Array.from({ length: options.jobs }, () => work(rest)));
  return results;
}

function judge({ who, kind, floorMs }: Fault, ours: readonly Round[], theirs: readonly Round[]): void {
  const cell = (rounds: readonly Round[], field: 'lockMs' | 'flagMs', limitMs = Number.POSITIVE_INFINITY): string => {
    const all = rounds.map((round) => round[field]);
    const isMissed = median(all) > limitMs;
    if (isMissed) process.exitCode = 1;
    return `${(median(all) / 1_000).toFixed(2)} (${(Math.max(...all) / 1_000).toFixed(2)})${isMissed ? ' ABOVE THE FLOOR' : ''}`;
  };
  const sum = (rounds: readonly Round[], field: Exclude<keyof Round, 'harm'>): number =>
    rounds.reduce((all, round) => all + round[field], 0);
  const plain = (rounds: readonly Round[]): string => `${sum(rounds, 'failedPlainWrites')} of ${sum(rounds, 'plainWrites')}`;
  const ourHarm = ours.flatMap(({ harm }) => harm);
  const theirHarm = theirs.flatMap(({ harm }) => harm);
  if (ourHarm.length > 0 || sum(ours, 'failedKills') > 0) process.exitCode = 1;
  console.log(
    `${`${who} ${kind}`.padEnd(24)} lock() ${cell(ours, 'lockMs', floorMs)} / ${cell(theirs, 'lockMs')}   ` +
      `flag ${cell(ours, 'flagMs', flagFloorMs.conclave)} / ${cell(theirs, 'flagMs', flagFloorMs.etcd)}   ` +
      `failed kills ${sum(ours, 'failedKills')} / ${sum(theirs, 'failedKills')}   ` +
      `failed plain writes ${plain(ours)} / ${plain(theirs)}   ` +
      `otherwise lost or failed ${ourHarm.length} / ${theirHarm.length}`,
  );
  if (ourHarm.length > 0) console.log(`  conclave, first: ${ourHarm[0]}`);
  if (theirHarm.length > 0) console.log(`  etcd, first: ${theirHarm[0]}`);
}

function measure(kind: 'conclave' | 'etcd', fault: Fault, options: Options): Promise<Round[]> {
  // Runs the built packages, as users do, instead of the sources.
  const execArgv = process.execArgv.filter((flag) => !flag.startsWith('--conditions'));
  const child = fork(fileURLToPath(new URL('./failover-load.ts', import.meta.url)), [JSON.stringify([kind, fault, options])], { execArgv });
  return new Promise((resolve, reject) => {
    child.once('message', (rounds) => resolve(rounds as Round[]));
    child.once('close', () => reject(new Error(`${fault.who} ${fault.kind}: the rounds on ${kind} have failed, as printed above`)));
  });
}
