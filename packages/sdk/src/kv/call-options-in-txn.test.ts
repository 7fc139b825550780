import { type Client, del, get, list, prefix, put, txn } from '@conclave/sdk';
import { cluster } from '@conclave/testing';
import { describe, expect, test } from 'vitest';

type Way = (client: Client, inner: object, outer?: object) => Promise<unknown>;

const ways: [string, Way][] = [
  [
    'a put',
    (client, inner, outer) =>
      client
        .txn()
        .then(put('a', 'new', inner))
        .commit(outer),
  ],
  ['a deletion', (client, inner, outer) => client.txn().then(del('a', inner)).commit(outer)],
  ['a get', (client, inner, outer) => client.txn().then(get('a', inner), del('a')).commit(outer)],
  [
    'a list',
    (client, inner, outer) =>
      client
        .txn()
        .then(list(prefix('a'), inner), del('a'))
        .commit(outer),
  ],
  [
    'a nested put',
    (client, inner, outer) =>
      client
        .txn()
        .once('id')
        .then(txn().then(put('a', 'new', inner)))
        .commit(outer),
  ],
  ['a put of stm', (client, inner, outer) => client.stm((tx) => tx.put('a', 'new', inner), outer)],
  ['a deletion of stm', (client, inner, outer) => client.stm((tx) => Reflect.apply(tx.delete, tx, ['a', inner]), outer)],
];

describe.each(ways)('%s within a transaction', (_, write) => {
  test.each([{ signal: AbortSignal.abort() }, { deadlineMs: 0 }])('refuses %o, and writes nothing', async (inner) => {
    await using c = await cluster({ size: 1 });
    const client = await c.client();
    await c.run(client.put('a', 'old'));
    const message = expect.stringContaining(`${Object.keys(inner)[0]} applies to a whole transaction`);
    await expect(c.run(write(client, inner))).rejects.toMatchObject({ code: 'invalid-argument', message });
    expect((await c.run(client.get('a')))?.value).toBe('old');
  });

  test('is applied if only the transaction has a signal', async () => {
    await using c = await cluster({ size: 1 });
    const client = await c.client();
    await c.run(client.put('a', 'old'));
    await c.run(write(client, { signal: undefined }, { signal: new AbortController().signal }));
    expect((await c.run(client.get('a')))?.value).not.toBe('old');
  });
});

test('a put within a transaction takes a session as its lease, although that has a signal', async () => {
  await using c = await cluster({ size: 1 });
  const client = await c.client();
  const session = await c.run(client.session());
  await c.run(
    client
      .txn()
      .then(put('a', '', session))
      .commit(),
  );
  expect((await c.run(client.get('a')))?.lease).toBe(session.lease.id);
});
