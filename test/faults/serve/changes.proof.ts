// Changes a cluster of `conclave serve` on purpose while clients work: its members, its secret, its clocks and its files.
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { text } from 'node:stream/consumers';
import { Auth, Maintenance } from '@conclave/protocol';
import { connect, prefix } from '@conclave/sdk';
import { Secret } from '@conclave/server/internal/secret';
import { eventually, ProcessFaults, RawClient, ScratchDir, ServeCluster, type ServeMachine } from '@conclave/testkit';
import { systemRuntime } from '@conclave/wire';
import { grpcTransport } from '@conclave/wire/grpc-client';
import { describe, expect, test } from 'vitest';
import { command } from './command.ts';
import { type Drill, runDrill, service } from './drill.ts';

/** Adds machines to the list and starts them. The load uses them once they vote. */
async function grow(drill: Drill, count: number, prepare?: () => Promise<void>): Promise<void> {
  const added = await drill.cluster.add(count);
  for (const machine of added) await machine.start();
  await prepare?.();
  await drill.cluster.whole();
  for (const { address } of added) await drill.workload.addMember(address);
  await drill.recovered();
}

/** Returns whether a new client with this pin and login gets an answer from the machine. */
async function admits({ address }: ServeMachine, { pin }: Secret, credentials: typeof service): Promise<boolean> {
  await using client = await connect({ endpoints: address, tls: { pin }, credentials, lazy: true, log: false });
  return await client.get('cold/0').then(
    () => true,
    () => false,
  );
}

function rootOf({ user, password }: Secret): typeof service {
  return { username: user, password };
}

describe.concurrent('under load', () => {
  test('one member without a list grows to three and to five', () =>
    runDrill('growth', { hasOutages: true }, async (drill) => {
      await drill.cluster.add(1);
      await drill.machine(1).start([]);
      await drill.cluster.whole();
      await drill.startLoad();
      await grow(drill, 2, async () => {
        await drill.machine(2).until('waiting', /not in the list of peers/);
        await drill.machine(1).stop();
        await drill.machine(1).start();
      });
      await grow(drill, 2);
      await drill.judge();
    }));

  test('the secret is replaced in three steps, machine by machine', () =>
    runDrill('secret', {}, async (drill) => {
      const { cluster } = drill;
      await drill.start(3);
      const nextText = (await command('secret')).trim();
      const old = new Secret(cluster.secret);
      const next = new Secret(nextText);
      using dir = new ScratchDir('secrets');
      const bothFile = join(dir.path, 'both.secret');
      writeFileSync(bothFile, `${cluster.secret}\n${nextText}\n`);
      /** Restarts a member after each file, because connections that exist are not verified again. */
      const write = async (secrets: readonly string[], pins: readonly Secret[]): Promise<void> => {
        for (const [at, machine] of cluster.machines.entries()) {
          machine.writeSecrets(secrets);
          for (const pin of pins) await eventually(`${machine.name} admits a service`, () => admits(machine, pin, service));
          for (const { address } of cluster.machines)
            await command('users', '--secret-file', bothFile, '--url', address, '--timeout', '60s');
          const other = drill.machine(((at + 1) % 3) + 1);
          await other.stop();
          await other.start();
          await drill.recovered();
        }
      };
      await write([cluster.secret, nextText], [old, next]);
      for (const machine of cluster.machines) await eventually('the new root logs in', () => admits(machine, next, rootOf(next)));

      drill.tls.pin = next.pin;
      await write([nextText], [next]);

      await using root = await drill.root();
      await eventually('the old root is deleted', async () => !(await root.users.list()).includes(old.user));
      for (const machine of cluster.machines) {
        expect(await admits(machine, old, service)).toBe(false);
        expect((await machine.call(Auth.methods.authenticate, { name: old.user, password: old.password })).message).toMatch(/failed/);
        expect(machine.output).not.toContain(nextText);
      }
      await drill.judge();
    }));

  test('a removed member stays out across restarts and a wiped disk, until it is added', () =>
    runDrill('removal', { hasOutages: true }, async (drill) => {
      const { cluster } = drill;
      await drill.start(3);
      const removed = await cluster.leader();
      const rest = cluster.machines.filter((machine) => machine !== removed);
      const asRoot = ['--secret-file', removed.secretFile, '--url', (await drill.follower()).address];
      const barred = /a command has removed this machine/;
      await command('members', 'remove', removed.address, '--yes', ...asRoot);
      await removed.until('stopped', barred);
      await removed.start();
      await removed.until('stopped', barred);
      for (const machine of rest) {
        await machine.stop();
        await machine.start();
        await cluster.whole(rest);
      }
      await removed.wipe();
      await removed.start();
      const { message } = await removed.until('stopped', barred);
      await cluster.whole(rest);

      const [, cure = ''] = /run "conclave ([^"]+)"/.exec(message) ?? [];
      await command(...cure.split(' '), ...asRoot);
      await drill.judge();
    }));

  // Each member is due once it has compacted, so the leader may be due first. The simulation checks the order of members that are all due.
  test('the members defragment by themselves, one at a time', () =>
    runDrill('defragmentation', {}, async (drill) => {
      const { cluster } = drill;
      const sizeOf = async (machine: ServeMachine): Promise<number> =>
        (await eventually('it tells its size', async () => (await machine.call(Maintenance.methods.status, {})).response)).dbSize;
      const largeBytes = 80 * 2 ** 20;
      await cluster.start(3);
      await using root = await drill.root();
      for (let at = 0; at < 80; at++) await root.put(`large/${at}`, Buffer.alloc(2 ** 20, 'v'));
      for (const machine of cluster.machines) await eventually('its file has grown', async () => (await sizeOf(machine)) > largeBytes);
      await root.delete(prefix('large/'));
      // The load compacts the history, which frees the pages.
      await drill.startLoad({ historyKept: 50 });
      for (const machine of cluster.machines)
        await eventually('its file has shrunk', async () => (await sizeOf(machine)) < largeBytes / 2, 300_000);
      await drill.judge();
      const turns = cluster.machines.map(defragmentationOf).sort((a, b) => a.from - b.from);
      for (const [at, turn] of turns.slice(1).entries()) expect(turn.from).toBeGreaterThanOrEqual(turns[at]!.until);
    }));

  test('certificates expire and are renewed', async () => {
    // The clients need the wrong clock too, and a process gets it only at its start.
    using clock = new ProcessFaults();
    const args = ['--conditions=@conclave/source', 'test/faults/serve/clocks.ts'];
    const child = spawn(process.execPath, args, {
      env: { ...process.env, ...clock.environment },
      stdio: ['ignore', 'ignore', 'pipe', 'ipc'],
    });
    child.on('message', (offsetMs: number) => {
      clock.set([{ on: 'clock', offsetMs }]);
      child.send('set');
    });
    const [errors, [code]] = await Promise.all([text(child.stderr!), once(child, 'exit')]);
    expect(code, errors).toBe(0);
  });
});

