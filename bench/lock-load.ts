// Client process of `npm run bench -- locks`. Arguments: way to lock, address. Receives orders and sends outcomes over IPC.
import { randomUUID } from 'node:crypto';
import { createRequire } from 'node:module';
import { setTimeout as sleep } from 'node:timers/promises';
import { lock } from '@conclave/recipes';
import { connect, key, list, prefix, put } from '@conclave/sdk';
import { Etcd3 } from 'etcd3';
import { Redis } from 'ioredis';
import { Mutex } from 'redis-semaphore';

export interface LockOrder {
  readonly callers: number;
  /** Whether all callers use one name, and work for 1 ms. */
  readonly isContended: boolean;
  /** Whether each lock has a new name, as that of an order or a request does. */
  readonly isFresh?: boolean;
  /** Whether each caller has a client of its own, as separate processes have. */
  readonly isApart?: boolean;
  readonly ms: number;
}

export interface LockOutcome {
  readonly perSecond: number;
  readonly longestWaitMs: number;
  /** CPU time of this process for each lock. */
  readonly cpuMicros: number;
}

export type LockWay = 'lock' | 'calls' | 'puts' | 'etcd3' | 'redlock' | 'redis-semaphore';

type Take = (name: string, body: () => Promise<void>) => Promise<unknown>;

/** Part of redlock that is used here. Its package does not export its types. */
type Redlock = new (
  clients: Redis[],
  settings: object,
) => { acquire(names: string[], ms: number): Promise<{ release(): Promise<unknown> }> };

const ttlSeconds = 10;

const ways: Readonly<Record<LockWay, (address: string) => Promise<Take>>> = {
  async lock(address) {
    const client = await connect(address);
    return (name, body) => lock(client, name, body);
  },
  // The least that a fair lock with a token needs: one transaction and one delete.
  async calls(address) {
    const client = await connect(address);
    const lease = await client.lease.grant({ ttlSeconds });
    return async (name) => {
      const own = `${name}/${lease.id.toString(16)}`;
      const newest = list(prefix(`${name}/`), { sort: { by: 'createRevision', order: 'descend' }, limit: 2 });
      await client
        .txn()
        .if(key(own).missing())
        .then(put(own, '', { lease }), newest)
        .commit();
      await client.delete(own);
    };
  },
  async puts(address) {
    const client = await connect(address);
    return (name) => client.put(`puts/${name}`, 'taken').then(() => client.put(`puts/${name}`, 'free'));
  },
  async etcd3(address) {
    const client = new Etcd3({ hosts: `http://${address}` });
    return (name, body) => client.lock(name).ttl(ttlSeconds).do(body);
  },
  async redlock(address) {
    const { default: Redlock } = createRequire(import.meta.url)('redlock') as { default: Redlock };
    const redlock = new Redlock([new Redis(address)], { retryCount: -1 });
    return async (name, body) => {
      const held = await redlock.acquire([name], ttlSeconds * 1_000);
      await body();
      await held.release();
    };
  },
  async 'redis-semaphore'(address) {
    const redis = new Redis(address);
    return async (name, body) => {
      const mutex = new Mutex(redis, name, { lockTimeout: ttlSeconds * 1_000, acquireTimeout: 60_000 });
      await mutex.acquire();
      await body();
      await mutex.release();
    };
  },
};

async function perform({ callers, isContended, isFresh, isApart, ms }: LockOrder): Promise<LockOutcome> {
  while (clients.length < (isApart ? callers : 1)) clients.push(await ways[way as LockWay](address));
  const startedAt = performance.now();
  const cpuBefore = process.cpuUsage();
  let count = 0;
  let inTime = 0;
  let longestWaitMs = 0;
  const call = async (_: unknown, at: number): Promise<void> => {
    const take = clients[isApart ? at : 0] as Take;
    for (let askedAt = startedAt; askedAt < startedAt + ms; askedAt = performance.now()) {
      await take(isContended ? 'accounts/all' : `accounts/${isFresh ? randomUUID() : at}`, async () => {
        longestWaitMs = Math.max(longestWaitMs, performance.now() - askedAt);
        if (isContended) await sleep(1);
      });
      count++;
      // Callers that poll may sleep beyond the end, which must not lower their rate.
      if (performance.now() < startedAt + ms) inTime++;
    }
  };
  await Promise.all(Array.from({ length: callers }, call));
  const { user, system } = process.cpuUsage(cpuBefore);
  return { perSecond: (inTime * 1_000) / ms, longestWaitMs, cpuMicros: (user + system) / count };
}

const [way, address = ''] = process.argv.slice(2);
const clients: Take[] = [];
process.on('message', (order: LockOrder) => void perform(order).then((outcome) => process.send?.(outcome)));
process.on('disconnect', () => process.exit(0));
process.send?.('ready');
