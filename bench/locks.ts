import { join, resolve } from 'node:path';
import { type EtcdLine, launchEtcd, launchServer } from '@conclave/testkit';
import { lastRelease } from '../test/release/versions.ts';
import { cpuOf, median, medianRatio } from './figures.ts';
import { judge } from './floors.ts';
import { earlierTree } from './keys/subjects.ts';
import type { LockOrder, LockOutcome, LockWay } from './lock-load.ts';
import { forkLoad, launchRedis, launchServerOf, perform } from './peers.ts';

type Store = 'ours' | 'bare' | 'released' | 'etcd' | 'redis';

interface Subject {
  readonly name: string;
  readonly way: LockWay;
  readonly store: Store;
  /** Whether callers of one name wait for each other. */
  readonly canWait: boolean;
}

const subjects = [
  { name: 'lock()', way: 'lock', store: 'ours', canWait: true },
  { name: 'lock() of the release', way: 'lock', store: 'released', canWait: true },
  { name: 'transaction and delete', way: 'calls', store: 'bare', canWait: false },
  { name: 'two puts', way: 'puts', store: 'bare', canWait: false },
  { name: 'lock() on etcd', way: 'lock', store: 'etcd', canWait: true },
  { name: 'npm etcd3 on etcd', way: 'etcd3', store: 'etcd', canWait: false },
  { name: 'redlock', way: 'redlock', store: 'redis', canWait: true },
  { name: 'redis-semaphore', way: 'redis-semaphore', store: 'redis', canWait: true },
] as const satisfies readonly Subject[];

type SubjectName = (typeof subjects)[number]['name'];

/** Ratio of the rates of two subjects, and the least that it must be. Without a floor it is only shown. */
type Ratio = readonly [ours: SubjectName, theirs: SubjectName, floor?: number];

const uncontended: readonly Ratio[] = [
  ['lock()', 'transaction and delete', 0.75],
  ['lock() on etcd', 'npm etcd3 on etcd', 1.5],
  ['lock()', 'redlock'],
];

const fresh: readonly Ratio[] = [
  ['lock()', 'transaction and delete', 0.8],
  ['lock()', 'redlock'],
];

const rows: readonly (Omit<LockOrder, 'ms'> & { readonly title: string; readonly ratios: readonly Ratio[] })[] = [
  { title: 'one caller', callers: 1, isContended: false, ratios: uncontended },
  { title: '32 callers, each with its own name', callers: 32, isContended: false, ratios: uncontended },
  { title: 'one caller, names that never repeat', callers: 1, isContended: false, isFresh: true, ratios: fresh },
  { title: '32 callers, names that never repeat', callers: 32, isContended: false, isFresh: true, ratios: fresh },
  { title: '16 callers on one name, 1 ms of work', callers: 16, isContended: true, ratios: [['lock()', 'redlock', 1]] },
  { title: 'the same, each with its own client', callers: 16, isContended: true, isApart: true, ratios: [['lock()', 'redlock']] },
];

