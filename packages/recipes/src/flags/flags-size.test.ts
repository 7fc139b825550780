// The size of a change is checked before the change is validated.
import { type FlagDefinition, flags } from '@conclave/recipes';
import { operations } from '@conclave/recipes/operations';
import { connect, prefix } from '@conclave/sdk';
import { startServer } from '@conclave/server';
import { expect, test } from 'vitest';

const flagOf = (text: string, defaultVariant = 'a'): FlagDefinition => ({ state: 'ENABLED', variants: { a: text }, defaultVariant });
/** Too large only together with its record, and only in bytes. */
const large = 'é'.repeat(450_000);

test('a change that is too large is refused before it is validated', async () => {
  await using server = await startServer();
  await using client = await connect({ endpoints: 'memory', transport: server.transport });
  await using shop = await flags(client, 'shop');
  const ops = operations(client).flags;
  const invalid = flagOf(large, 'absent');
  const many = Object.fromEntries(Array.from({ length: 90 }, (_, at) => [`f${at}`, flagOf('x'.repeat(10_000), 'absent')]));
  for (const change of [
    () => shop.set('f', invalid),
    () => shop.setEvaluator('e', { unknown: large }),
    () => shop.import({ flags: many }),
    () => shop.import({ flags: {}, $evaluators: { e: { unknown: large } } }),
    () => ops.turnedOn('shop', { flags: [{ name: 'f', value: invalid as never }] }),
    () => ops.set('shop', 'f', invalid),
    () => ops.import('shop', { flags: { f: invalid } }, { preview: true }),
  ])
    await expect(change()).rejects.toMatchObject({
      code: 'request-too-large',
      outcome: 'not-applied',
      message: expect.stringContaining('split a long list'),
    });
  await shop.set('f', flagOf('x'.repeat(700_000)));
  expect(shop.list()).toHaveLength(1);
});

test('a store with a higher limit takes a large flag, once it is validated', async () => {
  await using server = await startServer({ maxRequestBytes: 8 * 1_024 * 1_024 });
  await using client = await connect({ endpoints: 'memory', transport: server.transport });
  await using shop = await flags(client, 'shop');
  await expect(shop.set('f', flagOf(large, 'absent'))).rejects.toMatchObject({ code: 'invalid-value' });
  await shop.import({ flags: { f: flagOf(large) } }, { preview: true });
  expect((await client.list(prefix('conclave/'))).count).toBe(0);
  await shop.set('f', flagOf(large));
  expect(shop.string('f', '')).toBe(large);
  expect(await shop.history('f')).toHaveLength(1);
});
