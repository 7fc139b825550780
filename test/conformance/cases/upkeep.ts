import assert from 'node:assert/strict';
import type { Case } from '../case.ts';
import { bytes, methods } from '../context.ts';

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

export const upkeepCases: readonly Case[] = [...defragmentation];
