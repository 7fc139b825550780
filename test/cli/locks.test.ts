import { lock } from '@conclave/recipes';
import { onEveryTarget } from '@conclave/testkit/vitest';
import { expect, test } from 'vitest';
import { conclave, hasTerminal, inProcess, inTerminal } from './conclave.ts';

onEveryTarget('conclave locks', (target) => {
  const store = () => ({ url: `etcd://${target.server.address}/${target.space}` });
  const hold = async (name: string) =>
    lock(await target.connect({ namespace: target.space, identity: { application: 'cart', host: 'web-3', pid: 41 } }), name);

  test('shows the holder, and follows changes', async () => {
    await hold('accounts/42');
    expect((await conclave(['locks'], store())).stdout).toMatch(/accounts\/42 +cart on web-3, pid 41/);
    const watching = inProcess(['locks', '--watch'], store());
    await watching.until('accounts/42');
    await hold('accounts/43');
    await watching.until('+ accounts/43');
    watching.signal('SIGINT');
    expect((await watching.ended).code).toBe(0);
  });

  test.skipIf(!hasTerminal)('asks before it releases', async () => {
    const held = await hold('accounts/42');
    expect((await inProcess(['locks', 'release', 'accounts/42'], store()).ended).code).toBe(7);
    const asking = inTerminal(['locks', 'release', 'accounts/42'], store());
    await asking.until('[y/N]');
    expect(held.signal.aborted).toBe(false);
    asking.type('y\r');
    expect((await asking.ended).code).toBe(0);
    await expect.poll(() => held.signal.aborted, { timeout: 60_000 }).toBe(true);
  });
});
