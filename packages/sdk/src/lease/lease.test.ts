import {
  LeaseGrantRequest,
  LeaseGrantResponse,
  LeaseKeepAliveRequest,
  LeaseKeepAliveResponse,
  LeaseRevokeRequest,
  LeaseTimeToLiveResponse,
  PutRequest,
  PutResponse,
} from '@conclave/protocol';
import type { Lease } from '@conclave/sdk';
import { eventually, type ScriptedCall, type ScriptedClient, type ScriptedStream, scriptedClient } from '@conclave/testkit';
import { silentLog } from '@conclave/wire';
import { config } from 'rxjs';
import { describe, expect, onTestFinished, test } from 'vitest';
import { marginMs } from './lease.ts';

const method = (call: { path: string }): string => call.path.split('/').at(-1) ?? '';
const granted = (call: ScriptedCall): Uint8Array =>
  LeaseGrantResponse.encode({ id: LeaseGrantRequest.decode(call.request).id, ttl: LeaseGrantRequest.decode(call.request).ttl });

/** Server that keeps leases, with behaviour that tests can change. */
class LeaseServer {
  /** Expiry time of each lease on the server. */
  readonly expiresAt = new Map<bigint, number>();
  readonly renewals: { readonly id: bigint; readonly at: number }[] = [];
  readonly revoked: bigint[] = [];
  /** Latency in each direction of a renewal, in milliseconds. */
  delayMs = 0;
  isSilent = false;
  /** Leases with keys that the client may not write: instead of renewing them, the server ends the stream. */
  readonly forbidden = new Set<bigint>();
  readonly #scripted: ScriptedClient;
  readonly #ttl = new Map<bigint, number>();

  constructor(scripted: ScriptedClient) {
    this.#scripted = scripted;
    scripted.script.onCall = (call) => this.onCall(call);
    scripted.script.onStream = (stream) => {
      stream.onWrite = (bytes) => this.#later(() => this.#onKeepAlive(stream, LeaseKeepAliveRequest.decode(bytes).id));
    };
  }

  onCall(call: ScriptedCall): void {
    if (this.isSilent) return;
    if (method(call) === 'LeaseGrant') {
      const { id, ttl } = LeaseGrantRequest.decode(call.request);
      this.#ttl.set(id, ttl);
      this.#prolong(id);
      call.reply(granted(call));
    }
    if (method(call) === 'LeaseRevoke') {
      this.revoked.push(LeaseRevokeRequest.decode(call.request).id);
      call.reply(new Uint8Array());
    }
    if (method(call) === 'Put') call.reply(PutResponse.encode({ header: { revision: 3 } }));
  }

  #onKeepAlive(stream: ScriptedStream, id: bigint): void {
    if (this.isSilent || stream.isEnded) return;
    if (this.forbidden.has(id)) {
      stream.end(7, { message: 'etcdserver: permission denied' });
      return;
    }
    const now = this.#scripted.runtime.monotonic();
    this.renewals.push({ id, at: now });
    const isAlive = (this.expiresAt.get(id) ?? 0) > now;
    if (isAlive) this.#prolong(id);
    this.#later(() => {
      if (!stream.isEnded && !this.isSilent) stream.send(LeaseKeepAliveResponse.encode({ id, ttl: isAlive ? this.#ttl.get(id) : 0 }));
    });
  }

  #prolong(id: bigint): void {
    this.expiresAt.set(id, this.#scripted.runtime.monotonic() + (this.#ttl.get(id) ?? 0) * 1_000);
  }

  #later(step: () => void): void {
    if (this.delayMs === 0) step();
    else this.#scripted.runtime.timer(this.delayMs, step);
  }
}

async function holding(
  ttlSeconds: number,
  options: Parameters<typeof scriptedClient>[0] = {},
): Promise<ScriptedClient & { server: LeaseServer; lease: Lease }> {
  const scripted = await scriptedClient(options);
  const server = new LeaseServer(scripted);
  const lease = await scripted.runtime.run(scripted.client.lease.grant({ ttlSeconds }));
  return { ...scripted, server, lease };
}

