// Tests of writes that nobody awaits when their client shuts down, in virtual time.
import { lock } from '@conclave/recipes';
import { counter, latch, queue } from '@conclave/recipes/kit';
import type { Client } from '@conclave/sdk';
import { cluster } from '@conclave/testing';
import { describe, expect, onTestFinished, test } from 'vitest';

interface Writer {
  write(at: number): Promise<unknown>;
  count(): Promise<number>;
}

const writers: Record<string, (client: Client) => Promise<Writer>> = {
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
    for (let at = 0; at < 100; at++) void write(at);
    await c.run(client.drain().then(() => client.close()));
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
    await expect(c.run(client.drain({ timeoutMs: 1_000 }))).rejects.toThrow(/mails|sold|parts/);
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
