import { LeaseGrantRequest, LeaseGrantResponse, LeaseRevokeRequest, RangeRequest, RangeResponse, TxnResponse } from '@conclave/protocol';
import { key, put } from '@conclave/sdk';
import { type ScriptedCall, scriptedClient } from '@conclave/testkit';
import { expect, test } from 'vitest';

const grant = (call: ScriptedCall): void => call.reply(LeaseGrantResponse.encode(LeaseGrantRequest.decode(call.request)));
const commit = (call: ScriptedCall): void => call.reply(TxnResponse.encode({ header: { revision: 1, raftTerm: 1 } }));
const answer = (call: ScriptedCall, raftTerm = 1): void => call.reply(RangeResponse.encode({ header: { revision: 1, raftTerm } }));
const refuse = (call: ScriptedCall): void => call.end(7, { message: 'etcdserver: permission denied' });
const copyable = { deadlineMs: 5_000, onCopy() {} };

/** Returns a client that has made a few quick writes. Later writes get no answer, and later probes go to `onProbe`. */
async function warmClient(onProbe: (call: ScriptedCall, isAtMember: boolean) => unknown, endpoints = 'a:1,b:2,c:3') {
  const { runtime, script, client } = await scriptedClient({ endpoints });
  const write = () => client.txn().if(key('k').missing()).then(put('k', '')).commit(copyable);
  await runtime.advance(10);
  script.onCall = commit;
  for (let count = 0; count < 3; count++) await runtime.run(write());
  const writes: ScriptedCall[] = [];
  const probes: ScriptedCall[] = [];
  script.onCall = (call) => {
    const isProbe = call.path.endsWith('Range');
    (isProbe ? probes : writes).push(call);
    if (isProbe) onProbe(call, call.address === writes[0]?.address);
  };
  const start = (count = 1): void => void Promise.allSettled(Array.from({ length: count }, write));
  return { runtime, client, writes, probes, write, start };
}

const besideSilentMember = () => warmClient((call, isAtMember) => isAtMember || answer(call));

test('slow writes share their probes, and get no copy while no member answers', async () => {
  const { runtime, writes, probes, start } = await warmClient(() => undefined);
  start(50);
  await runtime.advance(400);
  expect(probes.map(({ request }) => Buffer.from(RangeRequest.decode(request).key).toString())).toEqual(['k', 'k']);
  await runtime.advance(1_600);
  expect(writes).toHaveLength(50);
});

test.for([
  { raftTerm: 1, sent: 1 },
  { raftTerm: 2, sent: 2 },
])('a write of term 1 is sent $sent times if slow probes show term $raftTerm', async ({ raftTerm, sent }) => {
  const { runtime, writes, start } = await warmClient((call): unknown => runtime.timer(400, () => answer(call, raftTerm)));
  start();
  await runtime.advance(4_000);
  expect(writes).toHaveLength(sent);
});

test('a write that was dropped is sent again after a second, even if the probes are refused', async () => {
  const { runtime, writes, start } = await warmClient(refuse);
  start();
  await runtime.advance(990);
  expect(writes).toHaveLength(1);
  await runtime.advance(500);
  expect(writes).toHaveLength(2);
});

test('a dropped write is sent again before its deadline in a process whose timers are always late', async () => {
  const { runtime, writes, start } = await warmClient(refuse);
  const timer = runtime.timer.bind(runtime);
  runtime.timer = (ms, callback) => timer(ms + 300, callback);
  start();
  await runtime.advance(4_500);
  expect(writes.length).toBeGreaterThan(1);
});

test('the budget allows two copies, and two more for each that is answered first', async () => {
  const { runtime, writes, start } = await besideSilentMember();
  start(50);
  await runtime.advance(400);
  expect(writes).toHaveLength(52);
  commit(writes[50] as ScriptedCall);
  await runtime.advance(1);
  expect(writes).toHaveLength(54);
});

test('a write gets a copy in a new term, even if earlier copies have used up the budget', async () => {
  const { runtime, writes, start } = await warmClient((call): void => answer(call, runtime.monotonic() < 3_800 ? 1 : 2));
  start();
  await runtime.advance(3_700);
  expect(writes).toHaveLength(3);
  await runtime.advance(800);
  expect(writes).toHaveLength(4);
});

test('a client with one address sends neither probes nor copies', async () => {
  const { runtime, writes, probes, start } = await warmClient((call) => answer(call), 'a:1');
  start();
  await runtime.advance(2_000);
  expect([...writes, ...probes]).toHaveLength(1);
});

test('a grant at a silent member goes to a second one under another id, and the later lease is revoked', async () => {
  const { runtime, client, writes } = await besideSilentMember();
  const granting = client.lease.grant({ ttlSeconds: 10 });
  await runtime.advance(200);
  const [first, second] = writes as [ScriptedCall, ScriptedCall];
  const { id } = LeaseGrantRequest.decode(first.request);
  expect(second.address).not.toBe(first.address);
  grant(second);
  expect((await runtime.run(granting)).id).not.toBe(id);
  await runtime.advance(1_500);
  grant(first);
  await runtime.advance(1);
  expect(writes.slice(2).map(({ request }) => LeaseRevokeRequest.decode(request).id)).toEqual([id]);
});

test('a refused write of which a copy was sent has the outcome unknown', async () => {
  const { runtime, writes, write } = await besideSilentMember();
  const written = write();
  await runtime.advance(200);
  expect(writes).toHaveLength(2);
  refuse(writes[0] as ScriptedCall);
  await expect(runtime.run(written)).rejects.toMatchObject({ code: 'permission-denied', outcome: 'unknown' });
});

test('the copy of a write takes over when the first attempt loses its connection', async () => {
  const { runtime, writes, write } = await besideSilentMember();
  const written = write();
  await runtime.advance(200);
  writes[0]?.end(14, { message: 'connection lost' });
  await runtime.advance(1);
  commit(writes[1] as ScriptedCall);
  await runtime.run(written);
  expect(writes).toHaveLength(2);
});

test('the first attempt of a write goes on when its copy fails', async () => {
  const { runtime, writes, write } = await besideSilentMember();
  const written = write();
  await runtime.advance(200);
  refuse(writes[1] as ScriptedCall);
  await runtime.advance(1);
  commit(writes[0] as ScriptedCall);
  await expect(runtime.run(written)).resolves.toMatchObject({ revision: 1n });
});

test('a copied write stays unknown when a later attempt reaches no server', async () => {
  const { runtime, client, writes, write } = await besideSilentMember();
  const written = Promise.allSettled([write()]);
  await runtime.advance(200);
  for (const call of writes) call.end(14, { notProcessed: true });
  await runtime.runUntil(() => writes.length === 3);
  writes[2]?.end(14, { notProcessed: true });
  await runtime.advance(1);
  await client.close();
  expect(await runtime.run(written)).toMatchObject([{ reason: { code: 'client-closed', outcome: 'unknown' } }]);
});

test('a revocation ends when its copy finds no lease, and cancels the first attempt', async () => {
  const { runtime, client, writes } = await besideSilentMember();
  const revoked = client.lease.revoke(7n);
  await runtime.advance(200);
  writes[1]?.end(5, { message: 'etcdserver: requested lease not found' });
  await runtime.run(revoked);
  expect(writes[0]?.isCancelled).toBe(true);
});
