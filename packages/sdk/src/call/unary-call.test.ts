import { PutResponse, RangeResponse, StatusCode } from '@conclave/protocol';
import { type ConnectOptions, isConclaveError, key, list, type Middleware, put } from '@conclave/sdk';
import { type ScriptedCall, type ScriptedClient, scriptedClient } from '@conclave/testkit';
import { describe, expect, test } from 'vitest';

const written = PutResponse.encode({ header: { revision: 7 } });
const found = RangeResponse.encode({ header: { revision: 7 }, kvs: [{ key: Buffer.from('k'), value: Buffer.from('v') }], count: 1 });

type Step = (call: ScriptedCall) => void;

/** Creates a client whose calls get these responses in order. */
async function answering(steps: readonly Step[], options: Partial<ConnectOptions> = {}): Promise<ScriptedClient> {
  const scripted = await scriptedClient(options);
  let next = 0;
  scripted.script.onCall = (call) => steps[next++]?.(call);
  return scripted;
}

const reply =
  (bytes: Uint8Array): Step =>
  (call) =>
    call.reply(bytes);
const fail =
  (code: number, message = '', notProcessed = false): Step =>
  (call) =>
    call.end(code, { message, notProcessed });
const silence: Step = () => {};

/** Returns the error with which the promise rejects. */
async function rejection(scripted: ScriptedClient, promise: Promise<unknown>): Promise<unknown> {
  return scripted.runtime.run(
    promise.then(
      () => expect.unreachable('it resolved'),
      (error: unknown) => error,
    ),
  );
}

describe('reads', () => {
  test('retries a read until it succeeds', async () => {
    const scripted = await answering([
      fail(StatusCode.UNAVAILABLE, 'etcdserver: no leader'),
      fail(13, 'RST_STREAM'),
      fail(StatusCode.UNAVAILABLE),
      reply(found),
    ]);
    expect((await scripted.runtime.run(scripted.client.get('k')))?.value).toBe('v');
    expect(scripted.script.calls).toHaveLength(4);
  });

  test('pauses between attempts grow', async () => {
    const scripted = await answering([
      fail(StatusCode.UNAVAILABLE),
      fail(StatusCode.UNAVAILABLE),
      fail(StatusCode.UNAVAILABLE),
      fail(StatusCode.UNAVAILABLE),
      reply(found),
    ]);
    await scripted.runtime.run(scripted.client.get('k'));
    const at = scripted.script.calls.map((call) => call.at);
    const gaps = at.slice(1).map((time, index) => time - (at[index] as number));
    expect(gaps[0]).toBeGreaterThanOrEqual(10);
    expect(gaps[3]).toBeGreaterThanOrEqual(80);
  });

  test('does not retry a rejected read', async () => {
    const scripted = await answering([fail(11, 'etcdserver: mvcc: required revision has been compacted')]);
    expect(await rejection(scripted, scripted.client.get('k', { revision: 3n }))).toMatchObject({
      code: 'compacted',
      outcome: 'not-applied',
    });
    expect(scripted.script.calls).toHaveLength(1);
  });

  test('rejects with the last failure when the next pause would exceed the deadline', async () => {
    const scripted = await answering(Array.from({ length: 100 }, () => fail(StatusCode.UNAVAILABLE, 'etcdserver: no leader')));
    const error = await rejection(scripted, scripted.client.get('k', { deadlineMs: 300 }));
    expect(error).toMatchObject({ code: 'no-leader', outcome: 'not-applied' });
    expect(scripted.runtime.monotonic()).toBeLessThanOrEqual(300);
    expect(scripted.script.calls.length).toBeGreaterThan(3);
  });

  test('retries a read on another endpoint', async () => {
    const scripted = await answering([fail(StatusCode.UNAVAILABLE), reply(found)], { endpoints: 'a:1,b:2' });
    await scripted.runtime.advance(10);
    await scripted.runtime.run(scripted.client.get('k'));
    const [first, second] = scripted.script.calls.map((call) => call.address);
    expect(first).not.toBe(second);
  });

  test('a read that times out has the outcome not-applied', async () => {
    const scripted = await answering([silence]);
    const error = await rejection(scripted, scripted.client.get('k', { deadlineMs: 200 }));
    expect(error).toMatchObject({ code: 'deadline-exceeded', outcome: 'not-applied' });
    expect(scripted.runtime.monotonic()).toBe(200);
  });

  test('retries a transaction that only reads', async () => {
    const scripted = await answering([fail(StatusCode.UNAVAILABLE), fail(12, 'stop here')]);
    const error = await rejection(scripted, scripted.client.txn().if(key('a').exists()).then(list('k')).commit());
    expect(error).toMatchObject({ code: 'unimplemented', outcome: 'not-applied' });
    expect(scripted.script.calls).toHaveLength(2);
  });
});

