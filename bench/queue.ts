import { EventEmitter, once } from 'node:events';
import { queue } from '@conclave/recipes/kit';
import { connect, type Middleware } from '@conclave/sdk';
import { Gate } from '@conclave/sdk/internal';
import { type EtcdLine, launchEtcd, launchServer, testTargets } from '@conclave/testkit';
import { lastRelease } from '../test/release/versions.ts';
import { cpuOf, median, medianRatio } from './figures.ts';
import { judge } from './floors.ts';
import { earlierTree } from './keys/subjects.ts';
import { forkLoad, launchRedis, launchServerOf, perform } from './peers.ts';
import type { QueueOutcome } from './queue-load.ts';

const consumerCount = 20;
/** Number of items whose taking is timed. A larger queue keeps the rest, so that each call meets the whole backlog. */
const takenMax = 10_000;
const addsAtOnce = 32;
const peerItems = 5_000;
const timerCount = 10_000;
const timedCalls = 100;

interface Row {
  readonly server: string;
  readonly items: number;
  readonly addsPerSecond: number;
  readonly callsPerAdd: number;
  readonly itemsPerSecond: number;
  readonly callsPerItem: number;
}

/** Adds 5,000 items and works them off with 4 consumers of 8, in turns on our server, on etcd and with BullMQ. Fails below a floor. */
export async function benchQueuePeers({ rounds, etcd }: { readonly rounds: number; readonly etcd: EtcdLine }): Promise<object> {
  const release = earlierTree(lastRelease);
  await using released = await launchServerOf(release);
  await using redis = await launchRedis();
  await using ours = await launchServer();
  await using theirs = await launchEtcd({ version: etcd });
  const subjects = [
    { name: 'queue()', way: 'queue', store: ours },
    { name: `queue() on etcd ${etcd}`, way: 'queue', store: theirs },
    { name: 'BullMQ', way: 'bullmq', store: redis },
    { name: `queue() of ${lastRelease}`, way: 'queue', store: released },
  ];
  const loads = await Promise.all(
    subjects.map(async (one) => ({
      ...one,
      child: await forkLoad(one.store === released ? `${release}/bench/queue-load.ts` : './queue-load.ts', [one.way, one.store.address]),
      rates: { add: [] as number[], work: [] as number[] },
      cpu: { add: [] as string[], work: [] as string[] },
    })),
  );
  try {
    // The first two rounds warm up.
    for (let round = -2; round < rounds; round++) {
      for (const { child, store, rates, cpu } of loads) {
        for (const action of ['add', 'work'] as const) {
          const before = cpuOf(store.pid) ?? 0;
          const { perSecond, cpuMicros } = await perform<QueueOutcome>(child, { action, items: peerItems });
          if (round < 0) continue;
          rates[action].push(perSecond);
          cpu[action].push(
            `${cpuMicros.toFixed(0)} µs in the client and ${(((cpuOf(store.pid) ?? 0) - before) / peerItems).toFixed(0)} in the server`,
          );
        }
      }
    }
  } finally {
    for (const { child } of loads) child.kill();
  }
  type Load = (typeof loads)[number];
  const [own, onEtcd, bull, earlier] = loads as [Load, Load, Load, Load];
  for (const action of ['add', 'work'] as const) {
    console.log(action === 'add' ? `adding ${peerItems} items, 32 at a time` : 'working on them with 4 consumers of 8');
    for (const { name, rates, cpu } of loads) {
      const rate = median(rates[action]);
      console.log(`  ${name.padEnd(24)} ${rate.toFixed(0).padStart(6)} a second, CPU ${cpu[action][rates[action].indexOf(rate)]}`);
    }
    judge(`${own.name} / ${onEtcd.name}`, own.rates[action], onEtcd.rates[action], {
      floor: action === 'work' ? 1.2 : undefined,
      ofRelease: medianRatio(own.rates[action], earlier.rates[action]),
    });
    judge(`${own.name} / ${bull.name}`, own.rates[action], bull.rates[action]);
  }
  return Object.fromEntries(loads.map(({ name, rates }) => [name, rates]));
}

