import { lock } from '@conclave/recipes';
import { operations } from '@conclave/recipes/operations';
import { expect, test, vi } from 'vitest';
import { notedCluster } from '../../test/noted-cluster.ts';

test('a release reads the other locks of a session side by side', async () => {
  await using it = await notedCluster();
  await it.store.run(async () => {
    await using session = await it.other.session();
    const [held] = await Promise.all(Array.from({ length: 100 }, (_, at) => lock(it.other, `orders/${at}`, { session })));
    const get = it.client.get.bind(it.client);
    let open = 0;
    let rounds = 0;
    vi.spyOn(it.client, 'get').mockImplementation((key, options) => {
      if (open++ === 0) rounds++;
      return get(key, options).finally(() => open--);
    });
    const freed = await operations(it.client).locks.release('orders/0', { token: held?.token ?? 0, preview: true });
    expect(freed).toMatchObject({ otherLocks: [], attachedKeyCount: 0 });
    expect(rounds).toBe(2);
  });
});
