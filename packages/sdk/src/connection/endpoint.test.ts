import { PutResponse, RangeResponse } from '@conclave/protocol';
import { connect, preload } from '@conclave/sdk';
import { VirtualRuntime } from '@conclave/testing';
import { Machine } from '@conclave/testing/simulation';
import { type ScriptedClient, ScriptedTransport, scriptedClient } from '@conclave/testkit';
import { describe, expect, test } from 'vitest';
import { clampKeepalive } from './liveness.ts';

const found = RangeResponse.encode({ header: { revision: 7 } });

test.each([
  [undefined, undefined, 10_000, 2_000],
  [1_000, 1, 6_000, 100],
  [30_000, 5_000, 30_000, 5_000],
])('raises keepaliveMs %s and keepaliveTimeoutMs %s to %i and %i', (keepaliveMs, keepaliveTimeoutMs, clamped, clampedTimeout) => {
  expect(clampKeepalive(keepaliveMs, keepaliveTimeoutMs)).toEqual({ keepaliveMs: clamped, keepaliveTimeoutMs: clampedTimeout });
});

describe('reconnecting', () => {
  test('reconnects after a lost connection', async () => {
    const { runtime, script } = await scriptedClient();
    script.cut();
    await runtime.runUntil(() => script.to('a:1')[0]?.state === 'ready');
    expect(runtime.monotonic()).toBeLessThanOrEqual(50);
  });

  test('retries with growing pauses of at most a second', async () => {
    const { runtime, script } = await scriptedClient();
    const attempts: number[] = [];
    script.reach = () => {
      attempts.push(runtime.monotonic());
      return false;
    };
    script.cut();
    await runtime.advance(30_000);
    const gaps = attempts.slice(1).map((at, index) => at - (attempts[index] as number));
    expect(gaps.at(-1)).toBeGreaterThanOrEqual(500);
    expect(Math.max(...gaps)).toBeLessThanOrEqual(1_000);
  });

  test('starts a new attempt when one gets no response', async () => {
    const { runtime, script } = await scriptedClient();
    script.reach = () => 'silent';
    script.cut();
    await runtime.advance(12_000);
    expect(script.connections.length).toBeGreaterThanOrEqual(3);
    expect(script.to('a:1')).toHaveLength(1);
  });
});

describe('a process whose event loop lags after an outage', () => {
  /** Returns a client whose members were down for three seconds, and now accept connections without answering. */
  async function returning() {
    await preload();
    const time = new VirtualRuntime();
    const machine = new Machine(time, { name: 'app' });
    const script = new ScriptedTransport(time);
    const options = {
      endpoints: ['a:1', 'b:1', 'c:1'],
      runtime: machine.boot(),
      transport: script.transport,
      log: false,
      lazy: true,
    } as const;
    const client = await connect(options);
    await time.advance(2_000);
    script.reach = () => false;
    script.cut();
    await time.advance(3_000);
    const lag = async (): Promise<void> => {
      machine.pause();
      await time.advance(1_500);
      machine.resume();
      await time.advance(1);
    };
    return { time, script, client, lag };
  }

  test('makes one attempt at a time', async () => {
    const { script, client, lag } = await returning();
    for (let turn = 0; turn < 2; turn++) await lag();
    let attempts = 0;
    script.reach = () => {
      attempts++;
      return 'silent';
    };
    for (let turn = 0; turn < 4; turn++) await lag();
    expect(attempts).toBe(1);
    await client.close();
  });

  test('is not kept from the other members by one that stays silent', async () => {
    const { time, script, client, lag } = await returning();
    script.reach = (address) => address === 'a:1' && 'silent';
    for (let turn = 0; turn < 3; turn++) await lag();
    await time.advance(20_000);
    script.reach = (address) => (address === 'a:1' ? 'silent' : true);
    await time.advance(2_000);
    expect(client.state.endpoints.some(({ state }) => state === 'ready')).toBe(true);
    await client.close();
  });
});

