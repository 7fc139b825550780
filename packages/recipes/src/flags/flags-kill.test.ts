// Tests of what each reader gets from a killed flag.
import { config, flags } from '@conclave/recipes';
import { ofrepHandler } from '@conclave/recipes/ofrep';
import { toProvider } from '@conclave/recipes/openfeature';
import { operations } from '@conclave/recipes/operations';
import { cluster } from '@conclave/testing';
import { expect, test } from 'vitest';
import { z } from 'zod';

test.for(['valid', 'removed', 'invalid'])('a killed boolean flag that is %s is false for every reader', async (kind) => {
  await using c = await cluster({ size: 1 });
  const client = await c.client({ log: false });
  const shop = await c.run(flags(client, 'shop', { defaults: { pay: true } }));
  await c.run(shop.set('pay', true));
  const seen: boolean[] = [];
  shop.select((now) => now.value('pay')).subscribe((isOn) => seen.push(isOn));
  await c.run(shop.kill('pay'));
  if (kind === 'removed') await c.run(shop.set('pay', undefined));
  if (kind === 'invalid') await c.run(client.put('conclave/flags/1/shop/flag/pay', '{'));
  await c.advance(100);
  expect(shop.snapshot().boolean('pay', true)).toBe(false);
  expect(await toProvider(shop).resolveBooleanEvaluation('pay', true, {}, console)).toMatchObject({ value: false, reason: 'DISABLED' });
  const request = new Request('http://127.0.0.1/ofrep/v1/evaluate/flags', { method: 'POST', body: '{}' });
  const response = await ofrepHandler(shop, { include: () => true })(request);
  expect(await response.json()).toMatchObject({ flags: [{ key: 'pay', value: false, reason: 'STATIC' }] });
  const ops = operations(client);
  expect((await c.run(ops.flags.list({ context: {} }))).flags).toMatchObject([
    { state: 'killed', audience: expect.stringMatching(/^Off for everyone while/), evaluation: { value: false } },
  ]);
  await c.run(ops.flags.revive('shop', 'pay'));
  await c.advance(100);
  expect(seen).toEqual([true, false, true]);
});

test('other types and disabled flags give the default, and an export keeps the definition', async () => {
  const paused = { state: 'DISABLED', variants: { off: false }, defaultVariant: 'off' } as const;
  await using shop = await flags(undefined, 'shop', { fixed: { pay: true, size: 20, paused } });
  await shop.kill('pay');
  await shop.kill('size');
  expect(shop.boolean('pay', true)).toBe(false);
  expect(shop.number('size', 5)).toBe(5);
  expect(shop.boolean('paused', true)).toBe(true);
  expect(shop.export().file.flags['pay']).toMatchObject({
    state: 'DISABLED',
    variants: { fixed: true },
    metadata: { killedFrom: 'ENABLED' },
  });
});

test('a missing flag can be killed only if an application has reported it as a boolean', async () => {
  await using c = await cluster({ size: 1 });
  const client = await c.client({ identity: { application: 'cart' } });
  const shop = await c.run(flags(client, 'shop', { defaults: { risky: true, size: 1 }, report: true }));
  await c.advance(100);
  await c.run(shop.kill('risky'));
  expect(shop.value('risky')).toBe(false);
  for (const name of ['size', 'riksy']) await expect(c.run(shop.kill(name))).rejects.toMatchObject({ code: 'invalid-argument' });
});

test('a drain waits for changes of flags and settings that nobody awaits', async () => {
  await using c = await cluster({ size: 1, delayMs: [20, 20] });
  const client = await c.client();
  const shop = await c.run(flags(client, 'shop'));
  const settings = await c.run(config(client, 'cart', { schema: z.object({ limit: z.number().default(1) }) }));
  await c.run(shop.set('risky', true));
  const changes = Promise.all([shop.kill('risky'), shop.set('size', 2), settings.write('limit', 2, { layer: 'service' })]);
  await c.run(client.drain());
  await client.close();
  await expect(changes).resolves.toHaveLength(3);
});
