import assert from 'node:assert/strict';
import { Election, Health, Lock } from '@conclave/protocol';
import type { Case } from '../case.ts';
import { bytes, methods, op } from '../context.ts';
import { asRoot, may, span } from '../users.ts';

/** Requests that permissions allow, and their edges. denials.ts has the requests that they forbid. */
export const permissionCases: readonly Case[] = [
  asRoot({
    name: 'permissions: a range must lie in the union of the ranges of all roles',
    async run(_t, root) {
      const ann = await root.addUser('ann', may.read('b', 'd'), may.read('f', 'h'), may.read('k'), may.read('x', '\0'));
      await root.addUser('more', may.use('d', 'g'), may.write('h', 'k'));
      await ann.fails(methods.range, span('b', 'h'));
      await root.ok(methods.userGrantRole, { user: 'ann', role: 'more' });
      for (const keys of [span('b', 'h'), span('b'), span('k'), span('y', '\0'), span('c1', 'c0')]) await ann.ok(methods.range, keys);
      for (const keys of [span('a', 'c'), span('h'), span('b', 'h\0'), span('k\0'), span('k', '\0'), span('n', 'm')]) {
        await ann.fails(methods.range, keys);
      }
      await root.ok(methods.roleRevokePermission, { role: 'more', ...span('d', 'g') });
      await ann.fails(methods.range, span('b', 'h'));
    },
  }),
  asRoot({
    name: 'permissions: writing needs no permission to read, except for the previous value',
    async run(_t, root) {
      const ann = await root.addUser('ann', may.read('r'), may.write('w'), may.use('b'));
      await ann.ok(methods.put, span('w'));
      await ann.ok(methods.deleteRange, span('w'));
      await ann.ok(methods.put, { ...span('b'), prevKv: true });
      await ann.ok(methods.deleteRange, { ...span('b'), prevKv: true });
      await ann.ok(methods.txn, { success: [op.txn([span('r')], [op.put('w', ''), op.get('r')], [op.del('b', { prevKv: true })])] });
    },
  }),
  asRoot({
    name: 'permissions: an invalid request is refused as invalid, also without a login',
    async run(t) {
      await t.fails(methods.range, span('', '\0'), 'key-empty');
      await t.fails(methods.put, {}, 'key-empty');
      await t.fails(methods.deleteRange, span('', '\0'), 'key-empty');
      await t.fails(methods.txn, { success: [op.get('')] }, 'key-empty');
    },
  }),
  asRoot({
    name: 'permissions: a lease is open to every user who may use all its keys',
    async run(t, root) {
      const ann = await root.addUser('ann', may.use('a'), may.use('c'));
      const { id } = await root.ok(methods.leaseGrant, { ttl: 600 });
      for (const key of ['a', 'c']) await ann.ok(methods.put, { ...span(key), lease: id });
      await root.ok(methods.put, { ...span('b'), lease: id });
      await ann.fails(methods.leaseRevoke, { id });
      assert.equal((await ann.ok(methods.leaseTimeToLive, { id })).grantedTtl, 600);
      await root.ok(methods.put, span('b'));
      assert.equal((await ann.ok(methods.leaseTimeToLive, { id, keys: true })).keys.length, 2);
      assert.deepEqual((await ann.ok(methods.leaseLeases, {})).leases, [{ id }]);
      using renewals = t.client.stream(methods.leaseKeepAlive, ann.options);
      renewals.send({ id });
      assert.equal((await renewals.next()).ttl, 600);
      await ann.ok(methods.leaseRevoke, { id });
      await ann.fails(methods.leaseRevoke, { id }, 'lease-not-found');
    },
  }),
  asRoot({
    name: 'permissions: a user without any reads the own name and roles, the members and the alarms, and health needs no login',
    async run(t, root) {
      const ann = await root.addUser('ann');
      await ann.ok(methods.userGet, { name: 'ann' });
      await ann.ok(methods.roleGet, { role: 'ann' });
      await ann.ok(methods.memberList, {});
      await ann.ok(methods.alarm, {});
      await ann.ok(methods.leaseGrant, { ttl: 60 });
      await t.ok(Health.methods.check, {});
    },
  }),
  asRoot({
    name: 'permissions: every user reads the status',
    since: '3.7',
    async run(_t, root) {
      await (await root.addUser('ann')).ok(methods.status, {});
    },
  }),
  asRoot({
    name: 'permissions: locks and elections need the keys under their name',
    async run(t, root) {
      const ann = await root.addUser('ann', may.use('a/', 'a0'));
      const name = bytes('a');
      const { id: lease } = await ann.ok(methods.leaseGrant, { ttl: 600 });
      await ann.ok(Lock.methods.unlock, await ann.ok(Lock.methods.lock, { name, lease }));
      const { leader } = await ann.ok(Election.methods.campaign, { name, lease });
      await ann.ok(Election.methods.proclaim, { leader });
      await ann.ok(Election.methods.leader, { name });
      using observed = t.client.stream(Election.methods.observe, ann.options);
      observed.send({ name });
      observed.halfClose();
      assert.equal((await observed.next()).kv?.lease, lease);
      await ann.ok(Election.methods.resign, { leader });
    },
  }),
  asRoot({
    name: 'permissions: a refused watch leaves its stream open, and requests are answered in order',
    async run(t, root) {
      using watch = t.watch((await root.addUser('ann', may.read('a'))).options);
      for (const key of ['b', 'a', 'c']) watch.raw.send({ createRequest: span(key) });
      for (const isRefused of [true, false, true]) assert.equal((await watch.next()).canceled, isRefused);
      for (const key of ['b', 'c', 'a']) await root.ok(methods.put, span(key));
      assert.deepEqual(await watch.events(1), ['PUT a= c3 m3 v1']);
    },
  }),
  asRoot({
    name: 'permissions: a watch goes on after its permission is revoked',
    async run(t, root) {
      using watch = t.watch((await root.addUser('ann', may.read('a'))).options);
      await watch.create(span('a'));
      await root.ok(methods.roleDelete, { role: 'ann' });
      await root.ok(methods.put, span('a'));
      await watch.events(1);
    },
  }),
];
