// Tests of the recipes in a store that has reached its quota.
import { lock } from '@conclave/recipes';
import { counter, ids, queue, semaphore } from '@conclave/recipes/kit';
import { operations } from '@conclave/recipes/operations';
import { ConclaveError, connect, isRetryable } from '@conclave/sdk';
import { startServer } from '@conclave/server';
import { captureWarnings } from '@conclave/testkit';
import { expect, test } from 'vitest';

test('operations that only delete work with a warning, and the others fail', async () => {
  using warnings = captureWarnings();
  await using server = await startServer({ quotaBackendBytes: 2 ** 21 });
  await using client = await connect({ endpoints: 'memory', transport: server.transport, deadlineMs: 60_000 });
  const ops = operations(client);
  const { token } = await lock(client, 'a', { ttlSeconds: 600 });
  const permit = await semaphore(client, 'exports', { limit: 1, ttlSeconds: 600 });
  await ops.config.set({ service: 'cart' }, 'a', 1);
  await ops.counters.set('visits', 1);
  const mails = await queue(client, 'mails');
  await mails.add('timer', { id: 'timer', delayMs: 3_600_000 });
  const fill = async (): Promise<never> => {
    for (;;) await mails.add('x'.repeat(60_000));
  };
  const full = { code: 'no-space' };
  await expect(fill()).rejects.toMatchObject(full);
  await expect.poll(() => client.maintenance.alarms(), { timeout: 60_000 }).toHaveLength(1);

  await expect((await ids(client, 'orders')).next()).rejects.toMatchObject(full);
  await expect((await counter(client, 'visits')).add(1)).rejects.toMatchObject(full);
  await ops.locks.release('a', { token });
  await ops.semaphores.release('exports', { token: permit.token });
  await ops.config.unset({ service: 'cart' }, 'a');
  await ops.counters.remove('visits');
  expect(await mails.remove('timer')).toEqual({ isRemoved: true, state: 'delayed' });
  await ops.queues.purge('mails');
  expect(await mails.counts()).toMatchObject({ waiting: 0 });
  await expect.poll(() => warnings.all.filter(({ code }) => code === 'CONCLAVE_CHANGE_NOT_RECORDED')).toHaveLength(5);
});

test('a refusal for space is not retried, although etcd leaves its outcome open', () => {
  const refusal = new ConclaveError({ code: 'no-space', message: 'database space exceeded', outcome: 'unknown' });
  expect(isRetryable(refusal)).toBe(false);
});
