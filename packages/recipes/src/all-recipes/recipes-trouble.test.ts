// Tests of recipes under errors, aborts and broken connections.

import { getEventListeners } from 'node:events';
import { campaign, type Leader, type Leadership, type Lock, lead, leader, lock, observe, tryLock } from '@conclave/recipes';
import { type Client, ConclaveError, connect, prefix, put } from '@conclave/sdk';
import { promMetrics } from '@conclave/sdk/prom-client';
import { type ConclaveServer, startServer } from '@conclave/server';
import { eventually, TcpProxy, within } from '@conclave/testkit';
import { Registry } from 'prom-client';
import { afterAll, afterEach, beforeAll, beforeEach, expect, test, vi } from 'vitest';

let server: ConclaveServer;
let address = '';
let client: Client;
let names = 0;
let mine = '';

beforeAll(async () => {
  server = await startServer({ listen: '127.0.0.1:0' });
  address = server.endpoints[0] ?? '';
});
afterAll(async () => {
  await server[Symbol.asyncDispose]();
});
beforeEach(async () => {
  mine = `trouble/${++names}`;
  client = await connect({ endpoints: address });
});
afterEach(async () => {
  await client.close();
});

const keys = async (): Promise<number> => (await client.list(prefix(`${mine}/`))).count;

test.each([0, 1, 2, 5])('a second lock() on the same lease, aborted after %i turns, does not release the first one', async (turns) => {
  await using lease = await client.lease.grant({ ttlSeconds: 30 });
  const held = await lock(client, mine, { lease });
  const controller = new AbortController();
  const second = lock(client, mine, { lease, signal: controller.signal });
  const ended = expect(second).rejects.toBeDefined();
  for (let turn = 0; turn < turns; turn++) await new Promise((resolve) => setImmediate(resolve));
  controller.abort();
  await ended;
  expect((await client.get(held.key))?.createRevision).toBe(held.token);
  expect(held.isHeld).toBe(true);
});

test("an aborted lock() on the caller's lease removes its key, also after an outage", async () => {
  await using lease = await client.lease.grant({ ttlSeconds: 60 });
  await using held = await lock(client, mine);
  await using proxy = await TcpProxy.to(address);
  await using far = await connect({ endpoints: proxy.address, deadlineMs: 200, lazy: true });
  await far.get('warm-up', { deadlineMs: 60_000 });
  const controller = new AbortController();
  proxy.loseResponse();
  const waiter = lock(far, mine, { lease, signal: controller.signal });
  const ended = expect(waiter).rejects.toMatchObject({ code: 'cancelled' });
  await eventually('the response is lost', () => proxy.cuts === 1);
  await proxy.refuse();
  controller.abort();
  await ended;
  expect(await keys()).toBe(2);
  await proxy.accept();
  await eventually('the key is removed', async () => (await keys()) === 1);
  expect(held.isHeld && lease.state === 'held').toBe(true);
});

test('lock() and lead() started during an outage succeed after it', async () => {
  await using proxy = await TcpProxy.to(address);
  await using far = await connect({ endpoints: proxy.address, deadlineMs: 100, lazy: true });
  await far.get('warm-up', { deadlineMs: 60_000 });
  await proxy.refuse();
  const stop = new AbortController();
  const terms: bigint[] = [];
  const body = async ({ token }: { token: bigint }): Promise<void> => {
    terms.push(token);
    stop.abort();
  };
  const leading = lead(far, `${mine}/lead`, body, { signal: stop.signal });
  const locking = lock(far, `${mine}/lock`, {}, async (held) => held.token);
  await expect(tryLock(far, `${mine}/try`)).rejects.toMatchObject({ code: 'unavailable' });
  await new Promise((resolve) => setTimeout(resolve, 500));
  await proxy.accept();
  expect(await within('the lock', locking)).toBeGreaterThan(0n);
  await within('the leadership', leading);
  expect(terms).toHaveLength(1);
});

