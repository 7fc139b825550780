import { barrier, latch } from '@conclave/recipes/kit';
import { ConclaveError, type Middleware, prefix } from '@conclave/sdk';
import { cluster, type TestCluster } from '@conclave/testing';
import { captureWarnings } from '@conclave/testkit';
import { onEveryTarget } from '@conclave/testkit/vitest';
import { expect, test } from 'vitest';

const noting =
  (calls: string[]): Middleware =>
  ({ kind, service, method }, next) => {
    if (kind === 'unary' && service.endsWith('KV')) calls.push(method);
    next();
  };
const failure = (code: string, text = '') => ({ code, message: expect.stringContaining(text) });

async function party(c: TestCluster, participant: string, parties = 2, calls: string[] = []) {
  const client = await c.client({ middleware: [noting(calls)] });
  return { client, gate: await c.run(barrier(client, 'step', { parties, participant, ttlSeconds: 3 })) };
}

onEveryTarget('barriers and latches', (target) => {
  test('lets all through round after round, and leaves no key', async () => {
    const gates = await Promise.all(
      [1, 2, 3].map((at) => barrier(target.namespace, 'step', { parties: 3, participant: `${at}`, ttlSeconds: 600 })),
    );
    const log: number[] = [];
    await Promise.all(
      gates.map(async (gate) => {
        for (const round of [1, 2, 3]) {
          log.push(round);
          await gate.wait();
        }
        await gate.close();
      }),
    );
    expect(log).toEqual([1, 1, 1, 2, 2, 2, 3, 3, 3]);
    const loaded = await latch(target.namespace, 'loaded', { count: 2, ttlSeconds: 600 });
    await Promise.all([loaded.wait(), loaded.countDown('eu'), loaded.join('us/east').then((one) => one.countDown())]);
    await loaded.remove();
    expect((await target.namespace.list(prefix('conclave/'))).count).toBe(0);
  });
});

test.each([2, 20])('a round of %i parties costs one write each and one more', async (parties) => {
  await using c = await cluster({ size: 1 });
  const calls: string[] = [];
  const client = await c.client({ middleware: [noting(calls)] });
  const gates = await c.run(
    Promise.all(Array.from({ length: parties }, (_, at) => barrier(client, 'step', { parties, participant: `${at}` }))),
  );
  calls.length = 0;
  await c.run(Promise.all(gates.map((gate) => gate.wait())));
  await c.advance(1_000);
  expect(calls).toEqual(Array(parties + 1).fill('Txn'));
});

test('takes back an arrival that timed out or was cancelled, and says who is missing', async () => {
  using warnings = captureWarnings();
  await using c = await cluster({ size: 1 });
  const a = await party(c, 'a');
  const b = await party(c, 'b');
  await expect(c.run(a.gate.wait({ timeoutMs: 31_000 }))).rejects.toMatchObject(
    failure('barrier-timeout', '1 of 2 are missing; joined and not arrived: "b"'),
  );
  expect(warnings.all).toEqual([failure('CONCLAVE_PARTICIPANTS_MISSING', '1 of 2 are missing')]);
  const stop = new AbortController();
  const waiting = b.gate.wait({ signal: stop.signal }).catch((error: unknown) => error);
  await expect(b.gate.wait()).rejects.toMatchObject(failure('invalid-argument', 'already waits'));
  await c.advance(1_000);
  expect(a.gate.state).toEqual({ isSynced: true, issues: [], joined: 2, waiting: 1 });
  stop.abort();
  expect(await c.run(waiting)).toMatchObject({ code: 'cancelled' });
  await c.run(Promise.all([a.gate.wait(), b.gate.wait()]));
});

test('goes on despite its timeout if the others were let through with it, also after a compaction', async () => {
  await using c = await cluster({ size: 1 });
  const a = await party(c, 'a');
  const b = await party(c, 'b');
  const waiting = a.gate.wait({ timeoutMs: 300 });
  await c.until(() => b.gate.state.waiting === 1);
  c.isolate(a.client);
  await c.run(b.gate.wait());
  await c.advance(400);
  await c.compact();
  c.disconnect(a.client);
  c.heal();
  await expect(c.run(waiting)).resolves.toBeUndefined();
});

