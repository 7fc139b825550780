// Tests of the order in which the hub reads the store, in virtual time.
import { lock, register } from '@conclave/recipes';
import { operations } from '@conclave/recipes/operations';
import type { Middleware } from '@conclave/sdk';
import { cluster } from '@conclave/testing';
import { expect, onTestFinished, test } from 'vitest';
import type { FeedContext } from './feed.ts';
import type { FeedRequest, Feeds } from './feeds.ts';
import { Hub } from './hub.ts';
import type { Refusal } from './refusal.ts';

/** @param delayMsOf - time for which a call of the dashboard is held back, by its method */
async function open(delayMsOf: (method: string) => number) {
  const store = await cluster({ size: 1 });
  onTestFinished(() => store.close());
  const calls: string[] = [];
  const slow: Middleware = ({ method }, next) => {
    calls.push(method);
    store.runtime.timer(delayMsOf(method), () => next());
  };
  const client = await store.client({ log: false, deadlineMs: 60_000, middleware: [slow] });
  const hub = new Hub({ client, ops: operations(client) } as FeedContext, (error) => error as Refusal);
  onTestFinished(() => hub.close());
  const show = (name: FeedRequest['name']): unknown[] => {
    const values: unknown[] = [];
    const stream = hub.stream([{ name, subject: {} }], { name: 'ada', readOnly: true, namespace: '' }, {});
    void (async () => {
      for await (const chunk of stream)
        for (const line of Buffer.from(chunk).toString().trimEnd().split('\n'))
          if ('value' in JSON.parse(line)) values.push(JSON.parse(line).value);
    })();
    return values;
  };
  return { store, hub, calls, show };
}

const listsLeases = (method: string): boolean => /leases$/i.test(method);

test.for([
  { opensAtMs: undefined, loadMs: 0, endMs: 5_000 },
  { opensAtMs: 200, loadMs: 1_000, endMs: 1_500 },
  { opensAtMs: 4_200, loadMs: 2_000, endMs: 6_500 },
  { opensAtMs: 200, loadMs: 30_000, endMs: 5_500 },
])(
  'background reads wait $endMs ms for a page that opens at $opensAtMs ms and loads for $loadMs ms',
  async ({ opensAtMs, loadMs, endMs }) => {
    const { store, hub, show } = await open((method) => (listsLeases(method) ? loadMs : 0));
    const startedAt = store.runtime.monotonic();
    if (opensAtMs !== undefined) store.runtime.timer(opensAtMs, () => show('locks'));
    const endedAt = hub.untilLoaded().then(() => store.runtime.monotonic());
    await store.advance(12_000);
    expect((await endedAt) - startedAt).toBeCloseTo(endMs, -2);
  },
);

test('shows the applications once their main areas are read, and only then asks about the leases', async () => {
  const { store, calls, show } = await open((method) => (listsLeases(method) ? 5_000 : /txn$/i.test(method) ? 300 : 0));
  const app = await store.client({ log: false, identity: { application: 'cart' } });
  await store.run(() => Promise.all([register(app, 'cart', { address: 'a:1' }), lock(app, 'stock')]));
  const values = show('apps') as ReturnType<Feeds['apps']['view']>[];
  await store.advance(500);
  expect(values).toEqual([]);
  expect(calls.filter(listsLeases)).toEqual([]);
  await store.advance(3_000);
  expect(values[0]?.rows).toMatchObject([{ name: 'cart', health: 'unknown', counts: { instances: 1, locks: 0 } }]);
  expect(values[0]?.hidden.map(({ area, isUnread }) => isUnread && area)).toEqual(['locks', 'leaders']);
  await store.advance(8_000);
  expect(values.at(-1)).toMatchObject({ isPending: false, hidden: [], rows: [{ health: 'healthy', counts: { locks: 1 } }] });
});
