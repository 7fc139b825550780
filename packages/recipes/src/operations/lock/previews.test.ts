import { campaign, lock } from '@conclave/recipes';
import { readLock, semaphore, writeLock } from '@conclave/recipes/kit';
import { type HolderRemoved, operations } from '@conclave/recipes/operations';
import type { Client } from '@conclave/sdk';
import { cluster } from '@conclave/testing';
import { expect, test } from 'vitest';

const seeds = Array.from({ length: 8 }, (_, at) => at + 1);
const names = ['a', 'b', 'c'];
const ignore = (): void => undefined;

/** Starts callers whose bodies hang, each as an application of its own, and notes who has got a turn. */
async function start(seed: number) {
  const store = await cluster({ size: 1, seed });
  const client = await store.client({ log: false });
  let state = seed * 7_919;
  const below = (bound: number): number => {
    state = (state * 48_271) % 2_147_483_647;
    return state % bound;
  };
  const pick = <T>(all: readonly T[]): T => all[below(all.length)] as T;
  const served: string[] = [];
  let callers = 0;
  const join = async (call: (caller: Client, hang: () => Promise<never>, id: string) => Promise<unknown>): Promise<void> => {
    const id = `caller-${callers++}`;
    const hang = (): Promise<never> => new Promise(() => served.push(id));
    call(await store.client({ log: false, identity: { application: id } }), hang, id).catch(ignore);
    await store.advance(200);
  };
  const idOf = ({ owner, process }: HolderRemoved['holder']) => owner ?? process?.application;
  /** Makes a change after its preview, and compares that with the callers that are then served. */
  const check = async (remove: (options: { preview?: true; ifValue?: string }) => Promise<HolderRemoved>): Promise<void> => {
    const preview = await store.run(remove({ preview: true }));
    const before = served.length;
    await store.run(remove({ ifValue: preview.effect }));
    await store.advance(1_000);
    expect(preview.next.map((one) => `${idOf(one)}`).sort()).toEqual(served.slice(before).sort());
    expect(preview.blocked.map(idOf).filter((id) => served.includes(`${id}`))).toEqual([]);
  };
  return { store, ops: operations(client), below, pick, served, join, idOf, check, [Symbol.asyncDispose]: () => store.close() };
}

test.each(seeds)('the preview of a lock names exactly those who then get their turn, with seed %i', async (seed) => {
  await using it = await start(seed);
  const { ops, pick, below, store } = it;
  const some = (): string[] => [pick(names), pick(names)];
  const calls: Parameters<typeof it.join>[0][] = [
    (caller, hang) => lock(caller, some(), hang),
    (caller, hang) => lock(caller, some(), hang),
    (caller, hang) => readLock(caller, pick(['a', 'a', 'b']), hang),
    (caller, hang) => readLock(caller, 'a', hang),
    (caller, hang) => writeLock(caller, pick(names), hang),
    (caller, hang, owner) => lock(caller, some(), { owner, ttlSeconds: 600 }).then(hang),
  ];
  if (seed % 2 === 0) await it.join((caller, hang) => writeLock(caller, 'a', (held) => held.downgrade().then(hang)));
  else await it.join(pick(calls));
  for (let count = 1; count < 12; count++) await it.join(pick(calls));
  for (;;) {
    const { locks } = await store.run(ops.locks.list());
    if (locks.length === 0) break;
    const held = locks.flatMap(({ name, holder, coReaders = [] }) =>
      (holder ? [holder, ...coReaders] : []).map((one) => ({ ...one, name })),
    );
    const waiting = locks.flatMap(({ waiters }) => waiters);
    expect(held.filter((one) => !it.served.includes(`${it.idOf(one)}`))).toEqual([]);
    expect(waiting.filter((one) => it.served.includes(`${it.idOf(one)}`))).toEqual([]);
    const { name, token } = pick(held);
    const chosen = below(3) === 0 ? held.filter((one) => one.token === token).map((one) => one.name) : name;
    await it.check((options) => ops.locks.release(chosen, { token, ...options }));
  }
  expect(it.served).toHaveLength(12);
});

