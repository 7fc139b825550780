import { type Schedule, schedule, tryCampaign } from '@conclave/recipes';
import { operations } from '@conclave/recipes/operations';
import { connect, prefix } from '@conclave/sdk';
import { etcdBinary, eventually, launchEtcd } from '@conclave/testkit';
import { expect, test } from 'vitest';

test.skipIf(etcdBinary('3.5', 'etcd') === undefined)(
  "two processes with a service's role forget 1,000 jobs on etcd",
  { timeout: 300_000 },
  async () => {
    await using etcd = await launchEtcd({ version: '3.5' });
    const endpoints = etcd.address;
    await using setup = await connect({ endpoints });
    await setup.users.add('root', { password: 'secret' });
    await setup.roles.add('root');
    await setup.users.grantRole('root', 'root');
    await setup.auth.enable();
    await using root = await connect({ endpoints, credentials: { username: 'root', password: 'secret' } });
    const credentials = (await operations(root).access.add('cart')).credentials ?? undefined;
    await using one = await connect({ endpoints, credentials, deadlineMs: 60_000 });
    await using other = await connect({ endpoints, credentials, deadlineMs: 60_000 });
    await (await tryCampaign(one, 'cart/main'))?.resign();
    const count = async (): Promise<number> =>
      (await root.list(prefix('conclave/'), { keysOnly: true })).kvs.filter(({ key }) => key.includes('digest')).length;
    const jobs: Schedule[] = [];
    for (let at = 0; at < 1_000; at++)
      jobs.push(...(await Promise.all([one, other].map((client) => schedule(client, `cart/digest/${at}`, '0 3 1 1 *', () => undefined)))));
    await jobs[0]?.run();
    await eventually('the run', async () => (await operations(root).jobs.get('cart/digest/0')).job.runs.length > 0);
    await Promise.all(jobs.map((job) => job.close({ forget: true })));
    await eventually('no key of a job', async () => (await count()) === 0);
    expect((await operations(root).jobs.list()).jobs).toEqual([]);
  },
);
