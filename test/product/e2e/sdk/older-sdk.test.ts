import { campaign, lock } from '@conclave/recipes';
import { connect } from '@conclave/sdk';
import { startServer } from '@conclave/server';
import { expect, it } from 'vitest';

it('recipes work with clients of older SDKs, which do not report when they close', async () => {
  await using server = await startServer();
  await using client = await connect({ endpoints: 'memory', transport: server.transport });
  Object.assign(client.lease, { beforeClose: undefined });
  const order: string[] = [];
  const first = await lock(client, 'jobs');
  const second = lock(client, 'jobs', {}, async () => void order.push('second'));
  order.push('first');
  await first.release();
  await second;
  expect(order).toEqual(['first', 'second']);
  await using leadership = await campaign(client, 'jobs/leader');
  expect(leadership.isHeld).toBe(true);
});
