import assert from 'node:assert/strict';
import { Election, Lock, type WireErrorKey, wireErrors } from '@conclave/protocol';
import { type Answer, eventually } from '@conclave/testkit';
import type { Case } from '../case.ts';
import { bytes, type Context, methods, status, text } from '../context.ts';

const { lock, unlock } = Lock.methods;
const { campaign, proclaim, leader, observe, resign } = Election.methods;
const name = bytes('n');
const patient = { timeoutMs: 30_000 };

/** Checks an error of these services: it has the usual text, but always the status UNKNOWN. */
async function fails(answer: Promise<Answer<unknown>>, key: WireErrorKey): Promise<void> {
  assert.equal(status(await answer), `2 ${wireErrors[key].message}`);
}

async function grant(t: Context, ...ids: bigint[]): Promise<void> {
  for (const id of ids) await t.grant(60, id);
}

async function queued(t: Context, count: number): Promise<void> {
  await eventually(`${count} contenders`, async () => (await t.all()).length === count);
}

const lockCases: readonly Case[] = [
  {
    name: 'lock: the key is the name and the lease in hex, and the same lease locks again without a write',
    async run(t) {
      await grant(t, 255n, -26n);
      for (let round = 0; round < 2; round++) {
        const { key, header } = await t.ok(lock, { name, lease: 255n });
        assert.deepEqual([text(key), t.relative(header?.revision)], ['n/ff', 1]);
      }
      await t.ok(lock, { lease: -26n });
      assert.deepEqual(await t.all(), ['/-1a= c2 m2 v1 l-26', 'n/ff= c1 m1 v1 l255']);
    },
  },
  {
    name: 'lock: without a lease, the server grants one of 60 seconds',
    async run(t) {
      const { key } = await t.ok(lock, { name });
      const { grantedTtl, keys } = await t.ok(methods.leaseTimeToLive, { id: BigInt(`0x${text(key).slice(2)}`), keys: true });
      assert.deepEqual([grantedTtl, keys.map(text)], [60, [text(key)]]);
    },
  },
  {
    name: 'lock: an unknown lease and an empty key are refused, and a missing key is unlocked',
    async run(t) {
      await fails(t.call(lock, { name, lease: 9n }), 'lease-not-found');
      await fails(t.call(unlock, {}), 'key-empty');
      assert.equal(t.relative((await t.ok(unlock, { key: bytes('n/9') })).header?.revision), 0);
    },
  },
  {
    name: 'lock: passes on in the order of arrival, at an unlock and at the end of a lease, also after a compaction',
    async run(t) {
      await grant(t, 3n, 2n, 1n);
      const { key } = await t.ok(lock, { name, lease: 3n });
      const second = t.call(lock, { name, lease: 2n }, patient);
      await queued(t, 2);
      const third = t.call(lock, { name, lease: 1n }, patient);
      await queued(t, 3);
      await t.ok(methods.compact, { revision: t.base + 2 });
      await t.put('n/3', 'a put releases nothing', 3n);
      await t.ok(unlock, { key });
      assert.equal(t.relative((await second).response?.header?.revision), 5);
      await t.ok(methods.leaseRevoke, { id: 2n });
      assert.equal(t.relative((await third).response?.header?.revision), 6);
    },
  },
  {
    name: 'lock: a waiter whose lease has ended fails at its turn, and the next one still waits for the holder',
    // etcd 3.4 grants the lock.
    since: '3.5',
    async run(t) {
      await grant(t, 1n, 2n, 3n);
      const { key } = await t.ok(lock, { name, lease: 1n });
      const second = t.call(lock, { name, lease: 2n }, patient);
      await queued(t, 2);
      const third = t.call(lock, { name, lease: 3n }, patient);
      await queued(t, 3);
      await t.ok(methods.leaseRevoke, { id: 2n });
      await queued(t, 2);
      await t.ok(unlock, { key });
      await fails(second, 'session-expired');
      assert.equal(t.relative((await third).response?.header?.revision), 5);
    },
  },
];

const cancellations = Object.entries({ lock, election: campaign }).map(
  ([service, method]): Case => ({
    name: `${service}: a waiter that cancels leaves the queue`,
    async run(t) {
      await grant(t, 1n);
      await t.put('n/holder', '');
      const call = t.client.connection.unary(method.path, method.input.encode({ name, lease: 1n }), {}, () => {});
      await queued(t, 2);
      // etcd keeps the key of a call that is cancelled before it has seen its own write succeed.
      await t.put('n/holder', '');
      call.cancel();
      await queued(t, 1);
      assert.deepEqual(await t.all(), ['n/holder= c1 m3 v2']);
    },
  }),
);

