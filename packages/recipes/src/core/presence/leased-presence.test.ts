import { schedule } from '@conclave/recipes';
import { prefix } from '@conclave/sdk';
import { cluster } from '@conclave/testing';
import { expect, test } from 'vitest';
import { presenceKeysOf } from './presence.ts';

/** Returns the marks of two schedules that one client has for a job, in a new cluster in virtual time. */
async function marksOfNewCluster(): Promise<string[]> {
  const c = await cluster({ size: 1 });
  try {
    const client = await c.client();
    for (let count = 0; count < 2; count++) await c.run(schedule(client, 'job', '0 3 * * *', () => undefined));
    await c.advance(1_000);
    const { kvs } = await c.run(client.list(prefix(presenceKeysOf('job', 'job').marks)));
    return kvs.map(({ key }) => key);
  } finally {
    await c.close();
  }
}

test('the marks of schedules do not depend on earlier clients of the process', async () => {
  const marks = await marksOfNewCluster();
  expect(marks).toHaveLength(2);
  expect(await marksOfNewCluster()).toEqual(marks);
});
