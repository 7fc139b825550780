// Tests of TLS with real servers: trusted authorities, client certificates, and certificates that change while a client runs.
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { type Client, connect } from '@conclave/sdk';
import {
  CertificateAuthority,
  type EtcdLine,
  etcdBinary,
  eventually,
  launchEtcd,
  launchServer,
  type RunningProcess,
  ScratchDir,
  type ServerOptions,
  targetTitle,
} from '@conclave/testkit';
import { afterAll, beforeAll, describe, expect, test } from 'vitest';

const targets: readonly { readonly name: string; readonly line?: EtcdLine; readonly skip?: string | undefined }[] = [
  { name: 'conclave-server' },
  ...(['3.5', '3.4'] as const).map((line) => ({
    name: `etcd ${line}`,
    line,
    skip: etcdBinary(line, 'etcd') === undefined ? 'ETCD_BIN_DIR does not hold it' : undefined,
  })),
];

for (const target of targets) {
  const { line, skip } = target;
  const start = (options: Pick<ServerOptions, 'tls'>) =>
    line === undefined ? launchServer(options) : launchEtcd({ version: line, ...options });
  describe.skipIf(skip !== undefined)(`TLS on ${targetTitle(target)}`, () => {
    const authority = new CertificateAuthority('the authority');
    let files: ScratchDir;
    const path = (name: string): string => join(files.path, name);

    /** Writes the certificates of a server and a client. Overwrites existing files, as renewal programs do. */
    function write(issuer: CertificateAuthority, hosts: readonly string[]): void {
      const server = issuer.issue('server', hosts);
      const client = issuer.issue('client');
      const contents = {
        'ca.pem': issuer.pem,
        'server.pem': server.cert,
        'server.key': server.key,
        'client.pem': client.cert,
        'client.key': client.key,
      };
      for (const [name, pem] of Object.entries(contents)) writeFileSync(path(name), pem);
    }

    const serverTls = () => ({ certFile: path('server.pem'), keyFile: path('server.key') });
    const clientTls = () => ({ ca: path('ca.pem'), cert: path('client.pem'), key: path('client.key') });
    const failing = { deadlineMs: 1_500 };

    let server: RunningProcess;

    beforeAll(async () => {
      files = new ScratchDir('certificates');
      write(authority, ['127.0.0.1', 'localhost', 'etcd.example']);
      server = await start({ tls: serverTls() });
    });
    afterAll(async () => {
      await server?.[Symbol.asyncDispose]();
      files[Symbol.dispose]();
    });

    describe('a server with a certificate', () => {
      test('is trusted if its authority is given as a file, text or bytes', async () => {
        for (const ca of [path('ca.pem'), authority.pem, Buffer.from(authority.pem)]) {
          await using client = await connect({ endpoints: server.clientUrl, tls: { ca } });
          await client.put('k', 'v');
          expect((await client.get('k'))?.value).toBe('v');
        }
      });

      test('can be reached by name as well as by address', async () => {
        const port = server.address.split(':')[1];
        await using client = await connect({ endpoints: `https://localhost:${port}`, tls: { ca: authority.pem } });
        await client.put('k', 'v');
      });

      test('is reached with TLS if the tls option is set and the endpoint has no scheme', async () => {
        await using client = await connect({ endpoints: server.address, tls: { ca: authority.pem } });
        await client.put('k', 'v');
      });

      test('is rejected if its authority is not trusted, and the error contains the reason', async () => {
        const other = new CertificateAuthority('another authority').pem;
        for (const tls of [undefined, { ca: other }]) {
          const error = await connect({ endpoints: server.clientUrl, tls, ...failing }).catch((reason: unknown) => reason);
          expect(error).toMatchObject({
            code: 'unavailable',
            message: expect.stringMatching(/self-signed certificate|unable to verify|unable to get/),
          });
        }
      });

      test('is rejected if its certificate does not match the server name', async () => {
        const tls = { ca: authority.pem };
        await using client = await connect({ endpoints: server.clientUrl, tls: { ...tls, servername: 'etcd.example' } });
        await client.put('k', 'v');
        const wrong = connect({ endpoints: server.clientUrl, tls: { ...tls, servername: 'other.example' }, ...failing });
        await expect(wrong).rejects.toMatchObject({ code: 'unavailable', message: expect.stringContaining('other.example') });
      });

      test('cannot be reached without TLS', async () => {
        await expect(connect({ endpoints: server.address, ...failing })).rejects.toMatchObject({ code: 'unavailable' });
      });

      test('is reached as soon as a missing certificate file exists', async () => {
        const late = path('late.pem');
        const connecting = connect({ endpoints: server.clientUrl, tls: { ca: late } });
        await expect(connect({ endpoints: server.clientUrl, tls: { ca: late }, ...failing })).rejects.toMatchObject({
          message: expect.stringContaining('ENOENT'),
        });
        writeFileSync(late, authority.pem);
        await (await connecting).close();
      });
    });

    describe('a server without TLS', () => {
      test('cannot be reached with TLS, and the error contains the reason', async () => {
        // The server closes the connection, which the client sees as one of several errors.
        await using plain = await start({});
        const error = await connect({ endpoints: `https://${plain.address}`, ...failing }).catch((reason: unknown) => reason);
        expect(error).toMatchObject({ code: 'unavailable', message: expect.stringMatching(/TLS|ECONNRESET|EPIPE/) });
      });
    });

    describe('a server that requires client certificates', () => {
      test('accepts a client with a certificate, and rejects one without', async () => {
        await using server = await start({ tls: { ...serverTls(), clientCaFile: path('ca.pem') } });
        await using client = await connect({ endpoints: server.clientUrl, tls: clientTls() });
        await client.put('k', 'v');
        const error = await connect({ endpoints: server.clientUrl, tls: { ca: path('ca.pem') }, ...failing }).catch(
          (reason: unknown) => reason,
        );
        expect(error).toMatchObject({ code: 'unavailable', message: expect.stringMatching(/certificate|ECONNRESET|EPIPE/) });
      });

      test('accepts a running client after the authority and all certificates have changed', async () => {
        await using server = await start({ tls: { ...serverTls(), clientCaFile: path('ca.pem') } });
        await using client: Client = await connect({ endpoints: server.clientUrl, tls: clientTls() });
        const lease = await client.lease.grant({ ttlSeconds: 30 });
        const observed: string[] = [];
        let isReady = false;
        const subscription = client.watch('k', { notifyCreated: true }).subscribe((event) => {
          if (event.type === 'created') isReady = true;
          else observed.push(event.value);
        });
        await eventually('the watch is created', () => isReady);
        await client.put('k', 'before', { lease });

        write(new CertificateAuthority('the next authority'), ['127.0.0.1']);
        await client.put('k', 'between');
        await server.restart();

        await client.put('k', 'after', { lease, deadlineMs: 10_000 });
        await eventually('all events', () => observed.length === 3).finally(() => subscription.unsubscribe());
        expect(observed).toEqual(['before', 'between', 'after']);
        expect(lease.state).toBe('held');
      });
    });
  });
}
