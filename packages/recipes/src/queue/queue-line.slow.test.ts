import { queue } from '@conclave/recipes/kit';
import { type Client, prefix } from '@conclave/sdk';
import { cluster, type TestCluster } from '@conclave/testing';
import { eventually } from '@conclave/testkit';
import { onEveryTarget } from '@conclave/testkit/vitest';
import { describe, expect, test } from 'vitest';

const forever = (): Promise<never> => new Promise(() => undefined);

/** Starts processes with idle consumers, in the order of their line. The first attempt at the item `hang` never ends. */
async function startLine(c: TestCluster, processes: number, consumersEach = 1) {
  const clients: Client[] = [];
  const began: { readonly value: unknown; readonly at: number; readonly client: Client }[] = [];
  for (let at = 0; at < processes; at++) {
    const client = await c.client({ log: false });
    clients.push(client);
    for (let one = 0; one < consumersEach; one++)
      await (await queue(client, 'mails')).consume({ retryDelayMs: 100 }, async ({ value, attempt }) => {
        began.push({ value, at: c.runtime.monotonic(), client });
        if (value === 'hang' && attempt === 1) await forever();
      });
  }
  const mails = await queue(await c.client(), 'mails');
  await c.advance(1_000);
  /** Adds items at intervals, and returns the longest time by which one of them was late. */
  const latenessOf = async (items: number, { everyMs = 0, delayMs = 0 } = {}): Promise<number> => {
    const dueAt: number[] = [];
    const before = began.length;
    for (let value = 0; value < items; value++) {
      dueAt.push(c.runtime.monotonic() + delayMs);
      await mails.add(value, { delayMs });
      await c.advance(everyMs);
    }
    await c.until(() => began.length === before + items);
    return Math.max(...began.slice(before).map(({ value, at }) => at - (dueAt[value as number] as number)));
  };
  return { clients, began, mails, latenessOf };
}

// A read lists all of 5 consumers, and a part of 36.
describe.each([5, 36])('in a line of %i processes', (size) => {
  test.each([
    { place: 0, items: 1 },
    { place: 0, items: 1, delayMs: 2_000 },
    { place: 0, items: 20, everyMs: 30 },
    { place: 1, items: 3, everyMs: 1_000 },
    { place: 2, items: 20 },
  ])('a dead idle consumer delays no item by a second: %o', async ({ place, items, ...pace }) => {
    await using c = await cluster({ size: 1 });
    await c.run(async () => {
      const { clients, latenessOf } = await startLine(c, size);
      c.crash(clients[place] as Client);
      expect(await latenessOf(items, pace)).toBeLessThan(1_000);
      expect(await latenessOf(3, { everyMs: 100 })).toBeLessThan(place === 0 ? 100 : 1_000);
    });
  });

  test('the item of a dead consumer returns although the first in line has died later', async () => {
    await using c = await cluster({ size: 1 });
    await c.run(async () => {
      const { clients, began, mails } = await startLine(c, size);
      await mails.add('hang');
      await c.until(() => began.length === 1);
      c.crash(clients[0] as Client);
      const diedAt = c.runtime.monotonic();
      await c.advance(8_000);
      c.crash(clients[1] as Client);
      await c.until(() => began.length === 2);
      expect(c.runtime.monotonic() - diedAt).toBeLessThan(12_000);
    });
  });
});

test('a dead process with several idle consumers delays no item by a second', async () => {
  await using c = await cluster({ size: 1 });
  await c.run(async () => {
    const { clients, latenessOf } = await startLine(c, 3, 4);
    c.crash(clients[0] as Client);
    expect(await latenessOf(6)).toBeLessThan(1_000);
  });
});

test.each([false, { host: 'shop-0', pid: 1 }] as const)(
  'the dead consumers of a process that restarts with the identity %o delay an item no longer than their leases',
  async (identity) => {
    await using c = await cluster({ size: 1 });
    await c.run(async () => {
      const began: number[] = [];
      const start = async (): Promise<Client> => {
        const client = await c.client({ log: false, identity });
        const mails = await queue(client, 'mails');
        for (let one = 0; one < 2; one++) await mails.consume({ ttlSeconds: 5 }, () => void began.push(c.runtime.monotonic()));
        return client;
      };
      c.crash(await start());
      const diedAt = c.runtime.monotonic();
      await (await queue(await start(), 'mails')).add('mail');
      await c.until(() => began.length === 1);
      expect((began[0] as number) - diedAt).toBeLessThan(7_000);
    });
  },
);

test('a consumer that was passed during a pause takes items again, and the records forget it', async () => {
  await using c = await cluster({ size: 1 });
  await c.run(async () => {
    const { clients, began, latenessOf } = await startLine(c, 3);
    const [paused, other] = clients as [Client, Client];
    c.pause(paused);
    await latenessOf(1);
    c.resume(paused);
    expect(await latenessOf(8, { everyMs: 100 })).toBeLessThan(100);
    expect(began.map(({ client }) => client)).toContain(paused);
    const { kvs } = await other.list(prefix('conclave/queue/1/mails/consumers/'));
    expect(kvs.filter(({ value }) => value.includes('passed'))).toEqual([]);
  });
});

onEveryTarget('a long line of consumers', (target) => {
  test('runs each item once, and returns the item of a consumer whose lease has ended', async () => {
    const client = await target.connect({ namespace: target.space, log: false });
    const mails = await queue<number>(client, 'long-line');
    const began: string[] = [];
    const consuming = Array.from({ length: 40 }, () =>
      mails.consume({ retryDelayMs: 100, ttlSeconds: 60 }, async ({ value, attempt }) => {
        began.push(`${value}/${attempt}`);
        if (value !== 0 || attempt > 1) return;
        const { kvs } = await client.list(prefix('conclave/queue/1/long-line/consumers/'));
        await client.lease.revoke(kvs.find(({ value: record }) => JSON.parse(record).holds === 1)?.lease ?? 0n);
      }),
    );
    const consumers = await Promise.all(consuming);
    await mails.add(0);
    await eventually('the item has returned', () => began.includes('0/2'));
    for (let value = 1; value <= 50; value++) await mails.add(value);
    await eventually('all items have begun', () => began.length >= 52);
    await Promise.all(consumers.map((consumer) => consumer.close()));
    expect(new Set(began).size).toBe(52);
    expect(began).toHaveLength(52);
  });
});