test('names a participant that dies during its work, once, and goes on with a replacement', async () => {
  await using c = await cluster({ size: 1 });
  const a = await party(c, 'a', 3);
  const b = await party(c, 'b', 3);
  const idle = await party(c, 'idle', 3);
  c.crash(b.client);
  await expect(c.run(a.gate.wait())).rejects.toMatchObject(failure('participant-lost', '"b" (test on c2, pid 1)'));
  expect(idle.gate.state.issues).toEqual([expect.stringContaining('"b"')]);
  await expect(idle.gate.wait()).rejects.toMatchObject({ code: 'participant-lost' });
  const waiting = Promise.all([a.gate.wait(), idle.gate.wait()]);
  const restarted = await party(c, 'b', 3);
  await c.run(Promise.all([waiting, restarted.gate.wait()]));
});

test('replaces a participant that restarts, which does not count twice and is not reported as lost', async () => {
  await using c = await cluster({ size: 1 });
  const us = await party(c, 'us', 3);
  const old = await party(c, 'eu', 3);
  const replaced = old.gate.wait().catch((error: unknown) => error);
  await c.until(() => us.gate.state.waiting === 1);
  c.isolate(old.client);
  const eu = await party(c, 'eu', 3);
  const timeout = { reason: failure('barrier-timeout') };
  expect(await c.run(Promise.allSettled([us, eu].map(({ gate }) => gate.wait({ timeoutMs: 500 }))))).toMatchObject([timeout, timeout]);
  c.heal();
  expect(await c.run(replaced)).toMatchObject(failure('barrier-lost', 'same name'));
});

test('loses its place instead of taking another state of its key for its arrival', async () => {
  await using c = await cluster({ size: 1 });
  const a = await party(c, 'a');
  for (const { key, value, lease } of (await c.run(a.client.list(prefix('conclave/barrier/')))).kvs)
    await c.run(a.client.put(key, value, { lease }));
  await expect(c.run(a.gate.wait({ timeoutMs: 1_000 }))).rejects.toMatchObject({ code: 'barrier-lost' });
});

test('reports a loss from the time in which its view had failed', async () => {
  await using c = await cluster({ size: 1 });
  const b = await party(c, 'b');
  const client = await c.client();
  const view = client.view.bind(client);
  const error = new ConclaveError({ code: 'unavailable', message: 'the view failed', outcome: 'not-applied' });
  client.view = (async (...given: Parameters<typeof view>) => {
    client.view = view;
    const own = await view(...given);
    const changes = () =>
      client.feed((sink) => {
        client.runtime.timer(100, () => void own.close().then(() => sink.error(error)));
        return { cancel() {}, pause() {}, resume() {} };
      });
    return Object.assign(own, { changes });
  }) as typeof view;
  const gate = await c.run(barrier(client, 'step', { parties: 2, participant: 'own' }));
  await c.advance(200);
  await c.run(b.gate.close());
  await expect(c.run(gate.wait({ timeoutMs: 10_000 }))).rejects.toMatchObject(failure('participant-lost', '"b"'));
});

test('no longer counts a participant once a wait has reported its loss', async () => {
  // Some of these runs deliver the second loss in one turn with the response to the withdrawal.
  for (let pauseMs = 0; pauseMs <= 40; pauseMs++) {
    await using c = await cluster({ size: 1, delayMs: [10, 10] });
    const [a, b, d] = [await party(c, 'a', 3), await party(c, 'b', 3), await party(c, 'd', 3)];
    const ended = a.gate.wait().catch(({ message }: Error) => a.gate.state.joined + (message.match(/"[bd]"/g)?.length ?? 0));
    await c.until(() => a.gate.state.waiting === 1);
    void b.gate.close();
    await c.advance(pauseMs);
    void d.gate.close();
    expect(await c.run(ended), `joined and reported participants, after ${pauseMs} ms`).toBe(3);
  }
});

test('accepts a participant while one with another number of parties is being refused', async () => {
  await using c = await cluster({ size: 1 });
  const a = await party(c, 'a');
  const { id: lease } = await c.run(a.client.lease.grant({ ttlSeconds: 60 }));
  await c.run(a.client.put('conclave/barrier/1/step/members/0', '{"parties":3,"hasArrived":false}', { lease }));
  expect((await party(c, 'b')).gate.state.joined).toBe(2);
});

