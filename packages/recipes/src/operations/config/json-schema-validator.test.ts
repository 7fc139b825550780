import { config } from '@conclave/recipes';
import { operations } from '@conclave/recipes/operations';
import { cluster } from '@conclave/testing';
import { expect, test } from 'vitest';
import { z } from 'zod';
import { readBySchema } from './json-schema-validator.ts';

const region = z
  .string()
  .regex(/^[a-z]{2}$/)
  .meta({ id: 'region' });
const schema = z
  .object({
    zone: z.string().regex(/^z\d$/),
    regions: z.array(region),
    mail: z.email(),
    site: z.url(),
    level: z.enum(['debug', 'info']).meta({ id: 'level' }),
    store: z.discriminatedUnion('kind', [z.object({ kind: z.literal('redis') }), z.object({ kind: z.literal('s3') })]),
  })
  .partial();

test.each([
  ['zone', 'hunter2', 'the value does not match the pattern /^z\\d$/'],
  ['regions', ['hunter2'], 'the value does not match the pattern /^[a-z]{2}$/'],
  ['mail', 'hunter2', 'the value does not match the format email, with the pattern /^'],
  ['site', 'hunter2', 'the value does not match the format uri'],
  ['level', 'hunter2', 'the value does not match any of ["debug","info"]'],
  ['store', { kind: 'hunter2' }, 'kind: the value does not match "redis"; kind: the value does not match "s3"'],
])('a refusal of %s names its pattern, format or choices, and not the value', async (path, value, reason) => {
  await using c = await cluster({ size: 1 });
  const client = await c.client();
  await c.run(config(client, 'cart', { schema, report: true }));
  await c.advance(1_000);
  const { issues } = await c.run(operations(client).config.check('cart', path, value));
  expect(issues).toMatchObject([{ reason: expect.stringContaining(reason) }]);
  expect(JSON.stringify(issues)).not.toContain('hunter2');
});

const draft = (number: number): string => `http://json-schema.org/draft-0${number}/schema#`;

test.each([
  ['of draft 6', { $schema: draft(6) }, { type: 'integer' }, 'expected integer, not number'],
  ['with a part that repeats its draft', { $schema: draft(7) }, { $schema: draft(7), $id: 'a', type: 'integer' }, 'expected integer'],
  ['with an alternative that is false', {}, { anyOf: [{ type: 'integer' }, false] }, 'expected integer'],
  ['with a part of another draft', {}, { $schema: draft(4), $id: 'a', minimum: 0, exclusiveMinimum: true }, 'cannot be applied'],
])('gives the right reason for a schema %s', async (_, root, limit, reason) => {
  await using c = await cluster({ size: 1 });
  const { runtime } = await c.client();
  const setting = { layer: 'defaults', key: undefined, revision: undefined, by: undefined, path: ['limit'], value: 0.5 } as const;
  expect(JSON.stringify(await c.run(readBySchema(runtime, { ...root, properties: { limit } }, [setting])))).toContain(reason);
});