describe('a lease without keepalive', () => {
  async function manual(): ReturnType<typeof holding> {
    const scripted = await scriptedClient();
    const server = new LeaseServer(scripted);
    const lease = await scripted.runtime.run(scripted.client.lease.grant({ ttlSeconds: 10, keepAlive: false }));
    return { ...scripted, server, lease };
  }

  test('aborts its signal before the server can expire it, also after a slow renewal', async () => {
    const { lease, server, runtime } = await manual();
    let lostAt = Number.POSITIVE_INFINITY;
    lease.signal.addEventListener('abort', () => {
      lostAt = runtime.monotonic();
    });
    await runtime.advance(5_000);
    server.delayMs = 700;
    await runtime.run(lease.renew({ deadlineMs: 60_000 }));
    const renewals = server.renewals.length;
    await runtime.advance(60_000);
    expect(lostAt).toBeGreaterThan(14_000);
    expect(lostAt).toBeLessThan(server.expiresAt.get(lease.id) ?? 0);
    expect(server.renewals).toHaveLength(renewals);
  });

  test('keeps its time if a renewal gets no response, and does not repeat that renewal', async () => {
    const { lease, server, runtime } = await manual();
    server.isSilent = true;
    await expect(runtime.run(lease.renew({ deadlineMs: 2_000 }))).rejects.toMatchObject({ code: 'deadline-exceeded', outcome: 'unknown' });
    expect(lease.state).toBe('held');
    server.isSilent = false;
    await runtime.advance(60_000);
    expect(server.renewals).toEqual([]);
  });

  test('rejects a renewal that the server refuses', async () => {
    const { lease, server, runtime } = await manual();
    server.forbidden.add(lease.id);
    await expect(runtime.run(lease.renew())).rejects.toMatchObject({ code: 'permission-denied' });
  });

  test('rejects a renewal that is cancelled, and one that the end of the client interrupts', async () => {
    const { lease, server, runtime, client } = await manual();
    server.isSilent = true;
    await expect(runtime.run(lease.renew({ signal: AbortSignal.abort() }))).rejects.toMatchObject({ code: 'cancelled' });
    const interrupted = lease.renew();
    void client.close();
    await expect(runtime.run(interrupted)).rejects.toMatchObject({ code: 'lease-lost' });
    expect(server.revoked).toEqual([]);
  });
});

