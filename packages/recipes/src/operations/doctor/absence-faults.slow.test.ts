// Tests of the records of services, schedules and shards, and of their findings, in virtual time.
import { once } from 'node:events';
import { campaign, goEndpoints, lead, leader, register, schedule } from '@conclave/recipes';
import { shards } from '@conclave/recipes/kit';
import { type Absences, type Changed, type Diagnosis, type Operations, operations } from '@conclave/recipes/operations';
import { type Client, type Comparison, type Operation, prefix } from '@conclave/sdk';
import { cluster } from '@conclave/testing';
import { captureWarnings } from '@conclave/testkit';
import { describe, expect, test } from 'vitest';

const recordsRoot = 'conclave/presence/1/';
/** Time after which the leases of a crashed process have expired. */
const expiryMs = 12_000;
const warning = 'CONCLAVE_PRESENCE_NOT_RECORDED';
const untilAborted = async ({ signal }: { signal: AbortSignal }): Promise<unknown> => signal.aborted || (await once(signal, 'abort'));
const codesOf = ({ findings }: Diagnosis): string[] => findings.map(({ severity, code, subject }) => `${severity} ${code} ${subject}`);

interface Recipe {
  readonly kind: string;
  readonly area: string;
  readonly code: string;
  start(client: Client, at?: number): Promise<{ close(): Promise<void> }>;
  list(ops: Operations): Promise<Absences>;
  forget(ops: Operations): Promise<Changed>;
}

const recipes: readonly Recipe[] = [
  {
    kind: 'service',
    area: 'services',
    code: 'service-died',
    start: (client, at = 0) => register(client, 'cart', { address: `10.0.0.1:${1_000 + at}` }),
    list: (ops) => ops.services.list(),
    forget: (ops) => ops.services.forget('cart', { reason: 'retired' }),
  },
  {
    kind: 'job',
    area: 'jobs',
    code: 'job-without-process',
    start: (client) => schedule(client, 'cart', '0 3 29 2 *', () => undefined),
    list: (ops) => ops.jobs.list(),
    forget: (ops) => ops.jobs.remove('cart', { reason: 'retired' }),
  },
  {
    kind: 'shards',
    area: 'shards',
    code: 'shards-without-owner',
    start: (client) => shards(client, 'cart', 6, untilAborted, { settleMs: 500 }),
    list: (ops) => ops.shards.list(),
    forget: (ops) => ops.shards.forget('cart', { reason: 'retired' }),
  },
];

async function store() {
  const c = await cluster({ size: 1 });
  const client = await c.client({ log: false });
  const ops = operations(client, { by: 'ada' });
  let pid = 0;
  return {
    c,
    client,
    ops,
    process: () => c.client({ log: false, identity: { application: 'shop', host: 'web-1', pid: ++pid } }),
    check: async () => codesOf(await c.run(ops.doctor.check())),
    keys: async () => (await c.run(client.list(prefix(recordsRoot)))).kvs.map(({ key }) => key),
    [Symbol.asyncDispose]: () => c.close(),
  };
}

/** Starts a store with logins. The user `old` has the role of `conclave access` without the records, and `cart` has it whole. */
async function storeWithRoles() {
  const s = await store();
  const { c, client } = s;
  const root = { username: 'root', password: 'secret' };
  const logins = await c.run(async () => {
    const { credentials: cart } = await s.ops.access.add('cart');
    const { permissions } = await client.roles.get('access:cart');
    await client.roles.add('old');
    for (const permission of permissions) {
      const { target } = permission;
      const start = Buffer.from(Object(target).start ?? target).toString();
      if (!start.startsWith(recordsRoot)) await client.roles.grantPermission('old', permission);
    }
    for (const username of ['root', 'old']) {
      await client.users.add(username, { password: 'secret' });
      await client.users.grantRole(username, username);
    }
    await client.auth.enable();
    return { cart: cart!, old: { username: 'old', password: 'secret' }, root };
  });
  const warnings: unknown[] = [];
  const warn = (fields: object): void => void ('code' in fields && warnings.push(fields));
  const log = { debug() {}, info() {}, warn, error: warn };
  const ops = operations(await c.client({ credentials: root }));
  return { ...s, ops, warnings, login: (user: keyof typeof logins) => c.client({ credentials: logins[user], log }) };
}

