// Brings `conclave serve` into the situations in which it suggests commands, takes them from its messages, and runs them. The
// advice for a lost majority, wiped disks and a suspect disk is in recovery.proof.ts, and for a removed member in changes.proof.ts.
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { cpSync, readdirSync, readFileSync, renameSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { KV } from '@conclave/protocol';
import { connect } from '@conclave/sdk';
import { startServer } from '@conclave/server';
import { newSecret } from '@conclave/server/internal/secret';
import { etcdBinary, eventually, launchEtcd, ScratchDir, ServeCluster, type ServeMachine } from '@conclave/testkit';
import { describe, expect, test } from 'vitest';
import { command } from './command.ts';
import { damageState, memberFolderOf } from './damage.ts';

const hangMs = 300_000;
const key = Buffer.from('orders');

/** Returns the words of the command in a message that has this verb. The doctor puts its own connection options first. */
function advised(message: string, verb: string): readonly string[] {
  const line = new RegExp(`"conclave ((?:--[^"]* )?${verb}[^"]*)"`).exec(message)?.[1];
  assert(line, `"${verb}" is not advised in: ${message}`);
  return (line.match(/'[^']*'|\S+/g) ?? []).map((word) => word.replaceAll("'", ''));
}

/** Stops the machines, runs the advised restore or reset on each, and starts them. */
async function follow(message: string, verbs: Partial<Record<'restore' | 'reset', readonly ServeMachine[]>>): Promise<void> {
  const all = Object.values(verbs).flat();
  await Promise.all(all.map((machine) => machine.stop()));
  for (const [verb, machines] of Object.entries(verbs))
    for (const { dataDir } of machines) await command(...advised(message, `serve ${verb}`), '--data-dir', dataDir, '--yes');
  for (const machine of all) await machine.start();
}

function asRoot({ address, secretFile }: ServeMachine, ...words: readonly string[]): Promise<string> {
  return command(...words, '--url', address, '--secret-file', secretFile, '--timeout', '2m');
}

/** Returns the doctor's cure for a finding; undefined without that finding. */
async function cureOf(machine: ServeMachine, code: string): Promise<string | undefined> {
  const ask = () => asRoot(machine, 'doctor', '--json').catch((error: { stdout: string }) => error.stdout);
  const findings = await eventually('the doctor answers', async () => JSON.parse((await ask()) || '{}').findings, hangMs);
  return findings.find((finding: { code: string }) => finding.code === code)?.cure;
}

function write(machine: ServeMachine, value: string): Promise<number> {
  const put = async () => (await machine.call(KV.methods.put, { key, value: Buffer.from(value) })).response?.header?.revision;
  return eventually('a write succeeds', put, hangMs);
}

/** Checks that all machines serve the value `kept`, and go on above its revision. */
async function expectKept(cluster: ServeCluster, revision: number, machines = cluster.machines): Promise<void> {
  await cluster.whole(machines);
  const last = machines.at(-1)!;
  expect(await asRoot(last, 'get', 'orders')).toContain('kept');
  expect(await write(last, 'kept')).toBeGreaterThan(revision);
}

async function refusalOf(machine: ServeMachine): Promise<string> {
  await machine.start();
  await machine.exited;
  return machine.output;
}

function untilFile(folder: string, ending: string): Promise<string> {
  return eventually(`a file ends with ${ending}`, () => readdirSync(folder).find((name) => name.endsWith(ending)), hangMs);
}

/** Copies the disks of all machines, and returns a function that stops them and puts the copies back. */
async function snapshot(cluster: ServeCluster): Promise<() => Promise<void>> {
  const { machines } = cluster;
  await Promise.all(machines.map((machine) => machine.stop()));
  for (const { dataDir } of machines) cpSync(dataDir, `${dataDir}.old`, { recursive: true });
  for (const machine of machines) await machine.start();
  await cluster.whole();
  return async () => {
    await Promise.all(machines.map((machine) => machine.wipe()));
    for (const { dataDir } of machines) renameSync(`${dataDir}.old`, dataDir);
  };
}

/** Founds a cluster on each of the first two machines. Returns the revision of the value in the first. */
async function foundTwo(cluster: ServeCluster): Promise<number> {
  for (const machine of cluster.machines.slice(0, 2)) {
    machine.writePeers([machine.address]);
    await machine.start();
    await cluster.whole([machine]);
  }
  return await write(cluster.machines[0]!, 'kept');
}

describe.concurrent('the advice of serve keeps the data', () => {
  test.for([1, 3])('when %i of three machines get new addresses', async (count) => {
    await using cluster = new ServeCluster();
    await cluster.start(3);
    const revision = await write(cluster.machines[0]!, 'kept');
    const old = cluster.machines.slice(0, count);
    await Promise.all(old.map((machine) => machine.stop()));
    const moved = await cluster.add(count);
    const machines = cluster.machines.slice(count);
    for (const machine of machines) machine.writePeers(machines.map(({ address }) => address));
    for (const [at, { dataDir }] of moved.entries()) renameSync(old[at]!.dataDir, dataDir);
    const [message = ''] = await Promise.all(moved.map(refusalOf));
    if (count === 3) {
      expect(await command('serve', 'restore', '--data-dir', moved[0]!.dataDir, '--dry-run')).toContain(`at revision ${revision}.`);
      await follow(message, { restore: moved.slice(0, 1), reset: moved.slice(1) });
    } else {
      await follow(message, { reset: moved });
      await moved[0]!.until('serving');
      await asRoot(machines[0]!, ...advised(message, 'members remove'), '--yes');
    }
    await expectKept(cluster, revision, machines);
  });

  test.for([1, 3])('when all disks of a cluster of %i go back behind its backups', async (size) => {
    using dir = new ScratchDir('advice');
    const folder = join(dir.path, 'the backups');
    await using cluster = new ServeCluster({ args: ['--backup-dir', folder, '--backup-interval', '2s'] });
    await cluster.start(size);
    const { machines } = cluster;
    const rollBack = await snapshot(cluster);
    const revision = await write(machines[0]!, 'kept');
    await untilFile(folder, `-r${revision}.db`);
    await rollBack();
    for (const machine of machines) await machine.start();
    for (const machine of machines) {
      await machine.until('stopped', /behind the cluster's own backup/);
      expect(await machine.id()).toBeUndefined();
      expect((await fetch(`${machine.statusUrl}/readyz`)).status).toBe(503);
    }
    // The stop outlasts a restart without the folder.
    renameSync(folder, `${folder}.away`);
    await machines[0]!.start();
    const { message } = await machines[0]!.until('stopped');
    cpSync(`${folder}.away`, folder, { recursive: true });
    await follow(message, { restore: machines.slice(0, 1), reset: machines.slice(1) });
    await expectKept(cluster, revision);
  });

  test('when a cluster that serves finds itself behind its backups', async () => {
    using dir = new ScratchDir('advice');
    const folder = join(dir.path, 'backups');
    await using cluster = new ServeCluster({ args: ['--backup-dir', folder, '--backup-interval', '2s'] });
    await cluster.start(1);
    const machine = cluster.machines[0]!;
    const rollBack = await snapshot(cluster);
    let revision = 0;
    for (let count = 0; count < 5; count++) revision = await write(machine, 'lost');
    await untilFile(folder, `-r${revision}.db`);
    await rollBack();
    renameSync(folder, `${folder}.away`);
    await machine.start();
    await write(machine, 'kept');
    cpSync(`${folder}.away`, folder, { recursive: true });
    const cure = await eventually('the doctor warns', () => cureOf(machine, 'behind-backups'), hangMs);
    await machine.until('serving');
    await follow(cure, { restore: [machine] });
    await expectKept(cluster, revision);
  });

  test('when only compressed backups are left', async () => {
    using dir = new ScratchDir('advice');
    const gzip = ['--backup-command', 'gzip "$CONCLAVE_BACKUP_FILE"'];
    await using cluster = new ServeCluster({ args: ['--backup-dir', dir.path, '--backup-interval', '2s', ...gzip] });
    await cluster.start(1);
    const machine = cluster.machines[0]!;
    const revision = await write(machine, 'kept');
    const file = join(dir.path, await untilFile(dir.path, `-r${revision}.db.gz`));
    await eventually('the doctor warns', () => cureOf(machine, 'backups-renamed'), hangMs);
    await machine.wipe();
    await machine.start();
    const { message } = await machine.until('stopped', /a cluster existed/);
    await machine.stop();
    const restore = (path: string) => command(...advised(message, 'serve restore'), path, '--data-dir', machine.dataDir, '--yes');
    await expect(restore(file)).rejects.toThrow('unpack it first');
    execFileSync('gunzip', [file]);
    await restore(file.replace(/\.gz$/, ''));
    await machine.start();
    await expectKept(cluster, revision);
  });

  test.for(['the old file', 'new URLs', 'a dismissal'])('when a secret replaces all others, and the cure is %s', async (way) => {
    await using cluster = new ServeCluster();
    await cluster.start(1);
    const machine = cluster.machines[0]!;
    const revision = await write(machine, 'kept');
    let url = await asRoot(machine, 'access', 'add', 'cart');
    if (way === 'new URLs') await machine.stop();
    machine.writeSecrets([newSecret(Date.now())]);
    if (way === 'new URLs') await machine.start();
    await cluster.whole();
    const cure = await eventually('the doctor warns', () => cureOf(machine, 'secret-replaced'), hangMs);
    expect(machine.output).toContain('CONCLAVE_SECRET_REPLACED');
    if (way === 'the old file') machine.writeSecrets([cluster.secret]);
    else if (way === 'a dismissal') await command(...advised(cure, 'users remove'), '--yes', '--timeout', '2m');
    else {
      const rotate = [...advised(cure.replace('NAME', 'cart'), 'access rotate'), '--timeout', '2m'];
      url = await command(...rotate);
      await command(...rotate, '--finish', '--yes');
    }
    await expectKept(cluster, revision);
    await eventually('the finding ends', async () => (await cureOf(machine, 'secret-replaced')) === undefined, hangMs);
    if (way !== 'a dismissal') await command('put', 'cart/a', '1', '--url', url.trim(), '--timeout', '2m');
  });

  test('when the only machine has lost serve.json', async () => {
    await using cluster = new ServeCluster();
    await cluster.start(1);
    const machine = cluster.machines[0]!;
    const revision = await write(machine, 'kept');
    await machine.kill();
    rmSync(join(machine.dataDir, 'serve.json'));
    await machine.start();
    await follow((await machine.until('stopped', /serve.json was lost/)).message, { restore: [machine] });
    await expectKept(cluster, revision);
  });

  test('when the folder of the member has the data of another', async () => {
    await using cluster = new ServeCluster();
    const [machine, other] = (await cluster.add(2)) as [ServeMachine, ServeMachine];
    const revision = await foundTwo(cluster);
    await Promise.all([machine.stop(), other.stop()]);
    const folder = memberFolderOf(machine);
    renameSync(folder, `${machine.dataDir}.own`);
    renameSync(memberFolderOf(other), folder);
    expect(await refusalOf(machine)).toContain('Put back its own');
    rmSync(folder, { recursive: true });
    renameSync(`${machine.dataDir}.own`, folder);
    await machine.start();
    await expectKept(cluster, revision, [machine]);
  });

  test('when a restore has not seen the backups of an earlier one', async () => {
    using dir = new ScratchDir('advice');
    const folder = join(dir.path, 'backups');
    const file = join(dir.path, 'first.db');
    await using cluster = new ServeCluster({ args: ['--backup-dir', folder] });
    await cluster.start(1);
    const machine = cluster.machines[0]!;
    await write(machine, 'kept');
    await asRoot(machine, 'backup', file);
    await machine.stop();
    const restore = async (): Promise<number> =>
      JSON.parse(await command('serve', 'restore', file, '--data-dir', machine.dataDir, '--yes', '--json')).revision;
    await restore();
    const revision = await restore();
    await machine.start();
    await untilFile(folder, `-r${revision}.db`);
    await machine.stop();
    rmSync(machine.dataDir, { recursive: true });
    expect(await restore()).toBeLessThan(revision);
    await machine.start();
    await follow(await eventually('the doctor warns', () => cureOf(machine, 'behind-earlier-cluster'), hangMs), { restore: [machine] });
    await expectKept(cluster, revision);
    expect(await cureOf(machine, 'behind-earlier-cluster')).toBeUndefined();
  });

  test('when the only machine is damaged', async () => {
    await using cluster = new ServeCluster();
    await cluster.start(1);
    const machine = cluster.machines[0]!;
    const revision = await write(machine, 'kept');
    const file = `${machine.dataDir}.db`;
    await asRoot(machine, 'backup', file);
    await machine.stop();
    damageState(memberFolderOf(machine), 'header');
    await machine.start();
    const { message } = await machine.until('stopped', /no machine has intact data/);
    await machine.stop();
    await command(...advised(message, 'serve restore'), file, '--data-dir', machine.dataDir, '--yes');
    await machine.start();
    await expectKept(cluster, revision);
  });

  test('when the only machine has damaged users, and no backup', async () => {
    await using cluster = new ServeCluster();
    await cluster.start(1);
    const machine = cluster.machines[0]!;
    const revision = await write(machine, 'kept');
    await machine.stop();
    const database = join(memberFolderOf(machine), 'member', 'state', 'data.mdb');
    writeFileSync(database, readFileSync(database, 'latin1').replaceAll('auth/enabled', 'auth/enablee'), 'latin1');
    await machine.start();
    const { message } = await machine.until('stopped', /--salvage/);
    await machine.stop();
    expect(await command(...advised(message, 'serve restore --salvage'), '--yes')).toContain('Keys salvaged');
    await machine.start();
    await expectKept(cluster, revision);
  });

  test('when the data dir is that of conclave-server', async () => {
    await using cluster = new ServeCluster();
    const [old, machine] = (await cluster.add(2)) as [ServeMachine, ServeMachine];
    {
      await using server = await startServer({ dataDir: old.dataDir, listen: old.address, log: false });
      await using client = await connect({ endpoints: server.endpoints });
      await client.put(key, 'kept');
    }
    await command(...advised(await refusalOf(old), 'serve restore'), '--data-dir', machine.dataDir, '--yes');
    await machine.start([]);
    await expectKept(cluster, 2, [machine]);
  });

  test.skipIf(etcdBinary('3.5', 'etcd') === undefined)('when the data dir is that of etcd', async () => {
    await using cluster = new ServeCluster();
    const [old, machine] = (await cluster.add(2)) as [ServeMachine, ServeMachine];
    await using etcd = await launchEtcd({ version: '3.5', flags: ['--data-dir', old.dataDir] });
    const atEtcd = ['--url', `http://${etcd.address}`, '--timeout', '2m'];
    await command('put', 'orders', 'kept', ...atEtcd);
    const message = await refusalOf(old);
    const file = `${old.dataDir}.db`;
    await command(...advised(message, 'backup'), file, ...atEtcd);
    await command(...advised(message, 'serve restore'), file, '--data-dir', machine.dataDir, '--yes');
    await machine.start([]);
    await expectKept(cluster, 2, [machine]);
  });

  test('when a list joins two clusters', async () => {
    await using cluster = new ServeCluster();
    const [, unwanted, empty] = (await cluster.add(3)) as [ServeMachine, ServeMachine, ServeMachine];
    const revision = await foundTwo(cluster);
    for (const machine of cluster.machines) machine.writePeers(cluster.endpoints);
    await empty.start();
    await follow((await empty.until('stopped', /different clusters/)).message, { reset: [unwanted] });
    await expectKept(cluster, revision);
  });

  test('when a damaged machine meets another cluster', async () => {
    await using cluster = new ServeCluster();
    const damaged = (await cluster.add(2))[1]!;
    const revision = await foundTwo(cluster);
    await damaged.stop();
    damageState(memberFolderOf(damaged), 'header');
    for (const machine of cluster.machines) machine.writePeers(cluster.endpoints);
    await damaged.start();
    await follow((await damaged.until('stopped', /To join that one/)).message, { reset: [damaged] });
    await expectKept(cluster, revision);
  });
});
