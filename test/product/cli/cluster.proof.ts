// Tests status, doctor, members and backup against real clusters with faults, of conclave-server and of etcd.
import { readdirSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { config, lock, register, schedule } from '@conclave/recipes';
import type { ClusterStatus, Diagnosis } from '@conclave/recipes/operations';
import { connect } from '@conclave/sdk';
import { startServer } from '@conclave/server';
import { etcdBinary, eventually, freePort, launchCluster, launchEtcd, launchServer, ScratchDir, TcpProxy } from '@conclave/testkit';
import { describe, expect, test } from 'vitest';
import { z } from 'zod';
import { conclave, hasTerminal, inProcess, inTerminal, type RunOptions, shell, start } from './conclave.ts';

const patient = { deadlineMs: 60_000, log: false } as const;
const env = { ETCDCTL_COMMAND_TIMEOUT: '60s' };
const run = (line: string, options: RunOptions) => inProcess(line.split(' '), { env, ...options }).ended;
const codesOf = ({ findings }: Diagnosis): string[] => findings.map(({ code }) => code);

/** Repeats the doctor until it has exactly these findings: a fault takes time to show, and a loaded machine adds others. */
async function diagnosed(codes: readonly string[], options: RunOptions): Promise<Diagnosis & { readonly exitCode: number | null }> {
  let last = '';
  return await eventually('the findings', async () => {
    const { stdout, stderr, code } = await run('doctor --json', options);
    last = stdout + stderr;
    return stdout !== '' && codesOf(JSON.parse(stdout)).join() === codes.join() && { ...JSON.parse(stdout), exitCode: code };
  }).catch(() => expect.fail(`expected ${codes}, but got ${last}`));
}

const kinds = [
  { title: 'conclave-server', kind: 'conclave', version: '3.5' },
  { title: 'etcd 3.5', kind: 'etcd', version: '3.5' },
  { title: 'etcd 3.4', kind: 'etcd', version: '3.4' },
] as const;

describe.for(kinds)('on $title', ({ kind, version }) => {
  const isMissing = kind === 'etcd' && etcdBinary(version, 'etcd') === undefined;

  test.skipIf(isMissing)('follows a cluster through a full quota, a frozen member, a dead one, and the loss of its majority', async () => {
    await using cluster = await launchCluster({ kind, version, flags: ['--quota-backend-bytes=3000000'] });
    const url = cluster.endpoints.join(',');
    const follower = async () => {
      const leader = await cluster.leader();
      return cluster.members.find((one) => one !== leader && one.isRunning) ?? expect.fail('there is no follower');
    };
    expect((await diagnosed([], { url })).exitCode).toBe(0);

    // The leader is not among the endpoints.
    const next = await follower();
    await eventually(
      'the leader has moved',
      async () => (await run(`members move-leader ${next.name} --timeout 60s`, { url: next.endpoint })).code === 0,
    );

    await using client = await connect(url, patient);
    const fill = async (): Promise<void> => {
      for (;;) await client.put('ballast', 'x'.repeat(200_000));
    };
    await expect(fill()).rejects.toMatchObject({ code: 'no-space' });
    const [full] = (await diagnosed(['alarm-nospace'], { url })).findings;
    const early = await run('alarms disarm --yes --timeout 60s', { url });
    expect(early).toMatchObject({ code: 0, stderr: expect.stringContaining('may raise NOSPACE again') });
    await expect(fill()).rejects.toMatchObject({ code: 'no-space' });
    const cured = await shell(`conclave() { command conclave "$@" --yes --timeout 60s; }\n${full?.command}`, { url });
    expect(cured).toMatchObject({ code: 0, stderr: expect.not.stringContaining('error') });
    expect(cured.stdout.match(/^m\d/gm)).toHaveLength(3);
    await client.put('ballast', '');
    await client.close();

    const plan = JSON.parse((await run('defrag --dry-run --json --timeout 60s', { url })).stdout) as ClusterStatus;
    expect(plan.members.map(({ role }) => role)).toEqual(['follower', 'follower', 'leader']);

    const frozen = await follower();
    frozen.pause();
    expect(await diagnosed(['member-down'], { url })).toMatchObject({ exitCode: 11, findings: [{ subject: frozen.name }] });
    await frozen.kill();
    await eventually('status calls the cluster degraded', async () => {
      const { code, stdout } = await conclave(['status'], { url });
      return code === 10 && stdout.startsWith('degraded: 2 of 3') && stdout.includes(`${frozen.name}: connection refused`);
    });
    expect((await run(`members remove ${(await follower()).name} --timeout 60s`, { url })).stderr).toContain('takes no writes');

    await (await follower()).kill();
    const { checks, findings } = await diagnosed(['no-leader', 'member-down', 'member-down'], { url });
    expect(JSON.stringify(findings)).not.toContain('members remove');
    expect(checks.map(({ state }) => state)).toEqual(['failed', ...Array(11).fill('skipped')]);
  });

  test.skipIf(isMissing)('reports the certificates of the member, the client and the authority near their end', async () => {
    using dir = new ScratchDir('certs');
    const at = (name: string): string => join(dir.path, name);
    for (const line of [
      'authority @ca --days 29',
      'issue @m1 --authority @ca --host 127.0.0.1 --days 3',
      'issue @app --authority @ca --days 20',
    ])
      await run(`certs ${line.replaceAll('@', `${dir.path}/`)}`, {});
    const tls = { certFile: at('m1.pem'), keyFile: at('m1.key'), clientCaFile: at('ca.pem') };
    await using server = await (kind === 'etcd' ? launchEtcd({ version, tls }) : launchServer({ tls }));
    const url = `etcd://${server.address}?ca=${at('ca.pem')}&cert=${at('app.pem')}&key=${at('app.key')}`;
    const { findings, checks } = await diagnosed(Array(3).fill('certificate-expiring'), { url });
    expect(findings.map(({ severity, title }) => `${severity}: ${title}`)).toEqual([
      'critical: The certificate of the member default expires in 3 days',
      'warning: The certificate of this client (CN=app) expires in 20 days',
      'warning: The authority CN=ca expires in 29 days',
    ]);
    expect(checks[0]?.summary).not.toContain('quota unknown');
    expect((await conclave(['backup', at('a.db'), '--timeout', '60s'], { url })).code).toBe(0);
    expect(await run(`status --key ${at('m1.key')} --timeout 2s`, { url })).toMatchObject({
      code: 2,
      stderr: expect.stringContaining('the private key in --key does not belong to the first certificate in --cert'),
    });

    // The client cannot know the roles of a user who logs in by certificate.
    for (const line of [
      'users add root',
      'roles add shop',
      'roles grant shop readwrite shop/ --prefix',
      'users add app --role shop',
      'auth enable --yes',
    ])
      expect((await run(line, { url, stdin: 'secret' })).code, line).toBe(0);
    const { stdout, stderr } = await run('tree', { url });
    expect(stderr).toMatch(/may not read all keys.*\n.*--namespace/);
    expect(stdout).not.toContain('in all');
  });
});

describe.for(kinds.slice(0, 2))('on $title with URLs that lead nowhere, as from outside of Docker', ({ kind, version }) => {
  test.skipIf(kind === 'etcd' && etcdBinary(version, 'etcd') === undefined)(
    'tells members that are out of reach from a dead one',
    async () => {
      const nowhere = `http://127.0.0.1:${await freePort()}`;
      await using cluster = await launchCluster({ kind, version, member: () => ({ flags: [`--advertise-client-urls=${nowhere}`] }) });
      expect((await diagnosed([], { url: cluster.endpoints.join(',') })).exitCode).toBe(0);
      const leader = await cluster.leader();
      const url = leader.endpoint;
      expect(await diagnosed([], { url })).toMatchObject({ exitCode: 9 });
      await cluster.members.find((one) => one !== leader)?.kill();
      expect((await diagnosed(['member-down'], { url })).findings[0]?.evidence).toContain(
        'the members that answer have no connection to it',
      );
    },
  );
});

test('the commands of the findings cure them', async () => {
  await using server = await startServer({ listen: '127.0.0.1:0' });
  const url = server.endpoints[0] ?? '';
  const join = (application: string) => connect(url, { ...patient, identity: { application } });
  await using cart = await join('cart');
  await using billing = await join('billing');
  await Promise.all([lock(cart, "-it's a"), lock(billing, 'b'), cart.put('stock/$total\x1b', '3')]);
  // Waits as Go's mutex does. Our own lock would reject.
  const lease = await cart.lease.grant({ ttlSeconds: 60 });
  await cart.put(`stock/${lease.id.toString(16)}`, '', { lease });
  for (const waiting of [lock(cart, 'b'), lock(billing, "-it's a")]) waiting.then((held) => held.release()).catch(() => {});
  let isBroken = true;
  await using _job = await schedule(cart, 'nightly', '0 0 29 2 *', () => (isBroken ? Promise.reject(new Error('no database')) : undefined));
  await using _instance = await register(cart, 'cart', { id: 'one', address: '10.0.0.7:80', drainMs: 0 });
  await using _settings = await config(cart, 'cart', { schema: z.object({ limit: z.number().default(1) }), report: true });
  for (const line of ['jobs run nightly', 'services drain cart one --yes', 'flags create shop new --percent 5']) await run(line, { url });
  await cart.put('conclave/config/1/service/default/cart/limit', '"many"');
  await cart.put('conclave/flags/1/shop/flag/new', '{');
  await cart.cluster.addLearner([`http://127.0.0.1:${await freePort()}`]);
  const codes = [
    'possible-deadlock',
    'lock-blocked',
    'service-down',
    'member-not-started',
    'job-failing',
    'setting-refused',
    'flag-invalid',
  ];
  const { findings } = await diagnosed(codes, { url });
  isBroken = false;
  // The other commands do not ask.
  for (const { command } of findings) {
    const line = command?.replace(/^conclave (del|\w+ \w+)/, (verb) => (/jobs|services/.test(verb) ? verb : `${verb} --yes`));
    expect(await shell(line ?? 'false', { url, env }), line).toMatchObject({ code: 0 });
  }
  expect((await diagnosed([], { url })).exitCode).toBe(0);
});

test('an interrupted backup keeps the earlier file, leaves no other, and says so', async () => {
  // The member advertises a port that is closed, so that the backup cannot avoid the proxy.
  const stopped = await startServer({ listen: '127.0.0.1:0' });
  const closed = stopped.endpoints[0]?.replace(/^http:\/\//, '');
  await stopped.close();
  await using server = await launchServer({ flags: [`--advertise-client-urls=http://${closed}`] });
  await using client = await connect(server.address, patient);
  for (let at = 0; at < 4; at++) await client.put(`ballast/${at}`, 'x'.repeat(1_000_000));
  using dir = new ScratchDir('backup');
  const file = join(dir.path, 'a.db');
  writeFileSync(file, 'earlier');
  const expectUnchanged = (): void => expect([readdirSync(dir.path), readFileSync(file, 'utf8')]).toEqual([['a.db'], 'earlier']);

  await using proxy = await TcpProxy.to(server.address);
  proxy.cutEvery(() => 1_000_000);
  const cut = await conclave(['backup', file, '--yes', '--timeout', '60s'], { url: proxy.address });
  expect(cut).toMatchObject({ code: 4, stderr: expect.stringMatching(/No backup was made, after .*a\.db is unchanged/) });
  expectUnchanged();

  const running = start(['backup', file, '--yes', '--timeout', '60s'], { url: server.address });
  // Freezes the member once the partial file exists, so that the transfer cannot finish before the signal.
  while (readdirSync(dir.path).length < 2) await new Promise(setImmediate);
  server.signal('SIGSTOP');
  running.signal('SIGINT');
  expect(await running.ended).toMatchObject({ signal: 'SIGINT', stderr: expect.stringContaining('a.db is unchanged') });
  server.signal('SIGCONT');
  expectUnchanged();
});

test.skipIf(!hasTerminal)('asks twice for a new password, and does not show it', async () => {
  await using server = await startServer({ listen: '127.0.0.1:0' });
  const asking = inTerminal(['users', 'add', 'root'], { url: server.endpoints[0] ?? '', env });
  for (const question of ['New password of root:', 'Once more:']) {
    await asking.until(question);
    asking.type('hunter2\r');
  }
  expect(await asking.ended).toMatchObject({ code: 0, stdout: expect.not.stringContaining('hunter2') });
  await run('auth enable --yes', { url: server.endpoints[0] ?? '' });
  await using root = await connect(server.endpoints[0] ?? '', { ...patient, credentials: { username: 'root', password: 'hunter2' } });
  expect(await root.users.list()).toEqual(['root']);
});

test('a store that is down gives one message, with the cure', async () => {
  const { code, stdout, stderr } = await conclave(['doctor', '--timeout', '500ms'], { url: `127.0.0.1:${await freePort()}` });
  expect([code, stdout, stderr.match(/^(error|warning).*/gm)]).toEqual([4, '', [expect.stringContaining('cannot reach the store')]]);
  expect(stderr).toContain('No member answers. Start the members, or check the endpoints and the network.');
});
