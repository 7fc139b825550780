import { type ScheduleOptions, schedule } from '@conclave/recipes';
import { connect, type Namespace } from '@conclave/sdk';
import { startServer } from '@conclave/server';
import { describe, expect, test } from 'vitest';
import { notedCluster } from '../../test/noted-cluster.ts';

const open = (client: Namespace, options: ScheduleOptions = {}) => schedule(client, 'billing', '* * * * *', options, () => undefined);
const refusal = { code: 'invalid-argument', message: expect.stringContaining('already has a schedule "billing"') };

describe('a second schedule of one name', () => {
  test('is refused, also at the same moment and through another object of the namespace', async () => {
    await using n = await notedCluster();
    const calls = [n.client.namespace('a/b/'), n.client.namespace('a/').namespace('b/')].map((client) => open(client));
    expect(await n.store.run(Promise.allSettled(calls))).toMatchObject([{ status: 'fulfilled' }, { reason: refusal }]);
    await expect(n.store.run(open(n.client.namespace('a/b/')))).rejects.toMatchObject(refusal);
  });

  test('is accepted in another namespace, in another client, and with fixed', async () => {
    await using n = await notedCluster();
    const calls = [open(n.client), open(n.client.namespace('a/')), open(n.other), open(n.client, { fixed: [] })];
    expect(await n.store.run(Promise.all(calls))).toHaveLength(4);
  });

  test('is accepted in a client that shares only the runtime', async () => {
    await using server = await startServer();
    await using first = await connect({ endpoints: 'memory', transport: server.transport });
    await using second = await connect({ endpoints: 'memory', transport: server.transport, runtime: first.runtime });
    expect(await Promise.all([open(first), open(second)])).toHaveLength(2);
  });

  test('is accepted once the first is closing or aborted', async () => {
    await using n = await notedCluster();
    await n.store.run(open(n.client, { signal: AbortSignal.abort() }));
    const stop = new AbortController();
    await n.store.run(open(n.client, { signal: stop.signal }));
    stop.abort();
    const closed = (await n.store.run(open(n.client))).close();
    await n.store.run(Promise.all([open(n.client), closed]));
    await expect(n.store.run(open(n.client))).rejects.toMatchObject(refusal);
  });
});
