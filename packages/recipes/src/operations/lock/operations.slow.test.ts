import { hostname } from 'node:os';
import { campaign, type Lock, lead, lock, tryLock } from '@conclave/recipes';
import { type LockList, operations } from '@conclave/recipes/operations';
import { type Client, type Namespace, prefix } from '@conclave/sdk';
import { cluster } from '@conclave/testing';
import { eventually } from '@conclave/testkit';
import { onEveryTarget } from '@conclave/testkit/vitest';
import { describe, expect, it, test } from 'vitest';
import type { Contender } from '../../waitlist/queues.ts';
import { deadlocksIn } from './deadlocks.ts';

const named = (application: string) => ({ application, host: 'web-1', pid: 7 });

onEveryTarget('operations on locks and elections', (target) => {
  const join = async (application: string): Promise<Namespace> =>
    (await target.connect({ identity: named(application) })).namespace(target.space);
  const queued = (name: string, count: number): Promise<unknown> =>
    eventually(`${count} contenders`, async () => (await target.namespace.list(prefix(`${name}/`))).count === count);
  /** Writes a place as etcd's Go mutex does. */
  const likeGo = async (name: string, lease: { id: bigint }): Promise<void> =>
    void (await target.namespace.put(`${name}/${lease.id.toString(16)}`, '', { lease: lease.id }));

  it('names the other names of a lock and the keys on its lease, and leaves those names to a running body', async () => {
    const cart = await join('cart');
    const ops = operations(target.namespace);
    const locking = lock(cart, ['a', 'b'], async ({ token, key }) => {
      await cart.put('progress', '', { lease: BigInt(`0x${key.split('/').at(-1)}`) });
      const others = { otherLocks: ['a'], attachedKeys: ['progress'], attachedKeyCount: 1 };
      expect(await ops.locks.release('b', { token, preview: true })).toMatchObject({ revision: '0', ...others });
      expect((await ops.locks.list()).locks).toHaveLength(2);
      expect(await ops.locks.release('b', { token })).toMatchObject(others);
      expect((await ops.locks.list()).locks).toMatchObject([{ name: 'a' }]);
    });
    await expect(locking).rejects.toMatchObject({ code: 'lock-lost' });
    expect((await ops.changes.list({ kind: 'lock' })).changes).toMatchObject([{ subject: 'b', edits: [{ name: 'b' }, { name: 'a' }] }]);
  });

  it('lists a waiter for two names as no holder, and has the doctor warn only of a holder that has lost a name', async () => {
    const ops = operations(target.namespace);
    const codes = async () => (await ops.doctor.check()).findings.flatMap(({ area, code }) => (area === 'locks' ? code : []));
    const [cart, billing] = [await join('cart'), await join('billing')];
    let waiting: Promise<unknown> | undefined;
    const locking = lock(cart, ['b', 'c'], async ({ token }) => {
      waiting = lock(billing, ['a', 'b'], async () => undefined);
      await queued('b', 2);
      const free = { name: 'a', holder: null, waitsFor: 'b', waiters: [{ process: named('billing') }] };
      for (const filter of [{}, { name: 'a' }, { prefix: 'a' }]) expect((await ops.locks.list(filter)).locks[0]).toMatchObject(free);
      expect(await codes()).toEqual([]);
      await ops.locks.release('c', { token });
      expect(await codes()).toEqual(['lock-partly-released']);
    });
    await expect(locking).rejects.toMatchObject({ code: 'lock-lost' });
    await waiting;
    expect(await codes()).toEqual([]);
  });

  it('names nothing else for a lock on the lease of a session', async () => {
    const cart = await join('cart');
    await using session = await cart.session();
    await cart.put('address', '', { lease: session.lease });
    const { token } = await lock(cart, 'a', { session });
    await using other = await lock(cart, 'b', { session });
    expect(await operations(cart).locks.release('a', { token })).toMatchObject({ otherLocks: [], attachedKeys: [], attachedKeyCount: 0 });
    expect(other.isHeld).toBe(true);
  });

  it('lists holders and queues with their processes, as plain data, and leaves out sessions and data', async () => {
    const cart = await join('cart');
    const billing = await join('billing');
    const before = Date.now();
    await using held = await lock(cart, 'accounts/42');
    const waiting = lock(billing, 'accounts/42', async () => 'done');
    await queued('accounts/42', 2);
    await using lease = await target.namespace.lease.grant({ ttlSeconds: 60 });
    await likeGo('go', lease);
    await using _session = await cart.session();
    await using _leader = await campaign(cart, 'boss', { value: 'web-1' });
    await cart.put('accounts/43', 'data', { lease });

    const ops = operations(target.namespace);
    const all = await ops.locks.list();
    expect(JSON.parse(JSON.stringify(all))).toStrictEqual(all);
    expect(all).toMatchObject({ isSynced: true, problems: [], deadlocks: [] });
    expect(all.locks).toMatchObject([
      {
        name: 'accounts/42',
        kind: 'lock',
        holder: { token: `${held.token}`, process: named('cart') },
        waiters: [{ process: named('billing') }],
      },
      { name: 'go', kind: 'unknown', holder: { process: null, askedAt: null, lease: lease.id.toString(16) }, waiters: [] },
    ]);
    expect(Date.parse(all.locks[0]?.holder?.askedAt ?? '')).toBeGreaterThanOrEqual(before);
    expect((await ops.locks.list({ prefix: ['acc', 'accounts/'] })).locks).toEqual(all.locks.slice(0, 1));
    expect((await ops.locks.list({ name: 'accounts' })).locks).toEqual([]);
    expect((await ops.leaders.list()).elections).toMatchObject([
      { name: 'boss', kind: 'election', leader: { value: 'web-1' }, candidates: [] },
      { name: 'go', kind: 'unknown' },
    ]);
    await held.release();
    await waiting;
  });

  it('names the holder in lock-timeout, by default with this host and pid, and nobody with identity: false', async () => {
    await using _held = await lock(await join('cart'), 'a');
    await expect(lock(target.namespace, 'a', { timeoutMs: 300 })).rejects.toMatchObject({
      code: 'lock-timeout',
      message: expect.stringMatching(/by cart on web-1, pid 7, which asked for it at \d{4}-/),
      details: { holder: { process: named('cart'), askedAt: expect.any(String), value: '' } },
    });
    await using _plain = await tryLock(target.namespace, 'b');
    await using anonymous = await lock((await target.connect({ identity: false })).namespace(target.space), 'c');
    expect((await target.namespace.get(anonymous.key))?.value).toBe('');
    const { locks } = await operations(target.namespace).locks.list();
    expect(locks.map(({ holder }) => holder?.process)).toMatchObject([named('cart'), { host: hostname(), pid: process.pid }, null]);
  });

  it('releases only the holder that was seen, keeps its lease, and records that', async () => {
    const ops = operations(target.namespace, { by: 'ada' });
    await using session = await (await join('cart')).session();
    const first = await lock(target.namespace, 'a', { session });
    const { token } = first;
    const next = lock(await join('billing'), 'a');
    await queued('a', 2);
    await expect(ops.locks.release('a', { token: token + 1n })).rejects.toMatchObject({ code: 'conflict' });
    await expect(ops.locks.release('a', {} as never)).rejects.toThrow('needs the option token');
    await expect(ops.leaders.depose('a', { token })).rejects.toThrow('is a lock');
    await expect(lock(target.namespace, '\ud800')).rejects.toThrow('half a character');
    await expect(ops.locks.release('b', { token })).rejects.toThrow('b has no holder');

    const { revision } = await ops.locks.release('a', { token: `${token}`, reason: 'hangs' });
    await using second = await next;
    await eventually('the holder is told', () => first.signal.aborted);
    expect(first.signal.reason).toMatchObject({ code: 'lock-lost' });
    expect(session.state.state).toBe('live');
    await expect(ops.locks.release('a', { token })).rejects.toMatchObject({ code: 'conflict' });
    expect(second.isHeld).toBe(true);
    expect((await ops.changes.list({ kind: 'lock' })).changes).toMatchObject([
      { revision, subject: 'a', action: 'release', by: 'ada', reason: 'hangs' },
    ]);
    await expect(ops.changes.undo(revision)).rejects.toThrow('cannot be undone');
  });

  it('deposes a leader, and the next candidate leads', async () => {
    const ops = operations(target.namespace);
    await using first = await campaign(target.namespace, 'boss', { value: 'one' });
    const next = campaign(target.namespace, 'boss', { value: 'two' });
    await queued('boss', 2);
    await expect(ops.locks.release('boss', { token: first.token })).rejects.toThrow('is an election');
    await ops.leaders.depose('boss', { token: first.token });
    await using _second = await next;
    expect((await ops.leaders.list({ name: 'boss' })).elections).toMatchObject([{ leader: { value: 'two' }, candidates: [] }]);
  });

  it('shows no holder while another key blocks the lock, and follows the queue', async () => {
    const ops = operations(target.namespace);
    let now: LockList | undefined;
    const feed = ops.locks.watch().subscribe((list) => {
      now = list;
    });
    await eventually('the empty list', () => now?.locks.length === 0);
    await target.namespace.put('a/data', 'x');
    // Waits as Go's mutex does. Our own lock would reject.
    const lease = await target.namespace.lease.grant({ ttlSeconds: 60 });
    await target.namespace.put(`a/${lease.id.toString(16)}`, '', { lease });
    await eventually('the blocked lock', () => now?.locks[0]?.blockedBy === 'a/data');
    expect(now?.locks).toMatchObject([{ holder: null, waiters: [{}] }]);
    await expect(ops.locks.release('a', { token: now?.locks[0]?.waiters[0]?.token ?? '' })).rejects.toThrow('waits for the key a/data');
    await target.namespace.delete('a/data');
    await eventually('the holder', () => now?.locks[0]?.holder?.lease === lease.id.toString(16));
    await lease.revoke();
    await eventually('no lock', () => now?.locks.length === 0);
    feed.unsubscribe();
  });
});