describe.each(recipes)('the record of a $kind', ({ kind, area, code, start, list, forget }) => {
  const finding = `critical ${code} cart`;

  test('reports the death of the last process until it is forgotten, and keeps one record', async () => {
    await using s = await store();
    const { c, ops } = s;
    const processes = [await s.process(), await s.process(), await s.process()];
    for (const [at, process] of processes.entries()) await c.run(start(process, at).then(() => c.advance(100)));
    for (const process of processes.slice(1)) c.crash(process);
    await c.advance(expiryMs);
    expect(await s.check()).toEqual([]);

    c.crash(processes[0]!);
    await c.advance(expiryMs);
    const { findings, checks } = await c.run(ops.doctor.check());
    expect(checks.find((check) => check.area === area)?.summary).toMatch(/^1 (service|job|group) died$/);
    expect(findings).toMatchObject([{ code, severity: 'critical', area, cure: expect.stringContaining(`conclave forget ${kind} cart`) }]);
    expect((await c.run(list(ops))).absent).toMatchObject([{ name: 'cart', state: 'died', process: { pid: 3 } }]);
    expect((await s.keys()).filter((key) => !key.includes('/ledger/'))).toEqual([`${recordsRoot}${kind}/cart/record`]);

    const { revision } = await c.run(forget(ops));
    expect(await s.check()).toEqual([]);
    expect(await s.keys()).toEqual([]);
    expect((await c.run(ops.changes.list())).changes).toMatchObject([{ revision, by: 'ada', reason: 'retired', canUndo: false }]);
  });

  test('says stopped after all clients close at once, and died after a later crash', async () => {
    await using s = await store();
    const { c, ops } = s;
    const processes = [await s.process(), await s.process(), await s.process()];
    await c.run(Promise.all(processes.map(start)));
    const fed = c.record<Diagnosis>(ops.doctor.watch());
    await c.advance(1_000);
    await c.run(Promise.all(processes.map((process) => process.close())));
    await c.advance(expiryMs);
    expect((await c.run(list(ops))).absent).toMatchObject([{ name: 'cart', state: 'stopped' }]);
    expect(fed.values.flatMap(codesOf)).toEqual([]);

    const next = await s.process();
    await c.run(start(next));
    await c.advance(100);
    expect((await c.run(list(ops))).absent).toBeUndefined();
    c.crash(next);
    await c.advance(expiryMs + 3_000);
    expect(codesOf(fed.values.at(-1)!)).toEqual([finding]);
  });

  test('says stopped if the process exits as soon as it has closed, right after its start', async () => {
    await using s = await store();
    const process = await s.process();
    await s.c.run(async () => await (await start(process)).close());
    s.c.crash(process);
    await s.c.advance(expiryMs);
    expect((await s.c.run(list(s.ops))).absent).toMatchObject([{ state: 'stopped' }]);
  });

  test('gives no finding for a lease that is lost and replaced, in a check or in a feed', async () => {
    await using s = await store();
    const { c, client, ops } = s;
    await c.run(start(await s.process()));
    const fed = c.record<Diagnosis>(ops.doctor.watch());
    await c.advance(1_000);
    // A schedule learns of the loss with its next renewal, which is due after a third of 10 s.
    await c.advance(1_500);
    const leases = await c.run(client.lease.list());
    expect(leases).toHaveLength(1);
    await c.run(Promise.all(leases.map((lease) => client.lease.revoke(lease))));
    expect((await c.run(list(ops))).absent).toMatchObject([{ state: 'died' }]);
    expect(await s.check()).toEqual([]);
    await c.advance(5_000);
    expect(fed.values.flatMap(codesOf)).toEqual([]);
  });

  test('keeps a new feed pending instead of healthy while it checks a death again', async () => {
    await using s = await store();
    const process = await s.process();
    await s.c.run(start(process));
    await s.c.advance(100);
    s.c.crash(process);
    await s.c.advance(expiryMs);
    const fed = s.c.record<Diagnosis>(s.ops.doctor.watch());
    await s.c.advance(4_000);
    expect(fed.values.map((one) => [one.isPending, ...codesOf(one)])).toEqual([[true], [false, finding]]);
  });

  test('gives no finding in rolling deploys to and from processes that write no record', async () => {
    await using s = await storeWithRoles();
    const { c, ops } = s;
    const fed = c.record<Diagnosis>(ops.doctor.watch());
    const fleet: Client[] = [];
    let count = 0;
    const join = async (user: 'old' | 'cart'): Promise<void> => {
      fleet.push(await s.login(user));
      await c.run(start(fleet.at(-1)!, count++));
    };
    await join('old');
    await join('old');
    for (const user of ['cart', 'cart', 'cart', 'cart', 'old', 'old'] as const) {
      await join(user);
      await c.run(fleet.shift()!.close());
      await c.advance(2_000);
      expect(codesOf(await c.run(ops.doctor.check()))).toEqual([]);
    }
    await c.run(Promise.all(fleet.map((process) => process.close())));
    await c.advance(expiryMs);
    expect(fed.values.flatMap(codesOf)).toEqual([]);
    expect(s.warnings).toEqual([]);
  });

  test('is skipped by an older role without a warning, and the doctor says that it would miss a death', async () => {
    await using s = await storeWithRoles();
    const summaryOf = async () => (await s.c.run(s.ops.doctor.check())).checks.find((check) => check.area === area);
    await s.c.run(start(await s.login('old')));
    await s.c.advance(1_000);
    expect(await summaryOf()).toMatchObject({ state: 'passed', summary: expect.stringContaining('would not notice the death of cart') });
    await s.c.run(start(await s.login('cart'), 1));
    await s.c.advance(1_000);
    expect((await summaryOf())?.summary).not.toContain('would not notice');
    expect(s.warnings).toEqual([]);
  });

  test('warns of a stop that the store has missed', async () => {
    await using s = await storeWithRoles();
    const process = await s.login('cart');
    const running = await s.c.run(start(process));
    await s.c.advance(1_000);
    s.c.isolate(process);
    running.close().catch(() => undefined);
    await s.c.advance(30_000);
    expect(s.warnings).toContainEqual(expect.objectContaining({ code: warning }));
  });

  test('warns of a start that the store rejects', async () => {
    await using s = await storeWithRoles();
    await s.c.run(start(rejectingRecords(await s.login('cart'))));
    await s.c.advance(1_000);
    expect(s.warnings).toMatchObject([{ code: warning }]);
  });

  test('costs nothing at rest', async () => {
    await using s = await store();
    await s.c.run(start(await s.process()));
    await s.c.advance(2_000);
    const revisionOf = async () => (await s.c.run(s.client.list(prefix(recordsRoot)))).revision;
    const before = await revisionOf();
    await s.c.advance(120_000);
    expect(await revisionOf()).toBe(before);
  });

  test('does not delay a start or a stop if its writes get no answer', async () => {
    await using s = await store();
    const timed = async (isHanging: boolean): Promise<number> => {
      const process = await s.process();
      if (isHanging) answeringRecords(process, () => new Promise(() => undefined));
      const before = s.c.runtime.monotonic();
      await s.c.run(async () => await (await start(process)).close());
      return s.c.runtime.monotonic() - before;
    };
    const usualMs = await timed(false);
    // Schedules and shards send nothing after that write, so they wait 250 ms for the answer.
    expect(await timed(true)).toBeLessThan(usualMs + (kind === 'service' ? 50 : 300));
    expect((await s.c.run(s.client.get(`${recordsRoot}${kind}/cart/record`)))?.value).toContain('"pid":1');
  });
});