describe('writes', () => {
  const doubtful = [
    [StatusCode.UNAVAILABLE, 'etcdserver: no leader'],
    [StatusCode.UNAVAILABLE, 'connection lost'],
    [13, 'RST_STREAM'],
    [2, 'no status'],
    [1, 'cancelled'],
    [4, 'context deadline exceeded'],
    [8, 'message larger than max'],
    [8, 'etcdserver: mvcc: database space exceeded'],
  ] as const;

  test('the error for a full store names the cure after the text of etcd', async () => {
    const scripted = await answering([fail(8, 'etcdserver: mvcc: database space exceeded')]);
    expect(await rejection(scripted, scripted.client.put('k', 'v'))).toMatchObject({
      code: 'no-space',
      message: expect.stringMatching(/^etcdserver: mvcc: database space exceeded\. .*compact.*quota-backend-bytes.*disarm/),
    });
  });

  test.each(doubtful)('a write that fails with status %i, %s, is sent once, and its outcome is unknown', async (code, message) => {
    const scripted = await answering([fail(code, message), reply(written)]);
    expect(await rejection(scripted, scripted.client.put('k', 'v'))).toMatchObject({ outcome: 'unknown', grpcCode: code });
    expect(scripted.script.calls).toHaveLength(1);
  });

  test.each([
    ['delete', (scripted: ScriptedClient) => scripted.client.delete('k')],
    ['compact', (scripted: ScriptedClient) => scripted.client.compact(3n)],
    ['txn', (scripted: ScriptedClient) => scripted.client.txn().then(put('k', 'v')).commit()],
    [
      'txn with a write in the other branch',
      (scripted: ScriptedClient) => scripted.client.txn().then(list('k')).else(put('k', 'v')).commit(),
    ],
  ] as const)('%s is sent once', async (_name, act) => {
    const scripted = await answering([fail(StatusCode.UNAVAILABLE), reply(written)]);
    expect(await rejection(scripted, act(scripted))).toMatchObject({ outcome: 'unknown' });
    expect(scripted.script.calls).toHaveLength(1);
  });

  test('retries a write that no server has received', async () => {
    const scripted = await answering([
      fail(StatusCode.UNAVAILABLE, 'refused', true),
      fail(StatusCode.UNAVAILABLE, 'refused', true),
      reply(written),
    ]);
    expect(await scripted.runtime.run(scripted.client.put('k', 'v'))).toEqual({ revision: 7n, prevKv: undefined });
    expect(scripted.script.calls).toHaveLength(3);
  });

  test('does not retry a write that a server may have received', async () => {
    const scripted = await answering([fail(StatusCode.UNAVAILABLE, 'refused', true), fail(StatusCode.UNAVAILABLE, 'lost'), reply(written)]);
    expect(await rejection(scripted, scripted.client.put('k', 'v'))).toMatchObject({ outcome: 'unknown' });
    expect(scripted.script.calls).toHaveLength(2);
  });

  test('a rejected write has the outcome not-applied', async () => {
    const scripted = await answering([fail(3, 'etcdserver: request is too large')]);
    expect(await rejection(scripted, scripted.client.put('k', 'v'))).toMatchObject({ code: 'request-too-large', outcome: 'not-applied' });
  });

  test('uses the outcome that the server reports', async () => {
    const scripted = await answering([
      (call) =>
        call.end(StatusCode.UNAVAILABLE, { message: 'etcdserver: leader changed', trailers: { 'conclave-outcome': 'not-applied' } }),
      reply(written),
    ]);
    expect(await scripted.runtime.run(scripted.client.put('k', 'v'))).toEqual({ revision: 7n, prevKv: undefined });
    expect(scripted.script.calls).toHaveLength(2);
  });

  test('a write with an unreadable response has the outcome applied', async () => {
    const scripted = await answering([reply(new Uint8Array([0xff]))]);
    expect(await rejection(scripted, scripted.client.put('k', 'v'))).toMatchObject({ code: 'internal', outcome: 'applied' });
  });
});