describe('granting a lease', () => {
  test('chooses a positive id of up to 63 bits', async () => {
    const { lease, server } = await holding(10);
    expect(lease.id).toBeGreaterThan(0n);
    expect(lease.id).toBeLessThan(2n ** 63n);
    expect([...server.expiresAt.keys()]).toEqual([lease.id]);
  });

  test('uses the TTL returned by the server', async () => {
    const scripted = await scriptedClient();
    scripted.script.onCall = (call) => call.reply(LeaseGrantResponse.encode({ id: LeaseGrantRequest.decode(call.request).id, ttl: 2 }));
    const lease = await scripted.runtime.run(scripted.client.lease.grant({ ttlSeconds: 1 }));
    expect(lease.ttlSeconds).toBe(2);
  });

  test('retries a lost grant with the same id and recognises its lease', async () => {
    const scripted = await scriptedClient();
    const ids: bigint[] = [];
    scripted.script.onCall = (call) => {
      if (method(call) === 'LeaseTimeToLive') return call.reply(LeaseTimeToLiveResponse.encode({ id: ids[0], ttl: 9, grantedTtl: 10 }));
      ids.push(LeaseGrantRequest.decode(call.request).id);
      if (ids.length === 1) scripted.runtime.timer(400, () => call.end(14, { message: 'connection lost' }));
      else call.end(9, { message: 'etcdserver: lease already exists' });
    };
    const lease = await scripted.runtime.run(scripted.client.lease.grant({ ttlSeconds: 10 }));
    expect(ids).toEqual([lease.id, lease.id]);
    expect(lease.ttlSeconds).toBe(10);
    // Counted from the first attempt, because the lease may be that old.
    expect(lease.remaining()).toBeLessThanOrEqual(10_000 - marginMs(10) - 400);
  });

  test('revokes a lease that is granted after the call was cancelled', async () => {
    const scripted = await scriptedClient();
    const controller = new AbortController();
    scripted.script.onCall = (call) => {
      if (method(call) !== 'LeaseGrant') return;
      controller.abort('enough');
      scripted.runtime.timer(300, () => call.reply(granted(call)));
    };
    const grant = scripted.client.lease.grant({ ttlSeconds: 10, signal: controller.signal });
    await expect(scripted.runtime.run(grant)).rejects.toMatchObject({ code: 'cancelled', outcome: 'unknown', cause: 'enough' });
    expect(scripted.runtime.monotonic()).toBe(0);
    await scripted.runtime.advance(301);
    expect(scripted.script.calls.map(method)).toEqual(['LeaseGrant', 'LeaseRevoke']);
  });

  test('revokes the lease after a timeout, because it may have been granted', async () => {
    const scripted = await scriptedClient();
    const grant = scripted.client.lease.grant({ ttlSeconds: 10, deadlineMs: 500 });
    await expect(scripted.runtime.run(grant)).rejects.toMatchObject({ code: 'deadline-exceeded' });
    await scripted.runtime.advance(1);
    const [first, second] = scripted.script.calls;
    expect(second && method(second)).toBe('LeaseRevoke');
    expect(LeaseRevokeRequest.decode(second?.request ?? new Uint8Array()).id).toBe(
      LeaseGrantRequest.decode(first?.request ?? new Uint8Array()).id,
    );
  });

  test('counts the TTL from when the request was sent', async () => {
    const scripted = await scriptedClient();
    scripted.script.onCall = (call) => void scripted.runtime.timer(700, () => call.reply(granted(call)));
    const lease = await scripted.runtime.run(scripted.client.lease.grant({ ttlSeconds: 10 }));
    expect(lease.remaining()).toBe(10_000 - marginMs(10) - 700);
  });

  test('does not count the wait for an endpoint as part of the TTL', async () => {
    const scripted = await scriptedClient();
    new LeaseServer(scripted);
    scripted.script.reach = () => false;
    scripted.script.cut();
    scripted.runtime.timer(3_000, () => {
      scripted.script.reach = () => true;
    });
    const lease = await scripted.runtime.run(scripted.client.lease.grant({ ttlSeconds: 2 }));
    expect(lease.state).toBe('held');
  });
});

