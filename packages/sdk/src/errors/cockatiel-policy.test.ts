import { compileFunction } from 'node:vm';
import { isRetryable, type PutOptions, type RequestOptions } from '@conclave/sdk';
import { cluster } from '@conclave/testing';
import { BlockChecklist, readBlocks } from '@conclave/testkit';
import * as cockatiel from 'cockatiel';
import { expect, onTestFinished, test, vi } from 'vitest';

/** Runs the code block of the manual that defines the policy. */
function documentedPolicy(): cockatiel.IPolicy {
  const block = new BlockChecklist(readBlocks('docs/guides/connections.md')).containing("from 'cockatiel';");
  const [, code] = block.split("from 'cockatiel';");
  const imports = { ...cockatiel, isRetryable };
  return compileFunction(`${code}\nreturn policy;`, [], { contextExtensions: [imports] })() as cockatiel.IPolicy;
}

/** Ends a call after its request has arrived, but before its response has: each takes 50 ms. */
const beforeResponse = { deadlineMs: 90 };

async function start() {
  const c = await cluster({ size: 1, delayMs: [50, 50] });
  onTestFinished(() => c.close());
  const client = await c.client();
  const observer = await c.client();
  const write = vi.fn((options?: PutOptions & RequestOptions) => c.run(client.put('order', 'paid', options)));
  const timesWritten = async (): Promise<bigint | undefined> => (await c.run(observer.get('order')))?.version;
  const member = await c.leader();
  return { c, client, member, write, timesWritten, policy: documentedPolicy() };
}

test('the documented policy does not repeat a write whose response came too late', async () => {
  const { policy, write, timesWritten } = await start();
  await expect(policy.execute(() => write(beforeResponse))).rejects.toMatchObject({ outcome: 'unknown' });
  expect(write).toHaveBeenCalledTimes(1);
  expect(await timesWritten()).toBe(1n);
});

test('the documented policy repeats a write that did not reach the store', async () => {
  const { c, member, policy, write, timesWritten } = await start();
  c.crash(member);
  await c.advance(60_000);
  await policy.execute(async () => {
    if (write.mock.calls.length === 1) {
      await c.restart(member);
      await c.advance(60_000);
    }
    await write();
  });
  expect(write).toHaveBeenCalledTimes(2);
  expect(await timesWritten()).toBe(1n);
});

test('the documented breaker stops calling the store after five failures', async () => {
  const { policy, write } = await start();
  vi.setSystemTime(0);
  onTestFinished(() => void vi.useRealTimers());
  for (let call = 0; call < 5; call++) await expect(policy.execute(() => write(beforeResponse))).rejects.toThrow();
  await expect(policy.execute(() => write(beforeResponse))).rejects.toBeInstanceOf(cockatiel.BrokenCircuitError);
  expect(write).toHaveBeenCalledTimes(5);
});

test("the documented policy neither repeats a caller's mistake nor opens the breaker for it", async () => {
  const { policy, write } = await start();
  for (let call = 0; call < 6; call++)
    await expect(policy.execute(() => write({ lease: 1234n }))).rejects.toMatchObject({ code: 'lease-not-found' });
  expect(write).toHaveBeenCalledTimes(6);
});

test('the documented bulkhead runs 20 calls, queues 100 and rejects the next', async () => {
  const { c, client, policy, timesWritten } = await start();
  const write = vi.fn(() => client.put('order', 'paid'));
  const admitted = Array.from({ length: 120 }, () => policy.execute(write));
  await expect(policy.execute(write)).rejects.toBeInstanceOf(cockatiel.BulkheadRejectedError);
  expect(write).toHaveBeenCalledTimes(20);
  await c.run(Promise.all(admitted));
  expect(await timesWritten()).toBe(120n);
});
