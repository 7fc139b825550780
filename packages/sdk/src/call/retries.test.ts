import { KV, StatusCode } from '@conclave/protocol';
import { VirtualRuntime } from '@conclave/testing';
import { ScriptedTransport } from '@conclave/testkit';
import type { CallEnd } from '@conclave/wire';
import { describe, expect, onTestFinished, test, vi } from 'vitest';
import type { Endpoint } from '../connection/endpoint.ts';
import { Engine } from '../connection/engine.ts';
import { clampKeepalive } from '../connection/liveness.ts';
import { anonymous, refusalsMax, tokenOf } from '../login/token.ts';
import { Attempt } from './attempt.ts';
import { Outgoing } from './outgoing.ts';
import { procedure } from './procedure.ts';
import { Retries } from './retries.ts';

/** Returns a request of a client with two ready endpoints. No call drives it. */
async function prepared(isRepeatable: boolean, deadlineMs = 5_000) {
  const runtime = new VirtualRuntime();
  const script = new ScriptedTransport(runtime);
  const choice = { addresses: ['a:1', 'b:1'] };
  const { transport } = script;
  const engine = new Engine({ choice, transport, runtime, deadlineMs, keepalive: clampKeepalive(), ordered: false, isSecure: false });
  onTestFinished(() => engine.close());
  await runtime.advance(10);
  const request = new Outgoing(engine, procedure(KV.methods.put, { isRepeatable, result: () => undefined }), {}, undefined);
  return { runtime, script, request, endpoint: engine.balancer.pick() as Endpoint, retries: new Retries(request) };
}

function ended(code: number, message = '', notProcessed = false): CallEnd {
  return { code, message, notProcessed, trailer: () => undefined };
}

const lost = ended(StatusCode.UNAVAILABLE, 'connection lost');
const unsent = ended(StatusCode.UNAVAILABLE, 'connection refused', true);
const expired = ended(StatusCode.UNAUTHENTICATED, 'etcdserver: invalid auth token');
const noUser = ended(StatusCode.INVALID_ARGUMENT, 'etcdserver: user name is empty');

describe('retries', () => {
  test('a lost write is retried only after a copy of it was sent', async () => {
    const { request, endpoint, retries } = await prepared(false);
    expect(retries.afterFailure(lost, endpoint, undefined)).toMatchObject({ code: 'unavailable', outcome: 'unknown' });
    request.isCopied = true;
    expect(retries.afterFailure(lost, endpoint, undefined)).toHaveProperty('avoid', endpoint);
  });

  test('only the first retry of an unsent write goes to another endpoint without a pause', async () => {
    const { endpoint, retries } = await prepared(false);
    expect(retries.afterFailure(unsent, endpoint, undefined)).toHaveProperty('pauseMs', 0);
    expect(retries.afterFailure(unsent, endpoint, undefined)).toHaveProperty(
      'pauseMs',
      expect.toSatisfy((ms: number) => ms >= 10),
    );
  });

  test('a pause that would pass the deadline gives the last error', async () => {
    const { endpoint, retries } = await prepared(true, 5);
    expect(retries.afterFailure(lost, endpoint, undefined)).toMatchObject({ code: 'unavailable', outcome: 'not-applied' });
  });

  test('rejected tokens are replaced a limited number of times', async () => {
    const { endpoint, retries } = await prepared(false);
    for (let count = 0; count < refusalsMax; count++)
      expect(retries.afterFailure(expired, endpoint, tokenOf('t'))).toHaveProperty('pauseMs');
    expect(retries.afterFailure(expired, endpoint, tokenOf('t'))).toMatchObject({ code: 'invalid-auth-token', outcome: 'not-applied' });
  });

  test('an empty user name causes a login only for a call without a token', async () => {
    const { endpoint, retries } = await prepared(false);
    expect(retries.afterFailure(noUser, endpoint, tokenOf('t'))).toMatchObject({ code: 'user-empty' });
    expect(retries.afterFailure(noUser, endpoint, anonymous)).toEqual({ pauseMs: 0, avoid: undefined });
  });
});

describe('an attempt', () => {
  test.for([
    { how: 'cancel', reports: 1 },
    { how: 'drop', reports: 0 },
  ] as const)('frees its endpoint after $how, and reports its end $reports times', async ({ how, reports }) => {
    const { runtime, script, request, endpoint } = await prepared(false);
    const onEnd = vi.fn();
    const attempt = new Attempt(request, endpoint, { onTimed() {}, onEnd });
    attempt.send(undefined);
    expect(endpoint.liveness.isIdle).toBe(false);
    attempt[how]();
    await runtime.advance(1);
    attempt.drop();
    expect(script.call.isCancelled).toBe(true);
    expect(endpoint.liveness.isIdle).toBe(true);
    expect(onEnd).toHaveBeenCalledTimes(reports);
  });

  test('is reported as overdue only from the time at which it is timed, until it ends', async () => {
    const { runtime, script, request, endpoint } = await prepared(false);
    const onOverdue = vi.fn();
    const attempt = new Attempt(request, endpoint, { onTimed() {}, onEnd() {}, onOverdue });
    attempt.send(undefined);
    await runtime.advance(1_000);
    expect(onOverdue).not.toHaveBeenCalled();
    attempt.time();
    await runtime.runUntil(() => onOverdue.mock.calls.length > 0);
    script.call.reply(new Uint8Array());
    await runtime.advance(3_000);
    expect(onOverdue).toHaveBeenCalledTimes(1);
  });
});