describe.concurrent('a single machine', () => {
  test('accepts a token from before its restart', async () => {
    await using cluster = new ServeCluster();
    await cluster.start(1);
    const machine = await cluster.leader();
    const { tls, credentials } = machine.root;
    const login = await machine.call(Auth.methods.authenticate, { name: credentials.username, password: credentials.password });
    await machine.kill();
    await machine.start();
    await cluster.whole();
    const client = new RawClient(grpcTransport({ runtime: systemRuntime(), tls })(machine.address));
    const answer = await client.unary(Auth.methods.userList, {}, { timeoutMs: 60_000, metadata: { token: login.response!.token } });
    client.connection.close();
    expect(answer.response?.users).toContain(credentials.username);
  });

  test('gives its command a backup without the secret, and reports a failure of the command as a metric', async () => {
    using folder = new ScratchDir('backups');
    using elsewhere = new ScratchDir('copies');
    const copy = join(elsewhere.path, 'copy.db');
    const carry = `cp "$CONCLAVE_BACKUP_FILE" '${copy}'; exit 3`;
    await using cluster = new ServeCluster({ args: ['--backup-dir', folder.path, '--backup-command', carry] });
    await cluster.start(1);
    const machine = await cluster.leader();
    const metrics = async (): Promise<string> => await (await fetch(`${machine.statusUrl}/metrics`)).text();
    await eventually('the failure is a metric', async () => (await metrics()).includes('conclave_serve_backup_failing 1\n'));
    await machine.stop();
    const backup = readFileSync(copy);
    const { user, password } = new Secret(cluster.secret);
    expect(backup.includes(user)).toBe(true);
    expect(backup.includes(password)).toBe(false);
    expect(backup.includes(cluster.secret.trim().slice(-32))).toBe(false);
  });
});

/** Returns the times between which a member has defragmented, from its log. */
function defragmentationOf({ output }: ServeMachine): { readonly from: number; readonly until: number } {
  const timeOf = (message: RegExp): number => {
    const line = output.split('\n').find((one) => message.test(one));
    if (line === undefined) throw new Error(`the log has no line with ${message}`);
    return Date.parse((JSON.parse(line) as { ts: string }).ts);
  };
  return { from: timeOf(/"state":"defragmenting"/), until: timeOf(/"msg":"defragmented/) };
}
