// Tests of the limits of the findings about waits and the kit. test/product/cli/broken-recipes.slow.test.ts provokes each, and runs its command.
import { once } from 'node:events';
import { lock, schedule } from '@conclave/recipes';
import { barrier, latch, rateLimit, semaphore, shards } from '@conclave/recipes/kit';
import { type Diagnosis, operations } from '@conclave/recipes/operations';
import { cluster } from '@conclave/testing';
import { expect, test } from 'vitest';

const minuteMs = 60_000;
const ttlSeconds = 60;
const codesOf = ({ findings }: Diagnosis) => findings.map(({ code }) => code);
const serve = ({ signal }: { signal: AbortSignal }) => signal.aborted || once(signal, 'abort');
const ignore = (work: Promise<unknown>): void => void work.catch(() => {});

async function store() {
  const c = await cluster({ heartbeatMs: 1_000, electionMs: 5_000 });
  const processOn = (host: string) => c.client({ log: false, identity: { application: 'shop', host, pid: 7 } });
  const client = await processOn('web-1');
  const { doctor } = operations(client);
  return { c, client, processOn, doctor, check: () => c.run(doctor.check()), [Symbol.asyncDispose]: () => c.close() };
}

test('a feed reports long waits after five minutes without any write, and says who is in the way', async () => {
  await using s = await store();
  const { c, client } = s;
  const other = await s.processOn('web-2');
  await c.run(lock(other, 'report', { ttlSeconds }));
  await c.run(semaphore(other, 'exports', { limit: 1, ttlSeconds }));
  await c.run(barrier(other, 'import', { parties: 3, participant: 'us', ttlSeconds }));
  ignore(lock(client, 'report', { ttlSeconds }));
  ignore(semaphore(client, 'exports', { limit: 2, ttlSeconds }));
  ignore(barrier(client, 'import', { parties: 3, participant: 'eu', ttlSeconds }).then((step) => step.wait()));
  await c.advance(4.9 * minuteMs);
  const fed = c.record<Diagnosis>(s.doctor.watch());
  await c.advance(1_000);
  expect(fed.values.flatMap(codesOf)).toEqual([]);
  await c.advance(15_000);
  const diagnosis = await s.check();
  const { findings, notices = [] } = diagnosis;
  expect(codesOf(diagnosis)).toEqual(['barrier-slow']);
  expect(notices.map(({ code }) => code)).toEqual(['lock-slow', 'semaphore-slow']);
  expect(fed.values.at(-1)).toMatchObject({ findings, notices });
  const [ofLock, ofSemaphore, ofBarrier] = [...notices, ...findings].map(({ evidence }) => evidence.join('\n'));
  expect(ofLock).toContain('shop on web-2, pid 7 holds it');
  expect(ofSemaphore).toContain('the callers ask for the limits 1 and 2');
  expect(ofBarrier).toContain('1 participant has died or never joined\n"us" (shop on web-2, pid 7) has joined, but not arrived');
});

test('standbys, and a barrier whose participants all work, pass every check with a notice', async () => {
  await using s = await store();
  const { c, client } = s;
  const active = await s.processOn('web-2');
  await c.run(lock(active, 'report', { ttlSeconds }));
  await c.run(semaphore(active, 'exports', { limit: 1, ttlSeconds }));
  await c.run(barrier(active, 'import', { parties: 2, participant: 'us', ttlSeconds }));
  ignore(lock(client, 'report', { ttlSeconds }));
  ignore(semaphore(client, 'exports', { limit: 1, ttlSeconds }));
  ignore(barrier(client, 'import', { parties: 2, participant: 'eu', ttlSeconds }).then((step) => step.wait()));
  await c.advance(6 * minuteMs);
  const { findings, notices, checks } = await s.check();
  expect(findings).toEqual([]);
  expect(checks.filter(({ state }) => state !== 'passed')).toEqual([]);
  expect(notices?.map(({ code }) => code)).toEqual(['lock-slow', 'semaphore-slow', 'barrier-slow']);
  expect(checks.find(({ area }) => area === 'locks')?.summary).toBe('1 held, 1 waiting; 1 wait of more than 5 minutes');
});

test('a long wait is not reported again if a deadlock or an overdue job explains it', async () => {
  await using s = await store();
  const { c, client } = s;
  const other = await s.processOn('web-2');
  await c.run(lock(client, 'a', { ttlSeconds }));
  await c.run(lock(other, 'b', { ttlSeconds }));
  ignore(lock(client, 'b', { ttlSeconds }));
  ignore(lock(other, 'a', { ttlSeconds }));
  for (const one of [client, other]) await c.run(schedule(one, 'sync', '* * * * *', { ttlSeconds }, () => new Promise(() => {})));
  await c.advance(8 * minuteMs);
  const diagnosis = await s.check();
  expect(codesOf(diagnosis)).toEqual(['possible-deadlock', 'job-overdue']);
  expect(diagnosis.notices).toBeUndefined();
});

test('a slow rolling deploy that changes the items and a limit gives no finding at any time', async () => {
  await using s = await store();
  const { c } = s;
  const start = async (host: string, items: number) => {
    const client = await s.processOn(host);
    await c.run(shards(client, 'tenants', items, { ttlSeconds }, serve));
    await c.run(semaphore(client, 'exports', { limit: items, ttlSeconds }));
    return client;
  };
  const old = [await start('old-1', 6), await start('old-2', 6)];
  await c.advance(6 * minuteMs);
  const fed = c.record<Diagnosis>(s.doctor.watch());
  for (const [at, client] of old.entries()) {
    await start(`new-${at}`, 8);
    await c.advance(3 * minuteMs);
    await c.run(client.close());
  }
  await c.advance(10_000);
  expect(fed.values.flatMap(codesOf)).toEqual([]);
  expect(fed.values.flatMap(({ checks }) => checks.map(({ summary }) => summary))).toContain(
    '1 semaphore, 3 held, 0 waiting, 1 with conflicting limits',
  );
});

test('a repeated list does not hide a disagreement, and a process of an earlier release does', async () => {
  await using s = await store();
  const { c, client } = s;
  const group = await c.run(shards(client, 'tenants', ['acme'], { ttlSeconds }, serve));
  await c.run(shards(await s.processOn('web-2'), 'tenants', ['acme', 'globex'], { ttlSeconds }, serve));
  await c.advance(5.1 * minuteMs);
  await c.run(group.setItems(['acme']));
  expect(codesOf(await s.check())).toEqual(['shards-disagree']);
  const lease = await c.run(client.lease.grant({ ttlSeconds }));
  const record = JSON.stringify({ value: '', listed: 0, digest: 'none', isLeaving: false });
  await c.run(client.put('conclave/shards/1/tenants/roster/members/old', record, { lease }));
  expect(codesOf(await s.check())).toEqual([]);
});

test('a used-up rate limit and a latch with a spare participant are healthy', async () => {
  await using s = await store();
  const { c, client } = s;
  const daily = await c.run(rateLimit(client, 'faxes', { limit: 2, perMs: 86_400_000 }));
  for (let taken = 0; taken < 2; taken++) await c.run(daily.take());
  const loaded = await c.run(latch(client, 'loaded', { count: 1 }));
  await c.run(loaded.join('us'));
  await c.run((await c.run(loaded.join('eu'))).close());
  await c.advance(1_000);
  const { findings, checks } = await s.check();
  expect(findings).toEqual([]);
  expect(checks.slice(-2).map(({ summary }) => summary)).toEqual(['1 latch', '1 rate limit']);
});
