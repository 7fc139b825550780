import { prefix } from '@conclave/sdk';
import { cluster } from '@conclave/testing';
import { expect, test } from 'vitest';

test.each([0, 1_000, 2_000])('a view is stale 10 s after its member has frozen, %d ms into its cycle', async (offsetMs) => {
  await using store = await cluster({ size: 1 });
  const client = await store.client({ log: false, keepaliveTimeoutMs: 60_000 });
  const view = await store.run(client.view(prefix('flags/')));
  await store.advance(10_000 + offsetMs);
  store.pause(1);
  await store.advance(10_010);
  expect(view.state.state).toBe('stale');
});

test('a view stays synced in a busy process while other keys change', async () => {
  await using store = await cluster({ size: 1 });
  const client = await store.client();
  const writer = await store.client();
  const view = await store.run(client.view(prefix('flags/')));
  const states = new Set<string>();
  view.status().subscribe(({ state }) => states.add(state));
  for (let turn = 0; turn < 100; turn++) {
    store.pause(client);
    await store.run(writer.put('other', ''));
    await store.advance(600);
    store.resume(client);
    await store.advance(100);
  }
  expect([...states]).toEqual(['synced']);
});
