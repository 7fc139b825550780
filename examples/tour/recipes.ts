// Chapters of the tour in which each client stands for one process of a service.
import { once as event } from 'node:events';
import { createServer } from 'node:http';
import type { AddressInfo } from 'node:net';
import { config, discover, flags, once, register, rollout, schedule } from '@conclave/recipes';
import { operations } from '@conclave/recipes/operations';
import type { Client } from '@conclave/sdk';
import { z } from 'zod';
import { type Timeline, until } from './timeline.ts';

export type Fleet = readonly [Client, Client, Client];

export async function runningJobs(timeline: Timeline, fleet: Fleet): Promise<void> {
  timeline.chapter('Jobs: three instances have the same work, and only one does it');
  let migrations = 0;
  await Promise.all(fleet.map((client) => once(client, 'tour/migration', { keepSeconds: 86_400 }, () => void migrations++)));
  timeline.check(migrations === 1, `all three ask for a migration, and ${migrations} of them runs it`);
  const times: number[] = [];
  const everySecond = (client: Client) => schedule(client, 'tour/report', '* * * * * *', (_, dueAt) => void times.push(dueAt.getTime()));
  const schedules = await Promise.all(fleet.map(everySecond));
  await until(() => times.length >= 2);
  await Promise.all(schedules.map((one) => one.close()));
  timeline.check(times.length >= 2 && new Set(times).size === times.length, 'a report is due every second, and none is made twice');
}

export async function findingServices(timeline: Timeline, [one, other, caller]: Fleet): Promise<void> {
  timeline.chapter('Services: a caller finds the instances, and follows when one leaves');
  const serve = async (client: Client, id: string) => {
    const server = createServer((_, response) => response.end(id)).unref();
    await event(server.listen(0, '127.0.0.1'), 'listening');
    return await register(client, 'tour-cart', { id, address: `127.0.0.1:${(server.address() as AddressInfo).port}`, drainMs: 0 });
  };
  const [first] = await Promise.all([serve(one, 'cart-1'), serve(other, 'cart-2')]);
  const cart = await discover(caller, 'tour-cart');
  const callsToFirst = async (): Promise<number> => {
    const call = () => cart.call(async ({ address }) => (await fetch(`http://${address}/`)).text());
    return (await Promise.all(Array.from({ length: 10 }, call))).filter((id) => id === 'cart-1').length;
  };
  const before = await callsToFirst();
  timeline.check(before === 5, `of 10 calls, cart-1 answers ${before} and cart-2 ${10 - before}`);
  await first.close();
  await until(() => cart.instances.length === 1);
  const after = await callsToFirst();
  timeline.check(after === 0, `cart-1 shuts down, and cart-2 answers ${10 - after} of the next 10`);
}

export async function changingSettings(timeline: Timeline, fleet: Fleet): Promise<void> {
  timeline.chapter('Settings: a change reaches all instances while they run');
  const schema = z.object({ timeoutMs: z.number().min(1).default(1_000) });
  const all = await Promise.all(fleet.map((client) => config(client, 'tour-cart', { schema, report: true })));
  await until(() => all.every(({ state }) => state.isReported));
  const ops = operations(fleet[0], { by: 'ada' });
  const reaches = async (timeoutMs: number): Promise<boolean> => await until(() => all.every(({ value }) => value.timeoutMs === timeoutMs));
  const { revision } = await ops.config.set('tour-cart', 'timeoutMs', 500);
  timeline.check(await reaches(500), 'ada lowers a time limit from 1000 to 500 ms, and all three use it');
  const refusal = await ops.config.set('tour-cart', 'timeoutMs', 'soon').catch((error) => error.code);
  timeline.check(refusal === 'invalid-value', 'the value "soon" is refused, because the service wants a number');
  await ops.changes.undo(revision);
  timeline.check(await reaches(1_000), 'she undoes her change, and all three are back at 1000');
}

export async function rollingOut(timeline: Timeline, [operator, service]: Fleet): Promise<void> {
  timeline.chapter('Flags: a feature goes to some users, then to more, then to none');
  const shop = await flags(service, 'tour');
  const ops = operations(operator, { by: 'ada' });
  const users = Array.from({ length: 1_000 }, (_, at) => `user ${at}`);
  const lucky = (): string[] => users.filter((targetingKey) => shop.boolean('new-checkout', false, { targetingKey }));
  await ops.flags.set('tour', 'new-checkout', rollout({ percent: 10 }));
  await until(() => lucky().length > 0);
  const first = lucky();
  timeline.check(Math.abs(first.length - 100) < 40, `at 10 %, ${first.length} of 1000 users get the new checkout`);
  await ops.flags.setPercent('tour', 'new-checkout', 50);
  await until(() => lucky().length > first.length);
  const more = lucky();
  timeline.check(
    Math.abs(more.length - 500) < 60 && first.every((user) => more.includes(user)),
    `at 50 %, ${more.length} get it, and nobody has lost it`,
  );
  await ops.flags.kill('tour', 'new-checkout');
  timeline.check(await until(() => lucky().length === 0), 'the kill switch takes it from everyone');
}
