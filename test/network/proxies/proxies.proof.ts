// Runs the SDK's watches, leases and locks through real proxies, with the configurations of docs/guides/proxies.md.
// Then runs an ordinary application against each HTTP/2 server that it may meet: etcd's with TLS, ours, and those of the proxies.
import { existsSync, writeFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { setTimeout } from 'node:timers/promises';
import { lock } from '@conclave/recipes';
import { type Client, connect, prefix } from '@conclave/sdk';
import {
  blocksOf,
  etcdBinary,
  eventually,
  freePort,
  launch,
  launchEtcd,
  launchServer,
  type RunningProcess,
  ServeCluster,
  within,
} from '@conclave/testkit';
import { afterAll, beforeAll, expect, type TestContext, test } from 'vitest';
import { installTools, tool } from '../../release/deploy/tools.ts';
import { CertificateFiles } from '../tls/certificate-files.ts';
import { checkApplication, patient } from './application.ts';

beforeAll(() => installTools(['traefik']), 600_000);

const files = new CertificateFiles();
afterAll(() => files[Symbol.dispose]());
const ca = files.authority.pem;
const memberPair = files.pair('m1', files.authority.issue('m1', ['127.0.0.1']));
const issued = files.authority.issue('', ['127.0.0.1']);
files.pair('proxy', issued);
files.write('proxy-and-key.pem', issued.cert + issued.key);

const clientTls = { ca, ...files.authority.issue('app') };
const betweenBlocks = '\n---\n';

interface Proxy {
  /** Language of its code blocks in the guide. */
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
  Traefik: {
    language: 'yaml',
    withoutTls: (text) =>
      text
        .replace('tls: {}', '')
        .replace(/serversTransport:.*/s, '')
        .replace('https:', 'h2c:'),
    command(text, folder) {
      const [main = '', routes = ''] = text.split(betweenBlocks);
      writeFileSync(join(folder, 'routes.yml'), routes);
      const offline = 'global: { checkNewVersion: false, sendAnonymousUsage: false }';
      return [tool('traefik'), '--configFile', written(join(folder, 'traefik.yml'), `${offline}\n${main}`)];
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
  const printed = blocksOf('docs/guides/proxies.md', [language]).join(betweenBlocks);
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
    ready: async (_child, port) => void (await eventually(`${name} forwards calls`, () => isForwarding(port, isSecure))),
  });
}

/** Makes a call, because Traefik listens before it has loaded its routes and its certificate. */
async function isForwarding(port: number, isSecure: boolean): Promise<boolean> {
  await using client = await connect(`127.0.0.1:${port}`, { lazy: true, ...(isSecure && { tls: clientTls }) });
  return await client.get('ready').then(
    () => true,
    () => false,
  );
}

function printOnFailure({ onTestFailed }: TestContext, peer: Pick<RunningProcess, 'name' | 'output'>): void {
  onTestFailed(() => console.log(`The end of the output of ${peer.name}:\n${peer.output.slice(-2_000)}`));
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
  async ([name, tls], context) => {
    const isSecure = tls === 'with';
    await using member = await launchServer({ tls: isSecure ? memberPair : undefined });
    await using proxy = await launchProxy(name, member, isSecure);
    printOnFailure(context, proxy);
    const options = { ...patient, ...(isSecure && { tls: clientTls }) };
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

/** Enables authentication, and returns a client of the user `root`. */
async function rootOf(member: RunningProcess): Promise<Client> {
  const options = { ...patient, tls: { ca } };
  const password = 'the password of root';
  await using client = await connect(member.clientUrl, options);
  await client.users.add('root', { password });
  await client.users.grantRole('root', 'root');
  await client.auth.enable();
  return await connect(member.clientUrl, { ...options, credentials: { username: 'root', password } });
}

test.for(['3.5', '3.7'] as const)('a busy application loses nothing on etcd %s with TLS', async (version, context) => {
  await using etcd = await launchEtcd({ version, tls: memberPair });
  printOnFailure(context, etcd);
  await using root = await rootOf(etcd);
  await checkApplication({ root, route: { endpoints: etcd.clientUrl, tls: { ca } }, pids: [etcd.pid] });
});

test('a busy application loses nothing on conclave serve', async (context) => {
  await using cluster = new ServeCluster();
  // Several throttled members could hold an election, in which a write may rightly fail.
  await cluster.start(1);
  const machine = cluster.machines[0]!;
  printOnFailure(context, machine);
  await using root = await connect(machine.address, { ...patient, ...machine.root });
  await checkApplication({ root, route: { endpoints: machine.address, tls: machine.root.tls }, pids: [machine.pid] });
});

test.for(['nginx', 'HAProxy', 'Traefik'])('a busy application loses nothing behind %s', async (name, context) => {
  await using member = await launchServer({ tls: memberPair });
  await using proxy = await launchProxy(name, member, true);
  printOnFailure(context, proxy);
  await using root = await rootOf(member);
  await checkApplication({ root, route: { endpoints: proxy.clientUrl, tls: { ca } }, pids: [proxy.pid] });
});
