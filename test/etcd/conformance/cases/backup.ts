import assert from 'node:assert/strict';
import { hash } from 'node:crypto';
import type { SnapshotResponse } from '@conclave/protocol';
import type { Case } from '../case.ts';
import { type Context, methods } from '../context.ts';

async function snapshot(t: Context): Promise<SnapshotResponse[]> {
  using stream = t.client.stream(methods.snapshot);
  stream.send({});
  stream.halfClose();
  assert.equal((await stream.ended).code, 0);
  const messages: SnapshotResponse[] = [];
  while (stream.pending > 0) messages.push(await stream.next());
  // Our server begins with an empty message if the first bytes take long.
  return messages.filter(({ blob }) => blob.length > 0);
}

export const backupCases: readonly Case[] = [
  {
    name: 'snapshot: sends a database with the latest write in parts of 32 KiB, and then its SHA-256',
    async run(t) {
      const value = `written at ${t.base} `.repeat(10_000);
      await t.put('a', value);
      const parts = await snapshot(t);
      const last = parts.pop();
      const database = Buffer.concat(parts.map(({ blob }) => blob));
      assert.deepEqual([database.length % 512, database.readUInt32LE(16), database.includes(value)], [0, 0xed0cdaed, true]);
      for (const [at, { header, remainingBytes }] of parts.entries()) {
        assert.deepEqual([header, remainingBytes], [undefined, Math.max(0, database.length - (at + 1) * 32_768)]);
      }
      assert.deepEqual([last?.remainingBytes, Buffer.from(last?.blob ?? [])], [0, hash('sha256', database, 'buffer')]);
    },
  },
  {
    name: 'hash: has a full header, and changes with keys and with leases',
    async run(t) {
      const before = await t.ok(methods.hash, {});
      await t.write('a=1');
      const written = await t.ok(methods.hash, {});
      assert.deepEqual(written.header, (await t.ok(methods.status, {})).header);
      await t.grant();
      assert.equal(new Set([before.hash, written.hash, (await t.ok(methods.hash, {})).hash]).size, 3);
    },
  },
  {
    name: 'hashkv: has the same values on every server, before and after a compaction',
    fresh: true,
    needs: 'commits',
    async run(t) {
      const hashes = (...revisions: number[]): Promise<number[]> =>
        Promise.all(revisions.map(async (revision) => (await t.ok(methods.hashKv, { revision })).hash));
      await t.put('a', '1', await t.grant(600, 7n));
      await t.write('b=1', 'b=', 'c=1', '-c', 'b=3', '-a', '-b');
      assert.deepEqual(await hashes(-1, 1, 2, 6, 9), [1084519789, 1084519789, 4202119179, 2542644234, 358033107]);
      await t.ok(methods.compact, { revision: 6, physical: true });
      // No key is live at revision 9, which changes the rows that count.
      assert.deepEqual(await hashes(7, 8, 9), [2483963519, 4019091158, 395205378]);
    },
  },
];
