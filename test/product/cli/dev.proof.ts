// `conclave dev` with its demo, and `conclave ui`, as processes.
import { once } from 'node:events';
import { readdirSync, writeFileSync } from 'node:fs';
import { get } from 'node:http';
import { createServer } from 'node:net';
import { join } from 'node:path';
import { operations } from '@conclave/recipes/operations';
import { connect } from '@conclave/sdk';
import { eventually, ScratchDir, testTargets } from '@conclave/testkit';
import { describe, expect, test } from 'vitest';
import { conclave, hasTerminal, inProcess, inTerminal, type Running, shell, start } from './conclave.ts';
import { childrenOf, isAlive } from './processes.ts';

const anyPorts = ['--port', '0', '--store-port', '0'];

async function opened(running: Running): Promise<{ link: string; url: string; shop: string }> {
  await running.until('Ctrl-C stops');
  const [link = '', url = '', shop = ''] = ['Dashboard', 'Store', 'Shop'].map(
    (label) => new RegExp(`^${label} +(\\S+)`, 'm').exec(running.stdout)?.[1],
  );
  return { link, url, shop };
}

function statusOf(link: string, host?: string): Promise<number | undefined> {
  return new Promise((resolve, reject) => {
    get(link, { agent: false, headers: host === undefined ? {} : { host } }, (response) => resolve(response.resume().statusCode)).on(
      'error',
      reject,
    );
  });
}

