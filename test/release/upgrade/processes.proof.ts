// Real processes of the last release and of today share a schedule, a lock, a service and shards, through an update and its rollback.
import { type ChildProcess, spawn } from 'node:child_process';
import { once } from 'node:events';
import { rmSync, writeFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { type Finding, operations } from '@conclave/recipes/operations';
import { connect, prefix } from '@conclave/sdk';
import { eventually, launchServer } from '@conclave/testkit';
import { test } from 'vitest';
import { lastRelease } from '../versions.ts';
import { buildRecipes } from './release.ts';

const patienceMs = 120_000;
const moreExports = "export { shards } from '@conclave/recipes/kit'; export { operations } from '@conclave/recipes/operations';";

/** The counter is read and written in two requests, so only the lock keeps it right. */
const member = `
const [release, address, id] = process.argv.slice(2);
const today = ['sdk', 'recipes', 'recipes/kit', 'recipes/operations'].map((entry) => '@conclave/' + entry);
const modules = await Promise.all((release === 'old' ? ['./recipes.mjs'] : today).map((entry) => import(entry)));
const { connect, discover, lock, operations, register, schedule, shards } = Object.assign({}, ...modules);
const warnings = [];
process.on('warning', ({ message }) => warnings.push(message));
const client = await connect({ endpoints: address, deadlineMs: 60_000 });
const count = () =>
  lock(client, 'counter-lock', { ttlSeconds: 60 }, async () => {
    await client.put('counter', String(Number((await client.get('counter'))?.value ?? 0) + 1));
  });
await register(client, 'cart', { id, address: id + ':80', drainMs: 0, ttlSeconds: 60 });
const cart = await discover(client, 'cart');
await schedule(client, 'job', '* * * * * *', { missed: 'all', ttlSeconds: 60 }, async (_, dueAt) => {
  await client.put('runs/' + dueAt.getTime() / 1000 + '/' + crypto.randomUUID(), release);
});
await shards(client, 'tenants', 4, { ttlSeconds: 60 }, async ({ signal }) => {
  if (!signal.aborted) await new Promise((resolve) => signal.addEventListener('abort', resolve));
});
process.on('message', async (order) => {
  if (order === 'examine') {
    const { findings, checks } = await operations(client).doctor.check({ deadlineMs: 60_000 });
    return process.send([...warnings, ...findings, ...checks.filter(({ state }) => state !== 'passed')]);
  }
  if (order === 'count') for (let round = 0; round < 3; round++) await count();
  process.send(cart.instances.map(({ id }) => id).sort());
});
process.on('disconnect', () => client.drain().then(() => client.close()));
process.send('ready');
`;

type Release = 'old' | 'new';

const title =
  'processes of the last release and of today run no time twice, hold a lock one at a time, find each other, and give no finding';

test.concurrent(title, async ({ skip, expect, onTestFinished }) => {
  const dir = dirname((await buildRecipes(lastRelease, moreExports)) ?? skip(`the checkout lacks ${lastRelease}`));
  const program = join(dir, 'member.mjs');
  writeFileSync(program, member);
  const members = new Map<string, ChildProcess>();
  onTestFinished(() => {
    for (const child of members.values()) child.kill('SIGKILL');
    rmSync(dir, { recursive: true });
  });
  await using server = await launchServer();
  await using client = await connect({ endpoints: server.address, deadlineMs: patienceMs });
  const ops = operations(client);
  const findings: Finding[] = [];
  const doctor = ops.doctor.watch({ deadlineMs: patienceMs }).subscribe((diagnosis) => findings.push(...diagnosis.findings));
  const runs = async () =>
    (await client.list(prefix('runs/'))).kvs.map(({ key, value }) => ({ second: Number(key.split('/')[1]), by: value }));
  const further = async (count: number): Promise<void> => {
    const goal = (await runs()).length + count;
    await eventually(`${count} more runs`, async () => (await runs()).length >= goal, patienceMs);
  };
  const ask = async (child: ChildProcess, order: 'count' | 'list' | 'examine'): Promise<unknown> => {
    child.send(order);
    return (await once(child, 'message'))[0];
  };
  const idsOf = (release: Release): string[] => [`${release}-1`, `${release}-2`];
  const start = (release: Release): Promise<unknown> =>
    Promise.all(
      idsOf(release).map((id) => {
        const child = spawn(process.execPath, [program, release, server.address, id], { stdio: ['ignore', 'inherit', 'inherit', 'ipc'] });
        members.set(id, child);
        return once(child, 'message');
      }),
    );
  const stop = async (release: Release): Promise<void> => {
    for (const id of idsOf(release)) {
      const child = members.get(id) as ChildProcess;
      child.disconnect();
      expect((await once(child, 'exit'))[0]).toBe(0);
      members.delete(id);
      // The lists show a death at once, for which the doctor would wait longer than this deploy takes.
      const lists = await Promise.all([ops.services.list(), ops.jobs.list(), ops.shards.list()]);
      expect(lists.flatMap(({ absent = [] }) => absent).filter(({ state }) => state === 'died')).toEqual([]);
    }
  };
  const workTogether = async (): Promise<void> => {
    const ids = [...members.keys()].sort().join();
    await Promise.all([further(2), ...[...members.values()].map((child) => ask(child, 'count'))]);
    for (const child of members.values()) await eventually('all are listed', async () => `${await ask(child, 'list')}` === ids, patienceMs);
    expect(await Promise.all([...members.values()].map((child) => ask(child, 'examine')))).toEqual([[], [], [], []]);
  };

  await Promise.all([start('old'), start('new')]);
  await workTogether();
  await stop('old');
  await further(1);
  await start('old');
  await workTogether();
  await stop('new');
  await further(1);
  doctor.unsubscribe();
  expect(findings).toEqual([]);
  await stop('old');
  expect((await client.list(prefix('conclave/presence/'))).count).toBe(3);

  const all = await runs();
  expect(all.map(({ second }) => second)).toEqual(all.map((_, at) => (all[0]?.second ?? 0) + at));
  expect(new Set(all.map(({ by }) => by))).toEqual(new Set(['old', 'new']));
  expect((await client.get('counter'))?.value).toBe('24');
});
