// Tests of `--secret-file` and of URLs with a pin, against a server that has the certificates of a cluster whose secret is being replaced.
import { execFile } from 'node:child_process';
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { parseEnv, promisify } from 'node:util';
import { lock } from '@conclave/recipes';
import { connect } from '@conclave/sdk';
import { type ConclaveServer, startServer } from '@conclave/server';
import { newSecret, Secret } from '@conclave/server/internal/secret';
import { etcdBinary } from '@conclave/testkit';
import { afterAll, beforeAll, expect, test } from 'vitest';
import { memberCertificates } from '../../../packages/server/src/serve/credentials/certificates.ts';
import { CertificateFiles } from '../../network/tls/certificate-files.ts';
import { inProcess, wordsOf } from './conclave.ts';

const files = new CertificateFiles();
const oldText = newSecret(1);
const nextText = newSecret(2);
const old = new Secret(oldText);
const next = new Secret(nextText);
const secretFile = files.write('cluster.secret', `${oldText}\n${nextText}\n`);
let server: ConclaveServer;
let address: string;

const run = (line: string, url = address, env = {}) => inProcess([...wordsOf(line), '--timeout', '60s'], { url, env }).ended;
const asRoot = (line: string) => run(`${line} --secret-file ${secretFile}`);
const certificatesIn = (name: string) => readFileSync(join(files.path, name), 'utf8').match(/BEGIN CERTIFICATE/g);

async function lockThrough(url: string, name: string): Promise<void> {
  await using client = await connect(url.trim(), { deadlineMs: 60_000 });
  await lock(client, name, async () => {});
}

beforeAll(async () => {
  const issued = memberCertificates({ runtime: { wall: Date.now }, secrets: () => [old, next], side: 'client', hosts: ['127.0.0.1'] })();
  server = await startServer({ listen: 'https://127.0.0.1:0', ...files.pair('member', issued), bcryptCost: 4, log: false });
  address = server.endpoints[0]!.replace('https://', '');
  await using client = await connect(`etcd://${address}?pin=${old.pin}`, { deadlineMs: 60_000 });
  for (const name of ['root', old.user]) {
    await client.users.add(name, { password: old.password });
    await client.users.grantRole(name, 'root');
  }
  await client.auth.enable();
});

afterAll(async () => {
  await server.close();
  files[Symbol.dispose]();
});

test('prints a URL with the pin of the newest secret, with which a service takes a lock', async () => {
  const { stdout, stderr } = await run('access add cart', address, { CONCLAVE_SECRET_FILE: secretFile });
  expect(stderr).not.toContain('warning');
  expect(stdout.split('@')[1]).toBe(`${address}?pin=${next.pin}\n`);
  await lockThrough(stdout, 'cart');
  expect((await asRoot('access list')).stdout).not.toContain('root');
});

test('lets a login in the URL win, and names the command that grants what that user lacks', async () => {
  const { stdout } = await asRoot('access add mail');
  const refused = await run(`lock outbox --secret-file ${secretFile} --timeout 60s -- true`, stdout.split('?')[0]);
  expect(refused).toMatchObject({ code: 5, stderr: expect.stringContaining('"conclave access add mail --shared outbox"') });
  expect(refused.stderr).toContain('permission denied: if this user is a service, begin the name with "mail/"');
});

test('writes both authorities, which serve in place of the pin, and which lead back to the newest pin', async () => {
  const { stdout } = await asRoot(`access add search --files ${files.path}`);
  expect(certificatesIn('search-ca.pem')).toHaveLength(2);
  const parameter = `ca=${encodeURIComponent(join(files.path, 'search-ca.pem'))}`;
  await lockThrough(stdout.replace(/pin=.*/, parameter), 'search');
  const rotated = await asRoot(`access rotate search --cacert ${join(files.path, 'search-ca.pem')}`);
  expect(rotated.stdout).toContain(`?pin=${next.pin}\n`);
});

test('keeps the whole authorities in the URL if the server does not send one of them', async () => {
  await asRoot(`access add audit --read-only --files ${files.path}`);
  const bundle = files.write('bundle.pem', readFileSync(join(files.path, 'audit-ca.pem')) + files.authority.pem);
  expect((await asRoot(`access rotate audit --cacert ${bundle}`)).stdout).toContain('?ca=');
});

const etcdctl = etcdBinary('3.5', 'etcdctl');
test.each([
  ['old', old.pin, 2],
  ['new', next.pin, 1],
])('writes the authorities for etcdctl 3.5 after a connection with the %s pin', async (name, pin, count) => {
  const added = await run(`access add ${name} --operator --files ${files.path}`, `etcd://root:${old.password}@${address}?pin=${pin}`);
  expect(added.stdout).toContain(`?pin=${next.pin}\n`);
  expect(certificatesIn(`${name}-ca.pem`)).toHaveLength(count);
  if (etcdctl === undefined) return;
  const env = parseEnv(readFileSync(join(files.path, `${name}.env`), 'utf8'));
  expect((await promisify(execFile)(etcdctl, ['put', 'a', '1', '--command-timeout=60s'], { env })).stdout).toBe('OK\n');
});

test.each([
  ['a missing file', join(files.path, 'missing'), 'no such file'],
  ['a file with other text', files.write('other', 'hunter2'), 'is no secret'],
  ['the secret in place of its path', oldText, 'not the secret itself'],
])('refuses %s, and shows no secret', async (_what, path, reason) => {
  const { code, stderr } = await run(`status --secret-file ${path}`);
  expect(code).toBe(2);
  expect(stderr).toContain(reason);
  expect(stderr).not.toMatch(/hunter2|conclave-secret-/);
});