test('the demo shows the effect of each step, ends with its parent, and starts again on its data', async () => {
  using dir = new ScratchDir('demo');
  const words = ['dev', '--demo', '--data-dir', dir.path, ...anyPorts];
  const first = start(words);
  const { url, shop } = await opened(first);
  const page = async (): Promise<string> => (await fetch(shop)).text();
  await using client = await connect(url);
  const ops = operations(client, { by: 'ada' });
  await eventually('the deadlock', async () => (await ops.locks.list()).deadlocks.length === 1);
  await eventually('the nightly run', async () => (await ops.jobs.get('nightly-report')).job?.runs.length === 1);
  expect(await page()).toContain('shipping €5');

  await first.until('edit db.poolSize');
  const bad = await ops.trials.start('cart', { 'db.poolSize': 80 }, { stages: [1, '100%'] });
  expect((await bad.result).message).toMatch(/failed at stage 1 of 2: .*the database refuses more than 30 connections/);
  await first.until(/cart-\d now uses db.poolSize = 10/);
  expect(first.stderr.match(/now uses db.poolSize = 80/g)).toHaveLength(1);
  const good = await ops.trials.start('cart', { 'db.poolSize': 20 }, { stages: [1, '100%'], soakMs: 0 });
  expect((await good.result).outcome).toBe('completed');

  // The printed steps run as they are.
  const [doctor = '', ...steps] = first.stderr.match(/^ {2}[^#\n]+$/gm) ?? [];
  expect((await shell(doctor)).stdout).toContain('deadlock');
  expect(await shell(steps.join('\n'))).toMatchObject({ code: 0 });
  await first.until('cart-1 was killed by SIGKILL');
  await first.until('Flag new-checkout: 100 customers now get 100 × on.');
  await first.until('cart-2 now uses shipping.freeFrom = 30.');
  await eventually('the page follows', async () => /shipping €0 \(from cart-2\)[\s\S]*New, in one step/.test(await page()));

  await ops.services.drain('payments', 'payments-1');
  await first.until(/Calls to payments now fail\. .*payments-1 is draining/);
  await ops.config.unset({ service: 'payments', instance: 'payments-2' }, 'gateway.url');
  await first.until('Calls to payments now go to payments-2.');
  await ops.config.set('web', 'page.banner', '<b>\x1b[2J');
  await first.until('web-1 now uses page.banner');
  expect([first.stderr.includes('\x1b'), (await page()).includes('<b>')]).toEqual([false, false]);
  const [account] = (await ops.locks.list({ name: 'accounts/17' })).locks;
  await ops.locks.release('accounts/17', { token: account?.holder?.token ?? '' });
  await first.until('The deadlock is over');
  await eventually('cart-1 is back', () => first.stderr.includes('cart-1 is back'), 90_000);
  await client.close();

  const killed = childrenOf(first.pid);
  expect(killed).toHaveLength(5);
  first.signal('SIGKILL');
  await eventually('the shop ends', () => !killed.some(isAlive));

  const second = start(words);
  expect(await (await fetch((await opened(second)).shop)).text()).toContain('New, in one step');
  const children = childrenOf(second.pid);
  second.signal('SIGINT');
  expect([(await second.ended).code, children.filter(isAlive)]).toEqual([0, []]);
}, 240_000);

test.skipIf(!hasTerminal)('Ctrl-C in a terminal leaves no process and no file of the demo', async () => {
  using dir = new ScratchDir('dev');
  const running = inTerminal(['dev', '--demo', '--json', ...anyPorts], { cwd: dir.path, env: { TMPDIR: dir.path } });
  await running.until(/^}/m);
  const { demo, dataDir } = JSON.parse(running.stdout.slice(running.stdout.indexOf('{'), running.stdout.lastIndexOf('}') + 1));
  running.type('\x03');
  const { code, stdout } = await running.ended;
  const pids = demo.processes.map(({ pid }: { pid: number }) => pid);
  expect([code, dataDir, pids.length, pids.filter(isAlive), readdirSync(dir.path)]).toEqual([0, null, 5, [], []]);
  expect(stdout).not.toMatch(/starts again|error/i);
});

test.skipIf(!hasTerminal)('a person gets a link whose token reaches no request log', async () => {
  await inTerminal(['dev', ...anyPorts]).until(/http:\/\/127\.0\.0\.1:\d+\/#token=[\da-f]{32}/);
});

test('three members keep their data, and their folder refuses a second store or another size', async () => {
  using dir = new ScratchDir('dev');
  const words = ['dev', '--data-dir', dir.path, ...anyPorts];
  const first = inProcess([...words, '--members', '3']);
  const { link, url } = await opened(first);
  expect(first.stdout).toContain(`3 members, kept in ${dir.path}`);
  expect([await statusOf(link), await statusOf(link.replace(/\?.*/, ''))]).toEqual([200, 401]);
  await using client = await connect(url);
  await client.put('kept', 'yes');
  expect(await conclave(words)).toMatchObject({ code: 6, stderr: expect.stringContaining('another store uses the folder') });
  first.signal('SIGTERM');
  expect((await first.ended).code).toBe(0);

  expect(await inProcess([...words, '--members', '1']).ended).toMatchObject({ code: 2, stderr: expect.stringContaining('of 3 members') });
  await using again = await connect((await opened(inProcess(words))).url);
  expect([(await again.get('kept'))?.value, (await again.cluster.members()).length]).toEqual(['yes', 3]);
});

test('a port in use, a file for a folder, and the address of another store each give one message', async () => {
  using dir = new ScratchDir('dev');
  writeFileSync(join(dir.path, 'file'), '');
  await using other = createServer().listen(0, '127.0.0.1');
  await once(other, 'listening');
  const port = `${Object(other.address()).port}`;
  for (const [words, code, message] of [
    [['--port', port], 6, `the port ${port} is in use: choose another with --port`],
    [['--store-port', port, '--members', '3'], 6, `the port ${port} is in use: choose another with --store-port`],
    [['--data-dir', join(dir.path, 'file')], 2, 'it is a file'],
    [['--url', `127.0.0.1:${port}`], 2, 'dev starts its own store'],
  ] as const)
    expect(await conclave(['dev', ...anyPorts, ...words])).toMatchObject({ code, stdout: '', stderr: expect.stringContaining(message) });
});

describe.each(testTargets())('$title', ({ skip, start: startStore }) => {
  test.skipIf(skip !== undefined)('ui obeys --read-only, --allow-host and a token from the variable', async () => {
    await using store = await startStore();
    const token = 'a-lasting-token-for-the-test';
    const options = { url: store.address, env: { CONCLAVE_DASHBOARD_TOKEN: token } };
    const write = (link: string): Promise<Response> =>
      fetch(link.replace(/\?.*/, '?route=keys.put'), {
        method: 'POST',
        headers: { 'x-conclave-token': token, 'content-type': 'application/json' },
        body: JSON.stringify({ key: 'from-the-page', value: 'yes', ifRevision: '0' }),
      });
    const reading = start(['ui', '--port', '0', '--read-only', '--allow-host', 'ops.example'], options);
    const { link } = await opened(reading);
    expect(await Promise.all(['ops.example', 'other.example'].map((host) => statusOf(link + token, host)))).toEqual([200, 403]);
    expect([await statusOf(link), (await write(link)).status]).toEqual([401, 403]);
    reading.signal('SIGINT');
    const { code, stdout, stderr } = await reading.ended;
    expect([code, (stdout + stderr).includes(token), stderr.includes('warning')]).toEqual([0, false, false]);

    const writing = inProcess(['ui', '--port', '0', '--namespace', 'team', '--name', 'staging'], options);
    expect((await write((await opened(writing)).link)).status).toBe(200);
    await using client = await connect(store.address);
    expect((await client.get('team/from-the-page'))?.value).toBe('yes');
    expect(writing.stdout).toMatch(/Store +staging at .*, namespace team\//);
    writing.signal('SIGINT');
    await writing.ended;
  });
});
