import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { Auth, Permission_Type } from '@conclave/protocol';
import { CertificateAuthority, launchEtcd, RawClient } from '@conclave/testkit';
import { systemRuntime } from '@conclave/wire';
import { grpcTransport } from '@conclave/wire/grpc-client';
import { expect, type TestContext } from 'vitest';

/**
 * Starts an etcd with TLS, client certificates and passwords, for the guide to connections. Returns a function that
 * puts its addresses and files into a program.
 */
export async function startSecuredEtcd(dir: string, { onTestFinished }: TestContext): Promise<(program: string) => string> {
  const path = (name: string): string => join(dir, name);
  const authority = new CertificateAuthority('authority');
  const server = authority.issue('server', ['127.0.0.1', 'localhost']);
  const client = authority.issue('client');
  const contents = { 'ca.pem': authority.pem, 'server.pem': server.cert, 'server.key': server.key };
  for (const [name, text] of Object.entries({ ...contents, 'client.pem': client.cert, 'client.key': client.key, password: 'secret\n' })) {
    writeFileSync(path(name), text);
  }
  const tls = { certFile: path('server.pem'), keyFile: path('server.key'), clientCaFile: path('ca.pem') };
  const etcd = await launchEtcd({ version: '3.5', tls });
  onTestFinished(() => etcd[Symbol.asyncDispose]());

  const connection = grpcTransport({ runtime: systemRuntime(), tls: { ca: authority.pem, ...client } })(etcd.address);
  const raw = new RawClient(connection);
  for (const name of ['root', 'app']) {
    await raw.unary(Auth.methods.userAdd, { name, password: 'secret' });
    await raw.unary(Auth.methods.roleAdd, { name });
    await raw.unary(Auth.methods.userGrantRole, { user: name, role: name });
  }
  const perm = { permType: Permission_Type.READWRITE, key: Buffer.from('app/'), rangeEnd: Buffer.from('app0') };
  await raw.unary(Auth.methods.roleGrantPermission, { name: 'app', perm });
  expect((await raw.unary(Auth.methods.authEnable, {})).message).toBe('');
  const login = await raw.unary(Auth.methods.authenticate, { name: 'app', password: 'secret' });
  writeFileSync(path('token'), login.response?.token ?? '');
  connection.close();

  return (program) => program.replaceAll(/etcd-\d\.example:2379/g, etcd.address).replaceAll('/etc/app', dir);
}
