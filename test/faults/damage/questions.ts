import { closeSync, openSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { crc32 } from 'node:zlib';
import {
  Auth,
  allKeys,
  Compare_CompareResult,
  Compare_CompareTarget,
  type Init,
  type KeyValue,
  KV,
  Lease,
  Maintenance,
  type RangeRequest,
  RangeRequest_SortOrder,
  RangeRequest_SortTarget,
  type RangeResponse,
  type TxnResponse,
  Watch,
} from '@conclave/protocol';
import { ScratchDir } from '@conclave/testkit';
import { BackupError } from '../../../packages/server/src/backup/backup-error.ts';
import { BoltReader } from '../../../packages/server/src/backup/bolt-reader.ts';
import { type Caller, Denial } from './caller.ts';
import { compactRevision, keys, leases, locks, prefix, rivalLease, sessionLease, users } from './content.ts';

/** Adds a line to `lines` for each fact that it learns, so that those before an error are judged too. */
export type Question = (root: Caller, lines: string[]) => Promise<void>;

/** Line for a held lock that a rival has got. */
export const lockIsFree = 'the lock is free';

const laterCompactRevision = 45;
const youngestFirst = { sortTarget: RangeRequest_SortTarget.CREATE, sortOrder: RangeRequest_SortOrder.DESCEND, limit: 3 };

/** Questions that change no data, so that their order does not matter. */
export const reads: Readonly<Record<string, Question>> = {
  async get(root, lines) {
    for (const key of keys.slice(0, 8)) lines.push(...rangeLines(await root.call(KV.methods.range, { key })));
    for (let at = 8; at < keys.length; at += 60) {
      const success = keys.slice(at, at + 60).map((key) => ({ requestRange: { key } }));
      lines.push(...txnLines(await root.call(KV.methods.txn, { success })));
    }
  },
  list: ranges(allKeys()),
  count: ranges({ ...allKeys(), countOnly: true }, { ...prefix('shop/1/'), keysOnly: true }, { ...prefix('shop/2/'), limit: 20 }),
  'list backwards': ranges({ ...prefix('shop/3/'), sortOrder: RangeRequest_SortOrder.DESCEND }),
  'read the past': ranges(...[laterCompactRevision, compactRevision, compactRevision - 1].map((revision) => ({ ...allKeys(), revision }))),
  async 'watch the past'(root, lines) {
    for (const revision of [compactRevision, laterCompactRevision]) if (await watch(root, revision + 1, lines)) return;
  },
  async 'try held locks'(root, lines) {
    const attempt = (name: string) => ({
      compare: [{ ...prefix(name), target: Compare_CompareTarget.CREATE, result: Compare_CompareResult.EQUAL, createRevision: 0 }],
      success: [placeIn(name)],
      failure: [{ requestRange: { ...prefix(name), ...youngestFirst } }],
    });
    for (let at = 0; at < locks.length; at += 10) {
      const success = locks.slice(at, at + 10).map((name) => ({ requestTxn: attempt(name) }));
      for (const { responseTxn } of (await root.call(KV.methods.txn, { success })).responses)
        lines.push(...(responseTxn?.succeeded === false ? txnLines(responseTxn) : [lockIsFree]));
    }
  },
  async leases(root, lines) {
    lines.push(...(await root.call(Lease.methods.leaseLeases, {})).leases.map(({ id }) => `lease ${id}`).sort());
    for (const id of leases) {
      const { grantedTtl, keys: attached } = await root.call(Lease.methods.leaseTimeToLive, { id, keys: true });
      lines.push(`lease ${id} lasts ${grantedTtl} s`, ...attached.map(textOf).sort());
    }
  },
  async 'log in'(root, lines) {
    const read = async (caller: Caller, at: number): Promise<string[]> =>
      rangeLines(await caller.call(KV.methods.range, { ...prefix(`shop/${at}/`), limit: 1 }));
    lines.push(...(await read(root.anonymous, 0).catch(denied)));
    lines.push(...(await root.as('retired').then(() => ['a deleted user has logged in'], denied)));
    lines.push(...(await root.as('ann', 'wrong').then(() => ['a wrong password is accepted'], denied)));
    for (const name of users) {
      const user = await root.as(name);
      for (const at of users.keys()) lines.push(...(await read(user, at).catch(denied)));
    }
    lines.push(...(await root.call(Auth.methods.userList, {})).users);
    lines.push(...(await root.call(Auth.methods.roleList, {})).roles);
  },
  async 'back up'(root, lines) {
    using stream = root.stream(Maintenance.methods.snapshot, {});
    stream.halfClose();
    const { code, message } = await stream.ended;
    if (code !== 0) throw new Error(message);
    const blobs: Uint8Array[] = [];
    while (stream.pending > 0) blobs.push((await stream.next()).blob);
    await readBackup(Buffer.concat(blobs), lines);
  },
};

/** Questions that each make one atomic change. Trials keep their order. */
export const writes: Readonly<Record<string, Question>> = {
  async write(root, lines) {
    const changed = keys.filter((key, at) => at % 7 === 0 && !key.includes('shop/2/'));
    const puts = changed.map((key) => ({ requestPut: { key, value: key, prevKv: true } }));
    const success = [...puts, { requestDeleteRange: { ...prefix('shop/2/orders/1'), prevKv: true } }];
    lines.push(...txnLines(await root.call(KV.methods.txn, { success })));
  },
  async 'queue for held locks'(root, lines) {
    // The other locks keep their single key, for `try held locks`.
    const success = locks.slice(0, 30).flatMap((name) => [placeIn(name), { requestRange: { ...prefix(name), ...youngestFirst } }]);
    for (const { responseRange } of (await root.call(KV.methods.txn, { success })).responses)
      if (responseRange !== undefined) lines.push(...(responseRange.kvs.length < 2 ? [lockIsFree] : rangeLines(responseRange)));
  },
  async revoke(root, lines) {
    lines.push(`revision ${(await root.call(Lease.methods.leaseRevoke, { id: sessionLease })).header?.revision}`);
  },
  async compact(root) {
    await root.call(KV.methods.compact, { revision: laterCompactRevision, physical: true });
  },
};

export const defragment: Question = async (root) => {
  await root.call(Maintenance.methods.defragment, {});
};

/** Returns the line for a denial, and throws any other error. */
export function denied(error: unknown): string[] {
  if (error instanceof Denial) return [error.message];
  throw error;
}

function placeIn(name: string) {
  return { requestPut: { key: Buffer.from(`${name}${rivalLease.toString(16)}`), lease: rivalLease } };
}

function ranges(...requests: readonly Init<RangeRequest>[]): Question {
  return async (root, lines) => {
    for (const request of requests) lines.push(...(await root.call(KV.methods.range, request).then(rangeLines, denied)));
  };
}

/** Reads the events up to now. Returns false if the member cancels the watch because of a compaction. */
async function watch(root: Caller, startRevision: number, lines: string[]): Promise<boolean> {
  using stream = root.stream(Watch.methods.watch, { createRequest: { ...allKeys(), startRevision, prevKv: true } });
  // If the last events are hidden, only a report of progress ends the wait.
  const asking = setInterval(() => stream.send({ progressRequest: {} }), 1_000);
  try {
    for (;;) {
      const { header, created, canceled, cancelReason, compactRevision: compacted, events } = await stream.next(600_000);
      if (compacted > 0) {
        lines.push(`compacted at ${compacted}`);
        return false;
      }
      if (canceled) throw new Error(cancelReason);
      lines.push(...events.map(({ type, kv, prevKv }) => `event ${type}: ${kvLine(kv)} after ${kvLine(prevKv)}`));
      if (!created && (events.length === 0 || events.at(-1)?.kv?.modRevision === header?.revision)) return true;
    }
  } finally {
    clearInterval(asking);
  }
}

/** Lists the rows that a restore uses. A backup that was delivered and cannot be read is a wrong answer. */
async function readBackup(bytes: Buffer, lines: string[]): Promise<void> {
  using dir = new ScratchDir('damage-backup');
  const path = join(dir.path, 'backup.db');
  writeFileSync(path, bytes);
  const fd = openSync(path, 'r');
  try {
    const reader = new BoltReader({ path, fd, size: bytes.length }, { isSpent: () => false, nextSlice: () => Promise.resolve() });
    const buckets = await reader.buckets();
    for (const name of ['key', 'lease', 'auth', 'authUsers', 'authRoles', 'meta']) {
      for await (const rows of buckets.get(name)?.() ?? []) {
        const kept = rows.filter(({ key }) => name !== 'meta' || textOf(key) === 'finishedCompactRev');
        lines.push(...kept.map(({ key, value }) => `${name} ${Buffer.from(key).toString('hex')} ${crc32(value)}`));
      }
    }
  } catch (error) {
    if (!(error instanceof BackupError)) throw error;
    lines.push(error.message);
  } finally {
    closeSync(fd);
  }
}

function txnLines({ header, responses }: TxnResponse): string[] {
  const lines = responses.flatMap(({ responseRange, responsePut, responseDeleteRange }) => {
    if (responseRange !== undefined) return rangeLines(responseRange);
    if (responseDeleteRange !== undefined) return [`${responseDeleteRange.deleted} deleted`, ...responseDeleteRange.prevKvs.map(kvLine)];
    return kvLine(responsePut?.prevKv);
  });
  return [...lines, `revision ${header?.revision}`];
}

function rangeLines({ header, kvs, count, more }: RangeResponse): string[] {
  return [...kvs.map(kvLine), `${count} keys at revision ${header?.revision}${more ? ', cut' : ''}`];
}

export function kvLine(kv: KeyValue | undefined): string {
  if (kv === undefined) return 'nothing';
  return `${textOf(kv.key)} ${kv.createRevision}..${kv.modRevision} v${kv.version} lease ${kv.lease} value ${crc32(kv.value)}`;
}

function textOf(bytes: Uint8Array): string {
  return Buffer.from(bytes).toString('latin1');
}
