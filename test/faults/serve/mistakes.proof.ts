// An operator's mistakes, on machines of which some run the last release of `conclave serve`.
import { cpSync, renameSync, rmSync } from 'node:fs';
import { KV } from '@conclave/protocol';
import { eventually, ServeCluster, type ServeMachine } from '@conclave/testkit';
import { expect, test } from 'vitest';
import { buildCommand } from '../../release/upgrade/release.ts';
import { lastRelease } from '../../release/versions.ts';
import { command, commandOf } from './command.ts';

const key = Buffer.from('order');

/** Starts a cluster of three with these commands. Undefined stands for today's. */
async function found(cluster: ServeCluster, scripts: readonly (string | undefined)[]): Promise<[ServeMachine, ServeMachine, ServeMachine]> {
  const machines = await cluster.add(3);
  for (const [at, machine] of machines.entries()) {
    machine.script = scripts[at];
    await machine.start();
  }
  await cluster.whole();
  return [machines[0]!, machines[1]!, machines[2]!];
}

async function write(machine: ServeMachine): Promise<void> {
  await eventually('a write succeeds', async () => (await machine.call(KV.methods.put, { key })).response, 120_000);
}

/** Returns undefined if the machine does not answer. */
async function countAt(machine: ServeMachine): Promise<number | undefined> {
  return (await machine.call(KV.methods.range, { key, serializable: true })).response?.count;
}

test.for(['earlier', 'later'])(
  'a restore stops beside a majority of the %s release, and joins after a reset',
  async (majority, { skip }) => {
    const earlier = (await buildCommand(lastRelease)) ?? skip(`the checkout lacks ${lastRelease}`);
    const scripts = majority === 'earlier' ? [earlier, earlier, undefined] : [undefined, undefined, earlier];
    await using cluster = new ServeCluster();
    const [a, , restored] = await found(cluster, scripts);
    const run = restored.script === undefined ? command : commandOf(restored.script);
    await restored.stop();
    await run('serve', 'restore', '--data-dir', restored.dataDir, '--yes');
    await write(a);
    for (const script of [scripts[2], scripts[0]]) {
      restored.script = script;
      await restored.start();
      await restored.until('stopped', /"conclave serve reset"/);
      await restored.stop();
    }
    await run('serve', 'reset', '--data-dir', restored.dataDir, '--yes');
    await restored.start();
    await cluster.whole();
    expect(await countAt(restored)).toBe(1);
  },
);

test('a rollback and an upgrade pass, but two old disks stop beside a member of the last release', async ({ skip }) => {
  const earlier = (await buildCommand(lastRelease)) ?? skip(`the checkout lacks ${lastRelease}`);
  await using cluster = new ServeCluster();
  const [a, b, witness] = await found(cluster, [undefined, undefined, earlier]);
  const ids = await Promise.all([a.id(), b.id()]);
  for (const script of [earlier, undefined]) {
    for (const machine of [a, b]) {
      await machine.stop();
      if (script === earlier) cpSync(machine.dataDir, `${machine.dataDir}.old`, { recursive: true });
      machine.script = script;
      await machine.start();
      await cluster.whole();
    }
    await write(witness);
  }
  expect(await Promise.all([a.id(), b.id()])).toEqual(ids);

  for (const machine of [a, b]) {
    await machine.kill();
    rmSync(machine.dataDir, { recursive: true });
    renameSync(`${machine.dataDir}.old`, machine.dataDir);
  }
  for (const machine of [a, b]) await machine.start();
  for (const machine of [a, b]) await machine.until('stopped', /its disk is older/);
  expect(await countAt(a)).toBeUndefined();

  for (const machine of cluster.machines) await machine.stop();
  await command('serve', 'restore', '--data-dir', witness.dataDir, '--yes');
  for (const machine of [a, b]) await command('serve', 'reset', '--data-dir', machine.dataDir, '--yes');
  for (const machine of cluster.machines) await machine.start();
  await cluster.whole();
  expect(await countAt(a)).toBe(1);
});