test('does not count a suspended process towards the connect timeout', async () => {
  await preload();
  const time = new VirtualRuntime();
  const machine = new Machine(time, { name: 'app' });
  const script = new ScriptedTransport(time);
  script.reach = () => 'silent';
  const client = await connect({ endpoints: 'a:1', runtime: machine.boot(), transport: script.transport, lazy: true });
  await time.advance(2_500);
  machine.pause();
  await time.advance(10_000);
  machine.resume();
  await time.advance(2_000);
  expect(script.connections).toHaveLength(1);
  await time.advance(1_000);
  expect(script.connections).toHaveLength(2);
  await client.close();
});

describe('calls over several endpoints', () => {
  async function three(): Promise<ScriptedClient> {
    const scripted = await scriptedClient({ endpoints: 'a:1,b:2,c:3' });
    await scripted.runtime.advance(10);
    scripted.script.onCall = (call) => call.reply(found);
    return scripted;
  }

  test('spreads calls round-robin', async () => {
    const { runtime, script, client } = await three();
    for (let n = 0; n < 6; n++) await runtime.run(client.get('k'));
    expect(script.calls.map((call) => call.address).sort()).toEqual(['a:1', 'a:1', 'b:2', 'b:2', 'c:3', 'c:3']);
  });

  /** Sends writes at once, and returns their addresses. */
  async function write({ runtime, script, client }: ScriptedClient, count: number): Promise<string[]> {
    script.onCall = (call) => call.reply(new Uint8Array(0));
    await runtime.run(Promise.all(Array.from({ length: count }, () => client.put('k', ''))));
    return script.calls.slice(-count).map(({ address }) => address);
  }

  function expectEven(addresses: readonly string[]): void {
    for (const address of ['a:1', 'b:2', 'c:3'])
      expect(addresses.filter((one) => one === address).length / addresses.length).toBeCloseTo(1 / 3, 1);
  }

  test('sends the writes of a busy client in runs, and keeps the shares', async () => {
    const addresses = await write(await three(), 3_000);
    expect(addresses.slice(-1_000).filter((address, at, all) => address !== all[at - 1]).length).toBeLessThan(10);
    for (const count of [100, 1_000, 3_000]) expectEven(addresses.slice(0, count));
  });

  test('sends writes in turn again after a pause', async () => {
    const scripted = await three();
    await write(scripted, 500);
    await scripted.runtime.advance(200);
    expectEven(await write(scripted, 3));
  });

  test('does not keep equal bursts in step', async () => {
    const scripted = await three();
    const last = new Set<string | undefined>();
    for (let burst = 0; burst < 30; burst++) {
      last.add((await write(scripted, 60)).at(-1));
      await scripted.runtime.advance(200);
    }
    expect(last.size).toBe(3);
  });

  test('leaves a lost endpoint in the middle of a run, and gives it its share when it is back', async () => {
    const scripted = await three();
    const { runtime, script } = scripted;
    const lost = (await write(scripted, 500)).at(-1)!;
    script.reach = (address) => address !== lost;
    for (const connection of script.to(lost)) connection.break();
    await runtime.advance(1);
    expect(await write(scripted, 100)).not.toContain(lost);
    script.reach = () => true;
    for (let step = 0; step < 40; step++) {
      await runtime.advance(50);
      await write(scripted, 1);
    }
    expectEven(await write(scripted, 3_000));
  });

  test('does not use a lost endpoint', async () => {
    const { runtime, script, client } = await three();
    script.reach = (address) => address !== 'b:2';
    for (const connection of script.to('b:2')) connection.break();
    for (let n = 0; n < 6; n++) await runtime.run(client.get('k'));
    expect(new Set(script.calls.map((call) => call.address))).toEqual(new Set(['a:1', 'c:3']));
  });

  test('uses an endpoint again after it reconnects', async () => {
    const { runtime, script, client } = await three();
    script.cut();
    await runtime.advance(1_000);
    for (let n = 0; n < 3; n++) await runtime.run(client.get('k'));
    expect(new Set(script.calls.map((call) => call.address)).size).toBe(3);
  });

  test('avoids an endpoint while a ping is unanswered', async () => {
    const { runtime, script, client } = await three();
    script.onCall = (call) => {
      if (call.address !== 'b:2') call.reply(found);
    };
    script.answersPing = (address) => address !== 'b:2';
    const stuck = Promise.allSettled(Array.from({ length: 3 }, () => client.get('k')));
    await runtime.runUntil(() => script.pings.length > 0);
    const before = script.calls.length;
    for (let n = 0; n < 6; n++) await runtime.run(client.get('k'));
    expect(script.calls.slice(before).map((call) => call.address)).not.toContain('b:2');
    await runtime.run(stuck);
  });

  test('calls succeed when one member becomes silent', async () => {
    const { runtime, script, client } = await three();
    script.onCall = (call) => {
      if (call.address !== 'b:2') call.reply(found);
    };
    script.answersPing = (address) => address !== 'b:2';
    const started = runtime.monotonic();
    await runtime.run(Promise.all(Array.from({ length: 9 }, () => client.get('k'))));
    // Allows for one or two seconds until the ping, its timeout, and the retry.
    expect(runtime.monotonic() - started).toBeLessThan(3_500);
  });
});

