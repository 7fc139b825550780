import { config } from '@conclave/recipes';
import { operations } from '@conclave/recipes/operations';
import { cluster } from '@conclave/testing';
import { expect, test } from 'vitest';
import { z } from 'zod';

test('describes the values that a reported schema accepts, without the choices of a secret', async () => {
  await using c = await cluster({ size: 1 });
  const client = await c.client();
  const tree = z.object({
    leaf: z.boolean(),
    get child() {
      return tree.optional();
    },
  });
  const schema = z
    .object({
      apiKey: z.enum(['hunter2', 'hunter3']),
      coerced: z.coerce.number().min(1),
      count: z.int(),
      level: z.union([z.literal('low'), z.literal(2)]).nullable(),
      mixed: z.union([z.string(), z.number().max(3)]),
      nullable: z.number().max(3).nullable(),
      tree,
      weights: z.record(z.string(), z.number().min(0).max(1)),
    })
    .partial();
  await c.run(config(client, 'cart', { schema, defaults: { weights: { eu: 1 } }, report: true }));
  await c.advance(5_000);
  const { fields = [] } = await c.run(operations(client).config.get('cart'));
  expect(fields.map(({ path, kind, accepts }) => [path, kind, accepts])).toEqual([
    ['apiKey', 'text', 'a text'],
    ['coerced', 'number', 'a number of at least 1'],
    ['count', 'integer', 'a whole number'],
    ['level', 'choice', 'one of "low", 2, null'],
    ['mixed', 'json', null],
    ['nullable', 'json', 'a number of at most 3, or null'],
    ['tree.leaf', 'boolean', 'true or false'],
    ['weights', 'json', 'an object'],
    ['weights.eu', 'number', 'a number from 0 to 1'],
  ]);
  expect(JSON.stringify(fields)).not.toContain('hunter');
});