/** Replaces the commit of each transaction of a client that writes a record. */
function answeringRecords(client: Client, commit: () => Promise<never>): Client {
  const { background } = client;
  const { txn } = background;
  const tapped = (built: ReturnType<typeof txn>): ReturnType<typeof txn> => {
    const when = built.if.bind(built);
    const then: (...all: Operation[]) => unknown = built.then.bind(built);
    Object.defineProperty(built, 'if', { value: (...all: Comparison[]) => tapped(when(...all)) });
    return Object.defineProperty(built, 'then', { value: (...all: Operation[]) => (isRecordWrite(all) ? { commit } : then(...all)) });
  };
  background.txn = () => tapped(txn.call(background));
  return client;
}

function rejectingRecords(client: Client): Client {
  return answeringRecords(client, () => Promise.reject(new Error('rejected')));
}

function isRecordWrite(operations: readonly unknown[]): boolean {
  const text = (_: string, value: unknown): unknown => {
    if (value instanceof Uint8Array) return Buffer.from(value).toString();
    return typeof value === 'bigint' ? `${value}` : value;
  };
  return JSON.stringify(operations, text).includes(recordsRoot);
}

describe('a service', () => {
  test('that has drained itself is stopped although it then exits without closing, and runs again after an update', async () => {
    await using s = await store();
    const process = await s.process();
    const instance = await s.c.run(register(process, 'cart', { address: '10.0.0.1:80' }));
    await s.c.run(instance.drain());
    expect(await s.check()).toEqual([]);
    await s.c.run(instance.update({ state: 'up' }));
    expect((await s.c.run(s.ops.services.get('cart'))).absent).toBeUndefined();
    await s.c.run(instance.drain());
    s.c.crash(process);
    await s.c.advance(expiryMs);
    expect(await s.c.run(s.ops.services.get('cart'))).toMatchObject({ instances: [], absent: [{ state: 'stopped' }] });
  });

  test.for([
    { drained: ['a', 'b'], restored: [], state: 'stopped' },
    { drained: ['a'], restored: [], state: 'died' },
    { drained: ['a', 'b'], restored: ['a'], state: 'died' },
  ])('whose instances are killed after a drain of $drained and a restore of $restored has $state', async ({ drained, restored, state }) => {
    await using s = await store();
    const { c, ops } = s;
    const process = await s.process();
    for (const id of ['a', 'b']) await c.run(register(process, 'cart', { id, address: '10.0.0.1:80' }));
    for (const id of drained) await c.run(ops.services.drain('cart', id));
    for (const id of restored) await c.run(ops.services.restore('cart', id));
    await expect(c.run(ops.services.forget('cart'))).rejects.toMatchObject({ code: 'conflict' });
    c.crash(process);
    await c.advance(expiryMs);
    expect(await s.check()).toEqual(state === 'died' ? ['critical service-died cart'] : []);
    await c.run(ops.services.forget('cart'));
    expect(await c.run(ops.services.list())).toMatchObject({ services: [] });
    expect(await c.run(ops.services.forget('cart'))).toEqual({ revision: '0' });
  });

  test('that an operator has drained stays critical while it runs, and its cure says how it stops', async () => {
    await using s = await store();
    const instance = await s.c.run(register(await s.process(), 'cart', { id: 'a', address: '10.0.0.1:80' }));
    await s.c.run(s.ops.services.drain('cart', 'a'));
    const { findings } = await s.c.run(s.ops.doctor.check());
    expect(findings).toMatchObject([{ code: 'service-down', severity: 'critical', cure: expect.stringContaining('end its instances') }]);
    await s.c.run(instance.close());
    expect(await s.check()).toEqual([]);
  });

  test('with another layout is noticed too', async () => {
    await using s = await store();
    const process = await s.process();
    await s.c.run(register(process, 'eu/cart', { address: '10.0.0.1:80', layout: goEndpoints }));
    expect(await s.check()).toEqual([]);
    s.c.crash(process);
    await s.c.advance(expiryMs);
    expect(await s.check()).toEqual(['critical service-died eu/cart']);
  });

  test('is listed for a user who may not read the records, whose doctor says what it cannot see', async () => {
    await using s = await storeWithRoles();
    const { services, doctor } = operations(await s.login('old'));
    expect(await s.c.run(services.list())).toMatchObject({ problems: [], recordsDenied: { code: 'permission-denied' } });
    expect((await s.c.run(doctor.check())).checks.find(({ area }) => area === 'services')).toMatchObject({
      state: 'skipped',
      summary: expect.stringContaining('cannot tell whether something has died'),
    });
  });

  test('with an invalid record is reported as an invalid key, and can be forgotten', async () => {
    await using s = await store();
    await s.c.run(s.client.put(`${recordsRoot}service/cart/record`, '{}'));
    expect(await s.check()).toEqual(['warning invalid-key null']);
    await s.c.run(s.ops.services.forget('cart'));
    expect(await s.keys()).toEqual([]);
  });
});

