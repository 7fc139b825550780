// `npm run bench -- crossings`: counts the messages that a call waits for, one after the other. Every link gets the same delay, so the
// time of a call divided by that delay is the count, plus a little for CPU and disk. Needs Linux.
import { setTimeout as sleep } from 'node:timers/promises';
import { campaign, config, lock, unlock } from '@conclave/recipes';
import { type Client, connect, type StandardSchemaV1 } from '@conclave/sdk';
import { type EtcdLine, freePort, launchCluster, type ProcessCluster } from '@conclave/testkit';

const delayMs = 20;
const rows = [
  'lock(), right after another',
  'lock(), every 15 s',
  'that lock with its release',
  'lock() with an owner',
  'its extension',
  'unlock()',
  'campaign()',
  'from a release to the next holder',
  'config() starts',
] as const;
/** Highest ratio to etcd. Both sides use our SDK, whose exact counts the tests in test/sim/clients check in virtual time. */
const floor = 1.15;
const schema: StandardSchemaV1<object> = { '~standard': { version: 1, vendor: 'conclave', validate: () => ({ value: {} }) } };

type Row = (typeof rows)[number];

/** Prints the means on three members, beside those on etcd. Fails above the floor. */
export async function benchCrossings(etcd: EtcdLine): Promise<object> {
  const ours = await count('conclave', etcd);
  const theirs = await count('etcd', etcd);
  console.log(`# mean crossings of ${delayMs} ms, conclave / etcd ${etcd}`);
  for (const row of rows) {
    const ratio = (ours[row] ?? Number.NaN) / (theirs[row] ?? Number.NaN);
    const isMet = ratio <= floor;
    if (!isMet) process.exitCode = 1;
    const verdict = `ratio ${ratio.toFixed(2)}, floor ${floor} ${isMet ? 'met' : 'MISSED'}`;
    console.log(`${row.padEnd(36)} ${ours[row]?.toFixed(2)} / ${theirs[row]?.toFixed(2)}, ${verdict}`);
  }
  return { ours, theirs };
}

async function count(kind: 'conclave' | 'etcd', version: EtcdLine): Promise<Record<string, number>> {
  await using cluster = await launchCluster({ kind, version, hasLinks: true });
  const endpoints = await delayLinks(cluster);
  const clients = await Promise.all(Array.from({ length: 6 }, () => connect({ endpoints })));
  const counts = new Map<Row, number[]>();
  const time = async <T>(row: Row, call: () => Promise<T>): Promise<T> => {
    const startedAt = performance.now();
    const result = await call();
    counts.getOrInsert(row, []).push((performance.now() - startedAt) / delayMs);
    return result;
  };
  const take = async (row: Row, client: Client, name: string): Promise<void> => (await time(row, () => lock(client, name))).release();

  for (const client of clients) {
    for (let round = 0; round < 4; round++) await lock(client, 'first', async () => undefined);
    for (let round = 0; round < 32; round++) await take('lock(), right after another', client, `next/${round}`);
    for (let round = 0; round < 8; round++) {
      const options = { owner: `checkout-${round}`, ttlSeconds: 60 };
      await time('lock() with an owner', () => lock(client, `owned/${round}`, options));
      await time('its extension', () => lock(client, `owned/${round}`, options));
      await time('unlock()', () => unlock(client, `owned/${round}`, options));
    }
  }
  for (const [at, client] of [...clients, ...clients].entries()) {
    await (await time('campaign()', () => campaign(client, 'election'))).resign();
    await (await time('config() starts', () => config(client, `cart-${at}`, { schema }))).close();
    const held = await lock(clients[(at + 1) % clients.length], 'shared');
    const waiting = lock(client, 'shared');
    await sleep(25 * delayMs);
    await (await time('from a release to the next holder', () => held.release().then(() => waiting))).release();
  }
  const lockNowAndThen = async (client: Client, at: number): Promise<void> => {
    await sleep(15_000 + 500 * at);
    await lock(client, `rare/${at}`, async () => undefined);
    for (let round = 0; round < 3; round++) {
      await sleep(15_000);
      await time('that lock with its release', () => take('lock(), every 15 s', client, `rare/${at}`));
    }
    await client.close();
  };
  await Promise.all(clients.map(lockNowAndThen));
  return Object.fromEntries([...counts].map(([row, all]) => [row, all.reduce((sum, one) => sum + one) / all.length]));
}

/** Delays the links between the members, and returns endpoints with the same delay. */
async function delayLinks({ links, names, endpoints }: ProcessCluster): Promise<string[]> {
  const delayed: string[] = [];
  for (const endpoint of endpoints) {
    const proxyPort = await freePort();
    await links?.addMember({ name: endpoint, peerPort: Number(endpoint.split(':').at(-1)), proxyPort, pid: () => process.pid });
    delayed.push(`127.0.0.1:${proxyPort}`);
  }
  const ends = [...names, ...endpoints];
  for (const from of ends) for (const to of ends) links?.setRule(from, to, { delayMs });
  return delayed;
}
