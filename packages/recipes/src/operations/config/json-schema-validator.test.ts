import { config } from '@conclave/recipes';
import { operations } from '@conclave/recipes/operations';
import { cluster } from '@conclave/testing';
import { expect, test } from 'vitest';
import { z } from 'zod';

const region = z
  .string()
  .regex(/^[a-z]{2}$/)
  .meta({ id: 'region' });
const schema = z.object({ zone: z.string().regex(/^z\d$/), regions: z.array(region), mail: z.email(), site: z.url() }).partial();

test.each([
  ['zone', 'hunter2', 'the value does not match the pattern /^z\\d$/'],
  ['regions', ['hunter2'], 'the value does not match the pattern /^[a-z]{2}$/'],
  ['mail', 'hunter2', 'the value does not match the format email, with the pattern /^'],
  ['site', 'hunter2', 'the value does not match the format uri'],
])('a refusal of %s names its pattern or format, and not the value', async (path, value, reason) => {
  await using c = await cluster({ size: 1 });
  const client = await c.client();
  await c.run(config(client, 'cart', { schema, report: true }));
  await c.advance(1_000);
  const { issues } = await c.run(operations(client).config.check('cart', path, value));
  expect(issues).toMatchObject([{ reason: expect.stringContaining(reason) }]);
  expect(JSON.stringify(issues)).not.toContain('hunter2');
});
