// Passes values of every type in place of each argument and option of the recipes that coordinate work.
import * as recipes from '@conclave/recipes';
import * as kit from '@conclave/recipes/kit';
import { runCoordinator } from '@conclave/recipes/node-cron';
import { operations } from '@conclave/recipes/operations';
import { type Client, isConclaveError } from '@conclave/sdk';
import { cluster } from '@conclave/testing';
import { expect, test } from 'vitest';
import { notedCluster } from '../../test/noted-cluster.ts';

type Call = readonly [call: (...all: never[]) => unknown, ...all: unknown[]];

const values: readonly unknown[] = [
  undefined,
  null,
  true,
  1.5,
  7n,
  'text',
  Symbol('odd'),
  {},
  [null],
  new Date(Number.NaN),
  Object.create(null),
  Promise.resolve(),
  () => undefined,
];
const body = (): Promise<never> => new Promise(() => undefined);
const unset = (names: string): object => Object.fromEntries(names.split(' ').map((name) => [name, undefined]));
const turn = unset('ttlSeconds signal lease session fixed');
const method = <T>(target: T, name: keyof T): Call[0] => (target[name] as Call[0]).bind(target);

const calls: Record<string, (client: Client, name: string) => Call | Promise<Call>> = {
  lock: (client, name) => [recipes.lock, client, name, turn, body],
  tryLock: (client, name) => [recipes.tryLock, client, name, {}, body],
  readLock: (client, name) => [kit.readLock, client, name, {}, body],
  tryCampaign: (client, name) => [recipes.tryCampaign, client, name, unset('value')],
  campaign: (client, name) => [recipes.campaign, client, name, unset('value')],
  lead: (client, name) => [recipes.lead, client, name, unset('value session'), body],
  leader: (client, name) => [recipes.leader, client, name, {}],
  observe: (client, name) => [recipes.observe, client, name],
  once: (client, name) => [recipes.once, client, name, { keepSeconds: 60, fixed: undefined }, body],
  schedule: (client, name) => [recipes.schedule, client, name, '0 3 1 1 *', unset('timezone missed overlap fixed'), body],
  semaphore: (client, name) => [kit.semaphore, client, name, { limit: 1 }, body],
  shards: (client, name) => [kit.shards, client, name, 1, unset('value'), body],
  barrier: (client, name) => [kit.barrier, client, name, { parties: 1, participant: 'a' }],
  latch: (client, name) => [kit.latch, client, name, { count: 1 }],
  counter: (client, name) => [kit.counter, client, name, unset('fixed')],
  ids: (client, name) => [kit.ids, client, name, unset('fixed')],
  rateLimit: (client, name) => [kit.rateLimit, client, name, { limit: 1, perMs: 1_000 }],
  queue: (client, name) => [kit.queue, client, name, {}],
  runCoordinator: (client) => [runCoordinator, client, {}],
  shouldRun: (client, name) => [runCoordinator(client).shouldRun, name, 1_000],
  proclaim: async (client, name) => [method(await recipes.campaign(client, name), 'proclaim'), ''],
  'schedule.run': async (client, name) => [method(await recipes.schedule(client, name, '0 3 1 1 *', body), 'run'), unset('dueAt by')],
  'queue.add': async (client, name) => [method(await kit.queue(client, name), 'add'), 1, {}],
  'queue.consume': async (client, name) => [method(await kit.queue(client, name), 'consume'), {}, body],
  'counter.add': async (client, name) => [method(await kit.counter(client, name), 'add'), 1, {}],
  'latch.join': async (client, name) => [method(await kit.latch(client, name, { count: 1 }), 'join'), 'a', {}],
  'rateLimit.take': async (client, name) => [method(await kit.rateLimit(client, name, { limit: 1, perMs: 1_000 }), 'take'), 1, {}],
  'leaders.depose': (client, name) => [method(operations(client).leaders, 'depose'), name, { token: 1 }],
};

/** Returns the options with one of them replaced, for each option. */
function variantsOf(argument: unknown, value: unknown): unknown[] {
  const names = Object(argument).constructor === Object ? Object.keys(argument as object) : [];
  return names.map((name) => ({ ...(argument as object), [name]: value }));
}

test.for(Object.entries(calls))('%s throws only errors with a code', async ([, callOf]) => {
  await using c = await cluster({ size: 1 });
  const client = await c.client({ log: false });
  const bare = new Set<string>();
  const [call, ...usual] = await c.run(async () => await callOf(client, 'work'));
  for (const [at, argument] of usual.entries()) {
    const note = (error: unknown): unknown => isConclaveError(error) || bare.add(`argument ${at + 1}: ${error}`);
    for (const wrong of values.flatMap((value) => [value, ...variantsOf(argument, value)]))
      (async () => await call(...(usual.with(at, wrong) as never[])))().catch(note);
  }
  await c.advance(100);
  expect([...bare]).toEqual([]);
});

test.for(['UTC', 'Asia/Tokyo'])('a schedule with a Date runs once at that time, in the time zone %s', async (timezone) => {
  await using s = await notedCluster();
  const at = new Date(Math.ceil(s.store.runtime.wall() / 1_000) * 1_000 + 5_400);
  const times: Date[] = [];
  await s.store.run(recipes.schedule(s.client, 'launch', at, { timezone }, (_, dueAt) => void times.push(dueAt)));
  await s.store.advance(10_000);
  expect(times.map((time) => Math.abs(time.getTime() - at.getTime()) < 1_000)).toEqual([true]);
  expect(s.warnings).toEqual([]);
  expect((await s.store.run(operations(s.other).jobs.list())).problems).toEqual([]);
});
