/** The data that each trial begins with: keys with a history, large values, a long key, held locks, leases, users and roles. */
import { Auth, KV, Lease, Permission_Type } from '@conclave/protocol';
import { Random } from '@conclave/testing';
import type { Caller } from './caller.ts';

export const keys: readonly Buffer[] = Array.from({ length: 240 }, (_, at) =>
  Buffer.from(`shop/${at % 4}/orders/${at}`.padEnd(at === 7 ? 2_100 : 0, '.')),
);
export const locks: readonly string[] = Array.from({ length: 60 }, (_, at) => `shop/${at % 4}/locks/report-${at}/`);
const holderLeases: readonly bigint[] = [0xa1n, 0xa2n, 0xa3n, 0xa4n];
/** Holds some of {@link keys}. */
export const sessionLease = 0xb1n;
export const rivalLease = 0xc1n;
export const leases: readonly bigint[] = [...holderLeases, sessionLease, rivalLease];
/** Each user may read the prefix of its position, and has its name as role and password. */
export const users: readonly string[] = ['ann', 'bob'];
/** Text in a long value that never changes. */
export const coldText = 'a value that stays';
export const compactRevision = 10;
/** Number of times that the member is started to write a part of the data. */
export const chapters = 4;

export function prefix(text: string): { readonly key: Buffer; readonly rangeEnd: Buffer } {
  return { key: Buffer.from(text), rangeEnd: Buffer.from(`${text}~`) };
}

/** Writes a part of the data. Each part changes all tables, so that the pages of an earlier one say something else. */
export async function writeChapter(caller: Caller, chapter: number): Promise<void> {
  if (chapter === 0) await found(caller);
  const root = await caller.as('root');
  const random = new Random(chapter);
  const lease = holderLeases[chapter]!;
  await root.call(Lease.methods.leaseGrant, { id: lease, ttl: 100_000 + chapter });
  const change = (key: Buffer) => {
    if (chapter > 0 && random.chance(0.2)) return { requestDeleteRange: { key } };
    const value = random.bytes(random.chance(0.015) ? 5_000 + random.below(5_000) : random.pick([0, 8, 40, 200]));
    return { requestPut: { key, value, lease: random.chance(0.2) ? sessionLease : 0n } };
  };
  const changed = keys.filter(() => chapter === 0 || random.chance(0.3));
  while (changed.length > 0) await root.call(KV.methods.txn, { success: changed.splice(0, 30).map(change) });
  for (const name of locks.filter((_, at) => Math.floor(at / 4) % chapters === chapter))
    await root.call(KV.methods.put, { key: Buffer.from(`${name}${lease.toString(16)}`), value: Buffer.from('holder'), lease });
  if (chapter === 1) await root.call(KV.methods.compact, { revision: compactRevision, physical: true });
  if (chapter === chapters - 1) {
    await root.call(Auth.methods.userDelete, { name: 'retired' });
    await root.call(Auth.methods.userRevokeRole, { name: 'ann', role: 'bob' });
  }
}

async function found(caller: Caller): Promise<void> {
  for (const [at, name] of [...users, 'retired', 'root'].entries()) {
    await caller.call(Auth.methods.roleAdd, { name });
    await caller.call(Auth.methods.roleGrantPermission, { name, perm: { permType: Permission_Type.READ, ...prefix(`shop/${at}/`) } });
    await caller.call(Auth.methods.userAdd, { name, password: name });
    await caller.call(Auth.methods.userGrantRole, { user: name, role: name });
  }
  await caller.call(Auth.methods.userGrantRole, { user: 'ann', role: 'bob' });
  for (const id of [sessionLease, rivalLease]) await caller.call(Lease.methods.leaseGrant, { id, ttl: 100_000 });
  await caller.call(KV.methods.put, { key: Buffer.from('shop/cold'), value: Buffer.from(coldText.padEnd(1_000, '.')) });
  await caller.call(Auth.methods.authEnable, {});
}
