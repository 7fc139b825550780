// Tests of writes that nobody awaits when their client shuts down, in virtual time.
import { campaign, config, flags, lead, lock, register, schedule } from '@conclave/recipes';
import { barrier, counter, ids, latch, queue, rateLimit, semaphore, shards } from '@conclave/recipes/kit';
import { type Client, prefix, put, putIfAbsent, type StandardSchemaV1, withPolicy } from '@conclave/sdk';
import { sleep } from '@conclave/sdk/internal';
import { cluster } from '@conclave/testing';
import { bulkhead } from 'cockatiel';
import { describe, expect, onTestFinished, test } from 'vitest';

interface Writer {
  write(at: number): Promise<unknown>;
  count(): Promise<number>;
}

/** Makes a writer of the keys below `keys/`. */
function ofKeys(open: (client: Client) => (key: string) => Promise<unknown>): (client: Client) => Promise<Writer> {
  return async (client) => {
    const write = open(client);
    return { write: (at) => write(`keys/${at}`), count: async () => (await client.list(prefix('keys/'))).count };
  };
}

const writers: Record<string, (client: Client) => Promise<Writer>> = {
  put: ofKeys((client) => (key) => client.put(key, '')),
  'put in a namespace': ofKeys((client) => (key) => client.namespace('keys/').put(key, '')),
  'put with ttlSeconds': ofKeys((client) => (key) => client.put(key, '', { ttlSeconds: 900 })),
  'put with once': ofKeys((client) => (key) => client.put(key, '', { once: true })),
  'put of a space with a slow codec': ofKeys((client) => {
    const encode = (value: string): Promise<string> => sleep(client.runtime, 50).then(() => value);
    return (key) => client.space('', { encode, decode: String }).put(key, '');
  }),
  'put in the queue of a bulkhead': ofKeys((client) => {
    const limited = withPolicy(client, bulkhead(2, 100));
    return (key) => limited.put(key, '');
  }),
  putIfAbsent: ofKeys((client) => (key) => putIfAbsent(client, key, '', { ttlSeconds: 900 })),
  commit: ofKeys((client) => (key) => client.txn().then(put(key, '')).commit()),
  'commit with once': ofKeys((client) => (key) => client.txn().then(put(key, '')).once(key).commit()),
  stm: ofKeys((client) => (key) => client.stm(async (tx) => tx.put(key, `${await tx.get(key)}`))),
  async 'queue.add'(client) {
    const mails = await queue(client, 'mails');
    return { write: (at) => mails.add(at), count: async () => (await mails.counts()).waiting };
  },
  async 'counter.add'(client) {
    const sold = await counter(client, 'sold');
    return { write: () => sold.add(), count: () => sold.get() };
  },
  async 'latch.countDown'(client) {
    const parts = await latch(client, 'parts', { count: 100 });
    return { write: (at) => parts.countDown(`part-${at}`), count: () => parts.wait({ timeoutMs: 1_000 }).then(() => 100) };
  },
};

describe.each(Object.entries(writers))('%s', (_, open) => {
  test('is waited for by the drain', async () => {
    await using c = await cluster({ size: 1 });
    const client = await c.client();
    const { write } = await c.run(open(client));
    const writes = Promise.allSettled(Array.from({ length: 100 }, (_, at) => write(at)));
    await c.run(client.drain().then(() => client.close()));
    expect((await c.run(writes)).filter(({ status }) => status === 'rejected')).toEqual([]);
    const { count } = await c.run(open(await c.client()));
    expect(await c.run(count())).toBe(100);
  });

  test('does not keep the drain from ending if further calls overlap', async () => {
    await using c = await cluster({ size: 1, delayMs: [10, 10] });
    const client = await c.client();
    const { write } = await c.run(open(client));
    const loop = async (): Promise<void> => {
      for (;;) await write(0);
    };
    for (const delayMs of [0, 7, 13]) c.runtime.timer(delayMs, () => void loop().catch(() => undefined));
    await c.advance(200);
    await expect(c.run(client.drain({ timeoutMs: 5_000 }))).resolves.toBeUndefined();
  });

  test('is waited for if a body makes it during the drain', async () => {
    await using c = await cluster({ size: 1 });
    const client = await c.client();
    const { write } = await c.run(open(client));
    void lock(client, 'job', async () => {
      await new Promise<void>((resolve) => c.runtime.timer(1_000, resolve));
      for (let at = 0; at < 100; at++) void write(at);
    });
    await c.run(client.drain().then(() => client.close()));
    expect(await c.run((await c.run(open(await c.client()))).count())).toBe(100);
  });

  test('is named by a drain that takes too long', async () => {
    await using c = await cluster({ size: 1 });
    const client = await c.client({ log: false });
    const { write } = await c.run(open(client));
    c.isolate(client);
    write(0).catch(() => undefined);
    await expect(c.run(client.drain({ timeoutMs: 1_000 }))).rejects.toThrow(
      /mails|sold|parts|a put of "keys\/0"|a transaction|a call of stm/,
    );
  });

  test('causes an unhandled rejection if the client closes first', async () => {
    const unhandled: unknown[] = [];
    const note = (reason: unknown): void => void unhandled.push(reason);
    // Vitest leaves unhandled rejections to a listener of the test.
    process.on('unhandledRejection', note);
    onTestFinished(() => void process.off('unhandledRejection', note));
    await using c = await cluster({ size: 1 });
    const client = await c.client();
    void (await c.run(open(client))).write(0);
    await c.run(client.close());
    await c.advance(1_000);
    expect(unhandled).toMatchObject([{ code: 'client-closed' }]);
  });
});