describe('pings', () => {
  /** Creates a client with a single open stream. */
  async function watching(keepaliveMs?: number): Promise<ScriptedClient> {
    const scripted = await scriptedClient(keepaliveMs === undefined ? {} : { keepaliveMs });
    scripted.client.watch('k', { startRevision: 5 }).subscribe();
    await scripted.runtime.runUntil(() => scripted.script.streams.length === 1);
    return scripted;
  }

  test('sends no pings without calls and streams', async () => {
    const { runtime, script } = await scriptedClient();
    await runtime.advance(60_000);
    expect(script.pings).toEqual([]);
  });

  test('sends no pings after calls have ended', async () => {
    const { runtime, script, client } = await scriptedClient();
    const codes = [0, 3, 14, 4];
    script.onCall = (call) => {
      const code = codes.shift() ?? 0;
      if (code === 0) call.reply(found);
      else call.end(code);
    };
    await runtime.run(Promise.allSettled([client.get('k'), client.put('k', 'v'), client.put('k', 'v'), client.put('k', 'v')]));
    client.watch('k', { startRevision: 5 }).subscribe().unsubscribe();
    await runtime.advance(60_000);
    expect(script.pings).toEqual([]);
    expect(runtime.pendingTimers).toBe(0);
  });

  test('pings every ten seconds on a silent stream', async () => {
    const { runtime, script } = await watching();
    await runtime.advance(60_000);
    expect(script.pings.length).toBeGreaterThanOrEqual(4);
    expect(script.pings.length).toBeLessThanOrEqual(6);
  });

  test('never pings more often than servers tolerate', async () => {
    const { runtime, script, client } = await watching(1);
    void client.get('k', { deadlineMs: 50_000 }).catch(() => {});
    await runtime.advance(50_000);
    const times = script.pings.map(({ at }) => at);
    expect(times.length).toBeGreaterThan(3);
    const gaps = times.slice(1).map((at, index) => at - (times[index] as number));
    expect(Math.min(...gaps)).toBeGreaterThan(5_000);
  });

  test('replaces the connection when a ping is unanswered', async () => {
    const { runtime, script } = await watching();
    script.answersPing = () => false;
    const [silent] = script.connections;
    await runtime.runUntil(() => script.streams.length === 2);
    expect(silent?.state).toBe('closed');
    expect(script.to('a:1')).toHaveLength(1);
    expect(runtime.monotonic()).toBeLessThan(18_000);
  });

  test.each([0, 5_000])(
    'is done, and the connection replaced, where every call has less time than that takes, %i ms between two',
    async (pauseMs) => {
      const { runtime, script, client } = await scriptedClient();
      script.answersPing = () => false;
      const [silent] = script.connections;
      const read = async (): Promise<void> => {
        while (silent?.state !== 'closed') {
          await client.get('k', { deadlineMs: 300 }).catch(() => {});
          await new Promise<void>((resolve) => void runtime.timer(pauseMs, resolve));
        }
      };
      await runtime.run(read(), { deadlineMs: 20_000 });
    },
  );

  test('sends no ping for unanswered calls before a successful one', async () => {
    const { runtime, script, client } = await scriptedClient();
    await runtime.run(client.get('k', { deadlineMs: 300 }).catch(() => {}));
    script.onCall = (call) => call.reply(found);
    await runtime.run(client.get('k'));
    await runtime.advance(10_000);
    await runtime.run(client.get('k'));
    expect(script.pings).toEqual([]);
  });

  test('pings at most every six seconds for calls that time out', async () => {
    const { runtime, script, client } = await scriptedClient();
    for (let n = 0; n < 30; n++) {
      await runtime.run(client.get('k', { deadlineMs: 20 }).catch(() => {}));
      await runtime.advance(600);
    }
    expect(script.pings.length).toBeGreaterThan(0);
    expect(script.pings.length).toBeLessThanOrEqual(4);
  });

  test('pings within two seconds when a call gets no response', async () => {
    const { runtime, script, client } = await scriptedClient();
    void client.get('k').catch(() => {});
    await runtime.runUntil(() => script.pings.length > 0, { deadlineMs: 2_000 });
  });
});

