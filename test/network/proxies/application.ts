/** An ordinary service with a narrow role, which keeps its recipes running while it moves much data over the same connection. */
import { setTimeout } from 'node:timers/promises';
import { campaign, config, discover, flags, lock, register, rollout } from '@conclave/recipes';
import { operations } from '@conclave/recipes/operations';
import { type Client, type ConnectOptions, connect, prefix } from '@conclave/sdk';
import { eventually, proofSize, within } from '@conclave/testkit';
import { expect } from 'vitest';
import { z } from 'zod';

/** Timeouts that a slow machine does not reach. */
export const patient = { deadlineMs: 60_000, keepaliveTimeoutMs: 20_000 };
const ttlSeconds = 30;
const rounds = proofSize(3, 12);
const contenders = 20;
/** The values of a round, 12 MB in all. Each writer puts `count` of them in turn. */
const batches = [
  { bytes: 200_000, writers: 8, count: 5 },
  { bytes: 2_000, writers: 50, count: 4 },
  { bytes: 1_200_000, writers: 3, count: 1 },
];
const writesPerRound = batches.reduce((sum, { writers, count }) => sum + writers * count, 0);

interface Deployment {
  /** Client of an operator, connected directly to the store. */
  readonly root: Client;
  /** The service's way to the store, without credentials. */
  readonly route: Pick<ConnectOptions, 'endpoints' | 'tls'>;
  /** Processes that are short of CPU in every other round. */
  readonly pids: readonly number[];
}

interface Write {
  readonly key: string;
  readonly revision: bigint;
}

/** Runs the service. Rejects if a call fails, or if anything is lost or stalls. */
export async function checkApplication({ root, route, pids }: Deployment): Promise<void> {
  const { credentials } = await operations(root).access.add('cart');
  const schema = z.object({ round: z.number().default(0) });
  await using rootSettings = await config(root, 'cart', { schema });
  await using rootFlags = await flags(root, 'shop');

  await using client = await connect({ ...route, ...patient, credentials: credentials! });
  await expect(client.get('billing/key')).rejects.toMatchObject({ code: 'permission-denied' });
  const held = await lock(client, 'cart/import', { ttlSeconds });
  const leadership = await campaign(client, 'cart/scheduler', { ttlSeconds });
  const instance = await register(client, 'cart', { address: '127.0.0.1:8080', ttlSeconds });
  const grantedBy = performance.now();
  const leased = await leasedKeys(root);
  expect(leased).toHaveLength(3);
  const carts = await discover(client, 'cart');
  const settings = await config(client, 'cart', { schema });
  const shop = await flags(client, 'shop');

  async function followChanges(round: number): Promise<void> {
    await rootSettings.write('round', round, { layer: 'service' });
    await rootFlags.set(`round-${round}`, rollout({ percent: 100 }));
    await eventually(`the setting of round ${round} arrives`, () => settings.value.round === round);
    await eventually(`the flag of round ${round} arrives`, () => shop.boolean(`round-${round}`, false, { targetingKey: 'ada' }));
  }

  const seen = watchSlowly(client);
  // An earlier failure closes the client, and so ends the watch. Otherwise its result is awaited below.
  seen.catch(() => undefined);
  const written: Write[] = [];
  for (let round = 1; round <= rounds; round++) {
    await using _quota = round % 2 === 1 ? throttle(pids) : undefined;
    const [writes] = await Promise.all([writeAndRead(client, round), contend(client), followChanges(round)]);
    written.push(...writes);
  }

  written.sort((one, other) => Number(one.revision - other.revision));
  expect(await within('the watch delivers every write', seen)).toEqual(written);
  expect((await root.get('cart/count'))?.value).toBe(String(rounds * contenders));
  for (const { key, lease } of leased) await eventually(`the lease of ${key} is renewed`, () => isRenewed(root, lease, grantedBy));
  expect(await leasedKeys(root)).toEqual(leased);
  expect(held.isHeld).toBe(true);
  expect(leadership.isHeld).toBe(true);
  expect(carts.instances.map(({ id }) => id)).toEqual([instance.id]);
  await held.release();
  await within('the lock is acquired again', lock(client, 'cart/import', { ttlSeconds }));
}

/** Lets processes run for 20 ms in every 100 ms, as the CPU limit of a container does. */
function throttle(pids: readonly number[]): AsyncDisposable {
  let isOver = false;
  const periods = (async () => {
    while (!isOver) {
      for (const pid of pids) process.kill(pid, 'SIGSTOP');
      await setTimeout(80);
      for (const pid of pids) process.kill(pid, 'SIGCONT');
      await setTimeout(20);
    }
  })();
  return {
    [Symbol.asyncDispose]() {
      isOver = true;
      return periods;
    },
  };
}

/** Returns the value of a key, whose last segment is the size. No two keys have the same value. */
const valueFor = (key: string): string => key.padEnd(Number(key.split('/').at(-1)), key);

async function writeAndRead(client: Client, round: number): Promise<Write[]> {
  const written: Write[] = [];
  for (const { bytes, writers, count } of batches) {
    const work = async (writer: number): Promise<void> => {
      const keys = Array.from({ length: count }, (_, at) => `cart/data/${round}/${writer}-${at}/${bytes}`);
      for (const key of keys) written.push({ key, revision: (await client.put(key, valueFor(key))).revision });
      for (const key of keys) expect((await client.get(key))?.value === valueFor(key), `the value of ${key}`).toBe(true);
    };
    await Promise.all(Array.from({ length: writers }, (_, writer) => work(writer)));
  }
  const { kvs } = await client.list(prefix(`cart/data/${round}/`));
  expect(kvs.filter(({ key, value }) => value === valueFor(key)).length).toBe(writesPerRound);
  return written;
}

/** Reads the writes of all rounds at about 4 MB a second, so that each burst leaves a backlog. */
async function watchSlowly(client: Client): Promise<Write[]> {
  const seen: Write[] = [];
  for await (const { key, value, revision } of client.watch(prefix('cart/data/'))) {
    expect(value === valueFor(key), `the value in the event of ${key}`).toBe(true);
    if (seen.push({ key, revision }) === rounds * writesPerRound) break;
    await setTimeout(valueFor(key).length / 4_000);
  }
  return seen;
}

async function contend(client: Client): Promise<void> {
  const increment = () => client.stm(async (tx) => tx.put('cart/count', String(Number((await tx.get('cart/count')) ?? 0) + 1)));
  await Promise.all(Array.from({ length: contenders }, increment));
}

/** Returns the keys of the lock, the leadership and the registration. A key that was lost and written again has another revision. */
async function leasedKeys(root: Client) {
  const starts = ['cart/import/', 'cart/scheduler/', 'conclave/services/1/cart/instances/'];
  const lists = await Promise.all(starts.map((start) => root.list(prefix(start))));
  return lists.flatMap(({ kvs }) => kvs.map(({ key, lease, createRevision }) => ({ key, lease: lease!, createRevision })));
}

/** Returns whether the store gives the lease more time than its grant alone would leave. */
async function isRenewed(root: Client, lease: bigint, grantedBy: number): Promise<boolean> {
  const ageSeconds = (performance.now() - grantedBy) / 1_000;
  const left = await root.lease.timeToLive(lease);
  return ageSeconds + (left?.ttlSeconds ?? 0) > ttlSeconds + 2;
}
