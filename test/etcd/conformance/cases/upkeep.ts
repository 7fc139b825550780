import assert from 'node:assert/strict';
import { AlarmRequest_AlarmAction, AlarmType, DowngradeRequest_DowngradeAction } from '@conclave/protocol';
import { eventually } from '@conclave/testkit';
import type { Case } from '../case.ts';
import { bytes, type Context, methods, op, status } from '../context.ts';

const { ACTIVATE, DEACTIVATE } = AlarmRequest_AlarmAction;
const { NONE, NOSPACE, CORRUPT } = AlarmType;
const { VALIDATE, ENABLE, CANCEL } = DowngradeRequest_DowngradeAction;

const defragmentation: readonly Case[] = [
  {
    name: 'defragment: answers without a header, and keeps keys, history, leases and watches',
    needs: 'commits',
    async run(t) {
      const id = await t.grant();
      await t.put('leased', '1', id);
      await t.write('a=1', 'a=2', 'b=1', '-b');
      using stream = t.watch();
      await stream.create({ key: bytes('a') });
      const state = async () => [
        await t.all(),
        await t.range({ key: bytes('a'), revision: t.base + 2 }),
        (await t.ok(methods.leaseTimeToLive, { id, keys: true })).keys,
        (await t.ok(methods.hashKv, {})).hash,
      ];
      const before = await state();
      assert.equal((await t.ok(methods.defragment, {})).header, undefined);
      assert.deepEqual(await state(), before);
      await t.write('a=3');
      assert.deepEqual(await stream.events(1), ['PUT a=3 c2 m6 v3']);
    },
  },
  {
    name: 'defragment: returns the space of compacted revisions',
    needs: 'commits',
    fresh: true,
    async run(t) {
      for (let count = 0; count < 4; count++) await t.ok(methods.put, { key: bytes('a'), value: new Uint8Array(1e6) });
      const revision = t.base + (await t.put('a', '1'));
      // This compaction removes nothing, but waits until the values are in the file.
      await t.ok(methods.compact, { revision: t.base + 1, physical: true });
      assert.ok((await t.ok(methods.status, {})).dbSize > 4e6);
      await t.ok(methods.compact, { revision, physical: true });
      await t.ok(methods.defragment, {});
      const { dbSize, dbSizeInUse } = await t.ok(methods.status, {});
      assert.ok(dbSizeInUse <= dbSize && dbSize < 1e6, `${dbSizeInUse} of ${dbSize} bytes`);
    },
  },
];

/** Returns the server's minor version, and the two before it. */
async function minorsOf(t: Context): Promise<readonly [string, string, string]> {
  const minor = Number((await t.ok(methods.status, {})).version.split('.')[1]);
  return [`3.${minor}`, `3.${minor - 1}`, `3.${minor - 2}`];
}

/** Validates a downgrade. Repeats the call, because a new etcd takes a moment to decide on its version. */
function validated(t: Context, version: string) {
  return eventually(`${version} is a valid target`, async () => {
    const answer = await t.call(methods.downgrade, { version });
    return answer.message.includes('Conclave has no downgrade') ? answer : answer.response && answer;
  }).then(({ response, message }) => response ?? assert.fail(message));
}

const downgrades: readonly Case[] = [
  {
    name: 'downgrade: only the minor version before is a valid target',
    since: '3.5',
    async run(t) {
      const [current, previous, older] = await minorsOf(t);
      for (const version of [previous, `${previous}.9`, `${previous}.0-rc.1+build`]) {
        const answer = await validated(t, version);
        assert.ok(answer.version.startsWith(current), answer.version);
        assert.equal(answer.header?.revision, t.base);
      }
      for (const action of [VALIDATE, ENABLE]) {
        for (const version of [current, older, '4.0']) await t.fails(methods.downgrade, { action, version }, 'downgrade-version-invalid');
      }
    },
  },
  {
    name: 'downgrade: a target that is no version is refused',
    since: '3.5',
    async run(t) {
      const [, previous] = await minorsOf(t);
      for (const action of [VALIDATE, ENABLE]) {
        for (const version of ['', '3', `v${previous}`, `${previous}.0.0`]) {
          await t.fails(methods.downgrade, { action, version }, 'downgrade-version-format');
        }
      }
    },
  },
  {
    name: 'downgrade: an unknown action is refused',
    since: '3.5',
    async run(t) {
      assert.equal(status(await t.call(methods.downgrade, { action: 7 })), '2 etcdserver: unknown method');
    },
  },
  {
    name: 'downgrade: shows in the status and in /version until it is cancelled',
    since: '3.6',
    needs: 'commits',
    fresh: true,
    async run(t) {
      const [current, previous, older] = await minorsOf(t);
      const targetVersion = `${previous}.0`;
      await validated(t, previous);
      assert.equal((await t.ok(methods.downgrade, { action: CANCEL })).version, current);
      assert.equal((await t.ok(methods.downgrade, { action: ENABLE, version: previous })).version, current);
      assert.deepEqual((await t.ok(methods.status, {})).downgradeInfo, { enabled: true, targetVersion });
      await eventually('the storage is ready', async () => (await t.ok(methods.status, {})).storageVersion === targetVersion);
      if (t.server.address !== undefined) {
        const { etcdcluster, storage } = (await (await fetch(`http://${t.server.address}/version`)).json()) as Record<string, string>;
        assert.deepEqual([etcdcluster, storage], [targetVersion, targetVersion]);
      }
      await t.fails(methods.downgrade, { action: ENABLE, version: previous }, 'downgrade-version-invalid');
      await t.fails(methods.downgrade, { action: ENABLE, version: older }, 'downgrade-in-progress');
      await t.write('a=1');
      assert.equal((await t.ok(methods.downgrade, { action: CANCEL })).version, previous);
      assert.deepEqual((await t.ok(methods.status, {})).downgradeInfo, { enabled: false, targetVersion: '' });
    },
  },
];

