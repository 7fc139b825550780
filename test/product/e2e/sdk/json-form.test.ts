// Results of the SDK and the recipes can be logged as JSON, although JSON has no bigint for revisions.
import assert from 'node:assert/strict';
import { campaign, leader, lock } from '@conclave/recipes';
import { type Client, connect, del, get, json, list, prefix, put, type WatchEvent } from '@conclave/sdk';
import { type ConclaveServer, startServer } from '@conclave/server';
import { afterAll, beforeAll, expect, test } from 'vitest';

let server: ConclaveServer;
let client: Client;

beforeAll(async () => {
  server = await startServer({ listen: '127.0.0.1:0' });
  client = await connect({ endpoints: server.endpoints[0] });
});
afterAll(async () => {
  await client?.close();
  await server?.[Symbol.asyncDispose]();
});

const inJson = (value: unknown): unknown => JSON.parse(JSON.stringify(value));
const digits = expect.stringMatching(/^\d+$/);

test('results of key operations convert to JSON', async () => {
  const written = await client.put('a', '1');
  expect(inJson(written)).toEqual({ revision: `${written.revision}` });
  expect(inJson(await client.put('a', '2', { prevKv: true }))).toMatchObject({
    revision: digits,
    prevKv: { value: '1', modRevision: digits },
  });
  expect(inJson(await client.list('a'))).toMatchObject({ revision: digits, count: 1, more: false, kvs: [{ key: 'a' }] });
  const done = await client.txn().then(put('a', '3'), get('a'), list('a'), del('b')).commit();
  expect(inJson(done)).toMatchObject([
    { revision: digits },
    { value: '3' },
    { revision: digits, count: 1 },
    { revision: digits, deleted: 0 },
  ]);
  expect(inJson(await client.delete('a'))).toEqual({ revision: digits, deleted: 1, prevKvs: [] });
});

test('results are plain objects, and can be cloned', async () => {
  const written = await client.put('a', '1');
  assert.deepStrictEqual(written, { revision: written.revision, prevKv: undefined });
  expect(Object.keys({ ...written })).toEqual(['revision', 'prevKv']);
  expect(structuredClone(written)).toEqual(written);
});

test('results of spaces, watches, views and consumers convert to JSON', async () => {
  const space = client.space('space/', json());
  expect(inJson(await space.put('k', 1))).toEqual({ revision: digits });
  expect(inJson(await space.list())).toMatchObject({ revision: digits, entries: [{ key: 'k', value: 1, kv: { key: 'k' } }] });
  for await (const event of space.watch(undefined, { startRevision: 1, notifyCreated: true })) {
    expect(inJson(event)).toMatchObject({ revision: digits });
    if (event.type === 'put') break;
  }
  expect(inJson(await space.delete('k'))).toEqual({ revision: digits, deleted: 1 });
  await using view = await client.view('viewed');
  const change = new Promise((resolve) => view.changes().subscribe(resolve));
  await client.put('viewed', '1');
  expect(inJson(await change)).toMatchObject({ type: 'added', revision: digits, kv: { key: 'viewed' } });
  const end = new AbortController();
  await client.consume('viewed', { cursor: 'cursor', signal: end.signal }, (delivery) => {
    expect(inJson(delivery)).toMatchObject({ type: 'resync', revision: digits, kvs: [{ key: 'viewed' }] });
    end.abort();
  });
  const seen: WatchEvent[] = [];
  for await (const event of client.watch(prefix('space/'), { startRevision: 1 })) if (seen.push(event) === 2) break;
  expect(inJson(seen)).toMatchObject([
    { type: 'put', revision: digits, kv: { key: 'space/k' } },
    { type: 'delete', revision: digits },
  ]);
});

test('leases, sessions, locks and leaders convert to JSON', async () => {
  await using lease = await client.lease.grant({ ttlSeconds: 30 });
  const id = `${lease.id}`;
  expect(inJson(lease)).toEqual({ id, ttlSeconds: 30, state: 'held' });
  expect(inJson(await client.lease.timeToLive(lease.id, { keys: true }))).toMatchObject({ id, keys: [] });
  expect(inJson(await client.lease.list())).toEqual([id]);
  await using session = await client.session();
  const hold = session.hold('held', 'v');
  await hold.placed();
  expect(inJson([session, session.state, hold, hold.state])).toMatchObject([
    {},
    { state: 'live' },
    { name: 'key held', state: 'held' },
    { state: 'held' },
  ]);
  await using held = await lock(client, 'jobs');
  expect(inJson(held)).toEqual({ name: 'jobs', key: held.key, token: `${held.token}`, isHeld: true });
  await using leadership = await campaign(client, 'boss', { value: 'me' });
  expect(inJson(await leader(client, 'boss'))).toEqual({ value: 'me', token: `${leadership.token}`, key: leadership.key });
});

test('results of cluster and maintenance requests convert to JSON', async () => {
  const members = await client.cluster.members();
  const id = `${members[0]?.id}`;
  expect(inJson(members)).toMatchObject([{ id }]);
  const member = client.maintenance.at(server.endpoints[0] as string);
  expect(inJson(await member.status())).toMatchObject({ memberId: id, leader: id, revision: digits, raftTerm: digits });
  expect(inJson(await member.hashKv({ revision: 1 }))).toMatchObject({ compactRevision: expect.stringMatching(/^-?\d+$/) });
  expect(inJson(await client.maintenance.alarms())).toEqual([]);
  expect(inJson(await client.auth.status())).toEqual({ enabled: false, authRevision: digits });
});

test('errors convert to JSON with message, details and cause', async () => {
  const { revision } = await client.put('a', '1');
  await client.put('a', '2');
  await client.compact(revision + 1n);
  const error = await new Promise((resolve) => client.watch('a', { startRevision: 1 }).subscribe({ error: resolve }));
  expect(inJson(error)).toMatchObject({ code: 'compacted', message: expect.any(String), details: { compactRevision: `${revision + 1n}` } });
  await using held = await lock(client, 'jobs');
  await using lease = await client.lease.grant({ ttlSeconds: 30 });
  const late = await lock(client, 'jobs', { lease, timeoutMs: 20 }).catch((reason: unknown) => reason);
  expect(inJson(late)).toMatchObject({
    code: 'lock-timeout',
    details: { name: 'jobs', holder: { key: held.key, token: `${held.token}` } },
    cause: 'Error: lock jobs was taken here',
  });
});