describe('renewing leases', () => {
  test('renews every third of the TTL, on one stream for all leases', async () => {
    const { runtime, script, client, server, lease } = await holding(9);
    await runtime.run(client.lease.grant({ ttlSeconds: 30 }));
    await runtime.advance(27_500);
    expect(script.streams).toHaveLength(1);
    const times = server.renewals.filter(({ id }) => id === lease.id).map(({ at }) => at);
    expect(times).toEqual([3_000, 6_000, 9_000, 12_000, 15_000, 18_000, 21_000, 24_000, 27_000]);
    expect(server.renewals.filter(({ id }) => id !== lease.id)).toHaveLength(2);
    expect(lease.state).toBe('held');
  });

  test('renews for as long as the client is open', async () => {
    const { runtime, lease, server } = await holding(2);
    await runtime.advance(600_000);
    expect(lease.state).toBe('held');
    expect(server.renewals.length).toBeGreaterThan(890);
  });

  test('survives lost connections', async () => {
    const { runtime, script, lease } = await holding(3);
    for (let round = 0; round < 20; round++) {
      await runtime.advance(700);
      script.cut();
    }
    await runtime.advance(100);
    expect(lease.state).toBe('held');
  });

  test('switches to another member when one stops responding', async () => {
    const { runtime, script, lease, server } = await holding(6, { endpoints: 'a:1,b:2' });
    await runtime.advance(2_500);
    const silent = script.stream.address;
    script.stream.onWrite = () => {};
    script.onCall = (call) => (call.address === silent ? undefined : server.onCall(call));
    script.answersPing = (address) => address !== silent;
    await runtime.advance(30_000);
    expect(lease.state).toBe('held');
  });

  test('uses few timers for a lease of several centuries', async () => {
    const { runtime, lease, server } = await holding(9_000_000_000);
    let timers = 0;
    const timer = runtime.timer.bind(runtime);
    runtime.timer = (delayMs, callback) => {
      timers++;
      expect(delayMs).toBeLessThan(2 ** 31);
      return timer(delayMs, callback);
    };
    await runtime.advance(3 * 24 * 3_600_000);
    expect(lease.state).toBe('held');
    expect(server.renewals).toHaveLength(3);
    expect(timers).toBeLessThan(100_000);
  });

  test('closes the stream and stops all timers after the last lease', async () => {
    const { runtime, script, lease } = await holding(6);
    await runtime.advance(2_500);
    expect(script.streams).toHaveLength(1);
    await runtime.run(lease.revoke());
    expect(script.stream.isCancelled).toBe(true);
    await runtime.advance(2_000);
    expect(runtime.pendingTimers).toBe(0);
  });

  test('opens no stream for a lease that is revoked before its first renewal', async () => {
    const { runtime, script, lease } = await holding(6);
    await runtime.run(lease.revoke());
    await runtime.advance(10_000);
    expect(script.streams).toHaveLength(0);
  });

  test('keeps renewing on time when late grants are due for renewal at once', async () => {
    const { runtime, script, client, server, lease } = await holding(9);
    await runtime.advance(2_000);
    const { onCall } = script;
    script.onCall = (call) => void runtime.timer(5_000, () => onCall(call));
    const late = await runtime.run(
      Promise.all(Array.from({ length: 100 }, () => client.lease.grant({ ttlSeconds: 9, deadlineMs: 9_000 }))),
    );
    await runtime.advance(20_000);
    expect(script.streams).toHaveLength(1);
    expect([lease, ...late].every(({ state }) => state === 'held')).toBe(true);
    const times = server.renewals.filter(({ id }) => id === lease.id).map(({ at }) => at);
    expect(times).toEqual([3_000, 6_000, 9_000, 12_000, 15_000, 18_000, 21_000, 24_000, 27_000]);
  });

  test('keeps a lease when every response takes longer than a third of the TTL', async () => {
    const { runtime, server, lease } = await holding(9);
    server.delayMs = 2_000;
    await runtime.advance(120_000);
    expect(lease.state).toBe('held');
  });
});

describe('leases that the server refuses to renew', () => {
  const holdingMany = async (count: number): Promise<ScriptedClient & { server: LeaseServer; lease: Lease; others: readonly Lease[] }> => {
    const held = await holding(6);
    const others = await held.runtime.run(Promise.all(Array.from({ length: count }, () => held.client.lease.grant({ ttlSeconds: 6 }))));
    return { ...held, others };
  };

  test('loses only the refused lease, when its TTL is over, and reports the cause', async () => {
    const { runtime, server, lease, others } = await holdingMany(20);
    await runtime.advance(3_000);
    server.forbidden.add(lease.id);
    await runtime.advance(30_000);
    expect(lease.state).toBe('lost');
    expect(lease.signal.reason).toMatchObject({ code: 'lease-lost', cause: { code: 'permission-denied' } });
    expect(others.map(({ state }) => state)).toEqual(others.map(() => 'held'));
  });

  test('keeps the last allowed leases among many refused ones', async () => {
    const { runtime, server, lease, others } = await holdingMany(500);
    const allowed = others.slice(-3);
    for (const { id } of [lease, ...others.slice(0, -3)]) server.forbidden.add(id);
    await runtime.advance(30_000);
    expect(allowed.map(({ state }) => state)).toEqual(['held', 'held', 'held']);
    expect(others[0]?.state).toBe('lost');
  });

  test('keeps a refused lease if the server renews it again in time', async () => {
    const { runtime, server, script, lease, others } = await holdingMany(1);
    server.forbidden.add(lease.id);
    await runtime.advance(3_500);
    server.forbidden.clear();
    await runtime.advance(30_000);
    expect([lease, ...others].map(({ state }) => state)).toEqual(['held', 'held']);
    // The lease is back on the shared stream, and the separate one is closed.
    expect(script.streams.filter(({ isEnded }) => !isEnded)).toHaveLength(1);
  });

  test('stops all timers when a refused lease is revoked', async () => {
    const { runtime, server, lease, others } = await holdingMany(1);
    server.forbidden.add(lease.id);
    await runtime.advance(3_500);
    await runtime.run(Promise.all([lease, ...others].map((one) => one.revoke())));
    await runtime.advance(2_000);
    expect(runtime.pendingTimers).toBe(0);
  });
});

