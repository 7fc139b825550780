import { once } from 'node:events';
import { shards } from '@conclave/recipes/kit';
import { eventually } from '@conclave/testkit';
import { onEveryTarget } from '@conclave/testkit/vitest';
import { expect, test } from 'vitest';
import { inProcess } from './conclave.ts';
import { storeOf } from './small-shop.ts';

onEveryTarget('conclave shards', (target) => {
  const run = (line: string) => inProcess(line.split(' '), storeOf(target)).ended;

  test('shows groups, members and owners, and members that disagree', async () => {
    expect((await run('shards')).stdout).toContain('No group has a member.');
    const join = async (host: string, items: readonly string[]) => {
      const client = await target.connect({ identity: { application: 'cart', host, pid: 7 } });
      const group = await shards(client.namespace(target.space), 'tenants', items, ({ signal }) => signal.aborted || once(signal, 'abort'));
      await eventually(`${host} owns its items`, () => group.state.owned.length === items.length);
    };
    await join('web-1', ['acme', 'globex']);
    expect((await run('shards')).stdout).toMatch(/tenants +2 +1 +all owned/);
    await join('web-2', ['initech']);
    expect((await run('shards tenants')).stdout).toMatch(/members disagree about the items.*web-1.* 2 +0 .*web-2.* 1 +0 /s);
    expect((await run('shards tenants --items')).stdout).toMatch(/initech .*web-2.* \d+ +owned/);
    expect(JSON.parse((await run('shards tenants --json')).stdout).groups).toMatchObject([{ owned: 3, isDisputed: true }]);
    expect((await run('shards tenant')).stderr).toContain('"tenants"');
    expect(await run('shards --items')).toMatchObject({ code: 2, stderr: expect.stringContaining('needs the name of a group') });
  });
});
