// Tests of the status and the doctor in virtual time. test/product/cli has those with processes, etcd and TLS.
import { campaign, config, lead, lock, register, schedule } from '@conclave/recipes';
import { type ClusterStatus, type Diagnosis, operations } from '@conclave/recipes/operations';
import { connect, type Namespace, prefix, type RequestOptions } from '@conclave/sdk';
import { startServer } from '@conclave/server';
import { cluster } from '@conclave/testing';
import { describe, expect, test, vi } from 'vitest';
import { z } from 'zod';
import { examineCluster } from './cluster-faults.ts';
import { commandLine } from './finding.ts';

const codesOf = (diagnosis: Diagnosis | undefined) => diagnosis?.findings.map(({ severity, code }) => `${severity} ${code}`);
const statesOf = (diagnosis: Diagnosis | undefined) => diagnosis?.checks.map(({ state }) => state);
const allPassed = Array(12).fill('passed');
const others = (state: string) => Array(11).fill(state);

async function store(size = 1) {
  const c = await cluster({ size });
  const client = await c.client({ log: false });
  const ops = operations(client);
  return { c, client, ops, check: () => c.run(ops.doctor.check()), [Symbol.asyncDispose]: () => c.close() };
}

describe('the cluster', () => {
  test('a healthy store with every recipe in use has no finding, and its answers are plain data', async () => {
    await using s = await store(3);
    const { c, client, ops } = s;
    await c.run(lock(client, 'accounts/42'));
    await c.run(campaign(client, 'boss', { value: 'web-1' }));
    await c.run(schedule(client, 'nightly', '0 3 * * *', () => {}));
    await c.run(register(client, 'cart', { address: '10.0.0.7:80', drainMs: 0 }));
    await c.run(ops.config.set('cart', 'limit', 5));
    await c.run(ops.flags.set('shop', 'new', { state: 'ENABLED', variants: { on: true }, defaultVariant: 'on' }));
    const revision = await c.compact();
    const diagnosis = await s.check();
    const status = await c.run(ops.cluster.status());
    const leases = await c.run(ops.cluster.leases({ limit: 1 }));
    expect(diagnosis.findings).toEqual([]);
    expect(statesOf(diagnosis)).toEqual(allPassed);
    expect(diagnosis.checks[1]?.summary).toBe('1 held, 0 waiting');
    expect(status).toMatchObject({ health: 'healthy', outage: null, compactRevision: `${revision}`, alarms: [] });
    expect(status.members.map(({ role }) => role).sort()).toEqual(['follower', 'follower', 'leader']);
    expect([leases.leases.length, leases.count > 1]).toEqual([1, true]);
    for (const answer of [diagnosis, status, leases]) expect(JSON.parse(JSON.stringify(answer))).toStrictEqual(answer);
  });

  test.for(['crash', 'pause'] as const)('a member after a %s is down, which is known within 2 s', async (fault) => {
    await using s = await store(3);
    await s.check();
    const follower = ((await s.c.leader()) % 3) + 1;
    s.c[fault](follower);
    const before = s.c.runtime.monotonic();
    const diagnosis = await s.check();
    expect(s.c.runtime.monotonic() - before).toBeLessThan(2_000);
    expect(codesOf(diagnosis)).toEqual(['critical member-down']);
    expect(statesOf(diagnosis)).toEqual(['failed', ...others('passed')]);
    expect((await s.c.run(s.ops.cluster.status())).health).toBe('degraded');
  });

  test('a member that is cut off from the others, but answers clients, is reported', async () => {
    await using s = await store(3);
    const leader = await s.c.leader();
    const alone = (leader % 3) + 1;
    const other = ((leader + 1) % 3) + 1;
    s.c.partition([alone], [leader, other]);
    await s.c.advance(10_000);
    expect(codesOf(await s.check())).toEqual(['critical member-cut-off']);
  });

  test('a feed reports the loss of the majority and of all members, skips the other checks, and recovers', async () => {
    await using s = await store(3);
    const { c, ops } = s;
    const [diagnoses, statuses]: [Diagnosis[], ClusterStatus[]] = [[], []];
    let ended = 0;
    ops.doctor.watch().subscribe({ next: (one) => diagnoses.push(one), complete: () => ended++ });
    ops.cluster.watch().subscribe({ next: (one) => statuses.push(one), complete: () => ended++ });
    await c.advance(9_000);
    expect(diagnoses.map(statesOf)).toEqual([allPassed]);
    c.crash(1);
    c.crash(2);
    await c.advance(8_000);
    for (const diagnosis of [diagnoses.at(-1), await s.check()]) {
      expect(codesOf(diagnosis)).toEqual(['critical no-leader', 'critical member-down', 'critical member-down']);
      expect(statesOf(diagnosis)).toEqual(['failed', ...others('skipped')]);
    }
    c.crash(3);
    await c.advance(8_000);
    expect(codesOf(diagnoses.at(-1))).toEqual(['critical cluster-unreachable']);
    expect(statuses.at(-1)).toMatchObject({ health: 'failing', isSynced: false, members: Array(3).fill({ isReachable: false }) });
    await c.restart();
    await c.until(() => statesOf(diagnoses.at(-1))?.every((state) => state === 'passed') === true);
    await c.run(s.client.close());
    await c.until(() => ended === 2);
  });

  test('a history whose beginning is not told in time is no healthy answer, and no missing permission', async () => {
    await using s = await store();
    await s.c.run(s.client.put('a', '1'));
    await s.c.compact();
    const silent = s.client.watch('silent');
    vi.spyOn(s.client, 'watch').mockReturnValue(silent);
    expect(await s.c.run(s.ops.cluster.status())).toMatchObject({ health: 'unknown', problems: [{ code: 'timed-out' }] });
    expect((await s.check()).checks[0]).toMatchObject({ state: 'skipped', summary: expect.not.stringContaining('permission') });
  });

  test('metrics that hang do not hold up the status of a client without a deadline', async () => {
    await using s = await store();
    const client = await s.c.client({ deadlineMs: Number.POSITIVE_INFINITY });
    const at = client.maintenance.at.bind(client.maintenance);
    const inspect = (options?: RequestOptions) =>
      new Promise<never>((_, reject) => options?.signal?.addEventListener('abort', () => reject(new Error('cancelled'))));
    vi.spyOn(client.maintenance, 'at').mockImplementation((address) => Object.assign(at(address), { inspect }));
    const startedAt = client.runtime.monotonic();
    expect(await s.c.run(operations(client).cluster.status())).toMatchObject({ outage: null, problems: [{ code: 'timed-out' }] });
    expect(client.runtime.monotonic() - startedAt).toBeLessThan(11_000);
  });

  test('metrics that hang hold up only the first status of a feed, and count again once they answer', async () => {
    await using s = await store();
    const client = await s.c.client({ deadlineMs: 30_000 });
    const at = client.maintenance.at.bind(client.maintenance);
    const inspect = (options?: RequestOptions) =>
      new Promise<never>((_, reject) => options?.signal?.addEventListener('abort', () => reject(new Error('cancelled'))));
    const hanging = vi.spyOn(client.maintenance, 'at').mockImplementation((address) => Object.assign(at(address), { inspect }));
    const healths: string[] = [];
    const feed = operations(client)
      .cluster.watch()
      .subscribe(({ health }) => healths.push(health));
    await s.c.advance(30_000);
    expect(healths.length).toBeGreaterThan(4);
    expect(new Set(healths)).toEqual(new Set(['unknown']));
    hanging.mockImplementation((address) => Object.assign(at(address), { inspect: async () => ({ certificates: [] }) }));
    await s.c.until(() => healths.at(-1) === 'healthy');
    feed.unsubscribe();
  });

  test('a member that is behind, and then stops answering, is not healthy', async () => {
    await using s = await store(3);
    const { members } = await s.c.run(s.ops.cluster.status());
    const follower = members.find(({ role }) => role === 'follower')?.address as string;
    const { maintenance, runtime } = s.client;
    const member = maintenance.at(follower);
    const first = { ...(await s.c.run(member.status())), raftAppliedIndex: 0n };
    vi.spyOn(member, 'status')
      .mockImplementation((options) => new Promise((_, reject) => runtime.timer(options?.deadlineMs ?? 0, () => reject(new Error('late')))))
      .mockResolvedValueOnce(first);
    const at = maintenance.at.bind(maintenance);
    vi.spyOn(maintenance, 'at').mockImplementation((address) => (address === follower ? member : at(address)));
    expect(await s.c.run(s.ops.cluster.status())).toMatchObject({ health: 'unknown', problems: [{ code: 'timed-out' }] });
  });

  test('a learner that was added and not started is a warning', async () => {
    await using s = await store();
    const { member } = await s.c.run(s.client.cluster.addLearner(['http://127.0.0.1:1']));
    expect((await s.check()).findings).toMatchObject([
      { code: 'member-not-started', severity: 'warning', command: `conclave members remove ${member.id.toString(16)}` },
    ]);
  });

  test('works over the in-memory transport, and needs the client behind a namespace', async () => {
    await using server = await startServer();
    await using client = await connect({ endpoints: server.name, transport: server.transport });
    const patient = { deadlineMs: 60_000 };
    expect(statesOf(await operations(client.namespace('a/'), { client }).doctor.check(patient))).toEqual(allPassed);
    expect((await operations(client.namespace('a/')).doctor.check(patient)).checks[0]).toMatchObject({
      state: 'skipped',
      summary: expect.stringContaining('pass its client'),
    });
    await expect(operations(client).doctor.check({ signal: AbortSignal.abort() })).rejects.toMatchObject({ code: 'cancelled' });
    await expect(operations(client).doctor.check({ deadlineMs: -1 })).rejects.toMatchObject({ code: 'invalid-argument' });
    await expect(operations(client).cluster.leases({ limit: -1 })).rejects.toMatchObject({ code: 'invalid-argument' });
  });

  test('judges lag, quota, history and certificates at their limits', async () => {
    await using s = await store();
    const base = await s.c.run(s.ops.cluster.status());
    const judged = (member: object, whole: object = {}) =>
      examineCluster({ ...base, members: base.members.map((one) => ({ ...one, ...member })), ...whole });
    const codes = (member: object, whole?: object) => judged(member, whole).faults.map(({ severity, code }) => `${severity} ${code}`);
    const inDays = (days: number): string => new Date(Date.parse(base.checkedAt) + days * 86_400_000).toISOString();
    expect([999, 1_000].map((lag) => codes({ lag }))).toEqual([[], ['warning member-behind']]);
    expect([79, 80, 95].map((quotaUsedBytes) => codes({ quotaBytes: 100, quotaUsedBytes }))).toEqual([
      [],
      ['warning quota-near'],
      ['critical quota-near'],
    ]);
    expect(judged({ version: '3.4.23', quotaBytes: null, quotaUsedBytes: 2 ** 31 })).toMatchObject({
      faults: [{ severity: 'warning', title: expect.stringContaining('assumed quota') }],
      summary: expect.stringContaining('quota unknown'),
    });
    const cureOf = (autoCompaction: string | null) => judged({ quotaBytes: 100, quotaUsedBytes: 80, autoCompaction }).faults[0]?.cure;
    expect(cureOf('size')).toContain('ends the compaction by size');
    expect(cureOf(null)).not.toContain('by size');
    const history = ['warning never-compacted'];
    expect(['9999', '10000'].map((revision) => codes({ autoCompaction: 'none' }, { revision }))).toEqual([[], history]);
    const half = { quotaBytes: 100, quotaUsedBytes: 50, sizeInUseBytes: 50, keys: 10 };
    const kinds = ['size', 'retention', 'none', null];
    const byKind = (member: object, compactRevision: string) =>
      kinds.map((autoCompaction) => codes({ ...half, ...member, autoCompaction }, { revision: '30000', compactRevision }));
    expect(byKind({}, '0')).toEqual([[], history, history, history]);
    expect(byKind({}, '2')).toEqual([[], [], history, history]);
    expect(byKind({ sizeInUseBytes: 49 }, '0')).toEqual([[], [], history, []]);
    expect(byKind({ sizeInUseBytes: 49 }, '2')).toEqual([[], [], [], []]);
    expect(byKind({ keys: 20_000 }, '2')).toEqual([[], [], [], []]);
    expect(byKind({ role: 'follower' }, '0')).toEqual([[], history, history, history]);
    // The memory of a small container ends long before the quota.
    const large = { quotaBytes: 2 ** 31, sizeInUseBytes: 64 * 2 ** 20 };
    expect(byKind(large, '0')).toEqual([[], [], history, history]);
    expect(byKind({ ...large, sizeInUseBytes: 63 * 2 ** 20 }, '0')).toEqual([[], [], history, []]);
    expect(byKind({ ...large, keys: 20_000 }, '0')).toEqual([[], [], history, []]);
    expect(byKind(large, '2')).toEqual([[], [], [], []]);
    // Transactions write many keys in one revision.
    expect(byKind({ keys: 20_000 }, '0')).toEqual([[], history, history, history]);
    // An etcd that compacts regularly, and a store on which the cure has just run.
    expect(byKind({}, '20000')).toEqual([[], [], history, []]);
    expect(byKind({}, '29000')).toEqual([[], [], [], []]);
    expect(byKind({ quotaBytes: null, version: '3.6.0' }, '0')).toEqual([[], [], history, history]);
    expect([31, 30, 7].map((days) => codes({ certificateExpiresAt: inDays(days) }))).toEqual([
      [],
      ['warning certificate-expiring'],
      ['critical certificate-expiring'],
    ]);
    expect(codes({}, { alarms: [{ memberId: '0', type: 'corrupt' }] })).toEqual(['critical alarm-corrupt']);
  });
});

