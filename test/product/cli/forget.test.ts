// Runs the commands that show and forget what has died or stopped, and the doctor beside a standby.
import { register, schedule } from '@conclave/recipes';
import { shards } from '@conclave/recipes/kit';
import { operations } from '@conclave/recipes/operations';
import { connect } from '@conclave/sdk';
import { startServer } from '@conclave/server';
import { eventually } from '@conclave/testkit';
import { expect, test } from 'vitest';
import { inProcess } from './conclave.ts';

test('lists a stopped service, job and group, and forgets each only after its end', async () => {
  await using server = await startServer({ listen: '127.0.0.1:0' });
  const url = `${server.endpoints[0]}`;
  await using client = await connect(url);
  const ops = operations(client);
  const run = (line: string) => inProcess(line.split(' '), { url }).ended;
  const kinds = [
    ['service', 'services', await register(client, 'cart', { address: '10.0.0.1:80', drainMs: 0 }), () => ops.services.list()],
    ['job', 'jobs', await schedule(client, 'cart', '0 3 29 2 *', () => undefined), () => ops.jobs.list()],
    [
      'shards',
      'shards',
      await shards(client, 'cart', 1, ({ signal }) => new Promise((done) => signal.addEventListener('abort', done))),
      () => ops.shards.list(),
    ],
  ] as const;
  for (const [kind, command, process, list] of kinds) {
    await eventually('the record', async () => (await list()).unrecorded === undefined);
    expect((await run(`forget ${kind} cart --yes`)).stderr).toContain('is not known to have died or stopped');
    await process.close();
    await eventually('the stop', async () => (await list()).absent !== undefined);
    expect((await run(command)).stdout).toMatch(/cart .*stopped/);
    expect((await run(`${command} cart`)).stdout).toContain('"cart" was stopped');
    expect((await run(`forget ${kind} catr --yes`)).stderr).toContain('did you mean "cart"?');
    expect((await run(`forget ${kind} cart`)).stderr).toContain('pass --yes');
    expect((await run(`forget ${kind} cart --yes --reason retired`)).stdout).toContain('Forgot');
    expect((await run(command)).stdout).not.toContain('cart');
  }
  expect((await run('changes --kind absence')).stdout).toMatch(/forget +absence shards\/cart +.*retired/);
});

test('the doctor exits with 0 beside a standby that has waited for a lock for long, and names the holder', async () => {
  await using server = await startServer({ listen: '127.0.0.1:0' });
  const url = `${server.endpoints[0]}`;
  await using client = await connect(url);
  for (const host of ['active', 'standby']) {
    const lease = await client.lease.grant({ ttlSeconds: 600 });
    const asker = { kind: 'lock', application: 'shop', host, pid: 7, askedAt: new Date(Date.now() - 3_600_000) };
    await client.put(`report/${lease.id.toString(16)}`, JSON.stringify(asker), { lease });
  }
  const { code, stdout } = await inProcess(['doctor'], { url }).ended;
  expect(code).toBe(0);
  expect(stdout).toMatch(/notice: A process has waited for the lock report.*shop on active, pid 7 holds it/s);
});
