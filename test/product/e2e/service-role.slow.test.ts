import { operations } from '@conclave/recipes/operations';
import { type Client, prefix } from '@conclave/sdk';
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

  test('lets a view follow the revision of the quorum', async () => {
    await using view = await cart.view(prefix('cart/'), { staleAfterMs: 1_000 });
    await view.reach({ atLeast: (await root.put('elsewhere', '1')).revision });
    const { revision } = await root.put('elsewhere', '2');
    await eventually('the view is proven', () => view.revision >= revision && view.state.state === 'synced');
  });
});