test('tells the others when a client closes, and its own wait', async () => {
  await using c = await cluster({ size: 1 });
  const a = await party(c, 'a', 3);
  const b = await party(c, 'b', 3);
  const ends = Promise.allSettled([a.gate.wait(), b.gate.wait()]);
  await c.until(() => a.gate.state.waiting === 2);
  await c.run(a.client.close());
  expect(await c.run(ends, { deadlineMs: 1_000 })).toMatchObject([
    { reason: { code: 'client-closed' } },
    { reason: { code: 'participant-lost' } },
  ]);
});

test.each(['its lease expires', 'the record of the rounds is deleted'])('loses its place when %s', async (what) => {
  await using c = await cluster({ size: 1 });
  const a = await party(c, 'a');
  const b = await party(c, 'b');
  await c.run(Promise.all([a.gate.wait(), b.gate.wait()]));
  if (what === 'its lease expires') c.isolate(a.client);
  else await c.run(b.client.delete('conclave/barrier/1/step/passed'));
  await expect(c.run(a.gate.wait())).rejects.toMatchObject({ code: 'barrier-lost' });
  expect(a.gate.state).toMatchObject({ isSynced: false, issues: [expect.stringContaining('lost its place')] });
});

test('rejects joining as lost if the lease ends before the first write', async () => {
  await using c = await cluster({ size: 1 });
  const admin = await c.client();
  const revoking: Middleware = async ({ method }, next) => {
    if (method === 'Txn') for (const id of await admin.lease.list()) await admin.lease.revoke(id);
    next();
  };
  const client = await c.client({ middleware: [revoking] });
  await expect(c.run(barrier(client, 'step', { parties: 2, participant: 'own' }))).rejects.toMatchObject({ code: 'barrier-lost' });
  const loaded = await c.run(latch(client, 'loaded', { count: 1 }));
  await expect(c.run(loaded.join('eu'))).rejects.toMatchObject(failure('participant-lost', 'call join() again'));
});

test('refuses another number of parties or another count, and ignores keys written by hand', async () => {
  await using c = await cluster({ size: 1 });
  const a = await party(c, 'a');
  await c.run(a.client.put('conclave/barrier/1/step/members/x', '{"parties":2,"hasArrived":true}'));
  await c.run(a.client.put('conclave/barrier/1/step/passed', '999999'));
  await expect(party(c, 'b', 3)).rejects.toMatchObject(failure('conflict', 'has 2 parties for "a"'));
  await expect(c.run(a.gate.wait({ timeoutMs: 1_000 }))).rejects.toMatchObject({ code: 'barrier-timeout' });
  await c.run(latch(a.client, 'loaded', { count: 2 }));
  await expect(c.run(latch(a.client, 'loaded', { count: 3 }))).rejects.toMatchObject(failure('conflict', 'has the count "2"'));
});

test('a latch counts a participant once, with one call, and stays open', async () => {
  await using c = await cluster({ size: 1 });
  const calls: string[] = [];
  const loaded = await c.run(latch(await c.client({ middleware: [noting(calls)] }), 'loaded', { count: 2 }));
  await c.run(Promise.all([loaded.countDown('eu'), loaded.countDown('eu')]));
  expect(calls).toEqual(['Txn', 'Txn', 'Txn']);
  await expect(c.run(loaded.wait({ timeoutMs: 1_000 }))).rejects.toMatchObject(failure('latch-timeout', '1 of 2 are missing'));
  await c.run(Promise.all([loaded.wait(), loaded.countDown('us')]));
  await c.run(loaded.wait());
});

test('a latch names a participant that died before the wait began, once', async () => {
  await using c = await cluster({ size: 1 });
  const worker = await c.client();
  await c.run(async () => (await latch(worker, 'loaded', { count: 1, ttlSeconds: 3 })).join('eu'));
  c.crash(worker);
  await c.advance(5_000);
  const loaded = await c.run(latch(await c.client(), 'loaded', { count: 1 }));
  await expect(c.run(loaded.wait())).rejects.toMatchObject(failure('participant-lost', '"eu" (test on c1, pid 1)'));
  const waiting = loaded.wait();
  await c.advance(1_000);
  await c.run(Promise.all([waiting, loaded.countDown('eu')]));
});

test('a participant of a latch that loses its lease is told what that means', async () => {
  using warnings = captureWarnings();
  await using c = await cluster({ size: 1 });
  const client = await c.client();
  const loaded = await c.run(latch(client, 'loaded', { count: 2, ttlSeconds: 3 }));
  await c.run(async () => (await loaded.join('us')).countDown());
  await c.run(loaded.join('eu'));
  c.isolate(client);
  await c.advance(5_000);
  c.heal();
  expect(warnings.all).toEqual([failure('CONCLAVE_LEASE_LOST', 'can still count down')]);
});

