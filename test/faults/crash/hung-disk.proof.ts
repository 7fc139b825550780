// Hangs the disk of a real member under etcd's Go client.
import { execFile, spawn } from 'node:child_process';
import { promisify } from 'node:util';
import { connect } from '@conclave/sdk';
import { etcdBinary, eventually, launchCluster, ProcessFaults } from '@conclave/testkit';
import { expect, onTestFinished, test } from 'vitest';

const binary = etcdBinary('3.5', 'etcdctl') ?? '';
const ttlSeconds = 5;

/** Starts a command of etcdctl that keeps running, and returns a function that counts a word in its output. */
function follow(words: readonly string[]): (word: string) => number {
  const child = spawn(binary, words, { stdio: ['ignore', 'pipe', 'ignore'] });
  onTestFinished(() => void child.kill('SIGKILL'));
  let output = '';
  child.stdout.on('data', (text) => {
    output += text;
  });
  return (word) => output.split(word).length - 1;
}

test.skipIf(binary === '')('etcdctl keeps its leases, locks and watches, and writes, while the disk of the leader hangs', async () => {
  const faults = new Map<string, ProcessFaults>();
  const faultsOf = (name: string): ProcessFaults => faults.get(name) ?? faults.set(name, new ProcessFaults()).get(name)!;
  onTestFinished(() => {
    for (const one of faults.values()) one[Symbol.dispose]();
  });
  await using cluster = await launchCluster({ kind: 'conclave', size: 3, member: (name) => ({ environment: faultsOf(name).environment }) });
  const sick = await cluster.leader();
  const all = `--endpoints=${cluster.endpoints.join()}`;
  const etcdctl = async (...words: string[]): Promise<string> => (await promisify(execFile)(binary, [all, ...words])).stdout;
  const ask = (path: string): Promise<Response> => fetch(`http://${sick.endpoint}${path}`);
  await using client = await connect({ endpoints: cluster.endpoints.filter((endpoint) => endpoint !== sick.endpoint) });
  const [, lease = ''] = (await etcdctl('lease', 'grant', `${ttlSeconds}`)).split(' ');
  const renewals = follow([all, 'lease', 'keep-alive', lease]);
  const locks = [all, all, all, `--endpoints=${sick.endpoint}`].map((to, at) => follow([to, 'lock', `--ttl=${ttlSeconds}`, `held/${at}`]));
  const watches = Array.from({ length: 6 }, () => follow([all, 'watch', '--rev=1', 'switch']));
  await client.put('switch', 'on');
  await eventually('all have begun', () => locks.every((count) => count('held') > 0) && watches.every((count) => count('PUT') > 0));

  faultsOf(sick.name).set(
    (['sync', 'write'] as const).flatMap((on) => ['/wal', '/state'].map((path) => ({ on, path, action: 'hang' as const }))),
  );
  const before = renewals('keepalived');
  await client.put('switch', 'off');
  await eventually('all watches have the change', () => watches.every((count) => count('off') > 0));
  await eventually('the member stands aside', async () => (await (await ask('/metrics')).text()).includes('\nconclave_disk_slow 1'));
  expect(await (await ask('/readyz')).text()).toContain('failed: the disk of this member');
  expect((await ask('/livez')).status).toBe(200);
  for (let count = 0; count < 10; count++) expect(await etcdctl('put', 'a', '1')).toBe('OK\n');
  await eventually('more than a TTL has passed', () => renewals('keepalived') > before + 4);
  expect((await etcdctl('get', 'held/', '--prefix', '--keys-only')).match(/held/g)).toHaveLength(locks.length);
  expect((await cluster.leader()).name).not.toBe(sick.name);
  faultsOf(sick.name).clear();
});
