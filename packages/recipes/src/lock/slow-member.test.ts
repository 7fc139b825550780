import { lock } from '@conclave/recipes';
import { type Middleware, prefix } from '@conclave/sdk';
import { cluster } from '@conclave/testing';
import { expect, test } from 'vitest';

type Fault = 'is frozen' | 'cannot answer';

/** Returns a client of the two followers. `strike` disables the member that gets the n-th call from then on. */
async function followers(fault: Fault) {
  const store = await cluster({ size: 3 });
  const leader = await store.leader();
  const members = [1, 2, 3].filter((member) => member !== leader);
  let callsLeft = 0;
  let copies = 0;
  let struck = 0;
  const middleware: Middleware = (call, next) => {
    const isStruck = call.kind === 'unary' && --callsLeft === 0;
    call.onAttempt(({ endpoint, number }) => {
      if (number > 1) copies++;
      if (!isStruck || number > 1) return;
      struck = members[client.state.endpoints.findIndex(({ address }) => address === endpoint)] as number;
      if (fault === 'is frozen') store.pause(struck);
      // The request arrives before the partition.
      else store.runtime.timer(2, () => store.partition([struck], [client]));
    });
    next();
  };
  const client = await store.client({ members, middleware: [middleware] });
  for (let read = 0; read < 3; read++) await store.run(client.get('k'));
  return {
    store,
    client,
    copies: () => copies,
    strike: (nth: number) => {
      callsLeft = nth;
    },
    async heal() {
      if (fault === 'is frozen') store.resume(struck);
      else store.heal();
      await store.advance(300);
    },
    [Symbol.asyncDispose]: () => store.close(),
  };
}

const faults: Fault[] = ['is frozen', 'cannot answer'];
const steps = ['grant', 'entry', 'deletion'];

test.each(faults.flatMap((fault) => steps.map((step) => [step, fault] as const)))(
  'a lock takes under 0.3 s and leaves no key if the member of its %s %s',
  async (step, fault) => {
    await using f = await followers(fault);
    const { store, client } = f;
    f.strike(steps.indexOf(step) + 1);
    const startedAt = store.runtime.monotonic();
    await store.run(lock(client, 'a', async () => undefined));
    expect(store.runtime.monotonic() - startedAt).toBeLessThan(300);
    // The fault has taken effect.
    expect(store.runtime.monotonic() - startedAt).toBeGreaterThan(100);
    await f.heal();
    expect((await store.run(client.list(prefix('a/')))).count).toBe(0);
  },
);

test('the lease of a lock whose entry was copied is revoked', async () => {
  await using f = await followers('is frozen');
  f.strike(2);
  await f.store.run(lock(f.client, 'a', async () => undefined));
  expect(await f.store.run(f.client.lease.list())).toEqual([]);
});

test('the entry of a lock on a shared lease is not copied', async () => {
  await using f = await followers('is frozen');
  const lease = await f.store.run(f.client.lease.grant({ ttlSeconds: 10 }));
  f.strike(1);
  const done = lock(f.client, 'a', { lease }, async () => undefined);
  await f.store.advance(700);
  expect(f.copies()).toBe(0);
  await f.heal();
  await f.store.run(done);
});

test.each(faults)('a put with once is quick, and keeps its marker, if its member %s', async (fault) => {
  await using f = await followers(fault);
  const put = () => f.store.run(f.client.put('k', 'v', { once: 'id', deadlineMs: 300 }));
  f.strike(2);
  await put();
  await f.heal();
  await put();
  expect((await f.store.run(f.client.get('k')))?.version).toBe(1n);
});