test('a count whose response was lost has the outcome unknown if the latch is removed meanwhile', async () => {
  await using c = await cluster({ size: 1, delayMs: [10, 10] });
  const client = await c.client();
  const own = await c.run(latch(client, 'loaded', { count: 1 }));
  const other = await c.run(latch(await c.client(), 'loaded', { count: 1 }));
  const counting = own.countDown('eu').catch((error: unknown) => error);
  await c.advance(25);
  c.disconnect(client);
  c.isolate(client);
  await c.run(other.wait({ timeoutMs: 1_000 }).then(() => other.remove()));
  c.heal();
  expect(await c.run(counting)).toMatchObject({ code: 'conflict', outcome: 'unknown' });
});

test('a waiter of a latch goes through its keys once, however many count down', async () => {
  await using c = await cluster({ size: 1 });
  const client = await c.client();
  const view = client.view.bind(client);
  let passes = 0;
  client.view = (async (...given: Parameters<typeof view>) => {
    const own = await view(...given);
    const values = own.values.bind(own);
    return Object.assign(own, { values: () => ++passes && values() });
  }) as typeof view;
  const loaded = await c.run(latch(client, 'loaded', { count: 20 }));
  const waiting = loaded.wait();
  for (let at = 0; at < 20; at++) await c.run(async () => (await loaded.join(`p${at}`)).countDown());
  await c.run(waiting);
  expect(passes).toBeLessThanOrEqual(2);
});

test('a removed latch rejects its waiters, and its participants do not count for the next one', async () => {
  await using c = await cluster({ size: 1 });
  const client = await c.client();
  const old = await c.run(latch(client, 'loaded', { count: 1 }));
  const waiting = old.wait().catch((error: unknown) => error);
  await c.advance(100);
  await c.run(old.remove());
  const next = await c.run(latch(client, 'loaded', { count: 1 }));
  expect(await c.run(waiting)).toMatchObject(failure('conflict', 'was removed'));
  await expect(c.run(old.countDown('eu'))).rejects.toMatchObject({ code: 'conflict' });
  await c.run(old.remove());
  const ended = next.wait();
  await c.advance(100);
  await c.run(client.close());
  await expect(ended).rejects.toMatchObject({ code: 'client-closed' });
});

test('refuses wrong arguments of barriers and latches, and needs no client when fixed', async () => {
  const gate = await barrier(undefined, 'a', { parties: 2, participant: 'own', fixed: true });
  const open = await latch(undefined, 'a', { count: 2, fixed: true });
  await Promise.all([gate.wait(), open.wait(), open.join('eu').then((eu) => eu.countDown())]);
  for (const call of [
    () => barrier(undefined, 'a', { parties: 2, participant: 'own' }),
    () => barrier(undefined, 'a', { parties: 0, participant: 'own', fixed: true }),
    () => barrier(undefined, 'a', undefined as never),
    () => latch(undefined, 'a', { count: 1, ttlSeconds: 0.5, fixed: true }),
    () => gate.wait({ timeoutMs: -1 }),
    () => gate.wait(5 as never),
    () => open.countDown(undefined as never),
  ])
    await expect(call()).rejects.toMatchObject({ code: 'invalid-argument' });
});

test.each([undefined, null])('refuses the participant %s before it grants a lease', async (participant) => {
  await using c = await cluster({ size: 1 });
  const client = await c.client();
  const joining = barrier(client, 'step', { parties: 2, participant: participant as never });
  await expect(joining).rejects.toMatchObject(failure('invalid-argument', 'needs the option participant'));
  expect(await c.run(client.lease.list())).toEqual([]);
});

test('meets a participant without a name, as release 0.8.0 writes it', async () => {
  await using c = await cluster({ size: 1 });
  const client = await c.client();
  const lease = await c.run(client.lease.grant({ ttlSeconds: 60 }));
  await c.run(client.put('conclave/barrier/1/step/members/0', '{"parties":2,"hasArrived":false}', { lease }));
  const { gate } = await party(c, 'a');
  await c.run(client.put('conclave/barrier/1/step/members/0', '{"parties":2,"hasArrived":true}', { lease }));
  await c.run(gate.wait({ timeoutMs: 10_000 }));
});
