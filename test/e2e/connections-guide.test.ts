// Runs the code of the guide as one program, with an etcd that has TLS, client certificates, passwords and DNS records.
import { execFile } from 'node:child_process';
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { promisify } from 'node:util';
import { Auth, Permission_Type } from '@conclave/protocol';
import { CertificateAuthority, etcdBinary, launchEtcd, RawClient, ScratchDir } from '@conclave/testkit';
import { systemRuntime } from '@conclave/wire';
import { grpcTransport } from '@conclave/wire/grpc-client';
import { expect, test } from 'vitest';
import { programOf } from '../docs/pages.ts';
import { DnsServer } from './dns-server.ts';

/** The program takes two seconds, but compiling it takes long on a busy machine. */
const patienceMs = 60_000;
const isThere = etcdBinary('3.5', 'etcd') !== undefined;

test.skipIf(!isThere)(
  `the connections guide runs as printed on etcd 3.5${isThere ? '' : ' (skipped: ETCD_BIN_DIR does not hold it)'}`,
  async () => {
    using files = new ScratchDir('guide');
    const path = (name: string): string => join(files.path, name);
    const authority = new CertificateAuthority('authority');
    const server = authority.issue('server', ['127.0.0.1', 'localhost']);
    const client = authority.issue('client');
    const contents = { 'ca.pem': authority.pem, 'server.pem': server.cert, 'server.key': server.key };
    for (const [name, text] of Object.entries({ ...contents, 'client.pem': client.cert, 'client.key': client.key, password: 'secret\n' })) {
      writeFileSync(path(name), text);
    }
    const tls = { certFile: path('server.pem'), keyFile: path('server.key'), clientCaFile: path('ca.pem') };
    await using etcd = await launchEtcd({ version: '3.5', tls });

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
    await using dns = await DnsServer.listen();
    const port = Number(etcd.address.split(':').at(-1));
    dns.records.set('_etcd-client-ssl._tcp.example.com', [{ name: 'localhost', port, priority: 0, weight: 0 }]);

    const here = programOf('docs/guides/connections.md')
      .replaceAll(/etcd-\d\.example:2379/g, etcd.address)
      .replaceAll('/etc/app', files.path)
      .replaceAll('10.0.0.53', dns.address);
    // Inside the repository, so that Node finds the packages.
    const scratch = join('.cache', 'guides');
    mkdirSync(scratch, { recursive: true });
    const dir = mkdtempSync(join(scratch, 'run-'));
    try {
      const file = join(dir, 'connections.ts');
      writeFileSync(file, here);
      const args = ['--conditions=@conclave/source', '--import', 'tsx', file];
      // Runs asynchronously, because the DNS server answers from this process.
      const result = await promisify(execFile)(process.execPath, args, { encoding: 'utf8', timeout: patienceMs });
      // Node prints a warning if an IP address is sent as the TLS server name.
      expect(result.stderr).toBe('');
      expect(result.stdout.split('\n')).toEqual(
        expect.arrayContaining(['ready ', 'hello', 'no permission', 'visits 1', 'found hello', 'identified hello', 'takes requests true']),
      );
    } finally {
      rmSync(dir, { recursive: true, force: true });
    }
  },
  2 * patienceMs,
);
