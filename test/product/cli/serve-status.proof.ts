// Tests of status, doctor and members against processes of conclave serve.
import { mkdirSync, readdirSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import { verifyBackup } from '@conclave/server';
import { eventually, ScratchDir, ServeCluster } from '@conclave/testkit';
import { conclaveVersion } from '@conclave/wire';
import { expect, test } from 'vitest';
import { inProcess } from './conclave.ts';

const hangMs = 300_000;

function commandsOf(cluster: ServeCluster) {
  const run = (line: string, timeout = '60s') => {
    const env = { CONCLAVE_SECRET_FILE: cluster.machines[0]!.secretFile };
    return inProcess([...line.split(' '), '--timeout', timeout], { url: cluster.endpoints.join(), env }).ended;
  };
  /** Repeats a command until its output matches. A store that does not answer takes the whole timeout, so that starts short. */
  const until = (line: string, pattern: RegExp) => {
    let timeoutMs = 50;
    const matches = async () => {
      timeoutMs = Math.min(2 * timeoutMs, 10_000);
      const ended = await run(line, `${timeoutMs}ms`);
      return pattern.test(ended.stdout.replace(/\s+/g, ' ')) && ended;
    };
    return eventually(`${line} shows ${pattern}`, matches, hangMs);
  };
  return { run, until };
}

test('status and doctor tell for whom a machine waits, and then show its release and its backup', async () => {
  using folder = new ScratchDir('backups');
  await using cluster = new ServeCluster({ args: ['--backup-dir', folder.path] });
  const { run, until } = commandsOf(cluster);
  const [first, second] = await cluster.add(2);
  await first!.start();
  await first!.until('waiting');
  const waiting = await until('status', new RegExp(`${first!.address} waiting .* ${second!.address} no answer`));
  expect(waiting.code).toBe(11);
  expect(waiting.stdout).toContain(`failing: no member serves, because ${first!.address} is waiting`);
  expect(waiting.stdout).not.toContain('conclave doctor');
  await until('doctor', new RegExp(`The machine ${first!.address} is waiting`));
  const withoutSecret = await inProcess(['status', '--timeout', '100ms'], { url: first!.address }).ended;
  expect(withoutSecret.stdout).toBe('');

  first!.writePeers([first!.address]);
  await cluster.whole([first!]);
  await until('status', /Backup (now|\w+ ago)/);
  const machine = { state: 'serving', release: conclaveVersion };
  const member = { release: conclaveVersion };
  expect(JSON.parse((await run('status --json')).stdout)).toMatchObject({ members: [member], machines: [machine] });
  expect(await run('doctor')).toMatchObject({ code: 0, stdout: expect.stringContaining('All is well.') });
  await verifyBackup(join(folder.path, readdirSync(folder.path).find((name) => name.endsWith('.db'))!));
  const metrics = await (await fetch(`${first!.statusUrl}/metrics`)).text();
  expect(metrics).toContain('conclave_serve_state{state="serving"} 1\n');
  expect(metrics).toContain('conclave_serve_backup_failing 0\n');
});

test('they show a failing backup, a removal and its end, and a lost majority', async () => {
  using folder = new ScratchDir('backups');
  await using cluster = new ServeCluster({ args: ['--backup-dir', folder.path, '--backup-interval', '2s'] });
  const { run, until } = commandsOf(cluster);
  await cluster.start(3);
  rmSync(folder.path, { recursive: true, maxRetries: 10 });
  await until('doctor', /Backups fail on .* is gone/);
  await until('status', /failing/);
  mkdirSync(folder.path);
  await until('doctor', /All is well/);

  const [, second, third] = cluster.machines;
  const { address } = third!;
  const lift = `members add ${address} https://127.0.0.1:${Number(address.split(':')[1]) + 1}`;
  expect((await run(lift)).stderr).toContain('is a member already');
  expect((await run(`members remove ${address} --yes`)).stderr.replace(/\s+/g, ' ')).toContain(lift);
  await third!.until('stopped');
  await until('doctor', new RegExp(`The machine ${address} has stopped`));
  await until('status', new RegExp(`^degraded: .* not all machines serve Two voting members .* ${address} stopped`));
  expect((await run('members add m4 https://127.0.0.1:1')).stderr).toContain('is not on the list of peers');
  expect((await run(`members add ${address} https://${address}`)).stderr).toContain('the peer URL of');
  const lifted = await run(lift);
  expect(lifted.stdout).toContain('Lifted the removal');
  expect(lifted.stdout + lifted.stderr).not.toMatch(/--initial-cluster|promote/);
  await cluster.whole();

  await Promise.all([second!.kill(), third!.kill()]);
  await until('doctor', /conclave serve restore/);
  await until('status', new RegExp(`^failing: .* ${address} no answer`));
});
