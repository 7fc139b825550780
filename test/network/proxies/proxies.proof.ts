// Runs the SDK's watches, leases and locks through real proxies, with the configurations of docs/guides/proxies.md.
import { once } from 'node:events';
import { existsSync, writeFileSync } from 'node:fs';
import { connect as connectSocket } from 'node:net';
import { dirname, join } from 'node:path';
import { setTimeout } from 'node:timers/promises';
import { lock } from '@conclave/recipes';
import { type Client, connect, prefix } from '@conclave/sdk';
import { blocksOf, etcdBinary, eventually, freePort, launch, launchServer, type RunningProcess, within } from '@conclave/testkit';
import { afterAll, expect, test } from 'vitest';
import { CertificateFiles } from '../tls/certificate-files.ts';

const files = new CertificateFiles();
afterAll(() => files[Symbol.dispose]());
const ca = files.authority.pem;
const memberPair = files.pair('m1', files.authority.issue('m1', ['127.0.0.1']));
const issued = files.authority.issue('', ['127.0.0.1']);
files.pair('proxy', issued);
files.write('proxy-and-key.pem', issued.cert + issued.key);

interface Proxy {
  /** Language of its code block in the guide. */
  readonly language: string;
  /** Makes the changes that the guide names for running without TLS. */
  withoutTls(configuration: string): string;
  /** Returns the command line. May write files to `folder`. */
  command(configuration: string, folder: string): string[];
}

function installed(name: string): string {
  const path = `/usr/sbin/${name}`;
  if (!existsSync(path)) throw new Error(`this proof needs ${path}: apt-get install ${name}`);
  return path;
}

function written(path: string, contents: string): string {
  writeFileSync(path, contents);
  return path;
}

const proxies: Readonly<Record<string, Proxy>> = {
  HAProxy: {
    language: 'haproxy',
    withoutTls: (text) => text.replace(/ssl .*/g, 'proto h2').replace('check-alpn http/1.1', 'check-proto h1'),
    command: (text, folder) => [installed('haproxy'), '-db', '-f', written(join(folder, 'haproxy.cfg'), `global\n  maxconn 100\n${text}`)],
  },
  nginx: {
    language: 'nginx',
    withoutTls: (text) =>
      text
        .replace(' ssl ', ' ')
        .replace(/.*ssl.*\n/g, '')
        .replace('grpcs:', 'grpc:'),
    command(text, folder) {
      const temporary = ['client_body', 'proxy', 'fastcgi', 'uwsgi', 'scgi'].map((kind) => `${kind}_temp_path ${folder};`).join(' ');
      const whole = `daemon off; master_process off; pid nginx.pid; error_log stderr; events {} http { access_log off; ${temporary} ${text} }`;
      return [installed('nginx'), '-p', folder, '-c', written(join(folder, 'nginx.conf'), whole)];
    },
  },
  "etcd's grpc-proxy": {
    language: 'text',
    withoutTls: (text) => text.replace(/^.*\.pem.*\n/gm, '').replace('https:', 'http:'),
    command: (text) => [etcdBinary('3.5', 'etcd') ?? etcdBinary('3.4', 'etcd') ?? 'etcd', ...(text.match(/[^\s\\]+/g) ?? []).slice(1)],
  },
};

function launchProxy(name: string, member: RunningProcess, isSecure: boolean): Promise<RunningProcess> {
  const { language, withoutTls, command } = proxies[name]!;
  const [printed = ''] = blocksOf('docs/guides/proxies.md', [language]);
  const chosen = isSecure ? printed : withoutTls(printed);
  // Without these addresses a proxy would use its defaults, where something else may listen.
  if (!chosen.includes('10.0.0.9:2379') || !chosen.includes('10.0.0.1:2379'))
    throw new Error(`the configuration of ${name} lacks an address`);
  const configuration = (port: number): string =>
    chosen
      .replaceAll('10.0.0.9:2379', `127.0.0.1:${port}`)
      .replaceAll('10.0.0.1:2379', member.address)
      .replace(/[\w-]+\.(pem|key)\b/g, (file) => join(files.path, file));
  return launch({
    name,
    version: '',
    scheme: isSecure ? 'https' : 'http',
    choosePort: freePort,
    command: (dataDir, port) => command(configuration(port), dirname(dataDir)),
    ready: async (_child, port) => void (await eventually(`${name} listens`, () => isListening(port))),
  });
}

async function isListening(port: number): Promise<boolean> {
  const socket = connectSocket(port, '127.0.0.1');
  const isOpen = await once(socket, 'connect').then(Boolean, () => false);
  socket.destroy();
  return isOpen;
}

/** Starts a watch, and resolves with it and with the list that its events go to. */
async function watching(client: Client, start: string) {
  const events: string[] = [];
  const watch = client.watch(prefix(start), { notifyCreated: true });
  const subscription = await within(
    `the watch of ${start} is created`,
    new Promise<{ unsubscribe(): void }>((resolve, reject) => {
      const subscribed = watch.subscribe({
        next: (event) => (event.type === 'created' ? resolve(subscribed) : void events.push(`${event.type} ${event.key}`)),
        error: (error) => {
          events.push(String(error));
          reject(error);
        },
      });
    }),
  );
  const untilCount = (count: number): Promise<boolean> => eventually(`${count} events below ${start}`, () => events.length >= count);
  return { watch, subscription, events, untilCount };
}

