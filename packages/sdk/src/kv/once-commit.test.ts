import {
  KV,
  LeaseGrantRequest,
  LeaseGrantResponse,
  LeaseRevokeRequest,
  Lease as LeaseService,
  StatusCode,
  TxnRequest,
  TxnResponse,
} from '@conclave/protocol';
import { get, put } from '@conclave/sdk';
import { type ScriptedCall, type ScriptedClient, scriptedClient } from '@conclave/testkit';
import { beforeEach, expect, test } from 'vitest';

let scripted: ScriptedClient;
/** Transactions that arrived. */
let sent: TxnRequest[];
let onTxn: (call: ScriptedCall, nth: number) => void;
let grants: LeaseGrantRequest[];
let onGrant: (call: ScriptedCall, ttl: number) => void;
let revoked: bigint[];

beforeEach(async () => {
  scripted = await scriptedClient();
  sent = [];
  grants = [];
  revoked = [];
  onGrant = (call, ttl) => call.reply(LeaseGrantResponse.encode({ id: grants.at(-1)?.id, ttl }));
  scripted.script.onCall = (call) => {
    if (call.path === LeaseService.methods.leaseGrant.path) {
      const request = LeaseGrantRequest.decode(call.request);
      grants.push(request);
      onGrant(call, request.ttl);
    } else if (call.path === LeaseService.methods.leaseRevoke.path) {
      revoked.push(LeaseRevokeRequest.decode(call.request).id);
      call.reply(new Uint8Array());
    } else if (call.path === KV.methods.txn.path) onTxn(call, sent.push(TxnRequest.decode(call.request)));
  };
});

const done = (call: ScriptedCall): void => {
  const header = { revision: 9 };
  const first = { succeeded: true, responses: [{ responsePut: { header } }, { responsePut: { header } }] };
  call.reply(TxnResponse.encode({ header, succeeded: true, responses: [{ responseTxn: first }] }));
};
const lost = (call: ScriptedCall): void => call.end(StatusCode.UNAVAILABLE, { message: 'connection lost' });
const commit = (options?: Parameters<ReturnType<typeof scripted.client.txn>['commit']>[0], ttlSeconds?: number) =>
  scripted.client.txn().then(put('k', 'v')).once('id', { ttlSeconds }).commit(options);
const mark = (request: TxnRequest | undefined): string => Buffer.from(request?.compare[0]?.key ?? []).toString();

test('retries with the same marker until there is a response', async () => {
  onTxn = (call, nth) => (nth < 4 ? lost(call) : done(call));
  const result = await scripted.runtime.run(commit());
  expect(result.succeeded).toBe(true);
  expect(result.responses).toHaveLength(1);
  expect(sent.map(mark)).toEqual(Array.from({ length: 4 }, () => 'conclave/once/txn/id'));
  expect(grants).toHaveLength(1);
});

test('rejects with the outcome unknown if there is no response in time', async () => {
  onTxn = lost;
  await expect(scripted.runtime.run(commit({ deadlineMs: 500 }))).rejects.toMatchObject({ outcome: 'unknown' });
  expect(sent.length).toBeGreaterThan(2);
  expect(scripted.runtime.monotonic()).toBeLessThanOrEqual(500);
});

test('keeps the outcome unknown if a retry is rejected after a lost response', async () => {
  onTxn = (call, nth) => (nth === 1 ? lost(call) : call.end(StatusCode.PERMISSION_DENIED, { message: 'etcdserver: permission denied' }));
  await expect(scripted.runtime.run(commit())).rejects.toMatchObject({ code: 'permission-denied', outcome: 'unknown' });
});

const leaseGone = (call: ScriptedCall): void => call.end(StatusCode.NOT_FOUND, { message: 'etcdserver: requested lease not found' });

test('replaces a missing marker lease, unless an earlier attempt may have been applied', async () => {
  onTxn = (call, nth) => (nth === 1 ? leaseGone(call) : done(call));
  expect((await scripted.runtime.run(commit())).succeeded).toBe(true);
  expect(grants).toHaveLength(2);
  sent = [];
  onTxn = (call, nth) => (nth === 1 ? lost(call) : nth === 2 ? leaseGone(call) : done(call));
  await expect(scripted.runtime.run(commit())).rejects.toMatchObject({ code: 'lease-not-found', outcome: 'unknown' });
  expect(sent).toHaveLength(2);
});