describe('calls without a ready endpoint', () => {
  test('a call waits for an endpoint', async () => {
    let isUp = false;
    const scripted = await answering([reply(written)], { lazy: true });
    scripted.script.reach = () => isUp;
    scripted.script.cut();
    const promise = scripted.client.put('k', 'v');
    await scripted.runtime.advance(1_500);
    expect(scripted.script.calls).toHaveLength(0);
    isUp = true;
    expect((await scripted.runtime.run(promise)).revision).toBe(7n);
  });

  test('a call without an endpoint rejects at its deadline', async () => {
    const scripted = await answering([]);
    scripted.script.reach = () => false;
    scripted.script.cut();
    const error = await rejection(scripted, scripted.client.put('k', 'v', { deadlineMs: 700 }));
    expect(error).toMatchObject({ code: 'unavailable', outcome: 'not-applied' });
    expect(scripted.runtime.monotonic()).toBe(700);
    expect((error as Error).message).toContain('a:1 failed');
  });
});

describe('the option signal', () => {
  test('an aborted signal prevents the call', async () => {
    const scripted = await answering([reply(written)]);
    const cause = new Error('no longer wanted');
    const error = await rejection(scripted, scripted.client.put('k', 'v', { signal: AbortSignal.abort(cause) }));
    expect(error).toMatchObject({ code: 'cancelled', outcome: 'not-applied', cause });
    expect(scripted.script.calls).toHaveLength(0);
  });

  test('an abort cancels a call in flight, and the outcome of a write is unknown', async () => {
    const scripted = await answering([silence, silence]);
    for (const [call, outcome] of [
      [(signal: AbortSignal) => scripted.client.put('k', 'v', { signal }), 'unknown'],
      [(signal: AbortSignal) => scripted.client.get('k', { signal }), 'not-applied'],
    ] as const) {
      const controller = new AbortController();
      const promise = call(controller.signal);
      await Promise.resolve();
      controller.abort();
      expect(await rejection(scripted, promise)).toMatchObject({ code: 'cancelled', outcome });
      expect(scripted.script.call.isCancelled).toBe(true);
    }
  });

  test('an abort cancels a call that waits for an endpoint or a retry', async () => {
    const scripted = await answering([fail(StatusCode.UNAVAILABLE), fail(StatusCode.UNAVAILABLE)]);
    const controller = new AbortController();
    const promise = scripted.client.get('k', { signal: controller.signal });
    await scripted.runtime.runUntil(() => scripted.script.calls.length === 1);
    scripted.script.reach = () => false;
    scripted.script.cut();
    await scripted.runtime.advance(100);
    controller.abort();
    expect(await rejection(scripted, promise)).toMatchObject({ code: 'cancelled', outcome: 'not-applied' });
  });

  test('an abort after the response has no effect', async () => {
    const controller = new AbortController();
    const scripted = await answering([
      (call) => {
        call.reply(written);
        controller.abort();
      },
    ]);
    expect((await scripted.runtime.run(scripted.client.put('k', 'v', { signal: controller.signal }))).revision).toBe(7n);
  });

  test('an abort from a middleware, while a write is being sent, cancels it with the outcome unknown', async () => {
    const controller = new AbortController();
    const abortAtAttempt: Middleware = (call, next) => {
      call.onAttempt(() => controller.abort());
      next();
    };
    const scripted = await answering([silence], { middleware: [abortAtAttempt] });
    const error = await rejection(scripted, scripted.client.put('k', 'v', { signal: controller.signal }));
    expect(error).toMatchObject({ code: 'cancelled', outcome: 'unknown' });
    expect(scripted.script.call.isCancelled).toBe(true);
  });

  test('a write succeeds if its own response ends a watch whose subscriber aborts the signal', async () => {
    const restored = PutResponse.encode({ header: { revision: 2 } });
    const { runtime, client } = await answering([reply(written), reply(restored)]);
    await runtime.run(client.put('k', 'v'));
    const controller = new AbortController();
    client.watch('k', { startRevision: 8 }).subscribe({ error: () => controller.abort() });
    expect((await runtime.run(client.put('k', 'v', { signal: controller.signal }))).revision).toBe(2n);
    expect(controller.signal.aborted).toBe(true);
  });

  test('a signal can be shared by many calls and watches', async () => {
    const warnings: Error[] = [];
    const keep = (warning: Error): void => void warnings.push(warning);
    process.on('warning', keep);
    const scripted = await answering(Array.from({ length: 200 }, () => silence));
    const controller = new AbortController();
    const { signal } = controller;
    const calls = Promise.allSettled(Array.from({ length: 100 }, () => scripted.client.get('k', { signal })));
    let ended = 0;
    for (let n = 0; n < 100; n++) scripted.client.watch('k', { startRevision: 5, signal }).subscribe({ error: () => ended++ });
    await scripted.runtime.advance(10);
    controller.abort();
    const results = await scripted.runtime.run(calls);
    expect(results.every((result) => result.status === 'rejected' && isConclaveError(result.reason, 'cancelled'))).toBe(true);
    expect(ended).toBe(100);
    process.off('warning', keep);
    expect(warnings).toEqual([]);
  });
});

