import { PutResponse, RangeResponse, WatchRequest } from '@conclave/protocol';
import type { ClientStatus } from '@conclave/sdk';
import { type ScriptedCall, type ScriptedClient, scriptedClient } from '@conclave/testkit';
import { describe, expect, test } from 'vitest';

const found = RangeResponse.encode({ header: { revision: 7 } });
const written = PutResponse.encode({ header: { revision: 7 } });
const isProbe = ({ request }: ScriptedCall): boolean =>
  request.length < 10 && Buffer.from(request).includes(Buffer.from([0x0a, 0x01, 0x00]));

/** Creates a client. The endpoints in `ill` do not respond, or do as the test says. */
async function servers(endpoints: string) {
  const ill = new Map<string, (call: ScriptedCall) => void>();
  let status: ClientStatus | undefined;
  const scripted: ScriptedClient = await scriptedClient({
    endpoints,
    prepare: (script) => {
      script.onCall = (call) => {
        const answer = ill.get(call.address);
        if (answer === undefined) call.reply(call.path.endsWith('/Put') ? written : found);
        else answer(call);
      };
    },
  });
  await scripted.runtime.advance(10);
  scripted.client.status().subscribe((now) => {
    status = now;
  });
  const asked = (address: string): number => scripted.script.calls.filter((call) => call.address === address && !isProbe(call)).length;
  return { ...scripted, ill, asked, status: () => status as ClientStatus };
}

const silent = (): void => {};
const noLeader = (call: ScriptedCall): void => call.end(14, { message: 'etcdserver: no leader' });