test('a schedule whose only recorded process has died is not reported once a process without records has run it', async () => {
  await using s = await storeWithRoles();
  const { c, ops } = s;
  const recorded = await s.login('cart');
  for (const process of [recorded, await s.login('old')]) await c.run(schedule(process, 'cart', '*/10 * * * * *', () => undefined));
  await c.advance(1_000);
  c.crash(recorded);
  await c.advance(2 * expiryMs);
  expect(codesOf(await c.run(ops.doctor.check()))).toEqual([]);
  expect((await c.run(ops.jobs.list())).unrecorded).toEqual(['cart']);
});

test('the schedules of a client share one lease, which ends with the last of them', async () => {
  await using s = await store();
  const { c, client } = s;
  const jobs = await c.run(Promise.all(['a', 'b'].map((name) => schedule(client, name, '0 3 29 2 *', () => undefined))));
  await c.run(jobs[0]!.close());
  expect(await c.run(client.lease.list())).toHaveLength(1);
  expect((await c.run(s.ops.jobs.list())).absent).toMatchObject([{ name: 'a', state: 'stopped' }]);
  await c.run(jobs[1]!.close());
  expect(await c.run(client.lease.list())).toEqual([]);
});

test.for(['before', 'after'])('a schedule that starts %s a registration uses its lease, and outlives it', async (order) => {
  await using s = await store();
  const { c, client } = s;
  const process = await s.process();
  const [service, job, group] = recipes as [Recipe, Recipe, Recipe];
  const fed = c.record<Diagnosis>(s.ops.doctor.watch());
  if (order === 'before') await c.run(job.start(process).then(() => c.advance(1_000)));
  const instance = await c.run(service.start(process));
  if (order === 'after') await c.run(job.start(process));
  await c.run(group.start(process));
  await c.advance(1_000);
  const leases = await c.run(client.lease.list());
  expect(leases).toHaveLength(2);
  await c.run(Promise.all(leases.map((lease) => client.lease.revoke(lease))));
  await c.advance(expiryMs);
  expect(await c.run(client.lease.list())).toHaveLength(2);
  await c.run(instance.close());
  expect((await c.run(s.ops.jobs.list())).absent).toBeUndefined();
  await c.advance(expiryMs);
  expect(fed.values.flatMap(codesOf)).toEqual([]);
  c.crash(process);
  await c.advance(expiryMs);
  expect(await s.check()).toEqual(['critical job-without-process cart', 'critical shards-without-owner cart']);
});

