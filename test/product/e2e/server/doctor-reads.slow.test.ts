// Tests of the status and the doctor that need the metrics of a real member.
import { once } from 'node:events';
import { type AddressInfo, createServer, connect as dial, type Socket } from 'node:net';
import { type ClusterStatus, operations } from '@conclave/recipes/operations';
import { type Client, connect, prefix } from '@conclave/sdk';
import { type ServerOptions, startServer } from '@conclave/server';
import { etcdBinary, eventually, freePort, launchEtcd } from '@conclave/testkit';
import { describe, expect, onTestFinished, test, vi } from 'vitest';
import { inProcess } from '../../cli/conclave.ts';

const patient = { deadlineMs: 60_000 };

/** Starts a server behind a proxy that passes gRPC, and hands a request for a page to `onPage`. Returns the proxy's address. */
async function proxied(onPage: (socket: Socket, pass: () => void) => void, options?: ServerOptions): Promise<string> {
  const server = await startServer({ listen: '127.0.0.1:0', log: false, ...options });
  const sockets: Socket[] = [];
  const proxy = createServer((near) => {
    sockets.push(near);
    near.on('error', () => near.destroy());
    near.once('data', (first) => {
      near.pause().unshift(first);
      const pass = (): void => {
        const far = dial(Number(server.endpoints[0]?.split(':').at(-1)), '127.0.0.1');
        sockets.push(far.on('error', () => near.destroy()));
        near.pipe(far).pipe(near);
      };
      if (first.toString().startsWith('GET')) onPage(near, pass);
      else pass();
    });
  }).listen(0, '127.0.0.1');
  onTestFinished(async () => {
    proxy.close();
    for (const socket of sockets) socket.destroy();
    await server.close();
  });
  await once(proxy, 'listening');
  return `127.0.0.1:${(proxy.address() as AddressInfo).port}`;
}

/** Connects a client that cannot reach the member past the proxy. */
async function clientAt(address: string) {
  const client = await connect(address, { ...patient, log: false });
  const at = client.maintenance.at.bind(client.maintenance);
  client.maintenance.at = () => at(address);
  return client;
}

/** Runs a command with `--dry-run` on a real member, and lets it see a changed status. */
async function dryRun(words: readonly string[], change: (status: ClusterStatus) => Partial<ClusterStatus>) {
  const address = await proxied((_, pass) => pass());
  await using client = await clientAt(address);
  const { cluster } = operations(client);
  const status = await cluster.status(patient);
  const spy = vi.spyOn(Object.getPrototypeOf(cluster), 'status').mockResolvedValue({ ...status, ...change(status) });
  onTestFinished(() => spy.mockRestore());
  return await inProcess([...words, '--dry-run', '--url', address]).ended;
}

test.for([
  ['refuses a proxy that names no member', null, /instead of a proxy/],
  ['takes the members that answer if their list cannot be read', 'the members could not be listed: timed out', /This defragments/],
] as const)('"defrag" %s', async ([, error, expected]) => {
  const { stdout, stderr } = await dryRun(['defrag'], ({ members }) => ({
    error,
    members: members.map((member) => ({ ...member, name: '', peerUrls: [] })),
  }));
  expect(stdout + stderr).toMatch(expected);
});

test("a store is healthy behind a proxy that lists only itself, as etcd's does", async () => {
  await using client = await clientAt(await proxied((_, pass) => pass()));
  client.cluster.members = async () => [{ id: 0n, name: 'proxy', peerUrls: [], clientUrls: [], isLearner: false }];
  expect(await operations(client).cluster.status(patient)).toMatchObject({ health: 'healthy', members: [{ role: 'leader' }] });
});

