// Tests of keys in the store that a schema has no name for.
import { config } from '@conclave/recipes';
import type { StandardSchemaV1 } from '@conclave/sdk';
import { afterEach, beforeEach, expect, test } from 'vitest';
import { z } from 'zod';
import { notedCluster } from '../../../test/noted-cluster.ts';

const root = 'conclave/config/1/';
const cart = 'service/default/cart';
const schema = z.strictObject({ limit: z.number().default(1) });
let n: Awaited<ReturnType<typeof notedCluster>>;

beforeEach(async () => {
  n = await notedCluster();
});
afterEach(() => n[Symbol.asyncDispose]());

const open = <Schema extends StandardSchemaV1>(own: Schema) => n.store.run(config(n.client, 'cart', { schema: own, report: true }));

async function put(values: Readonly<Record<string, string>>): Promise<void> {
  for (const [key, value] of Object.entries(values)) await n.store.run(n.other.put(root + key, value));
  await n.store.advance(1_000);
}

test.each([`${cart}/other/host`, `${cart}/db..host`, `${cart}/`, 'shared/limit.'])(
  'the key %s sets nothing, and only warns',
  async (key) => {
    const running = await open(schema);
    await put({ [key]: 'hunter2', [`${cart}/limit`]: '2' });
    expect(n.warnings).toEqual([expect.stringMatching(/^CONCLAVE_UNKNOWN_SETTING: (?!.*hunter2).*does not end with a path/)]);
    for (const { value, state } of [running, await open(schema)]) {
      expect(value).toEqual({ limit: 2 });
      expect(state.issues).toMatchObject([{ code: 'unknown-setting', key: root + key }]);
    }
  },
);

test('a key with an escaped slash is a setting, which is refused if it is empty', async () => {
  await put({ [`${cart}/other%2Fhost`]: 'a' });
  const settings = await open(z.record(z.string(), z.string()));
  await put({ [`${cart}/other%2Fhost`]: '' });
  expect(settings.value).toEqual({ 'other/host': 'a' });
  expect(settings.state.issues).toMatchObject([{ code: 'invalid-value' }]);
});
