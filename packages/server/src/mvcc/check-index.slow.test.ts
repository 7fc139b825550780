import { RangeRequest } from '@conclave/protocol';
import { Random, VirtualRuntime } from '@conclave/testing';
import { repetitions } from '@conclave/testkit';
import { expect, it } from 'vitest';
import { changesToFormat1 } from '../../test/format-1.ts';
import { indexStages, stagesOf } from '../../test/index-check.ts';
import { EtcdDatabase } from '../backup/etcd-database.ts';
import { exportState } from '../backup/export-state.ts';
import { importState } from '../backup/import-state.ts';
import { LeaseTable } from '../lease/lease-table.ts';
import { type Change, type Table, tables } from '../storage/backend/backend.ts';
import { BufferedStore } from '../storage/backend/buffered-store.ts';
import { MemoryBackend } from '../storage/backend/memory.ts';
import { StateCorruptionError } from '../storage/backend/state-corruption-error.ts';
import { checkIndex } from './check-index.ts';
import { conversionSteps, convertToFormat2 } from './format-converter.ts';
import { Mvcc } from './mvcc.ts';
import { logKey } from './row.ts';

const fatal = (cause: Error): never => {
  throw cause;
};
const patient = { isSpent: () => false, nextSlice: () => Promise.resolve() };
const bytes = (text: string): Uint8Array => new Uint8Array(Buffer.from(text, 'latin1'));
const noBytes = bytes('');
const keys = ['a', 'a\0', 'a\0\0', 'ab', 'b', 'c', 'c', 'c', 'd', '\xff'];
const seeds = Number(process.env['CONCLAVE_MODEL_RUNS'] ?? repetitions(20, 40));

class Member {
  backend = new MemoryBackend();
  store!: BufferedStore;
  mvcc!: Mvcc;
  readonly #deferredChanges: number;

  constructor(deferredChanges = 100_000) {
    this.#deferredChanges = deferredChanges;
    this.open();
    for (const id of [1n, -2n]) new LeaseTable(this.store).grant(id, 10);
  }