describe('losing a lease', () => {
  test.each([2, 5, 10, 60])(
    'reports the loss of a lease of %i s before the server expires it, when the server stops responding',
    async (ttlSeconds) => {
      const { runtime, server, lease, script } = await holding(ttlSeconds);
      for (let offset = 0; offset < 10; offset++) await runtime.advance(ttlSeconds * 130);
      expect(lease.state).toBe('held');
      server.isSilent = true;
      script.answersPing = () => false;
      script.reach = () => 'silent';
      let lostAt: number | undefined;
      lease.signal.addEventListener('abort', () => {
        lostAt = runtime.monotonic();
      });
      await runtime.advance(ttlSeconds * 1_100);
      expect(lostAt).toBeLessThan(server.expiresAt.get(lease.id) as number);
      expect(lostAt).toBeGreaterThan((server.expiresAt.get(lease.id) as number) - ttlSeconds * 1_000);
      expect(lease.signal.reason).toMatchObject({ code: 'lease-lost', outcome: 'not-applied' });
      expect(lease.remaining()).toBe(0);
    },
  );

  test('reports the loss in time when responses are slow', async () => {
    const { runtime, server, lease } = await holding(5);
    server.delayMs = 600;
    await runtime.advance(20_000);
    expect(lease.state).toBe('held');
    server.isSilent = true;
    await runtime.runUntil(() => lease.signal.aborted);
    expect(runtime.monotonic()).toBeLessThan(server.expiresAt.get(lease.id) as number);
  });

  test('reports the loss on use after the machine was suspended, before any timer fires', async () => {
    const { runtime, lease, server } = await holding(5);
    await runtime.advance(1_000);
    expect(lease.remaining()).toBeGreaterThan(0);
    runtime.suspend(6_000);
    expect(lease.state).toBe('lost');
    expect(lease.signal.aborted).toBe(true);
    expect(server.renewals).toHaveLength(0);
  });

  test('is not affected by changes of the wall clock', async () => {
    const { runtime, lease } = await holding(5);
    runtime.stepWall(3_600_000);
    expect(lease.state).toBe('held');
    runtime.stepWall(-7_200_000);
    await runtime.advance(20_000);
    expect(lease.state).toBe('held');
  });

  test('does not renew an expired lease after the machine wakes up', async () => {
    const { runtime, lease, server } = await holding(5);
    runtime.suspend(60_000);
    await runtime.advance(10_000);
    expect(lease.state).toBe('lost');
    expect(server.renewals).toHaveLength(0);
  });

  test('stops all timers when a new stream discovers that the lease has expired', async () => {
    const { runtime, script, lease } = await holding(60);
    await runtime.advance(20_500);
    script.cut();
    // Later timers of the lease are not due yet.
    runtime.suspend(61_000);
    await runtime.advance(12_000);
    expect(lease.state).toBe('lost');
    expect(runtime.pendingTimers).toBe(0);
  });

  test.each([
    [3, 'lost'],
    [60, 'held'],
  ])('renews a spare lease that was granted while the machine slept, beside a lease of %i s', async (ttlSeconds, state) => {
    const { runtime, client, script, server, lease: first } = await holding(10);
    await runtime.run(first.revoke());
    client.lease.takeIdle(10, true);
    await runtime.advance(15_000);
    const lease = await runtime.run(client.lease.grant({ ttlSeconds }));
    script.onCall = (call) => {
      runtime.suspend(4_000);
      server.onCall(call);
    };
    client.lease.takeIdle(10, true);
    await runtime.advance(100);
    expect(lease.state).toBe(state);
    expect(client.lease.takeIdle(10, true)?.remaining()).toBeGreaterThan(9_000);
  });

  test('reports the loss at once when the server no longer has the lease', async () => {
    const { runtime, lease, server } = await holding(9);
    server.expiresAt.set(lease.id, 0);
    await runtime.runUntil(() => lease.signal.aborted);
    expect(runtime.monotonic()).toBe(3_000);
    expect(lease.signal.reason).toMatchObject({ code: 'lease-lost' });
  });

  test('does not send writes under a lost lease', async () => {
    const { runtime, client, lease, script } = await holding(5);
    await runtime.run(client.put('k', 'v', { lease }));
    expect(PutRequest.decode(script.call.request).lease).toBe(lease.id);
    runtime.suspend(6_000);
    const sent = script.calls.length;
    await expect(client.put('k', 'v', { lease })).rejects.toMatchObject({ code: 'lease-lost', outcome: 'not-applied' });
    expect(script.calls.slice(sent).map(method)).not.toContain('Put');
  });

  test('loses its leases when the client closes', async () => {
    const { runtime, client, lease } = await holding(5);
    await client.close();
    expect(lease.state).toBe('lost');
    expect(runtime.pendingTimers).toBe(0);
  });
});

