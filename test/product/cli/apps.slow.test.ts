import { campaign, lock, register, schedule } from '@conclave/recipes';
import { onEveryTarget } from '@conclave/testkit/vitest';
import { expect, test } from 'vitest';
import { inProcess } from './conclave.ts';
import { cartSettings, processOn, storeOf } from './small-shop.ts';

onEveryTarget('conclave apps', (target) => {
  const run = (line: string) => inProcess(line.split(' '), storeOf(target)).ended;

  test('lists the applications, and shows one with its findings, holdings and changes', async () => {
    expect((await run('apps')).stdout).toContain('No application uses the store.');
    const client = await processOn(target);
    await register(client, 'cart', { id: 'a', address: '10.0.0.7:80', version: '1.4.2', drainMs: 0 });
    await lock(client, 'stock\x1b');
    await campaign(client, 'boss', { value: 'web-3' });
    await cartSettings(client);
    expect((await run('apps')).stdout).toMatch(/cart +healthy +1 +1\.4\.2 +1 of 1/);

    await run('services drain cart a --yes');
    const { stdout } = await run('apps cart');
    expect(stdout).toMatch(/^cart: critical, 1 process\n.*conclave.* services restore cart a/s);
    expect(stdout).toMatch(/web-3 +41 +1\.4\.2.*lock +stock\\u001b +held.*leadership +boss +leader.*cart +prod +1 +0.*ada +drain/s);
    expect(JSON.parse((await run('apps cart --json')).stdout).app).toMatchObject({ health: 'critical', counts: { locks: 1 } });
    expect((await run('apps carts')).stderr).toContain('did you mean "cart"');

    await (await schedule(client, 'nightly', '0 3 29 2 *', () => undefined)).close();
    const states = { 'service/search': 'running', 'job/nightly': 'running', 'shards/tenants': 'stopped' };
    for (const [path, state] of Object.entries(states))
      await client.put(`conclave/presence/1/${path}/record`, JSON.stringify({ state, application: 'shop', host: 'web-1', pid: 7 }));
    expect((await run('apps shop')).stdout).toMatch(/^search [ -]+died$.*^shards +tenants +stopped.*^nightly +died[ -]*$/ms);
    expect((await run('jobs')).stdout).toMatch(/^nightly .* died[ -]*$/m);
  });
});
