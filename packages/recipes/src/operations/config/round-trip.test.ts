// Property test of the export and the import of settings.
import { operations } from '@conclave/recipes/operations';
import { connect, prefix } from '@conclave/sdk';
import { launchServer } from '@conclave/testkit';
import * as fc from 'fast-check';
import { expect, test } from 'vitest';
import { byKey, Layout, textOf } from '../../config/storage/layout.ts';
import { looksSecret } from '../../config/storage/secrets.ts';
import { merged } from '../../config/values/setting.ts';

const layout = new Layout(['default', 'cart']);
const words = [
  'no',
  'Y',
  'True',
  'null',
  '~',
  '1.10',
  '007',
  '0x1F',
  '1e3',
  '-0',
  '.inf',
  '2030-01-31',
  '12345678901234567890',
  '[1',
  '# a',
];
const text = fc.oneof(
  fc.constantFrom(...words, '', ' a', 'a: b', 'a\n', '\u0085\u2028\ufeff'),
  fc.string({ unit: 'binary', maxLength: 6 }),
);
const name = fc.oneof(
  { weight: 3, arbitrary: fc.constantFrom('a', 'b') },
  fc.constantFrom('by', 'note', '<<', '__proto__', 'a.b', 'a/by', '%2E', '.trial', 'n'.repeat(1_100)),
  text,
);
const { json } = fc.letrec((tie) => ({
  json: fc.oneof(
    { maxDepth: 3 },
    fc.oneof(text, fc.constantFrom(null, true, false), fc.double({ noNaN: true, noDefaultInfinity: true })),
    fc.array(tie('json'), { maxLength: 3 }),
    fc.array(fc.tuple(name, tie('json')), { maxLength: 3 }).map((entries) => Object.fromEntries(entries)),
  ),
}));
const path = fc.array(
  name.filter((one) => one !== ''),
  { minLength: 1, maxLength: 3 },
);
/** Keys as any client may write them: overlapping, and as JSON or as text. */
const keys = fc.array(
  fc
    .tuple(
      path,
      fc.oneof(
        json.map((value) => JSON.stringify(value)),
        fc.constantFrom(...words),
      ),
    )
    .filter(([names, value]) => !looksSecret(names, value)),
  { maxLength: 6 },
);

test('an export imports as the same settings, over any others, and changes nothing in its own layer', async () => {
  await using server = await launchServer();
  await using root = await connect(server.address, { deadlineMs: 60_000 });
  let spaces = 0;
  const storeWith = async (entries: readonly (readonly [string[], string])[]) => {
    const client = root.namespace(`${spaces++}/`);
    const values = new Map(entries.map(([names, value]) => [layout.prefixOf('service') + textOf(names), value]));
    await Promise.all([...values].map(([key, value]) => client.put(key, value)));
    // The settings as a service reads them.
    const read = async () => merged(layout.settingsOf(byKey((await client.list(prefix(layout.prefixOf('service')))).kvs)));
    return { ...operations(client), read };
  };
  const property = fc.property(keys, keys, fc.constantFrom('yaml', 'json'), async (own, others, format) => {
    const source = await storeWith(own);
    const target = await storeWith(others);
    const before = await target.read();
    const file = { name: `cart.${format}`, text: (await source.config.export('cart', { format })).text };
    expect((await source.config.import('cart', file, { prune: true })).revision).toBe('0');
    const imported = await target.config.import('cart', file, { prune: true, overwrite: true });
    expect(await target.read()).toEqual(await source.read());
    expect((await target.config.export('cart', { format })).text).toBe(file.text);
    await target.changes.undo(imported);
    expect(await target.read()).toEqual(before);
  });
  await fc.assert(property, { seed: 1, numRuns: 25 });
});