test('a job is overdue after a death and after a clean stop, and all cures name one command', async () => {
  await using s = await store();
  const { c } = s;
  const process = await s.process();
  await c.run(schedule(process, 'dead', '* * * * *', () => undefined));
  await c.run((await c.run(schedule(process, 'stopped', '* * * * *', () => undefined))).close());
  await c.run(schedule(s.client, 'alive', '0 3 29 2 *', () => undefined));
  c.crash(process);
  await c.advance(120_000);
  const { findings, checks } = await c.run(s.ops.doctor.check());
  expect(checks.find(({ area }) => area === 'jobs')?.summary).toBe('1 scheduled, 1 more job died, 1 more job stopped');
  expect(findings.map(({ code, cure }) => `${code}: ${/conclave .*/.exec(cure)}`)).toEqual([
    'job-without-process: conclave forget job dead',
    'job-overdue: conclave forget job dead',
    'job-overdue: conclave forget job stopped',
  ]);
  expect(findings[2]?.evidence).toContainEqual(expect.stringContaining('shop on web-1, pid 1, closed the schedule'));
});

test('a drain and the removal of a job succeed with a warning if their write of the record fails', async () => {
  await using s = await storeWithRoles();
  const { c } = s;
  const process = await s.login('cart');
  await c.run(register(process, 'cart', { id: 'a', address: '10.0.0.1:80' }));
  await c.run((await c.run(schedule(process, 'cart', '0 3 29 2 *', () => undefined))).close());
  const ops = operations(rejectingRecords(await s.login('root')));
  await c.run(ops.services.drain('cart', 'a'));
  await c.run(ops.jobs.remove('cart'));
  expect(s.warnings).toMatchObject([{ code: warning }, { code: warning }]);
});

