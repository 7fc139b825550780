// Tests of `client.drain()` with each kind of work, in virtual time.
import { type Leadership, lead, leader, lock, schedule } from '@conclave/recipes';
import { queue, shards } from '@conclave/recipes/kit';
import { runCoordinator } from '@conclave/recipes/node-cron';
import { type Client, connect, prefix } from '@conclave/sdk';
import { startServer } from '@conclave/server';
import { cluster, type TestCluster } from '@conclave/testing';
import { TcpProxy } from '@conclave/testkit';
import { afterEach, beforeEach, describe, expect, test } from 'vitest';

let c: TestCluster;
let client: Client;
let other: Client;
let events: string[];

beforeEach(async () => {
  c = await cluster({ size: 1 });
  [client, other, events] = [await c.client(), await c.client(), []];
});
afterEach(() => c.close());

const wait = (ms: number): Promise<void> => new Promise((resolve) => client.runtime.timer(ms, resolve));
const aborted = (signal: AbortSignal): Promise<unknown> => new Promise((resolve) => signal.addEventListener('abort', resolve));

/** Takes longer than a closing client would wait. */
async function work({ signal }: { readonly signal: AbortSignal }): Promise<void> {
  events.push('begins');
  await wait(20_000);
  events.push(signal.aborted ? 'aborted' : 'ends');
}

async function drainAtWork(): Promise<void> {
  await c.until(() => events.length > 0);
  await client.drain();
  events.push('drained');
  await wait(180_000);
}

test.for<[string, () => unknown]>([
  ['a lock, also in a namespace', () => void lock(client.namespace('shop/'), 'a', work)],
  ['a schedule, which starts no more', () => schedule(client, 'job', '* * * * *', work)],
  [
    'a queue, whose other items stay',
    async () => {
      const mails = await queue(client, 'mails');
      for (const item of [1, 2]) await mails.add(item);
      await mails.consume(work);
    },
  ],
])('waits for the body of %s', ([, start]) =>
  c.run(async () => {
    await start();
    await drainAtWork();
    expect(events).toEqual(['begins', 'ends', 'drained']);
  }),
);

test('stops a leader and the owner of a shard, and waits for their bodies', () =>
  c.run(async () => {
    const body = async ({ signal }: Pick<Leadership, 'signal'>): Promise<void> => {
      events.push('begins');
      await aborted(signal);
      await wait(20_000);
      events.push('ends');
    };
    const leading = lead(client, 'mailer', body);
    await shards(client, 'tenants', ['a'], body);
    await c.until(() => events.length === 2);
    await drainAtWork();
    await leading;
    expect([events, await leader(other, 'mailer')]).toEqual([['begins', 'begins', 'ends', 'ends', 'drained'], undefined]);
  }));

test('ends consume, and work that starts later, but still takes locks', () =>
  c.run(async () => {
    const consuming = client.consume(prefix('orders/'), { cursor: 'cursor' }, () => undefined);
    await Promise.all([client.drain(), client.drain(), consuming]);
    await schedule(client, 'job', '* * * * *', work);
    await lead(client, 'mailer', work);
    await wait(180_000);
    expect([events, await lock(client, 'a', async () => 'held')]).toEqual([[], 'held']);
  }));

test('names the work that is left at its time limit, and can wait again', () =>
  c.run(async () => {
    await schedule(client, 'report', '* * * * *', work);
    await c.until(() => events.length > 0);
    const message = expect.stringContaining('still runs the job "report"');
    await expect(client.drain({ timeoutMs: 100 })).rejects.toMatchObject({ code: 'deadline-exceeded', message });
    await expect(client.drain({ signal: AbortSignal.abort() })).rejects.toMatchObject({ code: 'cancelled' });
    await expect(client.drain({ timeout: 5 } as object)).rejects.toThrow('did you mean "timeoutMs"');
    await client.drain();
    expect(events).toEqual(['begins', 'ends']);
  }));