describe('the metrics of a member', () => {
  test('stop "members add" if they never answer, because the machines may run conclave serve', async () => {
    const address = await proxied(() => undefined, { advertise: ['http://127.0.0.1:1'] });
    const words = ['members', 'add', 'm2', 'http://127.0.0.1:1', '--dry-run', '--timeout', '5s', '--url', address];
    expect((await inProcess(words).ended).stderr).toMatch(/nothing was changed: timed out/);
  });

  test('do not stop "members add" if those of another member show that it is etcd', async () => {
    const { stdout, stderr } = await dryRun(['members', 'add', 'm2', 'http://127.0.0.1:1'], ({ members }) => ({
      members: members.map((member) => ({ ...member, release: null })),
      problems: [{ code: 'timed-out', key: '', message: 'timed out waiting for the metrics of m3:2379', waitedFor: 'metrics' }],
    }));
    expect(stdout + stderr).toContain('This adds m2');
  });

  test.for([
    ['never answer', () => undefined],
    ['stop halfway', (socket: Socket): void => void socket.write('HTTP/1.1 200 OK\r\ncontent-length: 99\r\n\r\n#')],
  ] as const)('make the health unknown and the check skipped if they %s', async ([, onPage]) => {
    await using client = await clientAt(await proxied(onPage));
    const { cluster, doctor } = operations(client);
    const [status, { checks }] = await Promise.all([cluster.status({ deadlineMs: 2_000 }), doctor.check({ deadlineMs: 2_000 })]);
    expect(status).toMatchObject({ health: 'unknown', problems: [{ code: 'timed-out', waitedFor: 'metrics' }] });
    expect(checks[0]).toMatchObject({ state: 'skipped', summary: expect.stringContaining('timed out waiting for the metrics') });
  });

  test("are awaited for the client's deadline", async () => {
    await using client = await clientAt(await proxied((_, pass) => void setTimeout(pass, 1_600)));
    expect(await operations(client).cluster.status()).toMatchObject({ problems: [], members: [{ release: expect.any(String) }] });
  });

  test.for([
    ['closes the connection', (socket: Socket): void => void socket.destroy()],
    ['resets the connection', (socket: Socket): void => void socket.resetAndDestroy()],
    ['answers 504', (socket: Socket): void => void socket.end('HTTP/1.1 504 Gateway Timeout\r\ncontent-length: 0\r\n\r\n')],
    ['answers 404', (socket: Socket): void => void socket.end('HTTP/1.1 404 Not Found\r\ncontent-length: 0\r\n\r\n')],
  ] as const)('are not missed if a proxy %s', async ([, onPage]) => {
    await using client = await clientAt(await proxied(onPage));
    expect((await operations(client).cluster.status(patient)).health).toBe('healthy');
    expect((await operations(client).doctor.check(patient)).checks[0]?.state).toBe('passed');
  });

  test.skipIf(etcdBinary('3.5', 'etcd') === undefined)('are not missed on an etcd that serves them at another port', async () => {
    await using etcd = await launchEtcd({ version: '3.5', flags: [`--listen-client-http-urls=http://127.0.0.1:${await freePort()}`] });
    await using client = await connect(etcd.address, { log: false, ...patient });
    expect(await operations(client).cluster.status(patient)).toMatchObject({ health: 'healthy', problems: [], members: [{ keys: null }] });
  });

  test('are read for a user with a narrow role', async () => {
    await using server = await startServer({ listen: '127.0.0.1:0', log: false, bcryptCost: 4 });
    await using root = await connect({ endpoints: server.endpoints, log: false, ...patient });
    await root.compact((await root.put('cart/a', '')).revision);
    for (const name of ['root', 'cart']) {
      await root.roles.add(name);
      await root.users.add(name, { password: 'secret' });
      await root.users.grantRole(name, name);
    }
    await root.roles.grantPermission('cart', { type: 'read', target: prefix('cart/') });
    await root.auth.enable();
    await using client = await connect(`etcd://cart:secret@${server.endpoints[0]?.replace('http://', '')}`, { log: false, ...patient });
    const { problems, compactRevision } = await operations(client).cluster.status(patient);
    expect(problems.map(({ code }) => code)).not.toContain('timed-out');
    expect(compactRevision).toBe('2');
  });
});

describe('the history', () => {
  async function write(client: Client, count: number, value: string): Promise<void> {
    for (let at = 0; at < count; at += 250) await Promise.all(Array.from({ length: 250 }, () => client.put('tick', value)));
  }

  async function codesOf(client: Client): Promise<string[]> {
    return (await operations(client).doctor.check(patient)).findings.map(({ code }) => code);
  }

  test.for([
    ['compacts by size', {}, []],
    ['has a retention', { autoCompactionRetention: '1h' }, []],
    ['has only a quota', { quotaBackendBytes: 2 ** 32 }, ['never-compacted']],
  ] as const)('is judged by the settings of a server that %s', async ([, options, codes]) => {
    await using server = await startServer({ listen: '127.0.0.1:0', log: false, ...options });
    await using client = await connect({ endpoints: server.endpoints, log: false, ...patient });
    await write(client, 10_000, '');
    expect(await codesOf(client)).toEqual(codes);
  });

  test.skipIf(etcdBinary('3.5', 'etcd') === undefined)('is reported at half of the quota of etcd, also after a compaction', async () => {
    const quotaBytes = 8 * 2 ** 20;
    await using etcd = await launchEtcd({ version: '3.5', flags: [`--quota-backend-bytes=${quotaBytes}`] });
    await using client = await connect(etcd.address, { log: false, ...patient });
    await write(client, 250, '');
    await client.compact(200n);
    expect(await codesOf(client)).toEqual([]);
    while ((await client.maintenance.at(etcd.address).status()).dbSizeBytes < 0.55 * quotaBytes)
      await write(client, 250, 'x'.repeat(1_000));
    await eventually('the warning', async () => (await codesOf(client)).includes('never-compacted'));
  });
});

test('the error and the warning of a full store say that a quota ends the compaction by size', async () => {
  const log = { debug: vi.fn(), info: vi.fn(), warn: vi.fn(), error: vi.fn() };
  await using server = await startServer({ quotaBackendBytes: 100_000, log });
  await using client = await connect({ endpoints: server.name, transport: server.transport, log: false, ...patient });
  await expect(client.put('large', 'x'.repeat(200_000))).rejects.toThrow('ends the compaction by size');
  expect(log.error).toHaveBeenCalledWith(expect.anything(), expect.stringContaining('ends the compaction by size'));
});
