import { inspect } from 'node:util';
import { type ConnectOptions, connect, type Logger } from '@conclave/sdk';
import { VirtualRuntime } from '@conclave/testing';
import { ScriptedTransport } from '@conclave/testkit';
import { expect, test } from 'vitest';
import { optionsOfUrl } from './connect-url.ts';

const credentials = { username: 'user', password: 'password' };

test.each<[string, ConnectOptions]>([
  ['etcd://a', { endpoints: ['a:2379'] }],
  ['ETCD://a:1,b,[::1],[::1]:5000', { endpoints: ['a:1', 'b:2379', '[::1]:2379', '[::1]:5000'] }],
  [
    'etcd://user:password@a:2379,b:2379/namespace?tls=true',
    { endpoints: ['https://a:2379', 'https://b:2379'], credentials, namespace: 'namespace/' },
  ],
  ['etcd://a/?tls=false', { endpoints: ['http://a:2379'] }],
  ['etcd://a/shop/', { endpoints: ['a:2379'], namespace: 'shop/' }],
  ['etcd://a/shop/carts', { endpoints: ['a:2379'], namespace: 'shop/carts/' }],
  ['etcd://a/caf%C3%A9%20%40%2F1', { endpoints: ['a:2379'], namespace: 'café @/1/' }],
  ['etcd://us%40er:p%40%3A%2F%3F%23%25+%2Cw@a', { endpoints: ['a:2379'], credentials: { username: 'us@er', password: 'p@:/?#%+,w' } }],
  ['etcd://user:@a', { endpoints: ['a:2379'], credentials: { username: 'user', password: '' } }],
  [
    'etcd://a?ca=/etc/a+b%20c.pem&servername=etcd&deadlineMs=700',
    { endpoints: ['https://a:2379'], tls: { ca: '/etc/a+b c.pem', servername: 'etcd' }, deadlineMs: 700 },
  ],
])('parses %s', (url, options) => {
  expect(optionsOfUrl(url)).toEqual(options);
});

test.each([
  ['etcd://', 'host:port'],
  ['etcd:///shop', 'host:port'],
  ['etcd://a,', 'host:port'],
  ['etcd://::1', 'host:port'],
  ['etcd://a:x', 'host:port'],
  ['etcd://a?timeout=5', 'known parameters: tls, ca, cert, key, servername, deadlineMs'],
  ['etcd://a?tls=yes', 'true or false'],
  ['etcd://a?tls', 'true or false'],
  ['etcd://a?tls=true&tls=false', 'twice'],
  ['etcd://a?tls=false&ca=ca.pem', 'tls=false'],
  ['etcd://a/100%', '%25'],
])('rejects %s', (url, why) => {
  expect(() => optionsOfUrl(url)).toThrow(expect.objectContaining({ code: 'invalid-argument', message: expect.stringContaining(why) }));
});

/** Returns everything a program could print of an error or a client. */
function printed(value: unknown): string {
  const all = inspect(value, { depth: 20, showHidden: true, getters: false });
  return `${all} ${String(value)} ${JSON.stringify(value, (_, one: unknown) => (typeof one === 'bigint' ? `${one}` : one))}`;
}

test.each([
  'etcd://user:hush@',
  'etcd://user:hush',
  'etcd://user:hu/sh@a',
  'etcd://user:1/hush@a',
  'etcd://user:hu#sh@a',
  'etcd://user:1?hush@a',
  'etcd://user:hush@sh@a',
  'etcd://user:hush:sh@a',
  'etcd://user:hush%@a',
  'etcd://hush@a',
  'etcd://user:hush@a,user:hush@b',
  'etcd://user:hush@a:b',
  'etcd://user:hush@a/%',
  'etcd://user:hush@a?x=1',
  'http://user:hush@a:1',
  'https://user:hush,sh@a:1',
  'user:hush@a:1',
  'grpc://user:hush@a:1',
])('does not repeat the password of the invalid URL %s in the error', async (url) => {
  const error = await connect(url, { lazy: true }).catch((caught: unknown) => caught);
  expect(error).toMatchObject({ code: 'invalid-argument' });
  expect(printed(error)).not.toMatch(/hush/);
});

test('sends the password only to the server', async () => {
  const runtime = new VirtualRuntime();
  const script = new ScriptedTransport(runtime);
  const lines: unknown[] = [];
  const write = (fields: object, message: string): void => void lines.push(fields, message);
  const log: Logger = { debug: write, info: write, warn: write, error: write };
  script.onCall = (call) => call.end(3, { message: 'etcdserver: authentication failed, invalid user ID or password' });
  const options = { runtime, transport: script.transport, log };
  const error = await runtime.run(connect('etcd://user:hush@a:1/shop', options)).catch((caught: unknown) => caught);
  expect(error).toMatchObject({ code: 'authentication-failed' });
  expect(script.calls.some(({ request }) => Buffer.from(request).includes('hush'))).toBe(true);
  await using client = await runtime.run(connect('etcd://user:hush@a:1/shop', { ...options, lazy: true }));
  await expect(runtime.run(client.get('k'))).rejects.toMatchObject({ code: 'authentication-failed' });
  expect(client.state.state).toBe('failed');
  for (const value of [error, client, client.state, client.namespace('x'), ...lines]) expect(printed(value)).not.toMatch(/hush/);
});

function connectLazily(where: string | ConnectOptions): ReturnType<typeof connect> {
  const runtime = new VirtualRuntime();
  const options = { runtime, transport: new ScriptedTransport(runtime).transport, lazy: true };
  return typeof where === 'string' ? connect(where, options) : connect({ endpoints: 'a:1', ...where, ...options });
}

test.for<string | ConnectOptions>([
  'etcd://a/shop\n',
  'etcd://a/shop/\r\n',
  'etcd://a/shop ?tls=false',
  'etcd://a/\n',
  'etcd://a/shop\u200B',
  'etcd://a/"prod"/shop',
  { namespace: 'shop/\n' },
  { namespace: '"shop/"' },
  { namespace: "app/'prod'/shop/" },
  { namespace: 'shop/ ' },
  { namespace: '\uFEFFshop/' },
])('refuses the stray character in the namespace of %j', async (where) => {
  await expect(connectLazily(where)).rejects.toMatchObject({ code: 'invalid-argument', message: expect.stringContaining('has a stray') });
});

test.for<[string | ConnectOptions, string]>([
  ['etcd://a/shop%0A', 'shop\n/'],
  ['etcd://a/%22shop%22', '"shop"/'],
  ['etcd://a/my shop', 'my shop/'],
  ['etcd://a/shop?tls=false\r\n', 'shop/'],
  ['\uFEFFetcd://a/shop\r\n', 'shop/'],
  [' etcd://a:1, b:1\n', ''],
  [{ namespace: "ada's shop/" }, "ada's shop/"],
  [{ namespace: 'shop\0' }, 'shop\0'],
  [{ namespace: Buffer.from('shop/\n') }, 'shop/\n'],
])('the address %j has the namespace %j', async ([where, namespace]) => {
  await using client = await connectLazily(where);
  expect(Buffer.from(client.context.prefix ?? []).toString()).toBe(namespace);
});

test.for(['"etcd://user:hush@a/shop"', "'a:1'\n"])('names the quotes around the address %j', async (where) => {
  await expect(connect(where)).rejects.toThrow('remove the quotes');
});
