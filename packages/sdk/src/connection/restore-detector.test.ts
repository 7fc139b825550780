import { PutResponse, RangeResponse } from '@conclave/protocol';
import { type Client, isConclaveError } from '@conclave/sdk';
import { type ScriptedCall, scriptedClient } from '@conclave/testkit';
import { expect, test } from 'vitest';

function answer(call: ScriptedCall, revision: number): void {
  call.reply((call.path.endsWith('/Put') ? PutResponse : RangeResponse).encode({ header: { revision, clusterId: 1n } }));
}

/** Returns a client that has seen revision 10. A watch shows whether it has taken the store for restored. */
async function atRevisionTen() {
  const { runtime, script, client } = await scriptedClient({ ordered: false });
  script.onCall = (call) => answer(call, 10);
  await runtime.run(client.list('k'));
  let restores = 0;
  const watch = (): void => {
    client.watch('w', { startRevision: 11 }).subscribe({
      error: (error: unknown) => {
        if (isConclaveError(error, 'compacted')) restores++;
        watch();
      },
    });
  };
  watch();
  script.onCall = () => {};
  return { runtime, script, client, restores: () => restores };
}

const write = (client: Client) => client.put('k', 'v');
const read = (client: Client) => client.list('k');

test.for([
  { name: 'a put', call: write, revision: 11, restores: 0 },
  { name: 'a put', call: write, revision: 10, restores: 1 },
  { name: 'a read', call: read, revision: 10, restores: 0 },
  { name: 'a read', call: read, revision: 9, restores: 1 },
])('after revision 10, $name at revision $revision succeeds and shows $restores restores', async ({ call, revision, restores }) => {
  const world = await atRevisionTen();
  world.script.onCall = (sent) => answer(sent, revision);
  expect((await world.runtime.run<{ revision: bigint }>(call(world.client))).revision).toBe(BigInt(revision));
  expect(world.restores()).toBe(restores);
});

test.for([
  { linearizable: 10, restores: 0 },
  { linearizable: 4, restores: 1 },
])('an old serializable read is checked by a linearizable one, which at $linearizable shows $restores restores', async (expected) => {
  const { runtime, script, client, restores } = await atRevisionTen();
  const revisions = [4, expected.linearizable];
  script.onCall = (call) => answer(call, revisions.shift() ?? 0);
  await runtime.run(client.list('k', { serializable: true }));
  await runtime.advance(1);
  expect(revisions).toEqual([]);
  expect(restores()).toBe(expected.restores);
});

test('a response is compared with the revision that was seen before its call', async () => {
  const { runtime, script, client, restores } = await atRevisionTen();
  const slow = read(client);
  const { call } = script;
  const quick = write(client);
  answer(script.call, 20);
  await runtime.run(quick);
  answer(call, 10);
  await runtime.run(slow);
  expect(restores()).toBe(0);
});

test('calls that were in flight together report one restore', async () => {
  const { runtime, script, client, restores } = await atRevisionTen();
  script.onCall = (call) => answer(call, 3);
  await runtime.run(Promise.all([write(client), read(client), write(client)]));
  expect(restores()).toBe(1);
});