describe('the renewals of a lease', () => {
  /** Returns the remaining times that a subscriber gets, and its end. */
  function follow(lease: Lease): (number | string)[] {
    const seen: (number | string)[] = [];
    lease.renewals().subscribe({
      next: ({ remainingMs }) => seen.push(Math.round(remainingMs)),
      error: ({ code }) => seen.push(code),
      complete: () => seen.push('complete'),
    });
    return seen;
  }

  test('say how long it is safe, counted from when the renewal was sent', async () => {
    const { runtime, server, lease } = await holding(10);
    const seen = follow(lease);
    await runtime.advance(4_000);
    server.delayMs = 200;
    await runtime.advance(4_000);
    expect(seen).toEqual([9_450, 9_050]);
  });

  test('include those by hand, and end when the program stops renewing', async () => {
    const scripted = await scriptedClient();
    new LeaseServer(scripted);
    const { runtime, client } = scripted;
    const lease = await runtime.run(client.lease.grant({ ttlSeconds: 10, keepAlive: false }));
    const seen = follow(lease);
    await runtime.advance(5_000);
    await runtime.run(lease.renew());
    expect(seen).toEqual([9_450]);
    await runtime.advance(10_000);
    expect(seen).toEqual([9_450, 'lease-lost']);
  });

  test.for([
    { how: 'expired', end: 'lease-lost' },
    { how: 'removed from the server', end: 'lease-lost' },
    { how: 'revoked', end: 'complete' },
    { how: 'given up with its client', end: 'complete' },
  ] as const)('end with $end when it is $how, also for a late subscriber', async ({ how, end }) => {
    const { runtime, client, server, lease } = await holding(10);
    const early = follow(lease);
    server.isSilent = how === 'expired';
    if (how === 'removed from the server') server.expiresAt.clear();
    if (how === 'revoked') await runtime.run(lease.revoke());
    if (how !== 'given up with its client') await runtime.advance(10_000);
    await runtime.run(client.close());
    expect(early).toEqual([end]);
    expect(follow(lease)).toEqual([end]);
  });

  test('fail at once for a subscriber that comes after a sleep of the machine', async () => {
    const { runtime, lease } = await holding(10);
    runtime.suspend(60_000);
    expect(follow(lease)).toEqual(['lease-lost']);
  });

  test('go on while a loop stalls, which then gets the present time once', async () => {
    const { runtime, server, lease } = await holding(10);
    const loop = lease.renewals()[Symbol.asyncIterator]();
    await runtime.advance(61_000);
    expect(server.renewals).toHaveLength(18);
    expect((await loop.next()).value).toEqual({ remainingMs: lease.remaining() });
    expect(await runtime.run(loop.next())).toMatchObject({ value: { remainingMs: 9_450 } });
    expect(server.renewals).toHaveLength(19);
  });

  test('give a stalled loop only the end, if the lease was lost meanwhile', async () => {
    const { runtime, server, lease } = await holding(10);
    const loop = lease.renewals()[Symbol.asyncIterator]();
    await runtime.advance(4_000);
    server.isSilent = true;
    await runtime.advance(20_000);
    await expect(loop.next()).rejects.toMatchObject({ code: 'lease-lost' });
  });

  test('go on for the lease and for other subscribers after one has thrown', async () => {
    const { runtime, lease } = await holding(10);
    const unhandled: unknown[] = [];
    config.onUnhandledError = (error) => unhandled.push(error);
    onTestFinished(() => {
      config.onUnhandledError = null;
    });
    lease.renewals().subscribe(() => {
      throw new Error('a mistake');
    });
    const seen = follow(lease);
    await runtime.advance(31_000);
    expect(seen).toHaveLength(9);
    await eventually('the errors are reported', () => unhandled.length === 9);
  });

  test('let a subscriber revoke it', async () => {
    const { runtime, lease } = await holding(10);
    lease.renewals().subscribe(() => void lease.revoke());
    const seen = follow(lease);
    await runtime.advance(60_000);
    expect(seen).toEqual(['complete']);
    expect(runtime.pendingTimers).toBe(0);
  });

  test.for([
    { isLeft: false, warnings: [] },
    { isLeft: true, warnings: ['CONCLAVE_LEASE_LOST'] },
  ])('replace the warning of a loss only while a subscriber is there (has left: $isLeft)', async ({ isLeft, warnings }) => {
    const codes: unknown[] = [];
    const log = { ...silentLog, warn: (fields: object) => void ('code' in fields && codes.push(fields.code)) };
    const { runtime, server, lease } = await holding(10, { log });
    const subscription = lease.renewals().subscribe({ error: () => undefined });
    if (isLeft) subscription.unsubscribe();
    server.expiresAt.clear();
    await runtime.advance(4_000);
    expect(codes).toEqual(warnings);
  });
});