/** Runs `check` while the alarms are raised. */
async function withAlarms(t: Context, raised: readonly { memberId: bigint; alarm: number }[], check: () => Promise<void>): Promise<void> {
  try {
    for (const one of raised) assert.deepEqual((await t.ok(methods.alarm, { action: ACTIVATE, ...one })).alarms, [one]);
    await check();
  } finally {
    for (const one of raised) await t.ok(methods.alarm, { action: DEACTIVATE, ...one });
  }
}

const alarms: readonly Case[] = [
  {
    name: 'alarm: any member id can have one, and writes are refused until the last is disarmed',
    since: '3.5',
    async run(t) {
      const ids = [0n, 5n, 2n ** 64n - 1n];
      await withAlarms(
        t,
        [...ids, 5n].map((memberId) => ({ memberId, alarm: NOSPACE })),
        async () => {
          assert.deepEqual((await t.ok(methods.alarm, { action: ACTIVATE, memberId: 6n, alarm: NONE })).alarms, []);
          assert.deepEqual((await t.ok(methods.alarm, { action: DEACTIVATE, memberId: 5n, alarm: NONE })).alarms, []);
          // The id in a request for the list has no effect.
          const listed = (await t.ok(methods.alarm, { memberId: 77n })).alarms.map(({ memberId }) => memberId);
          assert.deepEqual(
            listed.sort((a, b) => Number(a - b)),
            ids,
          );
          for (const memberId of ids) {
            await t.fails(methods.put, { key: bytes('a') }, 'no-space');
            await t.ok(methods.alarm, { action: DEACTIVATE, memberId, alarm: NOSPACE });
          }
          await t.write('a=1');
        },
      );
    },
  },
  {
    name: 'alarm: the status names each, with its member unless that is 0',
    run: (t) =>
      withAlarms(
        t,
        [
          { memberId: 0n, alarm: NOSPACE },
          { memberId: 26n, alarm: CORRUPT },
        ],
        async () => {
          // The spaces differ between builds of etcd.
          const errors = (await t.ok(methods.status, {})).errors.map((error) => error.trim().replace(/ +/, ' '));
          assert.deepEqual(errors.sort(), ['alarm:NOSPACE', 'memberID:26 alarm:CORRUPT']);
        },
      ),
  },
  {
    name: 'alarm: CORRUPT of another member refuses all changes, and no reads',
    async run(t) {
      await t.write('a=1');
      const id = await t.grant();
      await withAlarms(t, [{ memberId: 5n, alarm: CORRUPT }], async () => {
        await t.fails(methods.put, { key: bytes('a') }, 'corrupt-cluster');
        await t.fails(methods.deleteRange, { key: bytes('a') }, 'corrupt-cluster');
        await t.fails(methods.txn, { success: [op.del('a')] }, 'corrupt-cluster');
        await t.fails(methods.compact, { revision: t.base + 1 }, 'corrupt-cluster');
        await t.fails(methods.leaseGrant, { ttl: 60 }, 'corrupt-cluster');
        await t.fails(methods.leaseRevoke, { id }, 'corrupt-cluster');
        await t.ok(methods.txn, { success: [op.get('a')] });
        assert.deepEqual(await t.all(), ['a=1 c1 m1 v1']);
      });
    },
  },
  {
    name: 'alarm: one of an unknown type is listed',
    // etcd 3.5 ends at this request.
    since: '3.7',
    run: (t) => withAlarms(t, [{ memberId: 5n, alarm: 9 }], async () => assert.equal((await t.ok(methods.alarm, {})).alarms.length, 1)),
  },
];

export const upkeepCases: readonly Case[] = [...defragmentation, ...downgrades, ...alarms];
