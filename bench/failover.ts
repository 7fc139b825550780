// `npm run bench -- failover`: measures what applications with default options feel while one member of three is sick. Needs Linux,
// gcc, and strace to slow the disk of etcd.
import { fork } from 'node:child_process';
import { join } from 'node:path';
import type { EtcdLine } from '@conclave/testkit';
import { median } from './figures.ts';
import { judgeTime } from './floors.ts';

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
  /** Aim for the longest `lock()` on our server. */
  readonly aimMs: number;
  /** Floor for times above their aim, as a ratio to etcd. */
  readonly ratioMax: number;
}

/** Floor where both servers wait for the same timeouts. Both use our SDK, so `npm run sim:releases` guards its share. */
const likeEtcd = 1.5;
/** Floor where our server acts on the fault, and etcd waits. */
const aheadOfEtcd = 0.5;

const faults: readonly Fault[] = [
  { who: 'leader', kind: 'killed', aimMs: 300, ratioMax: aheadOfEtcd },
  { who: 'follower', kind: 'frozen', aimMs: 300, ratioMax: likeEtcd },
  { who: 'follower', kind: 'cut off', aimMs: 1_500, ratioMax: likeEtcd },
  { who: 'leader', kind: 'frozen', aimMs: 2_000, ratioMax: likeEtcd },
  { who: 'leader', kind: 'cut off', aimMs: 3_000, ratioMax: likeEtcd },
  ...(['leader', 'follower'] as const).flatMap((who) =>
    (['disk hangs', 'flushes in 1 s', 'flushes in 2 s'] as const).map((kind) => ({
      who,
      kind,
      aimMs: 1_500,
      ratioMax: who === 'leader' && kind !== 'disk hangs' ? aheadOfEtcd : likeEtcd,
    })),
  ),
];
const flagAimMs = 6_000;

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
  // Other clusters on the same cores add about 0.2 s, so faults with an aim below a second run alone.
  await work(waiting.filter(({ aimMs }) => aimMs < 1_000));
  const rest = waiting.filter(({ aimMs }) => aimMs >= 1_000);
  await Promise.all(Array.from({ length: options.jobs }, () => work(rest)));
  return results;
}

function judge({ who, kind, aimMs: lockAimMs, ratioMax }: Fault, ours: readonly Round[], theirs: readonly Round[]): void {
  const seconds = (all: readonly number[]): string => `${(median(all) / 1_000).toFixed(2)} (${(Math.max(...all) / 1_000).toFixed(2)})`;
  const times = (field: 'lockMs' | 'flagMs', aimMs: number): string => {
    const own = ours.map((round) => round[field]);
    const onEtcd = theirs.map((round) => round[field]);
    return `${seconds(own)} / ${seconds(onEtcd)}${judgeTime(median(own), { aimMs, referenceMs: median(onEtcd), ratioMax })}`;
  };
  const sum = (rounds: readonly Round[], field: Exclude<keyof Round, 'harm'>): number =>
    rounds.reduce((all, round) => all + round[field], 0);
  const plain = (rounds: readonly Round[]): string => `${sum(rounds, 'failedPlainWrites')} of ${sum(rounds, 'plainWrites')}`;
  const ourHarm = ours.flatMap(({ harm }) => harm);
  const theirHarm = theirs.flatMap(({ harm }) => harm);
  if (ourHarm.length > 0 || sum(ours, 'failedKills') > 0) process.exitCode = 1;
  console.log(
    `${`${who} ${kind}`.padEnd(24)} lock() ${times('lockMs', lockAimMs)}   flag ${times('flagMs', flagAimMs)}   ` +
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
  const child = fork(join(import.meta.dirname, 'failover-load.ts'), [JSON.stringify([kind, fault, options])], { execArgv });
  return new Promise((resolve, reject) => {
    child.once('message', (rounds) => resolve(rounds as Round[]));
    child.once('close', () => reject(new Error(`${fault.who} ${fault.kind}: the rounds on ${kind} have failed, as printed above`)));
  });
}