test('keeps the lease of its first attempt while the outcome is unknown', async () => {
  onTxn = (call, nth) => {
    if (nth === 1) lost(call);
    else if (nth === 2) leaseGone(call);
    else done(call);
  };
  const first = commit();
  // The second commit discovers that the shared lease is gone while the first waits for its retry.
  scripted.runtime.timer(1, () => other());
  let second: Promise<unknown> | undefined;
  const other = (): void => {
    second = scripted.client.txn().then(put('k', 'w')).once('other').commit();
  };
  await scripted.runtime.run(first);
  await scripted.runtime.run(second ?? Promise.reject(new Error('the second was not begun')));
  expect(grants).toHaveLength(2);
  const leasesOf = (name: string): unknown[] =>
    sent
      .filter((request) => mark(request).endsWith(name))
      .map((request) => request.success[0]?.requestTxn?.success.map(({ requestPut }) => requestPut?.lease).find((lease) => lease !== 0n));
  const [one, two] = grants.map(({ id }) => id);
  expect(leasesOf('/id')).toEqual([one, one]);
  expect(leasesOf('/other')).toEqual([one, two]);
});

test('rejects with the outcome applied if a marker was found but the result cannot be read', async () => {
  // The value that the transaction was about to write.
  const value = (): Uint8Array | undefined => sent[0]?.success[0]?.requestTxn?.success.at(-1)?.requestPut?.value;
  const kv = { key: Buffer.from('conclave/once/txn/id'), createRevision: 7 };
  onTxn = (call) =>
    call.reply(TxnResponse.encode({ header: { revision: 9 }, responses: [{ responseRange: { kvs: [{ ...kv, value: value() }] } }] }));
  const commit = scripted.client.txn().then(get('k')).once('id').commit({ deadlineMs: 100 });
  await expect(scripted.runtime.run(commit)).rejects.toMatchObject({ code: 'deadline-exceeded', outcome: 'applied' });
});

test('rejects with the outcome not-applied if the first attempt is rejected', async () => {
  onTxn = (call) => call.end(StatusCode.PERMISSION_DENIED, { message: 'etcdserver: permission denied' });
  await expect(scripted.runtime.run(commit())).rejects.toMatchObject({ code: 'permission-denied', outcome: 'not-applied' });
  expect(sent).toHaveLength(1);
});

test('stops retrying when the TTL of the marker is over', async () => {
  onTxn = lost;
  await expect(scripted.runtime.run(commit({ deadlineMs: Number.POSITIVE_INFINITY }, 2))).rejects.toMatchObject({ outcome: 'unknown' });
  expect(scripted.runtime.monotonic()).toBeLessThanOrEqual(2_000);
});

test('stops between two attempts when aborted, with the outcome unknown', async () => {
  const controller = new AbortController();
  onTxn = (call) => {
    lost(call);
    scripted.runtime.timer(1, () => controller.abort());
  };
  await expect(scripted.runtime.run(commit({ signal: controller.signal }))).rejects.toMatchObject({
    code: 'cancelled',
    outcome: 'unknown',
  });
  expect(sent).toHaveLength(1);
  await scripted.client.close();
  expect(scripted.runtime.pendingTimers).toBe(0);
});

test('stops waiting for the lease on abort and on timeout, without sending anything', async () => {
  onGrant = () => {};
  const controller = new AbortController();
  scripted.runtime.timer(10, () => controller.abort());
  await expect(scripted.runtime.run(commit({ signal: controller.signal }))).rejects.toMatchObject({
    code: 'cancelled',
    outcome: 'not-applied',
  });
  await expect(scripted.runtime.run(commit({ deadlineMs: 100 }))).rejects.toMatchObject({
    code: 'deadline-exceeded',
    outcome: 'not-applied',
  });
  await expect(scripted.runtime.run(commit({ signal: AbortSignal.abort() }))).rejects.toMatchObject({ code: 'cancelled' });
  expect(sent).toHaveLength(0);
});

