// Tests of the options and results in which config, flags, discover and register agree with the other recipes.
import { config, discover, flags, register } from '@conclave/recipes';
import { expect, test } from 'vitest';
import { z } from 'zod';

const schema = z.object({ limit: z.number() });
const fixed = [{ address: 'a:1' }];

test.each<[string, () => Promise<unknown>]>([
  [
    'config has no option "default": did you mean "defaults"',
    () => config(undefined, 'cart', { schema, fixed: { limit: 1 }, default: {} } as never),
  ],
  ['report has no option "schema"', () => config(undefined, 'cart', { schema, fixed: { limit: 1 }, report: { schema: {} } as never })],
  ['flags has no option "cach": did you mean "cache"', () => flags(undefined, 'shop', { fixed: {}, cach: '' } as never)],
  ['discover has no option "zones": did you mean "zone"', () => discover(undefined, 'cart', { fixed, zones: 'eu' } as never)],
  [
    'pick has no option "keys": did you mean "key"',
    async () => (await discover(undefined, 'cart', { fixed })).pick({ keys: '7' } as never),
  ],
  [
    'health has no option "interval": did you mean "intervalMs"',
    async () =>
      (await register(undefined, 'cart', { address: 'a:1', fixed: true, health: { check: () => true, interval: 5 } as never })).close(),
  ],
])('a misspelt option is refused: %s', async (message, call) => {
  await expect(call()).rejects.toMatchObject({ code: 'invalid-argument', message: expect.stringContaining(message) });
});

test('settings take a revision as digits, and as the result of a change', async () => {
  const settings = await config(undefined, 'cart', { schema, fixed: { limit: 1 } });
  const revision = await settings.set('limit', 2, { layer: 'service' });
  await settings.set('limit', 3, { layer: 'service', ifRevision: `${revision}` });
  expect(await settings.diff(`${revision}`)).toMatchObject([{ old: 2, value: 3 }]);
  await settings.rollBack({ revision }, { layer: 'service' });
  expect(settings.value.limit).toBe(2);
});

test('the history of settings has the kind, subject and action of each change', async () => {
  const settings = await config(undefined, 'cart', { schema, fixed: { limit: 1 }, environment: 'prod' });
  await settings.set('limit', 2, { layer: 'service' });
  await settings.set('limit', undefined, { layer: 'service' });
  expect(await settings.history()).toMatchObject([
    { kind: 'setting', subject: 'service/prod/cart', action: 'unset' },
    { kind: 'setting', subject: 'service/prod/cart', action: 'set' },
  ]);
});

test('the history of a flag has the kind, subject, action and revision of each change', async () => {
  const shop = await flags(undefined, 'shop', { fixed: {} });
  const set = await shop.set('search', { state: 'ENABLED', variants: { on: true }, defaultVariant: 'on' });
  const killed = await shop.kill('search');
  expect(await shop.history('search')).toMatchObject([
    { kind: 'flag', subject: 'shop', action: 'kill', revision: `${killed}` },
    { kind: 'flag', subject: 'shop', action: 'set', revision: `${set}` },
  ]);
});
