import { once } from '@conclave/recipes';
import type { Middleware } from '@conclave/sdk';
import { expect, test, vi } from 'vitest';
import { notedCluster } from '../../test/noted-cluster.ts';

const forGood = { keepSeconds: Number.POSITIVE_INFINITY };
const briefly = { keepSeconds: 10 };

test('once refuses a call without keepSeconds before any request', async () => {
  await using n = await notedCluster();
  const sent = n.calls.length;
  // @ts-expect-error The option is required.
  const call = once(n.client, 'migration', {}, () => expect.fail('the body runs'));
  await expect(call).rejects.toMatchObject({ code: 'invalid-argument', message: expect.stringMatching(/keepSeconds.*Infinity.*86_400/) });
  expect(n.calls).toHaveLength(sent);
});

test.for(['after', 'during'])('a call with Infinity %s a run makes its mark permanent, and no other mark', async (when) => {
  await using n = await notedCluster();
  await n.store.run(once(n.other, 'warm-up', briefly, () => undefined));
  const first = once(n.other, 'migration', briefly, () => new Promise<void>((resolve) => n.other.runtime.timer(1_000, resolve)));
  await n.store.advance(when === 'after' ? 2_000 : 500);
  const body = vi.fn();
  const second = await n.store.run(once(n.client, 'migration', forGood, body));
  expect(second).toEqual({ ran: false, token: (await n.store.run(first)).token });
  await n.store.advance(60_000);
  expect(await n.keys()).toEqual(['conclave/once/done/migration']);
  const sent = n.calls.length;
  expect(await n.store.run(once(n.client, 'migration', forGood, body))).toEqual(second);
  expect(n.calls.slice(sent)).toHaveLength(1);
  expect(body).not.toHaveBeenCalled();
});

test('once warns and returns ran: false if it cannot make a mark permanent', async () => {
  const readOnly: Middleware = ({ method }, next) => {
    if (/txn/i.test(method)) throw new Error('no writes');
    next();
  };
  await using n = await notedCluster({ middleware: [readOnly] });
  await n.store.run(once(n.other, 'migration', briefly, () => undefined));
  expect(await n.store.run(once(n.client, 'migration', forGood, () => undefined))).toMatchObject({ ran: false });
  expect(n.warnings).toEqual([expect.stringMatching(/^CONCLAVE_JOB_BLOCKED.*"migration"/)]);
});
