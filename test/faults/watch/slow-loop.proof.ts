import { prefix } from '@conclave/sdk';
import { eventually } from '@conclave/testkit';
import { onEveryTarget } from '@conclave/testkit/vitest';
import { expect, test } from 'vitest';
import { followSlowly, writeEvents } from './slow-watch.ts';

const count = 20_000;
const megabyte = 1024 * 1024;

onEveryTarget('a loop that is slower than its watch', (target) => {
  test('receives all events or their conflated values in order, with little memory', async () => {
    const { client, server } = target;
    const first = await writeEvents(client, count);
    const paused = await followSlowly(server.address, { first, count, overflow: 'pause' });
    expect(paused).toMatchObject({ received: count, conflated: 0, disorder: 0 });
    expect(paused.growthBytes).toBeLessThan(64 * megabyte);
    const conflated = await followSlowly(server.address, { first, count, overflow: 'conflate' });
    expect(conflated.disorder).toBe(0);
    expect(conflated.received + conflated.conflated).toBe(count);
    expect(conflated.conflated).toBeGreaterThan(0);
    expect(conflated.growthBytes).toBeLessThan(64 * megabyte);
  }, 600_000);

  test('does not delay other watches of the client', async () => {
    const { client } = target;
    const first = await writeEvents(client, count);
    // The unread events exceed the connection's flow-control window many times. Fragments are off, because etcd takes long to
    // create them.
    const loops = Array.from({ length: 8 }, () =>
      client.watch(prefix('slow/'), { startRevision: first, bufferedEventsMax: 10, fragment: false })[Symbol.asyncIterator](),
    );
    for (const loop of loops) await loop.next();
    const seen: string[] = [];
    await using other = client.watch('other', { startRevision: first });
    other.subscribe(({ value }) => seen.push(value));
    for (let n = 0; n < 50; n++) await client.put('other', `${n}`);
    await eventually('the events of the other watch', () => seen.length === 50);
    const rest = await Promise.all(
      loops.map(async (loop, at) => {
        let received = 1;
        while (at < 2 && received < count && (await loop.next()).done !== true) received++;
        await loop.return?.();
        return received;
      }),
    );
    expect(rest.slice(0, 2)).toEqual([count, count]);
  }, 600_000);
});
