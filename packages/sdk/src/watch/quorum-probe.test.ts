import { KV, RangeResponse, StatusCode, StatusResponse, WatchRequest, WatchResponse } from '@conclave/protocol';
import { scriptedClient } from '@conclave/testkit';
import { silentLog } from '@conclave/wire';
import { expect, onTestFinished, test } from 'vitest';
import type { ConnectOptions } from '../connect-options.ts';

/** Returns a client of members that confirm progress at once, however long their linearizable reads take. */
async function members(endpoints = ['a:1', 'b:1', 'c:1'], options: Partial<ConnectOptions> = {}) {
  const { client, runtime, script } = await scriptedClient({ endpoints, ...options });
  onTestFinished(() => runtime.run(client.close()));
  const store = { revision: 10, streamRevision: 10, readMs: (_address: string) => 1, requests: 0, refusals: 0, expiredToken: '' };
  script.unimplemented.add(KV.methods.rangeStream.path);
  script.onCall = (call) => {
    store.requests++;
    const reply = (): void => {
      if (call.options.metadata?.['token'] !== store.expiredToken)
        call.reply(RangeResponse.encode({ header: { revision: store.revision } }));
      else call.end(StatusCode.UNAUTHENTICATED, { message: 'etcdserver: invalid auth token' });
    };
    if (call.path !== KV.methods.range.path) call.reply(StatusResponse.encode({ version: '3.5.30' }));
    else if (store.refusals > 0 && store.refusals-- % 2 === 0) call.end(StatusCode.UNAUTHENTICATED, { message: 'expired' });
    else runtime.timer(store.readMs(call.address), reply);
  };
  script.onStream = (stream) => {
    stream.onWrite = (written) => {
      store.requests++;
      const { createRequest } = WatchRequest.decode(written);
      const header = { revision: store.streamRevision };
      stream.send(WatchResponse.encode({ header, watchId: createRequest?.watchId ?? -1n, created: createRequest !== undefined }));
    };
  };
  const addresses = (): string[] => script.streams.map(({ address }) => address);
  const slowDown = (ms: number): void => {
    const slow = addresses().at(-1);
    store.readMs = (address) => (address === slow ? ms : 1);
  };
  return { client, runtime, script, store, addresses, slowDown, view: (key = 'k') => runtime.run(client.view(key)) };
}

test.each(['view', 'watch'])('a %s leaves a stalled member within 2.5 s', async (kind) => {
  const { client, runtime, addresses, slowDown, view } = await members();
  if (kind === 'view') await view();
  else client.watch('k').subscribe();
  await runtime.advance(5_010);
  slowDown(60_000);
  await runtime.advance(2_500);
  expect(new Set(addresses()).size).toBe(2);
});

test('a view is stale while its only member confirms progress without a quorum', async () => {
  const { runtime, slowDown, view } = await members(['a:1']);
  const opened = await view();
  slowDown(60_000);
  await runtime.advance(14_000);
  expect(opened.state).toMatchObject({ state: 'stale', reason: 'silent' });
  slowDown(1);
  await runtime.advance(8_000);
  expect(opened.state.state).toBe('synced');
});

test('a view is stale while its stream stays behind the revision of a quorum', async () => {
  const { runtime, store, view } = await members();
  const opened = await view();
  store.revision = 11;
  await runtime.advance(14_000);
  expect(opened.state.state).toBe('stale');
  store.streamRevision = 11;
  await runtime.advance(1_500);
  expect(opened.state.state).toBe('synced');
});

test.each(['all members are slow', 'one member is a little slow', 'each probe is refused'])(
  'a view stays synced in place if %s',
  async (trouble) => {
    const { runtime, store, addresses, slowDown, view } = await members();
    const states: string[] = [];
    (await view()).status().subscribe(({ state }) => states.push(state));
    if (trouble === 'all members are slow') store.readMs = () => 500 + 2_000 * runtime.random();
    else if (trouble === 'each probe is refused') store.refusals = 1_000;
    else slowDown(400);
    await runtime.advance(120_000);
    expect(addresses()).toHaveLength(1);
    expect(states).toEqual(['synced']);
  },
);

