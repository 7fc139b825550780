import { prefix } from '@conclave/sdk';
import { cluster } from '@conclave/testing';
import { expect, test } from 'vitest';
import { operations } from '../../operations.ts';
import { withoutSecrets } from './masking.ts';

test('hides secrets in items, addresses, flags and errors, and keeps names and fencing tokens', () => {
  const shown = withoutSecrets({
    deadLetters: [{ value: '{"password":"hunter2"}', error: 'login failed with password=hunter2' }],
    leader: { name: 'token:42', token: '7', value: 'postgres://app:hunter2@db/shop' },
    instance: { address: 'amqp://app:hunter2@broker', metadata: { apiKey: 'hunter2', zone: 'eu' } },
    flag: { name: 'api-key', definition: { variants: { on: 'hunter2' } } },
  });
  expect(JSON.stringify(shown)).not.toContain('hunter2');
  expect(shown.leader).toEqual({ name: 'token:42', token: '7', value: 'postgres://app:***@db/shop' });
  expect(shown.instance.metadata.zone).toBe('eu');
});

test.each([
  ['held by postgres://app:hunter2@db/shop, so it waits', 'held by postgres://app:***@db/shop, so it waits'],
  ['cannot parse host=db;password=hunter2 at all', 'cannot parse host=db;password=*** at all'],
  ['{"to":"ada","apiKey":"hunter 2"} is too large', '{"to":"ada","apiKey":***} is too large'],
  ['the user ada needs a password: set it', 'the user ada needs a password: set it'],
  ['there is no lock "token:42": try "db.password": it exists', 'there is no lock "token:42": try "db.password": it exists'],
])('keeps the sentence of the error %s', (message, shown) => {
  expect(withoutSecrets({ code: 'conflict', message }).message).toBe(shown);
});

test('keeps a query in a name or an id, which the dashboard sends back, and hides its token in a key', () => {
  const name = 'https://shop/items?pageToken=2';
  const named = { name, id: name, command: `conclave locks release '${name}'` };
  expect(withoutSecrets(named)).toEqual(named);
  expect(withoutSecrets({ key: 'instances/http://a?token=hunter2' })).toEqual({ key: 'instances/http://a?token=***' });
});

test('hides the password of a URL that is a name, also where a key has escaped it', async () => {
  await using c = await cluster({ size: 1 });
  const client = await c.client();
  const ops = operations(client);
  const name = 'postgres://app:hunter2@db/shop';
  await c.run(ops.counters.set(name, 1));
  await c.run(ops.flags.set(name, 'api-key', { state: 'ENABLED', variants: { on: 'abc' } }));
  await c.run(client.put('conclave/counter/1/postgres:%2F%2Fapp:hunter2@db%2Fshop/value', 'many'));
  const { changes } = withoutSecrets(await c.run(ops.changes.list()));
  expect(changes.at(-1)?.edits).toMatchObject([{ key: 'conclave/counter/1/postgres:%2F%2Fapp:***@db%2Fshop/value', value: '1' }]);
  expect(JSON.stringify(changes)).not.toContain('hunter2');
  const { findings } = withoutSecrets(await c.run(ops.doctor.check()));
  expect(findings).toMatchObject([{ title: expect.stringContaining('app:***@db') }]);
  expect(JSON.stringify(findings)).not.toContain('hunter2');
  const key = 'conclave/counter/1/https:%2F%2Fshop:8080%2Fada@example.com/value';
  expect(withoutSecrets({ key })).toEqual({ key });
});

test('the name of a flag hides neither a boolean flag nor a rule', async () => {
  await using c = await cluster({ size: 1 });
  const client = await c.client();
  const ops = operations(client);
  const name = 'new-password-form';
  const targeting = { if: [{ '==': [{ var: 'country' }, 'de'] }, 'password', 'link'] };
  await c.run(ops.flags.set('shop', name, false));
  await c.run(ops.flags.set('shop', name, true));
  await c.run(
    ops.flags.set('shop', name, { state: 'ENABLED', variants: { password: true, link: false }, defaultVariant: 'link', targeting }),
  );
  await c.run(ops.flags.kill('shop', name));
  const changes = await c.run(ops.changes.list());
  expect(withoutSecrets(changes).changes.map(({ edits }) => edits.map(({ old, value, hidden }) => [old, value, hidden]))).toEqual(
    changes.changes.map(({ edits }) => edits.map(({ old, value }) => [old, value, null])),
  );
  expect(JSON.stringify(withoutSecrets(changes))).not.toContain('(secret)');
  expect(JSON.stringify(withoutSecrets(await c.run(ops.flags.list())))).not.toContain('(secret)');
  const { kvs } = await c.run(client.list(prefix('conclave/')));
  expect((await c.run(ops.config.findSecrets(kvs))).keys).toEqual([]);
});

test('the name of a flag hides its texts, and not the change of its rule', async () => {
  await using c = await cluster({ size: 1 });
  const client = await c.client();
  const ops = operations(client);
  const flag = { state: 'ENABLED', variants: { old: 'hunter2', next: 'hunter2-next' }, defaultVariant: 'old' } as const;
  await c.run(ops.flags.set('shop', 'api-key', flag));
  await c.run(ops.flags.set('shop', 'api-key', { ...flag, targeting: { if: [{ '==': [{ var: 'country' }, 'norway'] }, 'next', 'old'] } }));
  const { changes } = withoutSecrets(await c.run(ops.changes.list()));
  expect(changes.map(({ edits }) => edits[0])).toMatchObject([
    { hidden: null, summary: expect.stringContaining('norway') },
    { hidden: 'secret' },
  ]);
  const { flags } = withoutSecrets(await c.run(ops.flags.list()));
  expect(JSON.stringify(flags[0]?.rules)).not.toContain('(secret)');
  expect(JSON.stringify([changes, flags])).not.toContain('hunter2');
  const kvs = (await c.run(client.list(prefix('conclave/')))).kvs.filter(({ value }) => value.includes('hunter2'));
  expect((await c.run(ops.config.findSecrets(kvs))).keys).toEqual(kvs.map(({ key }) => key));
});