test('a live group beyond the first 1,000 is not dead', async () => {
  await using s = await store();
  const { c, client } = s;
  await c.run(shards(client, 'last', 1, untilAborted));
  await c.run(Promise.all(Array.from({ length: 1_000 }, (_, at) => client.put(`conclave/shards/1/${at}/grants/turn`, ''))));
  const { hasMore, absent } = await c.run(s.ops.shards.list());
  expect(hasMore).toBe(true);
  expect(absent).toBeUndefined();
});

test('items that nobody assigns are a finding while the group has members', async () => {
  await using s = await store();
  const { c } = s;
  const oldest = await s.process();
  await c.run(shards(oldest, 'tenants', 2, untilAborted, { ttlSeconds: 60 }));
  await c.advance(1_000);
  c.crash(oldest);
  await c.run(shards(await s.process(), 'tenants', 5, untilAborted));
  const { findings } = await c.run(s.ops.doctor.check());
  expect(findings).toMatchObject([{ code: 'shards-without-owner', title: '3 of 5 items of the group tenants have no owner' }]);
});

const election = {
  kind: 'election',
  start: async (client: Client) => void lead(client, 'cart', { value: 'web-1' }, async (held) => void (await untilAborted(held))),
};
const remarksOf = ({ findings, notices = [] }: Diagnosis): string[] => [...findings, ...notices].map(({ code }) => code);