onEveryTarget('operations on locks with few permissions', (target) => {
  it('lists the locks that the user may read, names the rest, and releases without the journal', async () => {
    const { client } = target;
    await client.roles.add('cart');
    await client.roles.grantPermission('cart', { type: 'readwrite', target: prefix('shop/accounts/') });
    await client.users.add('cart', { password: 'secret' });
    await client.users.grantRole('cart', 'cart');
    await client.users.add('root', { password: 'secret' });
    await client.users.grantRole('root', 'root');
    await client.auth.enable();
    const root = await target.connect({ credentials: { username: 'root', password: 'secret' } });
    const warned: unknown[] = [];
    const ignore = (): void => undefined;
    const log = { debug: ignore, info: ignore, error: ignore, warn: ({ code }: { code?: string }) => void (code && warned.push(code)) };
    const cart = await target.connect({ credentials: { username: 'cart', password: 'secret' }, namespace: 'shop/', log });
    await using _other = await lock(root, 'shop/other');
    await using held = await lock(cart, 'accounts/1');
    held.signal.addEventListener('abort', ignore);

    const ops = operations(cart);
    await lock(root, ['shop/accounts/2', 'shop/accounts/3', 'shop/hidden'], async ({ token }) => {
      const freed = await ops.locks.release('accounts/2', { token, preview: true });
      expect(freed).toMatchObject({ otherLocks: ['accounts/3'], attachedKeys: [] });
    });
    const list = await ops.locks.list();
    expect(list).toMatchObject({
      locks: [{ name: 'accounts/1' }],
      problems: [{ code: 'permission-denied', message: expect.stringContaining('only some keys') }],
    });
    for await (const first of ops.locks.watch()) {
      expect(first.locks).toEqual(list.locks);
      break;
    }
    expect(await ops.locks.list({ prefix: ['accounts/'] })).toMatchObject({ locks: [{}], problems: [] });
    expect((await operations(root).locks.list()).locks.map(({ name }) => name)).toEqual(['shop/accounts/1', 'shop/other']);
    await expect(ops.locks.release('other', { token: 1 })).rejects.toMatchObject({ code: 'permission-denied' });
    await ops.locks.release('accounts/1', { token: held.token });
    expect((await ops.locks.list()).locks).toEqual([]);
    expect(warned).toEqual(['CONCLAVE_CHANGE_NOT_RECORDED']);
  });
});

