// The folder of a killed `conclave serve` moves between machines with different page sizes, as from a server to a Mac and back.
import { type Client, connect, prefix } from '@conclave/sdk';
import { lmdbPageBytes, ServeCluster } from '@conclave/testkit';
import { expect, test } from 'vitest';
import { withPages } from './with-pages.ts';

/** Lengths on both sides of the longest key that is stored whole, and of the engine's limits. */
const keyLengths = [20, 1_930, 1_946, 1_979, 4_027, 9_000];
/** Lengths on both sides of half a page, from which a value gets its own pages, and of a whole page. */
const valueLengths = [0, 300, 1_900, 2_100, 4_100, 8_000, 8_200, 16_400, 70_000];

/** The keys and values that the member has acknowledged. */
class Written {
  readonly #values = new Map<string, string>();
  #round = 0;

  /** Adds keys of all lengths, replaces some of the round before, and deletes others. */
  async change(client: Client): Promise<void> {
    const round = ++this.#round;
    const earlier = [...this.#values.keys()].filter((key) => key.startsWith(`k/${round - 1}/`));
    const added = keyLengths.flatMap((keyLength) => valueLengths.map((_, at) => `k/${round}/${at}/`.padEnd(keyLength, 'k')));
    const replaced = earlier.filter((_, at) => at % 4 === 0);
    const deleted = earlier.filter((_, at) => at % 4 === 1);
    await Promise.all(
      [...added, ...replaced].map(async (key, at) => {
        const value = ''.padEnd(valueLengths[at % valueLengths.length]!, `${round}.${at} `);
        await client.put(key, value);
        this.#values.set(key, value);
      }),
    );
    for (const key of deleted) {
      await client.delete(key);
      this.#values.delete(key);
    }
  }

  async expectIn(client: Client): Promise<void> {
    const { kvs } = await client.list(prefix('k/'));
    const wrong = kvs.filter(({ key, value }) => this.#values.get(key) !== value);
    expect(wrong.map(({ key }) => key.slice(0, 20))).toEqual([]);
    expect(kvs.length).toBe(this.#values.size);
  }
}

test('the folder of a killed member moves from pages of 4 KiB to 16 KiB and back, and keeps all keys', async () => {
  // Each start reads this object again.
  const environment: Record<string, string> = {};
  await using cluster = new ServeCluster({ environment: () => environment });
  const machine = (await cluster.add(1))[0]!;
  const written = new Written();
  let pageBytesOfFile = 4096;
  // The last start reads what the move back has left.
  for (const pageBytes of [4096, 16_384, 4096, 4096]) {
    Object.assign(environment, withPages(pageBytes));
    await machine.start();
    await cluster.whole();
    const client = await connect({ endpoints: cluster.endpoints, ...machine.root, deadlineMs: 120_000 });
    try {
      await written.expectIn(client);
      await written.change(client);
      expect(lmdbPageBytes(machine.dataDir)).toBe(pageBytesOfFile);

      // A defragmentation writes a new file, which gets the pages of this machine.
      await client.maintenance.at(machine.address).defragment();
      expect(lmdbPageBytes(machine.dataDir)).toBe(pageBytes);
      pageBytesOfFile = pageBytes;
      await written.change(client);
      await written.expectIn(client);
    } finally {
      await client.close();
    }
    await machine.kill();
  }
  expect(machine.output).not.toMatch(/corrupt|damage/i);
});