describe('pings that a server limits', () => {
  const gaps = ({ pings }: ScriptedTransport): number[] => pings.slice(1).map(({ at }, before) => at - (pings[before]?.at ?? 0));

  test('stay 6 s apart while calls are cancelled one after the other, and nothing arrives', async () => {
    const { runtime, script, client } = await scriptedClient();
    for (let count = 0; count < 14; count++) {
      const controller = new AbortController();
      runtime.timer(1_700, () => controller.abort());
      await expect(runtime.run(client.put('k', '', { signal: controller.signal }))).rejects.toMatchObject({ code: 'cancelled' });
      await runtime.advance(50);
    }
    expect(script.pings.length).toBeGreaterThan(2);
    expect(Math.min(...gaps(script))).toBeGreaterThanOrEqual(6_000);
  });

  test('come half as often after too_many_pings, which is logged', async () => {
    const lines: string[] = [];
    const log = { debug() {}, info() {}, error() {}, warn: (_: object, message: string) => void lines.push(message) };
    const { runtime, script, client } = await scriptedClient({ log });
    client.watch('k', { startRevision: 1 }).subscribe();
    await runtime.advance(40_000);
    expect(new Set(gaps(script))).toEqual(new Set([10_000]));
    script.to('a:1')[0]?.break('the server sent GOAWAY: too_many_pings');
    script.pings.length = 0;
    await runtime.advance(80_000);
    expect(new Set(gaps(script))).toEqual(new Set([20_000]));
    expect(lines[0]).toContain('too_many_pings');
  });
});

describe('a write on a connection that has been silent', () => {
  test.each([
    ['for seconds is sent at once', 30_000, true, 0, 1],
    ['for minutes is sent after a ping', 300_000, true, 1, 1],
    ['for minutes, and is dead, is sent once, on a new connection', 300_000, false, 1, 2],
  ])('%s', async (_, silentMs, isAlive, pings, connections) => {
    const { runtime, script, client } = await scriptedClient();
    await runtime.advance(silentMs);
    script.answersPing = () => isAlive;
    script.onCall = (call) => (isAlive || script.connections.length > 1) && call.reply(PutResponse.encode({}));
    await runtime.run(Promise.all([client.put('a', ''), client.put('b', '')]));
    expect([script.pings.length, script.connections.length, script.calls.length]).toEqual([pings, connections, 2]);
  });

  test('is not applied if its time ends during the ping', async () => {
    const { runtime, script, client } = await scriptedClient();
    await runtime.advance(300_000);
    script.answersPing = () => false;
    await expect(runtime.run(client.put('a', '', { deadlineMs: 500 }))).rejects.toMatchObject({ outcome: 'not-applied' });
    await runtime.advance(5_000);
    expect(script.calls).toEqual([]);
  });
});