describe('in virtual time', () => {
  const follow = (client: Client): { readonly seen: LockList[]; isComplete: boolean } => {
    const feed = { seen: [] as LockList[], isComplete: false };
    const complete = (): void => {
      feed.isComplete = true;
    };
    operations(client)
      .locks.watch()
      .subscribe({ next: (list) => feed.seen.push(list), complete });
    return feed;
  };

  test('a feed says when the store is away, recovers, and completes with its client', async () => {
    await using c = await cluster();
    const client = await c.client();
    const other = await c.client();
    const feed = follow(client);
    await c.advance(1_000);
    c.isolate(client);
    await c.run(lock(other, 'a', { ttlSeconds: 60 }));
    c.disconnect(client);
    await c.advance(1_000);
    expect(feed.seen.at(-1)).toMatchObject({ isSynced: false, locks: [] });
    c.heal();
    await c.advance(20_000);
    expect(feed.seen.map(({ isSynced, locks }) => `${isSynced} ${locks.length}`)).toEqual(['true 0', 'false 0', 'true 1']);
    await c.run(client.close());
    await c.advance(1_000);
    expect(feed.isComplete).toBe(true);
  });

  test('a process that waits for its own lock is a possible deadlock after 10 s', async () => {
    await using c = await cluster();
    const client = await c.client();
    const feed = follow(client);
    void lock(client, 'a', () => lock(client, 'a', async () => undefined));
    await c.advance(9_000);
    expect(feed.seen.at(-1)).toMatchObject({ locks: [{ waiters: [{}] }], deadlocks: [] });
    await c.advance(4_000);
    expect(feed.seen.at(-1)?.deadlocks).toMatchObject([[{ lock: 'a' }]]);
  });

  test('finds a possible deadlock between a process and a session of Go', async () => {
    await using c = await cluster();
    const cart = await c.client({ identity: named('cart') });
    const lease = await c.run(cart.lease.grant({ ttlSeconds: 60 }));
    const likeGo = (name: string): Promise<unknown> => c.run(cart.put(`${name}/${lease.id.toString(16)}`, '', { lease }));
    const deadlocks = async () => (await c.run(operations(cart).locks.list())).deadlocks;
    await c.run(lock(cart, 'a'));
    await likeGo('b');
    lock(cart, 'b').catch(() => undefined);
    await c.advance(11_000);
    expect(await deadlocks()).toEqual([]);
    await likeGo('a');
    expect(await deadlocks()).toMatchObject([
      [
        { lock: 'a', waiter: { process: null }, holder: { process: named('cart') } },
        { lock: 'b', waiter: { process: named('cart') }, holder: { process: null } },
      ],
    ]);
  });

  test('processes whose independent requests wait for each other are a possible deadlock only after 10 s', async () => {
    await using c = await cluster();
    const [cart, billing] = [await c.client({ identity: named('cart') }), await c.client({ identity: named('billing') })];
    const feed = follow(cart);
    const findings = async () => (await c.run(operations(cart).doctor.check())).findings;
    await c.run(Promise.all([lock(cart, 'a'), lock(billing, 'b')]));
    for (const waiting of [lock(cart, 'b'), lock(billing, 'a')]) waiting.catch(() => undefined);
    await c.advance(9_000);
    expect(feed.seen.at(-1)).toMatchObject({ locks: [{ waiters: [{}] }, { waiters: [{}] }], deadlocks: [] });
    expect(await findings()).toEqual([]);
    await c.advance(4_000);
    expect(feed.seen.at(-1)?.deadlocks).toMatchObject([[{}, {}]]);
    expect(await findings()).toMatchObject([{ code: 'possible-deadlock', severity: 'critical' }]);
  });

  test('a lock with a session waits until the session has a lease', async () => {
    await using c = await cluster();
    const client = await c.client();
    c.isolate(client);
    const session = await client.session({ lazy: true });
    const held = lock(client, 'a', { session });
    await expect(c.run(lock(client, 'b', { session, timeoutMs: 1_000 }))).rejects.toMatchObject({ code: 'lock-timeout' });
    c.heal();
    expect((await c.run(held)).key).toBe(`a/${session.lease.id.toString(16)}`);
    await expect(lock(client, 'b', { session, ttlSeconds: 5 })).rejects.toThrow('session cannot be combined');
  });
});