test.each([
  { writes: 0, requests: 6 },
  { writes: 1, requests: 12 },
])('four views cost $requests requests in 10 s, at $writes writes of other keys a second', async ({ writes, requests }) => {
  const { runtime, store, view } = await members(['a:1']);
  const states = new Set<string>();
  for (const key of 'abcd') (await view(key)).status().subscribe(({ state }) => states.add(state));
  await runtime.advance(500);
  store.requests = 0;
  for (let second = 0; second < 60; second++) {
    store.revision += writes;
    store.streamRevision = store.revision;
    await runtime.advance(1_000);
  }
  expect(store.requests / 6).toBeLessThanOrEqual(requests);
  expect([...states]).toEqual(['synced']);
});

test('a plain watch sends no probe to its only endpoint', async () => {
  const { client, runtime, store } = await members(['a:1']);
  client.watch('k').subscribe();
  await runtime.advance(500);
  store.requests = 0;
  await runtime.advance(20_000);
  expect(store.requests).toBe(0);
});

test('a view whose token has expired stays synced, leaves a stalled member, and logs in only after minutes', async () => {
  let logins = 0;
  const { runtime, store, addresses, slowDown, view } = await members(undefined, { credentials: { token: () => `token ${++logins}` } });
  const states: string[] = [];
  (await view()).status().subscribe(({ state }) => states.push(state));
  store.expiredToken = 'token 1';
  await runtime.advance(55_000);
  expect(states).toEqual(['synced']);
  expect(logins).toBe(1);
  slowDown(60_000);
  await runtime.advance(2_500);
  expect(new Set(addresses()).size).toBe(2);
  await runtime.advance(250_000);
  expect(logins).toBe(2);
});

test.each([
  { token: 'valid', warnings: [] },
  { token: 'expired', warnings: ['CONCLAVE_CREDENTIALS_REFUSED'] },
])('a view whose fixed token is $token is synced while its member answers', async ({ token, warnings }) => {
  const codes: unknown[] = [];
  const log = { ...silentLog, warn: (fields: object) => void ('code' in fields && codes.push(fields.code)) };
  const { client, runtime, store, slowDown, view } = await members(['a:1'], { credentials: { token }, log });
  const states: string[] = [];
  (await view()).status().subscribe(({ state }) => states.push(state));
  store.expiredToken = 'expired';
  await runtime.advance(310_000);
  expect(states).toEqual(['synced']);
  expect(client.state.state).toBe('ready');
  expect(codes).toEqual(warnings);
  slowDown(60_000);
  await runtime.advance(11_000);
  expect(states).toEqual(['synced', 'stale']);
});

test.each([
  { sleepMs: 1_000, revision: 10n, pings: 0 },
  { sleepMs: 60_000, revision: 11n, pings: 3 },
])('maxStaleMs counts a sleep of $sleepMs ms, which costs $pings pings and no connection', async ({ sleepMs, revision, pings }) => {
  const { runtime, script, store, view } = await members();
  const opened = await view();
  store.revision = 11;
  store.streamRevision = 11;
  runtime.suspend(sleepMs);
  expect(await runtime.run(opened.reach({ maxStaleMs: 5_000 }))).toBe(revision);
  await runtime.advance(10_000);
  expect(script.pings).toHaveLength(pings);
  expect(script.connections).toHaveLength(3);
});

test('the first use of a view after a sleep replaces all dead connections, also one with old data in its buffer', async () => {
  const { runtime, script, store, view } = await members();
  const opened = await view();
  await runtime.advance(1_000);
  runtime.suspend(60_000);
  script.answersPing = () => false;
  store.readMs = () => 60_000;
  script.stream.onWrite = () => {};
  script.stream.send(WatchResponse.encode({ header: { revision: 10 }, watchId: -1n }));
  expect(opened.state).toEqual({ state: 'stale', reason: 'silent' });
  await runtime.advance(1_990);
  store.readMs = () => 1;
  await runtime.advance(500);
  expect(script.connections).toHaveLength(6);
  expect(opened.state.state).toBe('synced');
});

test('a plain watch probes its only endpoint after the member has ended its stream, until it has a new connection', async () => {
  const { client, runtime, script, store } = await members(['a:1']);
  const requestsAtRest = async (): Promise<number> => {
    await runtime.advance(2_000);
    store.requests = 0;
    await runtime.advance(5_000);
    return store.requests;
  };
  client.watch('k').subscribe();
  await runtime.advance(500);
  script.stream.end(StatusCode.UNAVAILABLE);
  expect(await requestsAtRest()).toBe(3);
  script.cut();
  expect(await requestsAtRest()).toBe(0);
});
