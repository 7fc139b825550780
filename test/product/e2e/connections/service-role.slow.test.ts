import { operations } from '@conclave/recipes/operations';
import { type Client, prefix, putIfAbsent } from '@conclave/sdk';
import { eventually } from '@conclave/testkit';
import { onEveryTarget } from '@conclave/testkit/vitest';
import { beforeAll, expect, test } from 'vitest';

onEveryTarget('the generated role of a service', (target) => {
  let root: Client;
  let cart: Client;

  beforeAll(async () => {
    const { client } = target;
    await client.users.add('root', { password: 'secret' });
    await client.users.grantRole('root', 'root');
    await client.auth.enable();
    root = await target.connect({ credentials: { username: 'root', password: 'secret' }, deadlineMs: 60_000 });
    const { credentials } = await operations(root).access.add('cart');
    cart = await target.connect({ credentials: credentials!, deadlineMs: 60_000 });
  });

  test('allows writes with once', async () => {
    await cart.put('cart/k', '1', { once: true });
    await cart.stm(async (tx) => tx.put('cart/k', `${await tx.get('cart/k')}2`), { once: true });
    expect((await cart.delete('cart/k', { once: true, prevKv: true })).prevKvs[0]?.value).toBe('12');
  });

  test('allows keys that expire and renewals by hand, and leaves no lease after a refused write', async () => {
    await cart.put('cart/cooldown', '', { ttlSeconds: 600 });
    expect(await putIfAbsent(cart, 'cart/reserved', 'ada', { ttlSeconds: 600 })).toBe(true);
    const lease = await cart.lease.grant({ ttlSeconds: 600, keepAlive: false });
    await cart.put('cart/heartbeat', '', { lease });
    await lease.renew();
    const leases = new Set(await root.lease.list());
    await expect(cart.put('other/cooldown', '', { ttlSeconds: 600 })).rejects.toMatchObject({ code: 'permission-denied' });
    await expect(putIfAbsent(cart, 'other/cooldown', '', { ttlSeconds: 600 })).rejects.toMatchObject({ code: 'permission-denied' });
    expect((await root.lease.list()).filter((id) => !leases.has(id))).toEqual([]);
  });

  test('allows writes of keys whose shared lease has a key of somebody else', async () => {
    const hour = { ttlSeconds: 3_600 };
    await cart.put('cart/login', '', hour);
    const lease = (await root.get('cart/login'))?.lease;
    await root.put('other/login', '', { lease });
    await operations(cart).keys.put('cart/login', 'edited');
    expect((await root.get('cart/login'))?.lease).toBe(lease);
    await cart.put('cart/login', 'again', hour);
    expect((await root.get('cart/login'))?.lease).not.toBe(lease);
  });

  test('lets a view follow the revision of the quorum', async () => {
    await using view = await cart.view(prefix('cart/'), { staleAfterMs: 1_000 });
    await view.reach({ atLeast: (await root.put('elsewhere', '1')).revision });
    const { revision } = await root.put('elsewhere', '2');
    await eventually('the view is proven', () => view.revision >= revision && view.state.state === 'synced');
  });
});
