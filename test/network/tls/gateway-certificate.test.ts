import { Auth, KV } from '@conclave/protocol';
import { connect } from '@conclave/sdk';
import { startServer } from '@conclave/server';
import { RawClient } from '@conclave/testkit';
import { systemRuntime } from '@conclave/wire';
import { http2Transport } from '@conclave/wire/http2-client';
import { expect, test } from 'vitest';
import { CertificateFiles } from './certificate-files.ts';

test.each(['built-in', 'grpc-js'] as const)('on %s, the certificate of a gateway logs nobody in, and its tokens still do', async (grpc) => {
  using files = new CertificateFiles();
  const options = { listen: 'https://127.0.0.1:0', ...files.pair('server'), trustedCaFile: files.caFile, clientCertAuth: true };
  await using server = await startServer({ ...options, grpc, bcryptCost: 4 });
  await using setup = await connect({ endpoints: server.name, transport: server.transport });
  await setup.users.add('root', { password: 'secret' });
  await setup.roles.add('root');
  await setup.users.grantRole('root', 'root');
  await setup.auth.enable();
  const connection = http2Transport({ runtime: systemRuntime(), tls: { ca: files.authority.pem, ...files.authority.issue('root') } })(
    server.endpoints[0]!,
  );
  try {
    const raw = new RawClient(connection);
    const put = async (metadata: Record<string, string>) =>
      (await raw.unary(KV.methods.put, { key: Buffer.from('a') }, { metadata })).message;
    const { token } = (await raw.unary(Auth.methods.authenticate, { name: 'root', password: 'secret' })).response!;
    expect(await put({})).toBe('');
    expect(await put({ 'grpcgateway-accept': '*/*' })).toBe('etcdserver: user name is empty');
    expect(await put({ 'grpcgateway-accept': '' })).toBe('etcdserver: user name is empty');
    expect(await put({ 'grpcgateway-accept': '*/*', token })).toBe('');
  } finally {
    connection.close();
  }
});