test('a waiter on a lease of another client rejects when its own client closes', async () => {
  await using held = await lock(client, mine);
  const lease = await client.lease.grant({ ttlSeconds: 30 });
  const other = await connect({ endpoints: address });
  const waiter = lock(other, mine, { lease });
  const ended = expect(within('the rejection', waiter)).rejects.toMatchObject({ code: 'client-closed' });
  await eventually('the waiter is queued', async () => (await keys()) === 2);
  await other.close();
  await ended;
  expect(held.isHeld).toBe(true);
});

test.each(['unavailable', 'leadership-lost'])('lead() gives onError the error of its body, also a ConclaveError %s', async (code) => {
  let terms = 0;
  const leading = lead(client, mine, { onError: (error) => Promise.reject(error) }, async () => {
    terms += 1;
    if (terms > 1) throw new Error('the body ran again');
    throw new ConclaveError({ code, message: 'of the body', outcome: 'unknown' });
  });
  await expect(leading).rejects.toThrow('of the body');
  expect(terms).toBe(1);
});

test('lead() keeps campaigning while the cluster has no leader', async () => {
  const stop = new AbortController();
  const noLeader = new ConclaveError({ code: 'no-leader', message: 'etcdserver: no leader', outcome: 'not-applied', grpcCode: 14 });
  const grant = vi.spyOn(client.lease, 'grant').mockRejectedValueOnce(noLeader);
  let terms = 0;
  await lead(
    client,
    mine,
    async () => {
      terms += 1;
      stop.abort();
    },
    { signal: stop.signal },
  );
  expect(terms).toBe(1);
  expect(grant).toHaveBeenCalledTimes(2);
});

test('tryLock() returns undefined for a held lock, even if its own lease cannot be revoked', async () => {
  await using held = await lock(client, mine);
  const lease = await client.lease.grant({ ttlSeconds: 100 });
  const lost = new ConclaveError({ code: 'unavailable', message: 'the connection broke', outcome: 'not-applied' });
  vi.spyOn(lease, 'revoke').mockRejectedValue(lost);
  vi.spyOn(client.lease, 'grant').mockResolvedValueOnce(lease);
  expect(await tryLock(client, mine)).toBeUndefined();
  expect(held.isHeld).toBe(true);
});

test.each([Number.NaN, -1])('lock() rejects a timeout of %s', async (timeoutMs) => {
  await expect(lock(client, mine, { timeoutMs })).rejects.toMatchObject({ code: 'invalid-argument' });
  expect(await keys()).toBe(0);
});

test('observe() does not repeat a leader after its history was compacted', async () => {
  await using leadership = await campaign(client, mine, { value: 'one' });
  await using proxy = await TcpProxy.to(address);
  const metrics = promMetrics({ register: new Registry() });
  const resynced = vi.spyOn(metrics, 'viewResynced');
  await using far = await connect({ endpoints: proxy.address, metrics });
  const seen: (string | undefined)[] = [];
  const subscription = observe(far, mine).subscribe((now: Leader | undefined) => seen.push(now?.value));
  await eventually('the leader is observed', () => seen.length === 1);
  await proxy.refuse();
  for (let at = 0; at < 10; at++) await client.put('noise', String(at));
  await client.compact((await client.list('noise')).revision);
  await proxy.accept();
  // Proclaims only after observe() has read the candidates again, which could repeat the leader.
  await eventually('the candidates are read again', () => resynced.mock.calls.length === 1);
  await leadership.proclaim('two');
  await eventually('the new value is observed', () => seen.includes('two'));
  expect(seen.filter((value) => value === 'one')).toEqual(['one']);
  subscription.unsubscribe();
});

test('the signal of a lock accepts many listeners without a warning', async () => {
  const warnings: Error[] = [];
  const onWarning = (warning: Error): void => void warnings.push(warning);
  process.on('warning', onWarning);
  await using held = await lock(client, mine);
  for (let at = 0; at < 20; at++) held.signal.addEventListener('abort', () => undefined);
  await new Promise((resolve) => setImmediate(resolve));
  process.off('warning', onWarning);
  expect(warnings).toEqual([]);
});

