// `npm run bench -- keys` measures the times of such a store.
import { readFileSync } from 'node:fs';
import { type Client, connect, prefix, put } from '@conclave/sdk';
import { launchServer, type RunningProcess } from '@conclave/testkit';
import { afterAll, beforeAll, describe, expect, it } from 'vitest';

const keyCount = 1_000_000;
const opsPerTxn = 125;

describe('a store of a million keys', () => {
  let full: RunningProcess;
  let empty: RunningProcess;

  beforeAll(async () => {
    full = await launchServer();
    empty = await launchServer();
    await using client = await connect({ endpoints: full.address });
    const startedAt = performance.now();
    await fill(client);
    console.log(`filled in ${((performance.now() - startedAt) / 1000).toFixed(0)} s`);
  }, 600_000);
  afterAll(async () => {
    await full?.[Symbol.asyncDispose]();
    await empty?.[Symbol.asyncDispose]();
  });

  it('starts with at most 20 MB more of mapped files, and 120 MB more memory, than when empty', async () => {
    const samples = { full: [] as Memory[], empty: [] as Memory[] };
    for (let round = 0; round < 3; round++) {
      samples.full.push(await afterStart(full));
      samples.empty.push(await afterStart(empty));
    }
    const least = (list: readonly Memory[], what: keyof Memory): number => Math.min(...list.map((one) => one[what]));
    const more = (what: keyof Memory): number => least(samples.full, what) - least(samples.empty, what);
    console.log(`${more('mappedMb').toFixed(1)} MB more of files, ${more('anonymousMb').toFixed(1)} MB more anonymous memory`);
    expect(more('mappedMb')).toBeLessThanOrEqual(20);
    // The inventory takes about 50 bytes a key, and the heap grows while it is read. The values would add 100 bytes a key.
    expect(more('anonymousMb')).toBeLessThanOrEqual(120);
  });

  it('answers other calls, also the largest requests, while it counts all keys', async () => {
    await using client = await connect({ endpoints: full.address, deadlineMs: 120_000 });
    // A count that held up the event loop would let none or one through in every round. A single round can also be unlucky: reads
    // wait for the flush of the large writes, which may take as long as the count.
    let answered = 0;
    for (let round = 0; round < 3 && answered < 5; round++) answered = await readsDuringCount(client);
    expect(answered).toBeGreaterThanOrEqual(5);
  });
});

async function readsDuringCount(client: Client): Promise<number> {
  // At the latest revision, the count can end before the large writes do. At an earlier one it must visit each key.
  const { revision } = await client.put('mark', '');
  await client.put('mark', '');
  let isCounted = false;
  const counting = client.list(prefix('million/'), { countOnly: true, revision }).finally(() => {
    isCounted = true;
  });
  const puts = Array.from({ length: 128 }, (_, at) => put(`txn/${at}`, 's'.repeat(128)));
  await client.get('million/00500000');
  const large = Promise.all([
    client.put('big', Buffer.alloc(1.5 * 1024 * 1024 - 64, 'b')),
    client
      .txn()
      .then(...puts)
      .commit(),
  ]);
  let answered = 0;
  for (; !isCounted; answered++) await client.get('million/00500000');
  await large;
  console.log(`${answered} reads were answered during the count`);
  expect((await counting).count).toBe(keyCount);
  return answered;
}

async function fill(client: Client): Promise<void> {
  const value = 'v'.repeat(64);
  let next = 0;
  const writer = async (): Promise<void> => {
    for (let from = next; from < keyCount; from = next) {
      next += opsPerTxn;
      const puts = Array.from({ length: opsPerTxn }, (_, at) => put(`million/${String(from + at).padStart(8, '0')}`, value));
      await client
        .txn()
        .then(...puts)
        .commit({ deadlineMs: 60_000 });
    }
  };
  await Promise.all(Array.from({ length: 16 }, writer));
}

interface Memory {
  /** Pages of files that the process has read through a mapping, as LMDB does. */
  readonly mappedMb: number;
  readonly anonymousMb: number;
}

/** Restarts the server, reads one key, and measures the memory. */
async function afterStart(server: RunningProcess): Promise<Memory> {
  await server.stop();
  await server.restart();
  await using client = await connect({ endpoints: server.address });
  await client.get('million/00500000');
  const status = readFileSync(`/proc/${server.pid}/status`, 'utf8');
  const mb = (name: string): number => Number(new RegExp(`${name}:\\s+(\\d+) kB`).exec(status)?.[1]) / 1024;
  return { mappedMb: mb('RssFile') + mb('RssShmem'), anonymousMb: mb('RssAnon') };
}