describe('the recipes', () => {
  test('finds a fault of every recipe, worst first, and a feed finds the same', async () => {
    await using s = await store();
    const { c, client, ops } = s;
    let latest: Diagnosis | undefined;
    ops.doctor.watch().subscribe((one) => {
      latest = one;
    });
    const named = (application: string) => c.client({ log: false, identity: { application, host: 'web-1', pid: 7 } });
    const cart = await named('cart');
    const billing = await named('billing');
    await c.run(lock(cart, 'a'));
    const { token } = await c.run(lock(billing, 'b'));
    await c.run(Promise.all([client.put('stock/total', '3'), client.put('boss/name', 'ada')]));
    // Waits as Go's mutex does. Our own lock would reject.
    const lease = await c.run(cart.lease.grant({ ttlSeconds: 60 }));
    await c.run(cart.put(`stock/${lease.id.toString(16)}`, '', { lease }));
    for (const waiting of [lock(cart, 'b'), lock(billing, 'a'), lead(cart, 'boss', { value: 'web-1' }, async () => {})])
      waiting.catch(() => {});
    await c.run(schedule(cart, 'failing', '*/20 * * * * *', () => Promise.reject(new Error('no database'))));
    await c.run((await c.run(schedule(cart, 'retired', '* * * * * *', () => {}))).close());
    await c.run(register(cart, 'cart', { id: 'one', address: '10.0.0.7:80', drainMs: 0 }));
    await c.run(ops.services.drain('cart', 'one'));
    await c.run(config(cart, 'cart', { schema: z.object({ limit: z.number().default(1) }), report: true }));
    const { revision } = await c.run(ops.config.set('cart', 'limit', 'many', { force: true }));
    await c.run(client.put('conclave/flags/1/shop/flag/broken', '{'));
    await c.advance(45_000);

    const { findings } = await s.check();
    expect(findings.map(({ severity, code, subject, command }) => [severity, code, subject, command])).toEqual([
      ['critical', 'possible-deadlock', 'b', `conclave locks release b --token ${token}`],
      ['critical', 'lock-blocked', 'stock', 'conclave del stock/total'],
      ['critical', 'election-blocked', 'boss', 'conclave del boss/name'],
      ['critical', 'service-down', 'cart', 'conclave services restore cart one'],
      ['warning', 'job-failing', 'failing', 'conclave jobs run failing'],
      ['warning', 'job-overdue', 'retired', 'conclave jobs retired'],
      ['warning', 'setting-refused', 'cart', `conclave changes undo ${revision}`],
      ['warning', 'flag-invalid', 'shop', 'conclave flags undo shop broken'],
    ]);
    expect(findings[0]?.evidence).toContainEqual(expect.stringMatching(/^cart on web-1, pid 7 waits for b since .*, held by billing/));
    expect(findings[4]?.evidence[0]).toContain('no database');
    expect(findings[6]?.evidence[0]).toMatch(/^limit: /);
    expect(latest?.findings).toEqual(findings);
  });

  test('groups many equal findings', async () => {
    await using s = await store();
    await s.c.run(Promise.all(Array.from({ length: 300 }, (_, at) => s.client.put(`conclave/services/1/cart/instances/${at}`, 'no JSON'))));
    const invalid = (await s.check()).findings.filter(({ code }) => code === 'invalid-key');
    expect(invalid.map(({ count }) => count)).toEqual([1, 1, 1, 1, 1, 295]);
    expect(invalid[5]?.evidence).toHaveLength(10);
    expect(invalid[5]?.evidence.at(-1)).toBe('and 286 more');
  });

  test('skips what the user may not read, and still reports what it may', async () => {
    await using s = await store();
    const { c, client } = s;
    await c.run(async () => {
      await client.put('conclave/flags/1/shop/flag/broken', '{');
      await client.roles.add('shop');
      await client.roles.grantPermission('shop', { type: 'read', target: prefix('conclave/flags/1/shop/') });
      for (const [name, role] of [
        ['root', 'root'],
        ['ada', 'shop'],
      ] as const) {
        await client.users.add(name, { password: 'secret' });
        await client.users.grantRole(name, role);
      }
      await client.auth.enable();
    });
    const { doctor } = operations(await c.client({ credentials: { username: 'ada', password: 'secret' } }));
    const fed = c.record<Diagnosis>(doctor.watch());
    await c.advance(5_000);
    for (const diagnosis of [await c.run(doctor.check()), fed.values.at(-1)]) {
      expect(statesOf(diagnosis)).toEqual(['passed', ...Array(5).fill('skipped'), 'failed', ...Array(5).fill('skipped')]);
      expect(diagnosis?.checks[3]?.summary).toContain('grant read permission');
    }
  });
});