test.each(seeds.slice(0, 4))(
  'the preview of a permit or a leader names exactly those who then get their turn, with seed %i',
  async (seed) => {
    await using it = await start(seed);
    const { ops, pick, below, store } = it;
    for (let count = 0; count < 8; count++)
      await it.join((caller, hang) => semaphore(caller, 'exports', { limit: pick([1, 3, 3, 4]) }, hang));
    for (let count = 0; count < 3; count++)
      await it.join((caller, hang) => campaign(caller, 'boss', { value: pick(['', 'web']) }).then(hang));
    for (let count = 0; count < 6; count++) {
      if (below(4) === 0) await store.run(ops.semaphores.setLimit('exports', 1 + below(3)));
      await store.advance(500);
      const { token } = pick((await store.run(ops.semaphores.list())).semaphores[0]?.holders ?? []);
      await it.check((options) => ops.semaphores.release('exports', { token, ...options }));
    }
    for (let count = 0; count < 3; count++) {
      const token = (await store.run(ops.leaders.list())).elections[0]?.leader?.token ?? '';
      await it.check((options) => ops.leaders.depose('boss', { token, ...options }));
    }
  },
);

test('refuses to release a name from a waiter that still needs another', async () => {
  await using it = await start(1);
  await it.join((caller, hang) => lock(caller, 'b', hang));
  await it.join((caller, hang) => lock(caller, ['a', 'b'], hang));
  const token = (await it.store.run(it.ops.locks.list())).locks[0]?.waiters[0]?.token ?? '';
  await expect(it.store.run(it.ops.locks.release('a', { token }))).rejects.toThrow('its first waiter also needs b');
});

test('refuses a confirmed release that would let a waiter in, if its preview had none', async () => {
  await using it = await start(1);
  const finish = Promise.withResolvers<void>();
  await it.join((caller, hang) => readLock(caller, 'a', hang));
  await it.join((caller) => readLock(caller, 'a', () => finish.promise));
  await it.join((caller, hang) => lock(caller, 'a', hang));
  const token = (await it.store.run(it.ops.locks.list())).locks[0]?.holder?.token ?? '';
  const { effect } = await it.store.run(it.ops.locks.release('a', { token, preview: true }));
  finish.resolve();
  await it.store.advance(100);
  await expect(it.store.run(it.ops.locks.release('a', { token, ifValue: effect }))).rejects.toMatchObject({ code: 'conflict' });
  await it.store.advance(1_000);
  expect(it.served).toEqual(['caller-0']);
});

test.each(['locks', 'semaphores'] as const)('%s.release frees a hung holder while its waiters come and go', async (area) => {
  await using it = await start(1);
  const take = (caller: Client, body: () => Promise<void>) =>
    area === 'locks' ? lock(caller, 'a', { timeoutMs: 700 }, body) : semaphore(caller, 'a', { limit: 3 }, body);
  await it.join(take);
  const { locks } = await it.store.run(it.ops.locks.list());
  const { semaphores } = await it.store.run(it.ops.semaphores.list());
  const token = (locks[0]?.holder ?? semaphores[0]?.holders[0])?.token ?? '';
  let isBusy = true;
  for (let count = 0; count < 7; count++)
    await it.join(async (caller) => {
      const work = (): Promise<void> => new Promise((resolve) => caller.runtime.timer(5, resolve));
      while (isBusy) await take(caller, work).catch(ignore);
    });
  const { effect } = await it.store.run(it.ops[area].release('a', { token, preview: true }));
  await it.store.advance(1_000);
  const released = it.store.run(it.ops[area].release('a', { token, ifValue: effect })).finally(() => (isBusy = false));
  await expect(released).resolves.toMatchObject({ holder: { token } });
});