describe('hedged reads', () => {
  test('sends a slow read to a second endpoint within a second, and takes the first response', async () => {
    const { runtime, script, client, ill, asked } = await servers('a:1,b:2');
    ill.set('a:1', silent);
    const started = runtime.monotonic();
    await runtime.run(Promise.all([client.get('k'), client.get('k')]));
    expect(runtime.monotonic() - started).toBeLessThanOrEqual(1_000);
    expect([asked('a:1'), asked('b:2')]).toEqual([1, 2]);
    // All attempts have ended.
    expect(script.calls.find(({ address }) => address === 'a:1')?.isCancelled).toBe(true);
  });

  test('cancels the hedge when the first endpoint responds', async () => {
    const { runtime, script, client, ill } = await servers('a:1,b:2');
    for (const address of ['a:1', 'b:2']) ill.set(address, silent);
    const read = client.get('k');
    await runtime.runUntil(() => script.calls.length === 2);
    const [first, second] = script.calls as [ScriptedCall, ScriptedCall];
    first.reply(found);
    expect(await runtime.run(read)).toBeUndefined();
    await runtime.advance(0);
    expect(second.isCancelled).toBe(true);
  });

  test('a read continues when either of its two attempts fails', async () => {
    const { runtime, script, client, ill } = await servers('a:1,b:2');
    for (const address of ['a:1', 'b:2']) ill.set(address, silent);
    for (const at of [0, 1]) {
      const before = script.calls.length;
      const read = client.get('k');
      await runtime.runUntil(() => script.calls.length === before + 2);
      const attempts = script.calls.slice(before);
      attempts[at]?.end(14, { message: 'etcdserver: request timed out' });
      await runtime.advance(0);
      attempts[1 - at]?.reply(found);
      expect(await runtime.run(read)).toBeUndefined();
      expect(script.calls).toHaveLength(before + 2);
    }
  });

  test('sends a read to a third endpoint when the second is slow too', async () => {
    const { runtime, client, ill, asked } = await servers('a:1,b:2,c:3');
    for (const address of ['a:1', 'b:2', 'c:3']) ill.set(address, silent);
    const read = client.get('k');
    await runtime.advance(500);
    const untouched = ['a:1', 'b:2', 'c:3'].filter((address) => asked(address) === 0);
    expect(untouched).toHaveLength(1);
    ill.delete(untouched[0] ?? '');
    const started = runtime.monotonic();
    await runtime.run(read);
    expect(runtime.monotonic() - started).toBeLessThanOrEqual(1_000);
  });

  test('does not hedge with a single endpoint, and cancels all attempts together', async () => {
    const alone = await servers('a:1');
    alone.ill.set('a:1', silent);
    const read = alone.client.get('k').catch((error: unknown) => error);
    await alone.runtime.advance(3_000);
    expect(alone.asked('a:1')).toBe(1);
    await alone.client.close();
    await alone.runtime.run(read);
    const { runtime, script, client, ill } = await servers('a:1,b:2');
    for (const address of ['a:1', 'b:2']) ill.set(address, silent);
    const controller = new AbortController();
    const given = client.get('k', { signal: controller.signal });
    await runtime.runUntil(() => script.calls.length === 2);
    controller.abort();
    await expect(runtime.run(given)).rejects.toMatchObject({ code: 'cancelled' });
    await runtime.advance(0);
    expect(script.calls.map(({ isCancelled }) => isCancelled)).toEqual([true, true]);
  });

  test('hedges a tenth of the calls when all members are slow, after a reserve of twenty', async () => {
    const { runtime, script, client, ill } = await servers('a:1,b:2');
    const late = (call: ScriptedCall): void => void runtime.timer(isProbe(call) ? 0 : 3_000, () => call.reply(found));
    for (const address of ['a:1', 'b:2']) ill.set(address, late);
    const sent = async (reads: number): Promise<number> => {
      const before = script.calls.length;
      await runtime.run(Promise.all(Array.from({ length: reads }, () => client.get('k'))));
      return script.calls.slice(before).filter((call) => !isProbe(call)).length;
    };
    expect(await sent(100)).toBe(100 + 20);
    expect(await sent(100)).toBe(100 + 10);
    // The timeout has followed the store.
    expect(await sent(50)).toBe(50);
  });

  test('hedges without limit while the second endpoint responds first', async () => {
    const { runtime, client, ill, asked } = await servers('a:1,b:2');
    ill.set('a:1', silent);
    const started = runtime.monotonic();
    await runtime.run(Promise.all(Array.from({ length: 100 }, () => client.get('k'))));
    expect([asked('a:1'), asked('b:2')]).toEqual([50, 100]);
    // Each useful hedge is refunded, so that the calls exceed the budget without waiting.
    expect(runtime.monotonic() - started).toBeLessThanOrEqual(1_000);
  });

  test('many reads are hedged at once when one of three members hangs', async () => {
    const { runtime, client, ill, script } = await servers('a:1,b:2,c:3');
    const soon = (call: ScriptedCall): void => void runtime.timer(20, () => call.reply(found));
    for (const address of ['a:1', 'c:3']) ill.set(address, soon);
    ill.set('b:2', silent);
    script.answersPing = (address) => address !== 'b:2';
    let longestMs = 0;
    const read = async (): Promise<void> => {
      while (runtime.monotonic() < 5_000) {
        const started = runtime.monotonic();
        await client.get('k');
        longestMs = Math.max(longestMs, runtime.monotonic() - started);
      }
    };
    await runtime.run(Promise.all(Array.from({ length: 256 }, read)));
    expect(longestMs).toBeLessThan(1_500);
  });

  test('never hedges a write', async () => {
    const { runtime, script, client, ill } = await servers('a:1,b:2');
    for (const address of ['a:1', 'b:2']) ill.set(address, silent);
    const write = client.put('k', 'v');
    await expect(runtime.run(write)).rejects.toMatchObject({ code: 'deadline-exceeded', outcome: 'unknown' });
    expect(script.calls.filter(({ path }) => path.endsWith('/Put'))).toHaveLength(1);
  });
});