const electionCases: readonly Case[] = [
  {
    name: 'election: campaign, proclaim, leader and resign',
    async run(t) {
      await grant(t, 26n);
      await fails(t.call(leader, { name }), 'election-no-leader');
      const won = (await t.ok(campaign, { name, lease: 26n, value: bytes('a') })).leader!;
      assert.deepEqual([text(won.name), text(won.key), t.relative(won.rev), won.lease], ['n', 'n/1a', 1, 26n]);
      assert.equal(t.relative((await t.ok(proclaim, { leader: won, value: bytes('b') })).header?.revision), 2);
      assert.equal(t.shownKv((await t.ok(leader, { name })).kv!), 'n/1a=b c1 m2 v2 l26');
      assert.equal(t.relative((await t.ok(resign, { leader: won })).header?.revision), 3);
      await fails(t.call(leader, { name }), 'election-no-leader');
    },
  },
  {
    name: 'election: a second campaign of a lease keeps its place, and writes only a new value',
    async run(t) {
      await grant(t, 1n);
      for (const value of ['a', 'a', 'b']) {
        const response = await t.ok(campaign, { name, lease: 1n, value: bytes(value) });
        assert.deepEqual([t.relative(response.leader?.rev), t.relative(response.header?.revision)], [1, 1]);
      }
      assert.deepEqual(await t.all(), ['n/1=b c1 m2 v2 l1']);
    },
  },
  {
    name: 'election: an earlier leadership neither proclaims for a later one nor ends it',
    async run(t) {
      await grant(t, 1n);
      const earlier = (await t.ok(campaign, { name, lease: 1n })).leader;
      await t.ok(resign, { leader: earlier });
      await t.ok(campaign, { name, lease: 1n });
      await fails(t.call(proclaim, { leader: earlier, value: bytes('x') }), 'election-not-leader');
      await t.ok(resign, { leader: earlier });
      assert.deepEqual(await t.all(), ['n/1= c3 m3 v1 l1']);
    },
  },
  {
    name: 'election: a missing leader, an empty key and an unknown lease are refused',
    async run(t) {
      await fails(t.call(proclaim, {}), 'leader-key-missing');
      await fails(t.call(resign, {}), 'leader-key-missing');
      await fails(t.call(proclaim, { leader: { lease: 9n } }), 'key-empty');
      await fails(t.call(resign, { leader: { lease: 9n } }), 'key-empty');
      await fails(t.call(campaign, { name, lease: 9n }), 'lease-not-found');
    },
  },
  {
    name: 'election: a candidate whose lease has ended gets a leader key that cannot proclaim',
    async run(t) {
      await grant(t, 1n);
      const first = await t.ok(campaign, { name });
      const second = t.call(campaign, { name, lease: 1n }, patient);
      await queued(t, 2);
      await t.ok(methods.leaseRevoke, { id: 1n });
      await t.ok(resign, { leader: first.leader });
      const { response } = await second;
      assert.equal(t.relative(response?.header?.revision), 2);
      await fails(t.call(proclaim, { leader: response?.leader }), 'election-not-leader');
    },
  },
  {
    name: 'election: observe sends each leader with its values, and nothing for candidates or a vacancy',
    async run(t) {
      await grant(t, 1n, 2n);
      using stream = t.client.stream(observe);
      stream.send({ name });
      stream.halfClose();
      const next = async (): Promise<string> => t.shownKv((await stream.next()).kv!);
      const first = await t.ok(campaign, { name, lease: 2n, value: bytes('a') });
      assert.equal(await next(), 'n/2=a c1 m1 v1 l2');
      const second = t.call(campaign, { name, lease: 1n, value: bytes('c') }, patient);
      await queued(t, 2);
      await Promise.all([1, 2].map(() => t.ok(proclaim, { leader: first.leader, value: bytes('b') })));
      assert.deepEqual([await next(), await next()], ['n/2=b c1 m3 v2 l2', 'n/2=b c1 m4 v3 l2']);
      await t.ok(resign, { leader: first.leader });
      assert.equal(await next(), 'n/1=c c2 m2 v1 l1');
      await t.ok(resign, { leader: (await second).response?.leader });
      await t.ok(campaign, { name, lease: 2n, value: bytes('d') });
      assert.equal(await next(), 'n/2=d c7 m7 v1 l2');
    },
  },
];

export const contentionCases: readonly Case[] = [...lockCases, ...cancellations, ...electionCases];
