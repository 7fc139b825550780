// Today's `conclave serve` takes over the data dirs, secret, URLs, roles and backups of an earlier release.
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
import { sampleOfCommitsSince, versions } from '../versions.ts';
import { buildCommand } from './release.ts';

const commits = sampleOfCommitsSince('0.3.0');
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

test.for(commits)(
  'a cluster of %s is upgraded and restored, and the URL and role of its service keep working',
  async (commit, { skip }) => {
    const earlier = (await buildCommand(commit)) ?? skip(`the checkout lacks ${commit}`);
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
    for (const machine of machines) {
      await (machine === first ? machine.kill() : machine.stop());
      machine.script = undefined;
      await machine.start();
      await cluster.whole();
      tokens.push(await workAs(url));
    }
    // Roll back to the last release, and upgrade again.
    for (const script of commit === commits.at(-1) ? [earlier, undefined] : [])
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
  },
);

test.for(sampleOfCommitsSince('0.4.0'))('%s and today restore the encrypted backups of each other', async (commit, { skip }) => {
  const earlier = (await buildCommand(commit)) ?? skip(`the checkout lacks ${commit}`);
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

test('the record of a replaced secret does not disturb 0.3.0, which does not know it', async ({ skip }) => {
  const commit = versions['0.3.0'];
  const earlier = (await buildCommand(commit)) ?? skip(`the checkout lacks ${commit}`);
  await using cluster = new ServeCluster();
  await cluster.start(1);
  const machine = cluster.machines[0]!;
  const restart = async (script: string | undefined, secret: string): Promise<void> => {
    await machine.stop();
    machine.script = script;
    machine.writeSecrets([secret]);
    await machine.start();
    await cluster.whole();
  };
  const asRoot = ['--secret-file', machine.secretFile, '--url', machine.address, '--timeout', '2m'];
  const url = (await command('access', 'add', 'cart', ...asRoot)).trim();
  await restart(undefined, (await command('secret')).trim());
  await restart(earlier, cluster.secret);
  for (const run of [command, commandOf(earlier)]) {
    expect(await run('users', ...asRoot)).toContain('replaced-secret-');
    expect(await run('access', 'list', ...asRoot)).not.toContain('replaced-secret-');
  }
  await command('put', 'cart/a', '1', '--url', url, '--timeout', '2m');
  await restart(undefined, cluster.secret);
  await eventually('the record is gone', async () => !(await command('users', ...asRoot)).includes('replaced-secret-'), patienceMs);
});
