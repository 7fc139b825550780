// `npm run bench -- overload`: starves three members of CPU under a steady load of locks, and measures how soon they recover. Needs signals.
import { setTimeout as sleep } from 'node:timers/promises';
import { lock } from '@conclave/recipes';
import { connect } from '@conclave/sdk';
import { type EtcdLine, launchCluster, type ProcessCluster } from '@conclave/testkit';
import { median } from './figures.ts';
import { judgeTime } from './floors.ts';

const clientCount = 60;
const locksPerSecond = 300;
const warmUpMs = 7_000;
const starvedMs = 8_000;
/** Time after the overload in which the load continues, and our server should recover. */
const recoveryMsMax = 10_000;
/** The cluster has recovered when no further lock takes this long. */
const slowMs = 500;

const titles = {
  recoverySeconds: 'seconds until it has recovered',
  longestSeconds: 'seconds of the longest lock()',
  entriesPerLock: 'log entries a lock',
  failed: 'failed locks',
};

type Round = Record<keyof typeof titles, number>;

/** Prints the medians of the rounds beside those on etcd. Fails if our server stays overloaded, and for longer than etcd. */
export async function benchOverload(rounds: number, etcd: EtcdLine): Promise<object> {
  const ours: Round[] = [];
  const theirs: Round[] = [];
  for (let round = 0; round < rounds; round++) {
    ours.push(await measure('conclave', etcd));
    theirs.push(await measure('etcd', etcd));
  }
  console.log(`# ${clientCount} clients take ${locksPerSecond} locks a second, conclave / etcd ${etcd}`);
  for (const [field, title] of Object.entries(titles)) {
    const medians = [ours, theirs].map((all) => median(all.map((round) => round[field as keyof Round])).toFixed(2));
    console.log(`${title.padEnd(32)} ${medians.join(' / ')}`);
  }
  const recoveryMs = (all: readonly Round[]): number => 1_000 * median(all.map(({ recoverySeconds }) => recoverySeconds));
  const verdict = judgeTime(recoveryMs(ours), { aimMs: recoveryMsMax, referenceMs: recoveryMs(theirs), ratioMax: 1 });
  if (verdict !== '') console.log(`recovery${verdict}`);
  return { ours, theirs };
}

async function measure(kind: 'conclave' | 'etcd', version: EtcdLine): Promise<Round> {
  await using cluster = await launchCluster({ kind, version });
  const { endpoint } = await cluster.leader();
  const clients = await Promise.all(Array.from({ length: clientCount }, () => connect({ endpoints: cluster.endpoints, log: false })));
  const logIndex = async (): Promise<number> => Number((await clients[0]!.maintenance.at(endpoint).status()).raftIndex);
  const calls: Promise<{ startedAt: number; endedAt: number; isFailed: boolean }>[] = [];
  const take = async (number: number) => {
    const startedAt = performance.now();
    const isFailed = await lock(clients[number % clientCount], `orders/${number}`, async () => false).catch(() => true);
    return { startedAt, endedAt: performance.now(), isFailed };
  };
  // Like the requests to a service, new locks arrive whether or not the earlier ones have finished.
  const loadStartedAt = performance.now();
  const load = setInterval(() => {
    while (calls.length < ((performance.now() - loadStartedAt) * locksPerSecond) / 1_000) calls.push(take(calls.length));
  }, 5);
  try {
    await sleep(warmUpMs);
    const firstIndex = await logIndex();
    const firstCall = calls.length;
    await starve(cluster);
    const relievedAt = performance.now();
    await sleep(recoveryMsMax);
    clearInterval(load);
    const ended = await Promise.all(calls.slice(firstCall));
    const slow = ended.filter(({ startedAt, endedAt, isFailed }) => isFailed || endedAt - startedAt > slowMs);
    return {
      recoverySeconds: Math.max(0, ...slow.map(({ endedAt }) => endedAt - relievedAt)) / 1_000,
      longestSeconds: Math.max(...ended.map(({ startedAt, endedAt }) => endedAt - startedAt)) / 1_000,
      entriesPerLock: ((await logIndex()) - firstIndex) / ended.length,
      failed: ended.filter(({ isFailed }) => isFailed).length,
    };
  } finally {
    clearInterval(load);
    await Promise.all(clients.map((client) => client.close()));
  }
}

/** Lets the members run for a twentieth of the time, as a CPU limit of a container does. */
async function starve({ members }: ProcessCluster): Promise<void> {
  for (const end = performance.now() + starvedMs; performance.now() < end;) {
    for (const { pid } of members) process.kill(pid, 'SIGSTOP');
    await sleep(190);
    for (const { pid } of members) process.kill(pid, 'SIGCONT');
    await sleep(10);
  }
}