describe.each([...recipes, election])('the processes of a $kind', ({ start }) => {
  async function fleetOf(size: number) {
    const s = await store();
    const fleet: Client[] = [];
    let count = 0;
    const join = async (): Promise<void> => {
      fleet.push(await s.process());
      await s.c.run<unknown>(start(fleet.at(-1)!, count++));
      await s.c.advance(100);
    };
    while (fleet.length < size) await join();
    return { ...s, fleet, join, diagnose: () => s.c.run(s.ops.doctor.check()) };
  }

  test('give a notice while some have died and were not replaced', async () => {
    await using s = await fleetOf(4);
    for (const process of s.fleet.slice(0, 3)) s.c.crash(process);
    await s.c.advance(expiryMs);
    expect(await s.diagnose()).toMatchObject({ findings: [], notices: [{ title: expect.stringContaining('cart has lost 3 of 4') }] });
    await s.join();
    expect((await s.diagnose()).notices).toMatchObject([{ title: expect.stringContaining('2 of 4') }]);
    await s.join();
    await s.join();
    expect(remarksOf(await s.diagnose())).toEqual([]);
  });

  test('give a warning during a crash loop, which adds no keys', async () => {
    await using s = await fleetOf(1);
    for (let restart = 0; restart < 8; restart++) {
      await s.c.advance(12_000);
      s.c.crash(s.fleet.shift()!);
      await s.join();
      if (restart === 3) expect(await s.check()).toEqual(['warning crash-loop cart']);
    }
    expect((await s.keys()).length).toBeLessThanOrEqual(6);
    const fed = s.c.record<Diagnosis>(s.ops.doctor.watch());
    await s.c.advance(150_000);
    expect(remarksOf(fed.values.at(-1)!)).toEqual([]);
  });

  test('give nothing once a crash loop that was faster than their leases is over', async () => {
    await using s = await fleetOf(1);
    for (let restart = 0; restart < 8; restart++) {
      await s.c.advance(2_000);
      s.c.crash(s.fleet.shift()!);
      await s.join();
    }
    await s.c.advance(150_000);
    expect(remarksOf(await s.diagnose())).toEqual([]);
  });

  test('give nothing once a deploy that kills them is over', async () => {
    await using s = await fleetOf(4);
    for (let replaced = 0; replaced < 4; replaced++) {
      await s.c.advance(5_000);
      s.c.crash(s.fleet.shift()!);
      await s.join();
    }
    await s.c.advance(15_000);
    expect(remarksOf(await s.diagnose())).toEqual([]);
  });

  test('give nothing if they close, however often and however many', async () => {
    await using s = await fleetOf(3);
    const fed = s.c.record<Diagnosis>(s.ops.doctor.watch());
    for (let step = 0; s.fleet.length > 0; step++) {
      void s.fleet.shift()!.close();
      if (step < 5) await s.join();
      await s.c.advance(5_000);
    }
    expect(fed.values.flatMap(remarksOf)).toEqual([]);
    expect((await s.keys()).filter((key) => !key.endsWith('/record'))).toEqual([]);
  });

  test('record their stop without a warning in a store that is far away', async () => {
    using warnings = captureWarnings();
    await using c = await cluster({ size: 1, delayMs: [150, 150] });
    const client = await c.client();
    await c.run(start(client));
    await c.advance(3_000);
    await c.run(client.drain().then(() => client.close()));
    await c.advance(3_000);
    expect(warnings.all).toEqual([]);
  });

  test('give nothing after they have lost their leases and come back', async () => {
    await using s = await fleetOf(3);
    for (const process of s.fleet) s.c.isolate(process);
    await s.c.advance(expiryMs);
    await s.join();
    s.c.heal();
    await s.c.advance(30_000);
    expect(remarksOf(await s.diagnose())).toEqual([]);
  });
});

