import { type Client, connect, del, isRetryable, list, prefix, put } from '@conclave/sdk';
import { type ConclaveServer, startServer } from '@conclave/server';
import { eventually } from '@conclave/testkit';
import { afterEach, beforeEach, expect, test } from 'vitest';

const large = prefix('large/');
let server: ConclaveServer;
let client: Client;

beforeEach(async () => {
  server = await startServer({ maxResponseBytes: 2 ** 20, maxDeleteKeys: 4, maxWatchesPerStream: 2 });
  client = await connect({ endpoints: 'memory', transport: server.transport });
  for (const at of [1, 2, 3, 4]) await client.put(`large/${at}`, Buffer.alloc(300_000));
});
afterEach(async () => {
  await client.close();
  await server.close();
});

async function expectRefusal(call: Promise<unknown>, expected: object): Promise<void> {
  const error = await call.then(
    () => 'no error',
    (reason: unknown) => reason,
  );
  expect(error).toMatchObject({ outcome: 'not-applied', message: expect.stringMatching(/the limit is \d+.* raise --max-/), ...expected });
  expect(isRetryable(error)).toBe(false);
}

test('a read above --max-response-bytes is refused, and the same keys can be read in parts', async () => {
  const refused = { code: 'response-too-large' };
  const sort = { by: 'modRevision', order: 'descend' } as const;
  await expectRefusal(client.list(large), refused);
  await expectRefusal(client.list(large, { sort }), refused);
  await expectRefusal(
    client
      .txn()
      .then(list(large, { limit: 2 }), list(large, { limit: 2 }))
      .commit(),
    refused,
  );
  for (const options of [{ limit: 3 }, { limit: 3, sort }, { keysOnly: true, sort }])
    expect((await client.list(large, options)).count).toBe(4);
  let scanned = 0;
  for await (const _ of client.scan(large)) scanned++;
  expect(scanned).toBe(4);
});

test('a write whose response is too large is applied whole and once, and its error says so', async () => {
  const applied = { code: 'response-too-large', outcome: 'applied' };
  await expectRefusal(client.txn().then(list(large), put('a', '')).commit(), {
    ...applied,
    message: expect.stringMatching(/applied, at revision 6$/),
  });
  await expectRefusal(client.txn().then(list(large), put('a', '')).once('id').commit(), applied);
  await expectRefusal(client.txn().then(list(large), del('missing')).commit(), { code: 'response-too-large' });
  await expectRefusal(client.delete(large, { prevKv: true }), applied);
  expect([(await client.get('a'))?.version, (await client.list(large)).count]).toEqual([2n, 0]);
});

test('a deletion above --max-delete-keys is refused', async () => {
  // The limit holds once it has passed through the log, a moment after the start.
  const deleteFive = async (): Promise<unknown> => {
    for (const at of [1, 2, 3, 4, 5]) await client.put(`small/${at}`, '');
    return client.delete(prefix('small/'));
  };
  await expectRefusal(
    eventually('a refusal', () => deleteFive().then(() => false)),
    { code: 'too-many-deletions' },
  );
});

test('a watch above --max-watches-per-stream fails alone, and a closed one makes room', async () => {
  const watch = (key: string) => client.watch(key, { startRevision: 1 })[Symbol.asyncIterator]();
  const first = watch('large/1');
  const second = watch('large/2');
  await Promise.all([first.next(), second.next()]);
  await expectRefusal(watch('large/3').next(), { code: 'too-many-watches' });
  await first.return?.();
  await client.put('large/2', '');
  expect([(await second.next()).done, (await watch('large/3').next()).done]).toEqual([false, false]);
});

test.each([{ maxResponseBytes: 1000 }, { maxDeleteKeys: -1 }, { maxWatchesPerStream: 1.5 }])(
  'the server refuses to start with %j',
  async (options) => {
    await expect(startServer(options)).rejects.toThrow(/--max-\S+ must be from/);
  },
);
