// Today's `conclave serve` takes over the data dirs, secret, URLs, roles and backups of the last release.
import { cpSync, readdirSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { campaign, config, lock, register, schedule } from '@conclave/recipes';
import { shards } from '@conclave/recipes/kit';
import { connect } from '@conclave/sdk';
import { captureWarnings, eventually, ScratchDir, ServeCluster } from '@conclave/testkit';
import { generateIdentity, identityToRecipient } from 'age-encryption';
import { expect, test } from 'vitest';
import { z } from 'zod';
import { command, commandOf } from '../../faults/serve/command.ts';
import { lastRelease } from '../versions.ts';
import { buildCommand } from './release.ts';

const patienceMs = 120_000;

/** Uses today's recipes with the URL of a service, and returns a fencing token. */
async function workAs(url: string): Promise<bigint> {
  using warnings = captureWarnings();
  await using client = await connect(url, { deadlineMs: patienceMs });
  const settings = await config(client, 'cart', { schema: z.object({ limit: z.number() }), report: true });
  expect(settings.value).toEqual({ limit: 7 });
  await register(client, 'cart', { address: 'web-1:80', drainMs: 0, ttlSeconds: 60 });
  await (await campaign(client, 'cart/leader', { ttlSeconds: 60 })).resign();
  await shards(client, 'cart/tenants', 1, { ttlSeconds: 60 }, ({ signal }) => new Promise((end) => signal.addEventListener('abort', end)));
  await new Promise((ran, failed) => void schedule(client, 'cart/report', '* * * * * *', { ttlSeconds: 60 }, ran).catch(failed));
  const token = await lock(client, 'cart/7', { ttlSeconds: 60 }, async (held) => held.token);
  await client.drain();
  expect(warnings.all).toEqual([]);
  return token;
}

/** Waits for a backup that has all writes so far, and returns the path of a copy beside its folder. */
async function copyOfNewBackup(backupDir: string, ending: string): Promise<string> {
  const backups = (): string[] => readdirSync(backupDir).filter((name) => name.endsWith(ending));
  const copy = join(backupDir, '..', `copy${ending}`);
  // The next backup may have begun before the last write.
  for (let count = 0; count < 2; count++) {
    const before = backups();
    const name = await eventually('there is a new backup', () => backups().find((one) => !before.includes(one)), patienceMs);
    cpSync(join(backupDir, name), copy);
  }
  return copy;
}

test('a cluster of the last release is upgraded, rolled back and restored, and the URL of its service keeps working', async ({ skip }) => {
  const earlier = (await buildCommand(lastRelease)) ?? skip(`the checkout lacks ${lastRelease}`);
  const oldCommand = commandOf(earlier);
  using dir = new ScratchDir('serve-upgrade');
  const backupDir = join(dir.path, 'backups');
  await using cluster = new ServeCluster({ args: ['--backup-dir', backupDir, '--backup-interval', '1s'] });
  const machines = await cluster.add(3);
  const first = machines[0]!;
  const secret = (await oldCommand('secret')).trim();
  for (const machine of machines) {
    machine.writeSecrets([secret]);
    machine.script = earlier;
    await machine.start();
  }
  await cluster.whole();
  const asRoot = ['--secret-file', first.secretFile, '--url', cluster.endpoints.join(), '--timeout', '2m'];
  const url = (await oldCommand('access', 'add', 'cart', ...asRoot)).trim();
  await oldCommand('config', 'set', 'cart', 'limit', '7', '--yes', ...asRoot);
  const tokens = [await workAs(url)];

  const oldBackup = await copyOfNewBackup(backupDir, '.db');

  const ids = await Promise.all(machines.map((machine) => machine.id()));
  // Upgrade, roll back, and upgrade again.
  for (const script of [undefined, earlier, undefined])
    for (const machine of machines) {
      await (machine === first ? machine.kill() : machine.stop());
      machine.script = script;
      await machine.start();
      await cluster.whole();
      tokens.push(await workAs(url));
    }
  // A machine that could not open its data would have healed, under a new id.
  expect(await Promise.all(machines.map((machine) => machine.id()))).toEqual(ids);

  await Promise.all(machines.map((machine) => machine.wipe()));
  await command('serve', 'restore', oldBackup, '--data-dir', first.dataDir, '--yes');
  await first.start();
  await first.until('serving');
  tokens.push(await workAs(url));
  expect(tokens).toEqual(tokens.toSorted((one, other) => Number(one - other)));
});

test('the last release and today restore the encrypted backups of each other', async ({ skip }) => {
  const earlier = (await buildCommand(lastRelease)) ?? skip(`the checkout lacks ${lastRelease}`);
  using dir = new ScratchDir('serve-upgrade');
  const backupDir = join(dir.path, 'backups');
  const identityFile = join(dir.path, 'identity');
  const identity = await generateIdentity();
  writeFileSync(identityFile, identity);
  const recipient = await identityToRecipient(identity);
  await using cluster = new ServeCluster({ args: ['--backup-dir', backupDir, '--backup-interval', '1s', '--backup-recipient', recipient] });
  const machine = (await cluster.add(1))[0]!;
  machine.script = earlier;
  await machine.start();
  await machine.until('serving');
  const asRoot = ['--secret-file', machine.secretFile, '--url', machine.address, '--timeout', '2m'];

  for (const next of [
    { value: 'for today', script: undefined, run: command },
    { value: 'for the release', script: earlier, run: commandOf(earlier) },
  ]) {
    await command('put', 'order', next.value, ...asRoot);
    const backup = await copyOfNewBackup(backupDir, '.db.age');
    await machine.wipe();
    await next.run('serve', 'restore', backup, '--identity-file', identityFile, '--data-dir', machine.dataDir, '--yes');
    machine.script = next.script;
    await machine.start();
    await machine.until('serving');
    expect(await command('get', 'order', ...asRoot)).toContain(next.value);
  }
});