describe('an election', () => {
  const finding = 'critical election-without-leader cart';

  test('whose leader has resigned over its health check names that as a cause', async () => {
    await using s = await store();
    let isWell = true;
    void lead(await s.process(), 'cart', { health: () => isWell }, () => new Promise(() => undefined)).catch(() => undefined);
    await s.c.advance(1_000);
    await election.start(await s.process());
    isWell = false;
    await s.c.advance(90_000);
    expect((await s.c.run(s.ops.doctor.check())).notices?.[0]?.evidence).toEqual([expect.stringContaining('fails its health check')]);
  });

  test('of lead whose candidates have died is a finding of their application, until it is forgotten', async () => {
    await using s = await store();
    const process = await s.process();
    await election.start(process);
    await s.c.advance(100);
    await expect(s.c.run(s.ops.leaders.forget('cart'))).rejects.toMatchObject({ code: 'conflict' });
    s.c.crash(process);
    await s.c.advance(expiryMs);
    expect(await s.check()).toEqual([finding]);
    expect((await s.c.run(s.ops.apps.list())).apps).toMatchObject([{ name: 'shop', health: 'critical' }]);
    await s.c.run(s.ops.leaders.forget('cart'));
    expect(await s.keys()).toEqual([]);
  });

  test.for([
    { body: 'hangs', hasSession: false, findings: [finding] },
    { body: 'hangs', hasSession: true, findings: [finding] },
    { body: 'ends', hasSession: true, findings: [] },
  ])('whose deposed leader $body has the findings $findings (session: $hasSession)', async ({ body, hasSession, findings }) => {
    await using s = await store();
    const session = hasSession ? await s.c.run(s.client.session()) : undefined;
    void lead(
      s.client,
      'cart',
      { session },
      async (held) => void (await (body === 'ends' ? untilAborted(held) : new Promise(() => undefined))),
    );
    await s.c.advance(100);
    await s.c.run(async () => await s.ops.leaders.depose('cart', { token: (await leader(s.client, 'cart'))!.token }));
    expect(await s.check()).toEqual(findings);
  });

  test('leaves no key after a drain of lead, the death of a campaign, or its end under a session', async () => {
    await using s = await store();
    const drained = await s.process();
    const killed = await s.process();
    await s.c.run(async () => await (await campaign(s.client, 'cart', { session: await s.client.session() })).resign());
    await s.c.run(campaign(killed, 'cart'));
    await election.start(drained);
    await s.c.advance(100);
    await s.c.run(drained.drain());
    s.c.crash(killed);
    await s.c.advance(expiryMs);
    expect(await s.keys()).toEqual([]);
  });

  test('names the process of each candidate, also in a feed, and keeps its keys and values', async () => {
    await using s = await store();
    const fed = s.c.record(s.ops.leaders.watch({ name: 'cart' }));
    await s.c.run(campaign(await s.process(), 'cart', { value: 'web-1' }));
    await election.start(await s.process());
    await s.c.advance(1_000);
    const elections = [{ leader: { value: 'web-1', process: { application: 'shop', pid: 1 } }, candidates: [{ process: { pid: 2 } }] }];
    expect(await s.c.run(s.ops.leaders.list())).toMatchObject({ elections });
    expect(fed.values.at(-1)).toMatchObject({ elections });
    expect((await s.c.run(s.client.list(prefix('cart/')))).kvs.map(({ value }) => value)).toEqual(['web-1', 'web-1']);
  });

  test('works silently under an older role, and the doctor says that it would miss a death', async () => {
    await using s = await storeWithRoles();
    const summaryOf = async () => (await s.c.run(s.ops.doctor.check())).checks.find(({ area }) => area === 'leaders')?.summary;
    const old = await s.login('old');
    await s.c.run(campaign(old, 'cart'));
    await election.start(old);
    await s.c.advance(1_000);
    expect(await summaryOf()).toContain('would not notice the death of cart');
    expect(await s.c.run(operations(old).leaders.list({ name: 'cart' }))).toMatchObject({ problems: [], elections: [{ name: 'cart' }] });
    await election.start(await s.login('cart'));
    await s.c.advance(1_000);
    expect(await summaryOf()).toBe('1 election');
    await s.c.run(old.close());
    expect(s.warnings).toEqual([]);
  });
});

test.for([
  { older: 'makes a requested run', findings: [] },
  { older: 'is dead too', findings: ['critical job-without-process cart', 'warning job-overdue cart'] },
])('a job whose canary has died is only a warning, until the process without records $older', async ({ older, findings }) => {
  await using s = await storeWithRoles();
  const { c, ops } = s;
  const [, job] = recipes as [Recipe, Recipe];
  const old = await s.login('old');
  // A record that 0.2.0 has stored.
  await c.run(old.put('conclave/schedule/runs/cart', JSON.stringify({ format: 1, since: new Date(c.runtime.wall()), runs: [], done: [] })));
  await c.run(job.start(old));
  const canary = await s.login('cart');
  await c.run(job.start(canary));
  await c.advance(1_000);
  c.crash(canary);
  await c.advance(expiryMs);
  expect(codesOf(await c.run(ops.doctor.check()))).toEqual(['warning job-without-process cart']);
  if (older === 'is dead too') c.crash(old);
  await c.run(ops.jobs.run('cart'));
  await c.advance(31_000);
  expect(codesOf(await c.run(ops.doctor.check()))).toEqual(findings);
});
