// Proves the way from a secret to a service that holds a lock, with a real process of `conclave serve`.
import { execFile } from 'node:child_process';
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { parseEnv, promisify } from 'node:util';
import { lock } from '@conclave/recipes';
import { connect } from '@conclave/sdk';
import { etcdBinary, ScratchDir, ServeCluster } from '@conclave/testkit';
import { expect, test } from 'vitest';
import { conclave, inProcess } from './conclave.ts';

test('a service takes a lock with only the printed URL, and etcdctl connects with the files', async () => {
  using dir = new ScratchDir('access');
  await using cluster = new ServeCluster();
  await cluster.start(1);
  const machine = cluster.machines[0]!;
  const startLog = machine.output;
  const asRoot = ['--secret-file', machine.secretFile, '--url', machine.address, '--timeout', '60s'];

  const added = await inProcess(['access', 'add', 'cart', '--files', dir.path, ...asRoot]).ended;
  expect(added.stderr).not.toContain('warning');
  expect(added.stdout.split('@')[1]).toBe(`${machine.address}?pin=${machine.root.tls.pin}\n`);
  await using client = await connect(added.stdout.trim(), { deadlineMs: 60_000 });
  expect(await lock(client, 'cart', async () => 'held')).toBe('held');
  expect(machine.output.slice(startLog.length)).not.toContain('rejected connection');

  const inherited = await conclave([...asRoot, 'lock', 'job', '--', 'env']);
  expect(inherited.stdout).toContain('CONCLAVE_TOKEN=');
  for (const hidden of [cluster.secret, machine.root.credentials.password, machine.secretFile])
    expect(inherited.stdout).not.toContain(hidden);

  const page = inProcess(['ui', '--port', '0', ...asRoot]);
  await page.until('Ctrl-C stops the dashboard');
  page.signal('SIGINT');
  await page.ended;

  const etcdctl = etcdBinary('3.5', 'etcdctl');
  if (etcdctl === undefined) return;
  const env = parseEnv(readFileSync(join(dir.path, 'cart.env'), 'utf8'));
  expect((await promisify(execFile)(etcdctl, ['put', 'cart/a', '1', '--command-timeout=60s'], { env })).stdout).toBe('OK\n');
  await inProcess(['users', 'grant', 'cart', 'root', ...asRoot]).ended;
  expect((await promisify(execFile)(etcdctl, ['user', 'list', '--command-timeout=60s'], { env })).stdout).toContain('cart\n');
});