describe('closing a client', () => {
  test('asks holders to release and waits until they have', async () => {
    const { runtime, client } = await holding(5);
    let isClosed = false;
    const left = client.lease.beforeClose(() => {
      void client.put('k', 'given back').finally(left);
    });
    client.lease.beforeClose(() => expect.unreachable('it has left'))();
    const closing = client.close().then(() => {
      isClosed = true;
    });
    await runtime.advance(0);
    await runtime.run(closing);
    expect(isClosed).toBe(true);
    expect(runtime.monotonic()).toBeLessThan(100);
    await expect(client.get('k')).rejects.toMatchObject({ code: 'client-closed' });
  });

  test('waits at most two seconds, and also asks holders that are added in that time', async () => {
    const { runtime, client, lease } = await holding(5);
    client.lease.beforeClose(() => {});
    const closing = client.close();
    let told = 0;
    client.lease.beforeClose(() => told++);
    await runtime.advance(1_900);
    expect([told, lease.state]).toEqual([1, 'held']);
    await runtime.run(closing);
    expect(runtime.monotonic()).toBe(2_000);
    expect(lease.state).toBe('lost');
    expect(runtime.pendingTimers).toBe(0);
  });
});

describe('revoking a lease', () => {
  test('revokes the lease on the server, and ends it here at once', async () => {
    const { runtime, script, lease, server } = await holding(5);
    const promise = lease.revoke();
    expect(lease.state).toBe('revoked');
    expect(lease.signal.reason).toMatchObject({ code: 'lease-revoked' });
    await runtime.run(promise);
    expect(method(script.call)).toBe('LeaseRevoke');
    expect(server.revoked).toEqual([lease.id]);
  });

  test('does not fail if the lease is already gone', async () => {
    const { runtime, script, lease } = await holding(5);
    script.onCall = (call) => call.end(5, { message: 'etcdserver: requested lease not found' });
    await runtime.run(lease.revoke());
  });

  test('retries when the response is lost', async () => {
    const { runtime, script, lease } = await holding(5);
    let attempts = 0;
    script.onCall = (call) => (++attempts === 1 ? call.end(14) : call.end(5, { message: 'etcdserver: requested lease not found' }));
    await runtime.run(lease.revoke());
    expect(attempts).toBe(2);
  });

  test('does not fail at the end of an `await using` scope', async () => {
    const { runtime, script, lease } = await holding(5);
    script.onCall = (call) => call.end(7, { message: 'etcdserver: permission denied' });
    const scope = (async () => {
      await using held = lease;
      return held.id;
    })();
    expect(await runtime.run(scope)).toBe(lease.id);
    expect(lease.state).toBe('revoked');
  });
});