/** Measures locks beside their bare calls, npm etcd3 and Redis, which flushes every write as the stores do. Fails below a floor. */
export async function benchLocks({
  rounds,
  ms,
  etcd,
}: {
  readonly rounds: number;
  readonly ms: number;
  readonly etcd: EtcdLine;
}): Promise<object> {
  const release = earlierTree(lastRelease);
  await using released = await launchServerOf(release);
  await using redis = await launchRedis();
  await using ours = await launchServerOf(resolve(import.meta.dirname, '..'));
  // The bare calls have their own server, so that today's has no more history and deferred work than the release's.
  await using bare = await launchServer();
  await using theirs = await launchEtcd({ version: etcd });
  const stores = { ours, bare, released, etcd: theirs, redis };
  const loads = await Promise.all(
    subjects.map(async (subject) => ({
      ...subject,
      child: await forkLoad(subject.store === 'released' ? `${release}/bench/lock-load.ts` : './lock-load.ts', [
        subject.way,
        stores[subject.store].address,
      ]),
    })),
  );
  const results: Record<string, object> = {};
  try {
    for (const { child } of loads) await perform(child, { callers: 32, isContended: false, ms: 4_000 });
    for (const { title, ratios, ...order } of rows) {
      const { isContended, isApart } = order;
      const taking = loads.filter(({ canWait }) => canWait || !isContended);
      const outcomes = new Map<SubjectName, (LockOutcome & { serverMicros: number })[]>(taking.map(({ name }) => [name, []]));
      // The first round warms up.
      for (let round = 0; round <= rounds; round++) {
        for (const { name, child, store } of taking) {
          const before = cpuOf(stores[store].pid) ?? 0;
          const outcome = await perform<LockOutcome>(child, { ...order, ms });
          const serverMicros = (((cpuOf(stores[store].pid) ?? 0) - before) * 1_000) / (outcome.perSecond * ms);
          if (round > 0) outcomes.get(name)?.push({ ...outcome, serverMicros });
        }
      }
      const figures = (name: SubjectName, field: keyof LockOutcome | 'serverMicros'): number[] =>
        outcomes.get(name)?.map((one) => one[field]) ?? [];
      console.log(title);
      for (const { name } of taking) {
        const [rate, client, server] = (['perSecond', 'cpuMicros', 'serverMicros'] as const).map((field) =>
          median(figures(name, field)).toFixed(0),
        );
        const wait = isContended ? `, longest wait ${median(figures(name, 'longestWaitMs')).toFixed(0)} ms` : '';
        console.log(
          `  ${name.padEnd(24)} ${rate?.padStart(6)} a second, CPU ${client} µs in the client and ${server} in the server${wait}`,
        );
      }
      const ofRelease = (field: keyof LockOutcome): number =>
        medianRatio(figures('lock()', field), figures('lock() of the release', field));
      for (const [one, other, floor] of ratios)
        judge(`${one} / ${other}`, figures(one, 'perSecond'), figures(other, 'perSecond'), { floor, ofRelease: ofRelease('perSecond') });
      if (isContended)
        judge('longest wait, redlock / lock()', figures('redlock', 'longestWaitMs'), figures('lock()', 'longestWaitMs'), {
          floor: isApart ? undefined : 10,
          ofRelease: 1 / ofRelease('longestWaitMs'),
        });
      results[title] = Object.fromEntries(outcomes);
    }
  } finally {
    for (const { child } of loads) child.kill();
  }
  return { ...results, cold: await firstSeconds(Math.min(rounds, 5)) };
}

/** Measures `lock()` in turns with that of an earlier commit, each on its own server. */
export async function benchLocksBeside(commit: string, { rounds, ms }: { readonly rounds: number; readonly ms: number }): Promise<object> {
  const start = async (tree: string) => {
    const store = await launchServerOf(tree);
    const child = await forkLoad(join(tree, 'bench/lock-load.ts'), ['lock', store.address]);
    await perform(child, { callers: 32, isContended: false, ms: 4_000 });
    return { child, [Symbol.asyncDispose]: () => Promise.resolve(store[Symbol.asyncDispose]()).finally(() => child.kill()) };
  };
  await using earlier = await start(earlierTree(commit));
  await using today = await start(resolve(import.meta.dirname, '..'));
  const results: Record<string, object> = {};
  for (const { title, ratios: _, ...order } of rows) {
    const rates = { today: [] as number[], earlier: [] as number[] };
    for (let round = 0; round < rounds; round++) {
      rates.today.push((await perform<LockOutcome>(today.child, { ...order, ms })).perSecond);
      rates.earlier.push((await perform<LockOutcome>(earlier.child, { ...order, ms })).perSecond);
    }
    judge(`${title}, ${median(rates.today).toFixed(0)} a second, today / ${commit}`, rates.today, rates.earlier);
    results[title] = rates;
  }
  return results;
}

/** Measures one caller in the first two seconds of a new server and a new client, before V8 has optimised them. */
async function firstSeconds(rounds: number): Promise<object> {
  const rates = { lock: [] as number[], redlock: [] as number[] };
  for (let round = 0; round < rounds; round++) {
    for (const way of ['lock', 'redlock'] as const) {
      await using store = await (way === 'lock' ? launchServer() : launchRedis());
      const child = await forkLoad('./lock-load.ts', [way, store.address]);
      const order: LockOrder = { callers: 1, isContended: false, ms: 2_000 };
      rates[way].push((await perform<LockOutcome>(child, order).finally(() => child.kill())).perSecond);
    }
  }
  console.log(
    `one caller, in the first 2 s: lock() ${median(rates.lock).toFixed(0)} a second, redlock ${median(rates.redlock).toFixed(0)}`,
  );
  judge('lock() / redlock', rates.lock, rates.redlock);
  return rates;
}
