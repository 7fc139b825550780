import { schedule } from '@conclave/recipes';
import { prefix } from '@conclave/sdk';
import { cluster } from '@conclave/testing';
import { expect, test } from 'vitest';
import { presenceKeysOf } from './presence.ts';

/** Returns the marks of the second schedule that one client opens for a job, in a new cluster in virtual time. */
async function marksOfNewCluster(): Promise<string[]> {
  const c = await cluster({ size: 1 });
  try {
    const client = await c.client();
    const open = () => c.run(schedule(client, 'job', '0 3 * * *', () => undefined));
    await c.run((await open()).close());
    await open();
    await c.advance(1_000);
    const { kvs } = await c.run(client.list(prefix(presenceKeysOf('job', 'job').marks)));
    return kvs.map(({ key }) => key);
  } finally {
    await c.close();
  }
}

test('the marks of schedules do not depend on earlier clients of the process', async () => {
  const marks = await marksOfNewCluster();
  expect(marks).toHaveLength(1);
  expect(await marksOfNewCluster()).toEqual(marks);
});