describe('the circuit breaker', () => {
  test('opens after three failures, is visible in the status, and closes after a successful probe', async () => {
    const { runtime, client, ill, asked, status } = await servers('a:1,b:2');
    ill.set('a:1', noLeader);
    for (let n = 0; n < 10; n++) await runtime.run(client.get('k'));
    expect(asked('a:1')).toBe(3);
    expect(status()).toMatchObject({
      state: 'degraded',
      reason: expect.stringContaining('a:1 ready: not used, as calls fail: etcdserver: no leader'),
    });
    await runtime.advance(5_000);
    for (let n = 0; n < 10; n++) await runtime.run(client.get('k'));
    expect(asked('a:1')).toBe(3);
    ill.delete('a:1');
    await runtime.runUntil(() => status().state === 'ready');
    for (let n = 0; n < 10; n++) await runtime.run(client.get('k'));
    expect(asked('a:1')).toBe(8);
    await client.close();
    expect(runtime.pendingTimers).toBe(0);
  });

  test('probes the endpoint after growing pauses', async () => {
    const { runtime, script, client, ill } = await servers('a:1,b:2');
    ill.set('a:1', noLeader);
    for (let n = 0; n < 10; n++) await runtime.run(client.get('k'));
    const probes = (): number => script.calls.filter((call) => call.address === 'a:1' && isProbe(call)).length;
    await runtime.advance(10_000);
    const early = probes();
    expect(early).toBeGreaterThan(1);
    await runtime.advance(120_000);
    expect(probes() - early).toBeLessThan(10);
  });

  test('opens for missing responses to reads and writes', async () => {
    const { runtime, client, ill, asked } = await servers('a:1,b:2');
    ill.set('a:1', silent);
    for (let n = 0; n < 8; n++) await runtime.run(client.put('k', 'v', { deadlineMs: 2_000 }).catch(() => {}));
    const before = asked('a:1');
    expect(before).toBeLessThanOrEqual(4);
    for (let n = 0; n < 8; n++) await runtime.run(client.put('k', 'v'));
    expect(asked('a:1')).toBe(before);
  });

  test('stays closed for calls with short deadlines and for rejected requests', async () => {
    const { runtime, client, ill, asked } = await servers('a:1,b:2');
    ill.set('a:1', silent);
    for (let n = 0; n < 20; n++) await runtime.run(client.get('k', { deadlineMs: 20 }).catch(() => {}));
    expect(asked('a:1')).toBe(10);
    ill.set('a:1', (call) => call.end(7, { message: 'etcdserver: permission denied' }));
    for (let n = 0; n < 20; n++) await runtime.run(client.get('k').catch(() => {}));
    expect(asked('a:1')).toBe(20);
  });

  test('uses a single endpoint even while its breaker is open', async () => {
    const { runtime, client, ill, asked, status } = await servers('a:1');
    ill.set('a:1', noLeader);
    for (let n = 0; n < 5; n++) await runtime.run(client.put('k', 'v').catch(() => {}));
    expect(asked('a:1')).toBe(5);
    expect(status().state).toBe('degraded');
    ill.delete('a:1');
    await runtime.run(client.put('k', 'v'));
    expect(status().state).toBe('ready');
  });

  test('moves streams to other endpoints, where they continue', async () => {
    const { runtime, script, client, ill } = await servers('a:1,b:2');
    client.watch('k', { startRevision: 5 }).subscribe();
    await runtime.runUntil(() => (script.streams[0]?.written.length ?? 0) > 0);
    const [stream] = script.streams;
    const from = stream?.address ?? '';
    ill.set(from, noLeader);
    for (let n = 0; n < 10; n++) await runtime.run(client.get('k'));
    await runtime.runUntil(() => (script.streams[1]?.written.length ?? 0) > 0);
    expect([stream?.isCancelled, script.streams[1]?.address === from]).toEqual([true, false]);
    const { createRequest } = WatchRequest.decode(script.streams[1]?.written[0] ?? new Uint8Array());
    expect(createRequest?.startRevision).toBe(5);
  });
});