describe('closing the client', () => {
  test('rejects calls in flight with their outcomes', async () => {
    const scripted = await answering([silence, silence]);
    const calls = [scripted.client.put('k', 'v'), scripted.client.get('k')];
    const errors = Promise.allSettled(calls);
    await scripted.client.close();
    expect(await scripted.runtime.run(errors)).toMatchObject([
      { reason: { code: 'client-closed', outcome: 'unknown' } },
      { reason: { code: 'client-closed', outcome: 'not-applied' } },
    ]);
  });

  test('rejects waiting calls and later ones', async () => {
    const scripted = await answering([]);
    scripted.script.reach = () => false;
    scripted.script.cut();
    const waiting = Promise.allSettled([scripted.client.put('k', 'v')]);
    await scripted.client.close();
    expect(await scripted.runtime.run(waiting)).toMatchObject([{ reason: { code: 'client-closed', outcome: 'not-applied' } }]);
    expect(await rejection(scripted, scripted.client.get('k'))).toMatchObject({ code: 'client-closed' });
  });

  test('leaves no timers', async () => {
    const scripted = await answering([silence, fail(StatusCode.UNAVAILABLE)]);
    const calls = Promise.allSettled([scripted.client.put('k', 'v', { deadlineMs: Number.POSITIVE_INFINITY }), scripted.client.get('k')]);
    await scripted.runtime.advance(10);
    await scripted.client.close();
    await scripted.runtime.run(calls);
    expect(scripted.runtime.pendingTimers).toBe(0);
  });
});

describe('invalid arguments', () => {
  test.each([
    ['an empty key', (scripted: ScriptedClient) => scripted.client.put('', 'v')],
    ['a negative revision', (scripted: ScriptedClient) => scripted.client.get('k', { revision: -1n })],
    ['a revision beyond 2^53', (scripted: ScriptedClient) => scripted.client.get('k', { revision: 2n ** 60n })],
    ['a lease beyond 64 bits', (scripted: ScriptedClient) => scripted.client.put('k', 'v', { lease: 2n ** 64n })],
    ['a deadline that is not a number', (scripted: ScriptedClient) => scripted.client.put('k', 'v', { deadlineMs: Number.NaN })],
    ['a lease TTL of half a second', (scripted: ScriptedClient) => scripted.client.lease.grant({ ttlSeconds: 0.5 })],
  ] as const)('rejects %s', async (_name, act) => {
    const scripted = await answering([]);
    const error = await rejection(scripted, act(scripted));
    expect(isConclaveError(error, 'invalid-argument')).toBe(true);
    expect(scripted.script.calls).toHaveLength(0);
  });
});
