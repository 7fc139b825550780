// Checks a project that has its own grpc-js, at both ends of the range that we accept.
import { equal } from 'node:assert/strict';
import { readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { run } from './program.ts';

const range: string = JSON.parse(readFileSync('package.json', 'utf8')).dependencies['@grpc/grpc-js'];

/** The oldest version in the range, and the range itself, which npm resolves to the newest. */
export const grpcVersions: readonly string[] = ['1.14.0', range];

/** Calls a service through the resolver. The store's client and server run on grpc-js too, because they use its private fields. */
const program = `import { register } from '@conclave/recipes';
import { registerResolver } from '@conclave/recipes/grpc-js';
import { connect } from '@conclave/sdk';
import { startServer } from '@conclave/server';
import { Client, credentials, Server, ServerCredentials } from '@grpc/grpc-js';
import { promisify } from 'node:util';

const store = await startServer({ listen: '127.0.0.1:0', grpc: 'grpc-js' });
const client = await connect({ endpoints: store.endpoints, grpc: 'grpc-js' });
await client.put('large', 'x'.repeat(1_000_000));
const { value } = await client.get('large');

const same = (bytes) => bytes;
const cart = new Server();
cart.register('/Cart/Echo', (call, respond) => respond(null, call.request), same, same, 'unary');
const port = await promisify(cart.bindAsync).call(cart, '127.0.0.1:0', ServerCredentials.createInsecure());
await register(client, 'cart', { address: '127.0.0.1:' + port });

registerResolver(client);
const channel = new Client('etcd:///cart', credentials.createInsecure(), { 'grpc.enable_http_proxy': 0 });
const reply = await promisify(channel.makeUnaryRequest).call(channel, '/Cart/Echo', same, same, Buffer.from('hello'));
console.log(String(reply), value.length);
channel.close();
cart.forceShutdown();
await client.close();
await store.close();
`;

export async function checkGrpcVersion(dir: string): Promise<void> {
  writeFileSync(join(dir, 'call.mjs'), program);
  equal(await run(process.execPath, ['call.mjs'], { cwd: dir }), 'hello 1000000\n');
}