test('quotes any name for a shell', () => {
  expect(commandLine('del', ["it's a $key"])).toBe(`conclave del 'it'\\''s a $key'`);
  expect(commandLine('locks release', ['-x'], ['--token', '5'])).toBe('conclave locks release --token 5 -- -x');
  expect(commandLine('del', ['a\x1b\u202e'])).toBe("conclave del $'a\\x1b\\xe2\\x80\\xae'");
  expect(commandLine('del', ['a\0'])).toBeNull();
});

test('processes of several environments in one namespace are a notice while they run', async () => {
  await using s = await store();
  const { c, client, ops } = s;
  const schema = z.object({ limit: z.number().default(1) });
  const start = (environment: string, within: Namespace = client) => c.run(config(within, 'cart', { schema, environment, report: true }));
  const later = (): Promise<Diagnosis> => c.advance(1_000).then(s.check);
  await start('prod');
  await start('staging', client.namespace('staging/'));
  await c.run(ops.config.set({ service: 'cart', environment: 'test' }, 'limit', 5));
  expect((await later()).notices).toBeUndefined();
  const staging = await start('staging');
  const mixed = await later();
  expect(mixed.notices).toMatchObject([
    { code: 'environments-mixed', area: 'settings', evidence: ['prod: cart (1 process)', 'staging: cart (1 process)'] },
  ]);
  expect(statesOf(mixed)).toEqual(allPassed);
  await c.run(staging.close());
  expect((await later()).notices).toBeUndefined();
});