test('shares a lease between commits and replaces it when it would expire too early', async () => {
  onTxn = done;
  await scripted.runtime.run(Promise.all([commit(), commit(), commit()]));
  await scripted.runtime.advance(299_000);
  await scripted.runtime.run(commit());
  expect(grants.map(({ ttl }) => ttl)).toEqual([600]);
  await scripted.runtime.advance(2_000);
  await scripted.runtime.run(commit());
  await scripted.runtime.run(commit({}, 7));
  expect(grants.map(({ ttl }) => ttl)).toEqual([600, 600, 14]);
});

test('revokes an unused marker lease, and keeps one that may have a marker', async () => {
  const refused = (call: ScriptedCall): void => call.end(StatusCode.PERMISSION_DENIED, { message: 'etcdserver: permission denied' });
  const fail = (options?: object): Promise<void> => expect(scripted.runtime.run(commit(options))).rejects.toThrow();
  onTxn = refused;
  await fail();
  await scripted.runtime.advance(1);
  expect(revoked).toEqual([grants[0]?.id]);
  // The lease is kept while another commit is about to use it.
  onTxn = (call, nth) => (nth === 3 ? refused(call) : scripted.runtime.timer(50, () => done(call)));
  const second = commit();
  await fail();
  await scripted.runtime.run(second.catch(() => {}));
  onTxn = lost;
  await fail({ deadlineMs: 50 });
  onTxn = refused;
  await fail();
  await scripted.runtime.advance(1);
  expect(grants).toHaveLength(2);
  expect(revoked).toHaveLength(1);
});

test('revokes a marker lease that is granted after the commit has timed out', async () => {
  onGrant = (call, ttl) => void scripted.runtime.timer(200, () => call.reply(LeaseGrantResponse.encode({ id: grants.at(-1)?.id, ttl })));
  await expect(scripted.runtime.run(commit({ deadlineMs: 100 }))).rejects.toMatchObject({ code: 'deadline-exceeded' });
  await scripted.runtime.advance(200);
  expect(revoked).toEqual([grants[0]?.id]);
});

test('requests a marker lease again after a failed grant', async () => {
  onTxn = done;
  onGrant = (call) => call.end(StatusCode.RESOURCE_EXHAUSTED, { message: 'etcdserver: mvcc: database space exceeded' });
  await expect(scripted.runtime.run(commit())).rejects.toMatchObject({ code: 'no-space', outcome: 'not-applied' });
  onGrant = (call, ttl) => call.reply(LeaseGrantResponse.encode({ id: grants.at(-1)?.id, ttl }));
  expect((await scripted.runtime.run(commit())).succeeded).toBe(true);
});

test.each([
  ['', {}],
  ['id', { ttlSeconds: 0 }],
  ['id', { ttlSeconds: 1.5 }],
])('rejects the id %o with the options %o', (id, options) => {
  expect(() => scripted.client.txn().once(id, options)).toThrow(expect.objectContaining({ code: 'invalid-argument' }));
});

test.each(['grant', 'transaction'])('30 writes succeed although the members drop each %s during an election of 2 s', async (dropped) => {
  const { onCall } = scripted.script;
  const { client, runtime, script } = await scriptedClient({ endpoints: ['a:1', 'b:1', 'c:1'] });
  const { path } = dropped === 'grant' ? LeaseService.methods.leaseGrant : KV.methods.txn;
  onTxn = done;
  script.onCall = (call) => {
    // Reads wait for the new leader.
    if (call.path === KV.methods.range.path) runtime.timer(Math.max(0, 2_000 - runtime.monotonic()), () => call.reply(new Uint8Array()));
    else if (call.path !== path || runtime.monotonic() > 2_000) onCall(call);
  };
  await runtime.run(Promise.all(Array.from({ length: 30 }, () => client.put('k', 'v', { once: true }))));
  expect(runtime.monotonic()).toBeLessThan(3_500);
});