/** Times `remove` and `add` with `replace`, one call at a time, in a queue of 10,000 timers. */
export async function benchTimers(etcd: EtcdLine): Promise<object> {
  const rows: Record<string, object> = {};
  const servers = { Conclave: () => launchServer(), [`etcd ${etcd}`]: () => launchEtcd({ version: etcd }) };
  for (const [name, start] of Object.entries(servers)) {
    await using server = await start();
    await using client = await connect({ endpoints: server.address, deadlineMs: 60_000 });
    const timers = await queue<number>(client, 'bench', { maxItems: 2 * timerCount });
    const set = (index: number, replace: boolean) =>
      timers.add(index, { id: `order-${index}`, delayMs: 3_600_000 + 1_000 * index, replace });
    await Promise.all(Array.from({ length: timerCount }, (_, index) => set(index, false)));
    const times = { replace: [] as number[], remove: [] as number[], add: [] as number[] };
    for (let index = 0; index < timerCount; index += timerCount / timedCalls) {
      const calls = { replace: () => set(index, true), remove: () => timers.remove(`order-${index}`), add: () => set(index, false) };
      for (const action of ['replace', 'remove', 'add'] as const) {
        const startedAt = performance.now();
        await calls[action]();
        times[action].push(performance.now() - startedAt);
      }
    }
    const medians = Object.entries(times).map(([action, all]) => [action, median(all)] as const);
    console.log(`${name}, among ${timerCount} timers: ${medians.map(([action, ms]) => `${action} ${ms.toFixed(1)} ms`).join(', ')}`);
    rows[name] = Object.fromEntries(medians);
  }
  return rows;
}

/** Fills a queue, and lets 20 consumers with a connection each take one item at a time. */
export async function benchQueue(sizes: readonly number[]): Promise<readonly Row[]> {
  const rows: Row[] = [];
  const targets = testTargets().filter(({ skip }) => skip === undefined);
  // A single release of etcd is enough.
  for (const { name, start } of targets.filter((one, at) => !one.name.startsWith('etcd') || !targets[at - 1]?.name.startsWith('etcd'))) {
    for (const items of sizes) {
      await using server = await start();
      const row = { server: name, items, ...(await measure(server.address, items)) };
      console.log(
        `${name}, ${items} items: ${row.addsPerSecond.toFixed(0)} added a second with ${row.callsPerAdd.toFixed(2)} calls each, ` +
          `${row.itemsPerSecond.toFixed(0)} taken and acknowledged a second with ${row.callsPerItem.toFixed(2)} calls each`,
      );
      rows.push(row);
    }
  }
  return rows;
}

async function measure(endpoints: string, items: number): Promise<Omit<Row, 'server' | 'items'>> {
  let calls = 0;
  const counting: Middleware = (_, next) => {
    calls++;
    return next();
  };
  const open = () => connect({ endpoints, middleware: [counting], deadlineMs: 60_000 });
  const [producer, clients] = await Promise.all([open(), Promise.all(Array.from({ length: consumerCount }, open))]);
  try {
    const work = await queue<number>(producer, 'bench', { maxItems: items });
    const gate = new Gate(addsAtOnce);
    // Without a consumer, the producer would warn after 30 s.
    const events = new EventEmitter();
    const first = await work.consume(() => once(events, 'filled'));
    let startedAt = performance.now();
    await Promise.all(Array.from({ length: items }, (_, at) => gate.pass(() => work.add(at))));
    const adding = { addsPerSecond: (1_000 * items) / (performance.now() - startedAt), callsPerAdd: calls / items };
    const closing = first.close();
    events.emit('filled');
    await closing;

    const seen = new Set<number>();
    const goal = Math.min(items, takenMax) - 1;
    const done = once(events, 'done');
    [calls, startedAt] = [0, performance.now()];
    const take = ({ value }: { readonly value: number }): void => {
      if (seen.has(value)) events.emit('error', new Error(`the item ${value} was handed out twice`));
      if (seen.add(value).size === goal) events.emit('done');
    };
    await Promise.all(clients.map(async (client) => (await queue<number>(client, 'bench')).consume(take)));
    await done;
    return { ...adding, itemsPerSecond: (1_000 * goal) / (performance.now() - startedAt), callsPerItem: calls / goal };
  } finally {
    await Promise.all([producer, ...clients].map((client) => client.close()));
  }
}