async function checkWatches(client: Client, name: string): Promise<void> {
  const cancelled = await watching(client, `${name}/a/`);
  const first = await watching(client, `${name}/b/`);
  const second = await watching(client, `${name}/c/`);
  const paused = await watching(client, `${name}/d/`);
  cancelled.subscription.unsubscribe();
  paused.watch.pause();
  const large = Array.from({ length: 4 }, (_, at) => `${name}/d/${at}`);
  for (const key of large) await client.put(key, 'v'.repeat(1_200_000));
  for (const key of ['a/1', 'b/1', 'c/1', 'b/2']) await client.put(`${name}/${key}`, '');
  await client.delete(`${name}/c/1`);
  await Promise.all([first.untilCount(2), second.untilCount(2)]);
  paused.watch.resume();
  await paused.untilCount(large.length);
  expect([cancelled, first, second, paused].map(({ events }) => events)).toEqual([
    [],
    [`put ${name}/b/1`, `put ${name}/b/2`],
    [`put ${name}/c/1`, `delete ${name}/c/1`],
    large.map((key) => `put ${key}`),
  ]);
  for (const { subscription } of [first, second, paused]) subscription.unsubscribe();
}

async function checkLeases(client: Client, direct: Client, name: string): Promise<void> {
  const { events, untilCount, subscription } = await watching(client, `${name}/leased/`);
  await using renewed = await client.lease.grant({ ttlSeconds: 10 });
  await client.put(`${name}/leased/renewed`, '', { lease: renewed });
  await setTimeout(12_000);
  expect([renewed.state, (await direct.get(`${name}/leased/renewed`))?.lease]).toEqual(['held', renewed.id]);
  await renewed.revoke();
  await untilCount(2);
  expect(events).toEqual([`put ${name}/leased/renewed`, `delete ${name}/leased/renewed`]);
  subscription.unsubscribe();
}

async function checkLocks(clients: readonly Client[]): Promise<void> {
  const count = async (client: Client): Promise<void> => {
    for (let round = 0; round < 5; round++) {
      await using _held = await within('the lock is acquired', lock(client, 'counting', { ttlSeconds: 60 }));
      await client.put('count', String(Number((await client.get('count'))?.value ?? 0) + 1));
    }
  };
  await Promise.all([...clients, ...clients].map(count));
  expect((await clients[0]?.get('count'))?.value).toBe(String(10 * clients.length));
}

const cases = Object.keys(proxies).flatMap((name) => [[name, 'with'] as const, [name, 'without'] as const]);

test.concurrent.for(cases)(
  'watches, leases and locks work through %s %s TLS, also across a restart of the member',
  async ([name, tls], { onTestFailed }) => {
    const isSecure = tls === 'with';
    await using member = await launchServer({ tls: isSecure ? memberPair : undefined });
    await using proxy = await launchProxy(name, member, isSecure);
    onTestFailed(() => console.log(`The end of the output of ${name}:\n${proxy.output.slice(-2_000)}`));
    const options = { deadlineMs: 60_000, keepaliveTimeoutMs: 20_000, ...(isSecure && { tls: { ca, ...files.authority.issue('app') } }) };
    await using direct = await connect(member.clientUrl, options);
    await using builtIn = await connect(proxy.clientUrl, options);
    await using grpcJs = await connect(proxy.clientUrl, { ...options, grpc: 'grpc-js' });
    const clients = [builtIn, grpcJs];

    const exercise = async (): Promise<void> => {
      await Promise.all(clients.map((client, at) => checkWatches(client, `client${at}`)));
      await checkLocks(clients);
      // nginx closes a connection after 1,000 requests, while the streams on it go on.
      for (let batch = 0; batch < 22; batch++) await Promise.all(Array.from({ length: 50 }, () => builtIn.get('count')));
    };
    await Promise.all([exercise(), ...clients.map((client, at) => checkLeases(client, direct, `client${at}`))]);

    const { events, untilCount } = await watching(builtIn, 'restart/');
    const held = await lock(builtIn, 'across', { ttlSeconds: 60 });
    const next = lock(grpcJs, 'across', { ttlSeconds: 60 });
    await eventually('the second client waits', async () => (await direct.list(prefix('across/'))).kvs.length === 2);
    await direct.put('restart/before', '');
    await member.restart();
    await eventually('the member answers through the proxy', () => builtIn.get('count'));
    await direct.get('count');
    await direct.put('restart/after', '');
    await untilCount(2);
    expect([events, held.signal.aborted]).toEqual([['put restart/before', 'put restart/after'], false]);
    const { token } = held;
    await held.release();
    await using taken = await within('the waiting client gets the lock', next);
    expect(taken.token).toBeGreaterThan(token);
  },
);