test('finds each circle once, also at the end of a chain of 20,000 locks', () => {
  const place = (name: string, party: number): Contender => ({
    key: `${name}/${party}`,
    token: '1',
    lease: `${party}`,
    process: null,
    askedAt: null,
    value: '',
  });
  const waits = (from: number, to: number) => ({
    name: `${from}>${to}`,
    blockedBy: null,
    contenders: [place(`${from}>${to}`, to), place(`${from}>${to}`, from)] as const,
  });
  const chain = Array.from({ length: 20_000 }, (_, at) => waits(at, at + 1));
  const found = deadlocksIn([...chain, waits(20_000, 19_999), waits(2, 0)], 0);
  expect(found.map((steps) => steps.map((step) => step.lock))).toEqual([
    ['19999>20000', '20000>19999'],
    ['0>1', '1>2', '2>0'],
  ]);
});

test('with the option fixed, locks and elections need no store', async () => {
  expect(await lock(undefined, 'a', { fixed: true }, async (held: Lock) => held.token)).toBe(1n);
  expect(await tryLock(undefined, 'a', { fixed: 'taken' }, async () => 'ran')).toBeUndefined();
  await expect(lock(undefined, 'a', { fixed: 'taken' })).rejects.toMatchObject({ code: 'lock-timeout' });
  await expect(lock(undefined, 'a')).rejects.toThrow('must be the client');
  let terms = 0;
  await lead(undefined, 'boss', { fixed: true }, async (leadership) => {
    await leadership.proclaim('me');
    terms++;
  });
  await lead(undefined, 'boss', { fixed: 'taken', signal: AbortSignal.abort() }, async () => void terms++);
  expect(terms).toBe(1);
});