test('the drain waits for a delete', async () => {
  await using c = await cluster({ size: 1, delayMs: [10, 10] });
  const client = await c.client();
  await c.run(client.put('cart', 'full'));
  const deleted = client.delete('cart');
  await c.run(client.drain().then(() => client.close()));
  expect(await deleted).toMatchObject({ deleted: 1 });
});

test('the drain does not wait for reads', async () => {
  await using c = await cluster({ size: 1 });
  const client = await c.client({ log: false });
  c.isolate(client);
  void Promise.allSettled([client.get('cart'), client.txn().commit()]);
  await expect(c.run(client.drain({ timeoutMs: 100 }))).resolves.toBeUndefined();
});

const schema: StandardSchemaV1 = { '~standard': { version: 1, vendor: 'test', validate: (value) => ({ value }) } };
const nothing = async (): Promise<void> => {};

test.for<[string, (client: Client) => Promise<unknown>]>([
  ['a session', async (client) => (await client.session()).hold('cart', 'here')],
  ['a consumer of changes', (client) => client.consume(prefix('orders/'), { cursor: 'cursor' }, () => [])],
  ['a registration', (client) => register(client, 'cart', { address: 'cart:80' })],
  ['settings', (client) => config(client, 'cart', { schema, defaults: { price: 1 }, report: true })],
  ['flags', (client) => flags(client, 'shop', { defaults: { dark: false } })],
  ['a lock', async (client) => (await lock(client, 'cart')).release()],
  ['a permit', (client) => semaphore(client, 'cart', { limit: 2 })],
  ['a candidate', (client) => campaign(client, 'mailer')],
  ['a leader', (client) => lead(client, 'mailer', nothing)],
  ['a schedule', (client) => schedule(client, 'report', '* * * * * *', nothing)],
  ['a consumer of a queue', async (client) => (await queue(client, 'mails')).consume(nothing)],
  ['shards', (client) => shards(client, 'tenants', 2, nothing)],
  ['a barrier', async (client) => (await barrier(client, 'start', { parties: 2, participant: 'eu' })).wait()],
  ['a rate limit', async (client) => (await rateLimit(client, 'mail', { limit: 10, perMs: 1_000 })).take()],
  ['ids', async (client) => (await ids(client, 'orders')).next()],
])('in an outage, the drain does not wait for the upkeep of %s', async ([, open]) => {
  for (let outageAtMs = 0; outageAtMs < 300; outageAtMs += 20) {
    await using c = await cluster({ size: 1, delayMs: [10, 10] });
    const client = await c.client({ log: false });
    await c.run((await c.run(queue(client, 'mails'))).add('hello'));
    let failure: unknown;
    open(client).catch((error: unknown) => (failure = error));
    await c.advance(outageAtMs);
    c.isolate(client);
    await c.advance(500);
    expect(failure).toBeUndefined();
    const unfinished = await c.run(client.drain({ timeoutMs: 100 }).then(() => '', String));
    expect(unfinished).not.toMatch(/a put|a delete|a transaction/);
  }
});