describe('the coordinator for node-cron', () => {
  test('gives a run to one process, also if another asks after it has completed', () =>
    c.run(async () => {
      const one = runCoordinator(client);
      const two = runCoordinator(other);
      const answers = await Promise.all([one.shouldRun('report:1', 30_000), two.shouldRun('report:1', 30_000)]);
      expect(answers.toSorted((a, b) => Number(a) - Number(b))).toEqual([false, true]);
      for (const coordinator of [one, two]) coordinator.onComplete('report:1');
      await wait(590_000);
      expect([await two.shouldRun('report:1', 30_000), await two.shouldRun('report:2', 30_000)]).toEqual([false, true]);
    }));

  test('leaves later runs to others while its client drains, and the drain waits for a claimed one', () =>
    c.run(async () => {
      const coordinator = runCoordinator(client);
      await coordinator.shouldRun('report:1', 30_000);
      await expect(client.drain({ timeoutMs: 1_000 })).rejects.toThrow('the task report:1 of node-cron');
      expect([await coordinator.shouldRun('report:2', 30_000), await runCoordinator(other).shouldRun('report:2', 30_000)]).toEqual([
        false,
        true,
      ]);
      coordinator.onComplete('report:1');
      await client.drain();
    }));

  test('recognises its own claim after the answer was lost', async () => {
    await using server = await startServer({ listen: '127.0.0.1:0' });
    await using proxy = await TcpProxy.to(server.endpoints[0] ?? '');
    await using flaky = await connect(proxy.address);
    const coordinator = runCoordinator(flaky);
    await coordinator.shouldRun('report:1', 60_000);
    proxy.loseResponse();
    expect([await coordinator.shouldRun('report:2', 60_000), proxy.cuts]).toEqual([true, 1]);
  });

  test('rejects while the store is away, so that node-cron logs the skipped run', () =>
    c.run(async () => {
      c.crash(await c.leader());
      await expect(runCoordinator(client).shouldRun('report:1', 30_000)).rejects.toMatchObject({ code: 'unavailable' });
      await client.drain();
    }));
});

describe('a call that waits for a lock', () => {
  const body = async (): Promise<void> => void events.push('runs');

  test('gets its turn before the drain resolves', () =>
    c.run(async () => {
      const calls = [1, 2, 3].map(() => lock(client, 'a', work));
      await drainAtWork();
      await Promise.all(calls);
      expect(events).toEqual(['begins', 'ends', 'begins', 'ends', 'begins', 'ends', 'drained']);
    }));

  test('may use its own timeout, while a standby beside it is ended', () =>
    c.run(async () => {
      const held = await lock(other, 'a');
      for (const timeoutMs of [undefined, Number.POSITIVE_INFINITY])
        lock(client, 'a', { timeoutMs }, body).catch(({ code }) => events.push(code));
      const request = lock(client, 'a', { timeoutMs: 20_000 }, body);
      await Promise.all([client.drain({ timeoutMs: 25_000 }), request, wait(15_000).then(() => held.release())]);
      expect(events).toEqual(['client-closed', 'client-closed', 'runs']);
    }));

  test('is ended at the timeout of the drain if its own is longer, and does not fail the drain', () =>
    c.run(async () => {
      await lock(other, 'a');
      const request = lock(client, 'a', { timeoutMs: 60_000 }, body);
      await client.drain({ timeoutMs: 10_000 });
      await expect(request).rejects.toMatchObject({ code: 'client-closed' });
    }));

  test.for([{}, { timeoutMs: 500 }])('is ended by a drain with %o if another process keeps the lock', (options) =>
    c.run(async () => {
      const held = await lock(other, 'a');
      const waiting = lock(client, 'a', body);
      await client.drain(options);
      await held.release();
      await expect(waiting).rejects.toMatchObject({ code: 'client-closed' });
      expect(events).toEqual([]);
    }),
  );
});