test('uses a safety margin that grows with the TTL, up to a second', () => {
  expect([1, 2, 5, 10, 60, 3_600].map(marginMs)).toEqual([100, 150, 300, 550, 1_000, 1_000]);
});

describe('a lease among three members', () => {
  const endpoints = 'a:1,b:1,c:1';
  const seeds = [1, 2, 3, 4, 5, 6];

  /** Lets the member that gets the next stream answer pings, but no renewals. */
  function stallNextMember({ script }: ScriptedClient): void {
    const serve = script.onStream;
    let stalled: string | undefined;
    script.onStream = (stream) => {
      stalled ??= stream.address;
      if (stream.address !== stalled) serve(stream);
    };
  }

  test.each(seeds)('survives a member that stalls right after an outage (seed %i)', async (seed) => {
    const held = await holding(15, { endpoints, seed });
    const { runtime, script, lease } = held;
    script.reach = () => false;
    script.cut();
    await runtime.advance(5_500);
    stallNextMember(held);
    script.reach = () => true;
    await runtime.advance(20_000);
    expect(lease.state).toBe('held');
  });

  test.each(seeds)('survives a machine that goes dark during an outage (seed %i)', async (seed) => {
    const { runtime, script, lease } = await holding(10, { endpoints, seed });
    script.reach = () => false;
    script.cut();
    await runtime.advance(5_000);
    let dark: string | undefined;
    script.reach = (address) => {
      dark ??= address;
      return address === dark ? 'silent' : true;
    };
    await runtime.advance(20_000);
    expect(lease.state).toBe('held');
  });
});

test('a restore ends the leases that the store lacks at once, and keeps the others', async () => {
  const { client, runtime, script, server, lease } = await holding(3_600);
  const restored = await runtime.run(client.lease.grant({ ttlSeconds: 3_600 }));
  await runtime.run(client.put('k', 'before'));
  server.expiresAt.delete(lease.id);
  script.onCall = (call) => call.reply(PutResponse.encode({ header: { revision: 2 } }));
  await runtime.run(client.put('k', 'after'));
  await runtime.advance(100);
  expect(lease.state).toBe('lost');
  expect(restored.state).toBe('held');
});

test('a restore leaves no stream open for leases that expired while the machine slept', async () => {
  const { client, runtime, script, server, lease } = await holding(5);
  const second = await runtime.run(client.lease.grant({ ttlSeconds: 5 }));
  await runtime.run(client.put('k', 'before'));
  script.onCall = (call) => {
    script.onCall = (next) => server.onCall(next);
    runtime.suspend(6_000);
    call.reply(PutResponse.encode({ header: { revision: 2 } }));
  };
  await runtime.run(client.put('k', 'after', { deadlineMs: 60_000 }));
  await runtime.advance(100);
  expect([lease.state, second.state]).toEqual(['lost', 'lost']);
  expect(script.streams.filter(({ isEnded }) => !isEnded)).toEqual([]);
  expect(server.renewals).toEqual([]);
});