describe('client.status', () => {
  test('reports the present status and each change, and completes with the client', async () => {
    const { runtime, script, client } = await scriptedClient();
    const states: string[] = [];
    let isComplete = false;
    client.status().subscribe({
      next: ({ state }) => void (states.at(-1) === state || states.push(state)),
      complete: () => {
        isComplete = true;
      },
    });
    script.cut();
    await runtime.advance(100);
    await client.close();
    expect(states).toEqual(['ready', 'connecting', 'ready', 'closed']);
    expect(isComplete).toBe(true);
  });

  test('reports each endpoint', async () => {
    const { runtime, client } = await scriptedClient({
      endpoints: 'a:1,b:2',
      prepare: (script) => {
        script.reach = (address) => address === 'a:1';
      },
    });
    await runtime.advance(10);
    let seen: unknown;
    client.status().subscribe((status) => {
      seen = status.endpoints;
    });
    expect(seen).toEqual([
      { address: 'a:1', state: 'ready' },
      { address: 'b:2', state: expect.stringMatching(/failed|connecting/), failure: 'the connection failed' },
    ]);
  });

  /** Creates a client, and records a line for each change of its status. */
  async function told(options: {
    endpoints: string;
    reach: (address: string) => boolean | 'silent';
  }): Promise<ScriptedClient & { readonly lines: string[] }> {
    const scripted = await scriptedClient({
      endpoints: options.endpoints,
      lazy: true,
      prepare: (script) => {
        script.reach = options.reach;
      },
    });
    const lines: string[] = [];
    scripted.client.status().subscribe(({ state, reason }) => {
      const line = reason === undefined ? state : `${state} (${reason})`;
      if (lines.at(-1) !== line) lines.push(line);
    });
    return { ...scripted, lines };
  }

  test('is connecting until the first attempt has ended', async () => {
    const { runtime, lines } = await told({ endpoints: 'a:1', reach: () => 'silent' });
    await runtime.advance(4_900);
    expect(lines).toEqual(['connecting']);
    await runtime.advance(200);
    expect(lines.at(-1)).toBe('failed (a:1 connecting: no connection within 5000 ms)');
  });

  test('is degraded with a reason while an endpoint is unreachable', async () => {
    let isBack = false;
    const { runtime, lines } = await told({ endpoints: 'a:1,b:2', reach: (address) => address === 'a:1' || isBack });
    await runtime.advance(5_000);
    isBack = true;
    await runtime.advance(5_000);
    expect(lines.slice(0, -1).every((line) => /^(ready|degraded \(b:2 (failed|connecting): the connection failed\))$/.test(line))).toBe(
      true,
    );
    expect(lines.at(-2)).toMatch(/^degraded/);
    expect(lines.at(-1)).toBe('ready');
  });

  test('is failed after a failed attempt, until one succeeds', async () => {
    let isThere = false;
    const { runtime, lines, script } = await told({ endpoints: 'a:1', reach: () => isThere });
    await runtime.advance(3_000);
    expect(lines.at(-1)).toMatch(/^failed \(a:1 (failed|connecting): the connection failed\)$/);
    isThere = true;
    await runtime.advance(3_000);
    expect(lines.at(-1)).toBe('ready');
    lines.length = 0;
    isThere = false;
    script.cut();
    await runtime.advance(3_000);
    expect(lines[0]).toBe('connecting (a:1 failed: the connection failed)');
    expect(lines.at(-1)).toMatch(/^failed/);
  });

  test('names an endpoint whose connect timed out', async () => {
    const { runtime, client } = await scriptedClient({
      endpoints: 'a:1,b:2',
      prepare: (script) => {
        script.reach = (address) => (address === 'a:1' ? true : 'silent');
      },
    });
    await runtime.advance(6_000);
    let reason: string | undefined;
    client.status().subscribe((status) => {
      reason = status.reason;
    });
    expect(reason).toBe('b:2 connecting: no connection within 5000 ms');
  });
});