  /** Loses everything that is not committed. */
  open(): void {
    const bounds = { deferredChanges: this.#deferredChanges };
    this.store = new BufferedStore({ backend: this.backend, runtime: new VirtualRuntime(), fatal, bounds });
    this.mvcc = new Mvcc(this.store);
  }

  /** Makes one revision. A change with a lease, or with 0, is a put. */
  write(...changes: readonly { readonly key: string; readonly lease?: bigint | undefined }[]): void {
    const leases = new LeaseTable(this.store);
    const txn = this.mvcc.begin();
    for (const { key: text, lease } of changes) {
      const key = bytes(text);
      leases.detach(this.mvcc.index.head(key)?.lease ?? 0n, key);
      if (lease === undefined) txn.deleteKey(key);
      else txn.put(key, key, lease);
      if (lease !== undefined && leases.has(lease)) leases.attach(lease, key);
    }
    txn.end();
  }

  async commit(): Promise<void> {
    this.store.applied(1);
    await this.store.flush();
  }

  async restore(bump: number): Promise<void> {
    const database = new EtcdDatabase('backup', exportState(this.mvcc.index.tables, patient));
    const { auth, compactRevision } = await database.check();
    const options = { index: 1, auth, compactRevision: bump === 0 ? compactRevision : this.mvcc.revision + bump };
    this.backend = new MemoryBackend();
    this.open();
    await importState(database, this.store, options);
    this.open();
  }

  /** Leaves the stored state in format 1, and takes some steps of its conversion. */
  async returnToFormat1(steps = 0): Promise<void> {
    await this.backend.commit(changesToFormat1(this.backend));
    for (const step of conversionSteps(this.backend, 1).take(steps)) await this.backend.commit(step);
  }

  async convert(): Promise<void> {
    await convertToFormat2(this.backend, (changes) => this.backend.commit(changes), 2);
    this.open();
  }

  rows(table: Table): (Change & { readonly value: Uint8Array })[] {
    return Array.from(this.backend.scan(table, noBytes, undefined), ({ key, value }) => ({ table, key, value }));
  }

  /** Returns the finding of the check. */
  check(): string | undefined {
    try {
      return void [...checkIndex(this.backend)];
    } catch (error) {
      if (!(error instanceof StateCorruptionError)) throw error;
      return error.message;
    }
  }

  /** Returns all that a restart would answer. */
  async answers(): Promise<string> {
    const copy = new Member();
    await copy.backend.commit({ rows: tables.flatMap((table) => this.rows(table)) });
    await copy.convert();
    const { mvcc } = copy;
    const answers: unknown[] = [];
    for (let revision = Math.max(1, mvcc.compactRevision); revision <= mvcc.revision; revision++) {
      const { kvs } = mvcc.rangeSync(RangeRequest.create({ key: bytes('\0'), rangeEnd: bytes('\0'), revision }));
      answers.push(revision, ...kvs.map((kv) => Buffer.from(kv).toString('hex')));
    }
    return answers.join();
  }
}

/** Commits after each of many random steps. */
async function history(seed: number, steps: number, onCommit?: (member: Member) => void): Promise<Member> {
  const random = new Random(seed);
  const member = new Member(random.pick([2, 20, 1_500, 100_000]));
  // Lease 3 does not exist, as may happen in a backup of etcd.
  const change = () => ({ key: random.pick(keys), lease: random.below(3) === 0 ? undefined : random.pick([0n, 0n, 1n, -2n, 3n]) });
  const convertAgain = async (): Promise<void> => {
    await member.returnToFormat1(random.below(5));
    onCommit?.(member);
    await member.convert();
  };
  const actions: readonly (readonly [number, (mvcc: Mvcc) => unknown])[] = [
    [random.pick([10, 40]), () => member.write(...Array.from({ length: random.pick([1, 1, 2, 4]) }, change))],
    [random.pick([30, 150]), (mvcc) => mvcc.compactStep(1 + random.below(4))],
    [random.pick([5, 40]), (mvcc) => mvcc.index.writeDeferred()],
    [3, (mvcc) => mvcc.revision - 3 > Math.max(0, mvcc.compactRevision) && mvcc.compact(mvcc.revision - random.below(4))],
    [random.pick([2, 10]), () => member.open()],
    [2, convertAgain],
    [random.pick([0, 0, 1]), () => member.restore(random.pick([0, 1_000]))],
  ];
  const weighted = actions.flatMap(([weight, action]) => Array.from({ length: weight }, () => action));
  for (let step = 0; step < steps; step++) {
    await random.pick(weighted)(member.mvcc);
    await member.commit();
    onCommit?.(member);
  }
  return member;
}

it('passes every commit of random histories with crashes, compactions, conversions and restores', async () => {
  const stages = new Set<string>();
  for (let seed = 1; seed <= seeds; seed++) {
    await history(seed, 500, (member) => {
      expect(member.check(), `seed ${seed}`).toBeUndefined();
      for (const stage of stagesOf(member.backend)) stages.add(stage);
    });
  }
  expect(stages).toEqual(new Set(indexStages));
});

it('finds each hidden, renamed or old row of the index that would change an answer', async () => {
  let found = 0;
  for (let seed = 1; seed <= seeds; seed++) {
    const earlier = await history(seed, 100);
    const member = await history(seed, 150);
    // The seeds end in format 2, in format 1, and between the two.
    if (seed % 3 > 0) for (const one of [earlier, member]) await one.returnToFormat1(2 * (seed % 3) - 2);
    const right = await member.answers();
    const rowsOf = (one: Member) => [...one.rows('head'), ...one.rows('past')];
    const faults = rowsOf(member).flatMap((row): Change[][] => {
      const hidden = { ...row, value: undefined };
      return [[hidden], [hidden, { ...row, key: row.key.with(0, row.key[0]! ^ 0x10) }]];
    });
    for (const rows of [...faults, ...rowsOf(earlier).map((row) => [row])]) {
      const before = rows.map((row) => ({ ...row, value: member.backend.get(row.table, row.key) }));
      await member.backend.commit({ rows });
      if (member.check() === undefined) expect(await member.answers(), `seed ${seed}, ${rows[0]?.table}`).toBe(right);
      else found++;
      await member.backend.commit({ rows: before });
    }
  }
  expect(found).toBeGreaterThan(10 * seeds);
});

/** Returns a member with the revisions 2 to 7. In format 2, the last two are deferred. */
async function filled(format: 1 | 2): Promise<Member> {
  const member = new Member();
  for (const key of ['a', 'a', 'b']) member.write({ key, lease: 1n });
  member.write({ key: 'b' });
  member.mvcc.index.writeDeferred();
  for (const key of ['c', 'd']) member.write({ key, lease: 0n });
  await member.commit();
  if (format === 1) await member.returnToFormat1();
  expect(member.check()).toBeUndefined();
  return member;
}

it.each([[[2]], [[3]], [[4]], [[5]], [[6]], [[5, 6, 7]]])('finds that the history lacks the revisions %j', async (revisions) => {
  for (const member of [await filled(1), await filled(2)]) {
    await member.backend.commit({ rows: revisions.map((main) => ({ table: 'log', key: logKey(main, 0), value: undefined })) });
    expect(member.check()).toContain('table log');
  }
});

it.each([
  ['a lost lease', (leases: LeaseTable) => leases.revoke(1n)],
  ['a deleted key on a lease', (leases: LeaseTable) => leases.attach(1n, bytes('b'))],
  ['a key on a second lease', (leases: LeaseTable) => leases.attach(-2n, bytes('a'))],
])('finds %s', async (_, damage) => {
  const member = await filled(2);
  damage(new LeaseTable(member.store));
  await member.commit();
  expect(member.check()).toContain('lease');
});

it('pauses within a large table, and misses no row there', async () => {
  const member = new Member();
  for (let at = 0; at < 150; at++) member.write({ key: `a${at}`, lease: 1n }, { key: `b${at}`, lease: 1n });
  await member.commit();
  await member.returnToFormat1();
  expect([...checkIndex(member.backend)].length).toBeGreaterThan(8);
  for (const row of member.rows('head')) {
    await member.backend.commit({ rows: [{ ...row, value: undefined }] });
    expect(member.check()).toBeDefined();
    await member.backend.commit({ rows: [row] });
  }
});