test('many calls, watches and locks can share a signal without a warning about leaks', async () => {
  const warnings: Error[] = [];
  const onWarning = (warning: Error): void => void warnings.push(warning);
  process.on('warning', onWarning);
  const stop = new AbortController();
  const { signal } = stop;
  const kinds: ((at: number) => Promise<unknown>)[] = [
    () => client.get(mine, { signal }),
    () => client.stm((tx) => tx.get(mine), { signal }),
    () => client.txn().then(put(mine, '')).once('id').commit({ signal }),
    async () => await client.scan(mine, { signal })[Symbol.asyncIterator]().next(),
    async () => void client.watch(mine, { signal }).subscribe({ error: () => undefined }),
    async () => (await client.view(mine, { signal })).close(),
    async () => (await client.lease.grant({ ttlSeconds: 30, signal })).revoke(),
    async () => (await client.session({ signal })).close(),
    async () => (await connect({ endpoints: address, signal })).close(),
    () => lock(client, `${mine}/lock`, { signal }, async () => {}),
    async (at) => (await campaign(client, `${mine}/${at}`, { signal })).resign(),
    async (at) => {
      const term = async ({ signal: lost }: Leadership): Promise<void> =>
        void (await eventually('the signal aborts', async () => lost.aborted));
      const leading = lead(client, `${mine}/lead/${at}`, term, { signal });
      await eventually('the candidate leads', async () => (await leader(client, `${mine}/lead/${at}`)) !== undefined);
      return { leading };
    },
  ];
  for (const kind of kinds) await Promise.all(Array.from({ length: 11 }, (_, at) => kind(at)));
  expect(getEventListeners(signal, 'abort').length).toBeLessThan(3);
  stop.abort();
  await new Promise((resolve) => setImmediate(resolve));
  process.off('warning', onWarning);
  expect(warnings).toEqual([]);
});

test('the error lock-timeout names the holder, and where this process took the lock', async () => {
  async function takeIt(): Promise<Lock> {
    return await lock(client, mine);
  }
  // With an existing lease, the timeout only applies to the lock.
  await using lease = await client.lease.grant({ ttlSeconds: 30 });
  async function askInVain(): Promise<unknown> {
    return await lock(client, mine, { lease, timeoutMs: 20 }).catch((error: unknown) => error);
  }
  const held = await takeIt();
  const error = await askInVain();
  const holder = { key: held.key, token: held.token };
  expect(error).toMatchObject({ code: 'lock-timeout', message: expect.stringContaining(mine), details: { name: mine, holder } });
  expect(error).toMatchObject({ message: expect.stringContaining(`this process holds it itself, as ${held.key}`) });
  expect(error).toMatchObject({ stack: expect.stringContaining('askInVain'), cause: { stack: expect.stringContaining('takeIt') } });
  await held.release();

  // Key of a holder in another process.
  await client.put(`${mine}/1f`, '10.0.0.7', { lease });
  await expect(campaign(client, mine, { lease, timeoutMs: 20 })).rejects.toMatchObject({
    code: 'campaign-timeout',
    message: expect.stringContaining(`it is held as ${mine}/1f`),
    details: { holder: { value: '10.0.0.7' } },
  });
});

test('the error lock-lost names the lock and its key, and where it was taken', async () => {
  async function takeIt(): Promise<Lock> {
    return await lock(client, mine);
  }
  const held = await takeIt();
  await client.delete(held.key);
  await eventually('the loss is noticed', async () => !held.isHeld);
  const { reason } = held.signal;
  expect(reason).toMatchObject({ code: 'lock-lost', message: `lock ${mine}, held as ${held.key}: its key was deleted` });
  expect(reason.stack).toContain('takeIt');
});
