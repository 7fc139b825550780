/** Takes the intact data out of a damaged data dir, without the engine and without a write. `backup/DESIGN.md` has the rules. */
import { join } from 'node:path';
import { Compare_CompareTarget, KeyRange, PutRequest, RangeRequest, TxnRequest, User } from '@conclave/protocol';
import type { Entry } from '@conclave/raft';
import { describeError, type Runtime } from '@conclave/wire';
import { CallSlicer } from '../api/call-slicer.ts';
import { decodeEntry, EntryFormatError, type LoggedRequest } from '../apply/entry.ts';
import { type AuthState, authRows, enabledKey, encodeRevision, namedKey, readAuthState, revisionKey } from '../auth/auth-rows.ts';
import { root } from '../auth/auth-table.ts';
import { EtcdDatabase } from '../backup/etcd-database.ts';
import { exportState } from '../backup/export-state.ts';
import { isDataDir } from '../backup/new-data-dir.ts';
import { SalvagedKeys } from '../backup/salvaged-keys.ts';
import { hasCode } from '../bind.ts';
import { compactedRow } from '../mvcc/compaction.ts';
import { encodePointer, readHead } from '../mvcc/head-row.ts';
import { encodeTombstone, keyOf, leaseOf, modRevisionOf } from '../mvcc/key-value.ts';
import { logKey } from '../mvcc/row.ts';
import { type Change, durableIndexKey, watermarkKey } from '../storage/backend/backend.ts';
import { BufferedStore } from '../storage/backend/buffered-store.ts';
import { bytesOfText, textOf } from '../storage/backend/bytes.ts';
import { LmdbFile } from '../storage/backend/lmdb-file.ts';
import { MemoryBackend } from '../storage/backend/memory.ts';
import { SalvageReader } from '../storage/backend/salvage-reader.ts';
import { StateCorruptionError } from '../storage/backend/state-corruption-error.ts';
import { lockForReading } from '../storage/data-dir.ts';
import { NodeDisk } from '../storage/node-disk.ts';
import { restorationUnderWay } from '../storage/snapshot/restore.ts';
import { surveyLog } from '../storage/wal/recovery.ts';
import { Replay } from '../storage/wal/replay.ts';
import type { SalvageReport } from './salvage-report.ts';
import { StoppedMember } from './stopped-member.ts';

export interface Salvaged {
  /** The live keys without a lease, the users and the roles. A root that replaces lost users has no password. */
  readonly database: EtcdDatabase;
  readonly clusterId: bigint | undefined;
  readonly report: SalvageReport;
}

/** @throws StateCorruptionError if nothing can be read; StorageError; TypeError if the source is no data dir */
export async function salvage(dataDir: string, runtime: Runtime): Promise<Salvaged> {
  if (!isDataDir(dataDir))
    throw new TypeError(`${dataDir} is not the data dir of a member, so it cannot be salvaged. Restore a backup without that option`);
  const path = join(dataDir, 'member', 'state', 'data.mdb');
  const lock = await lockForReading(dataDir);
  let best: Salvaged | undefined;
  let problem = 'it is missing, or has no intact header';
  let reachedIndex = 0;
  try {
    for (const file of LmdbFile.damagedCommits(path)) {
      const reader = new SalvageReader(file);
      reachedIndex = Math.max(reachedIndex, reader.indexOfMeta ?? 0, reader.indexOfSums ?? 0);
      try {
        const found = await new CommitSalvage(reader, dataDir, runtime).run(reachedIndex);
        if (best === undefined || isBetter(found.report, best.report)) best = found;
        if (lossesOf(best.report).every((loss) => loss === 0)) break;
      } catch (error) {
        if (!(error instanceof StateCorruptionError)) throw error;
        problem = error.message;
      }
    }
  } finally {
    await lock.close();
  }
  if (best !== undefined) return best;
  throw new StateCorruptionError(`${path} cannot be salvaged: ${problem}. It is unchanged. Restore a backup, or a copy of the disk`);
}

/** Returns measures of the loss, the gravest first. */
function lossesOf({ isAnyKeyUncertain, areUsersLost, lostKeys }: SalvageReport): readonly number[] {
  return [Number(isAnyKeyUncertain), Number(areUsersLost), lostKeys.length];
}

function isBetter(older: SalvageReport, newer: SalvageReport): boolean {
  if (older.isAnyKeyUncertain && older.keys < newer.keys) return false;
  const differences = lossesOf(older).map((loss, at) => loss - lossesOf(newer)[at]!);
  return (differences.find((difference) => difference !== 0) ?? 0) < 0;
}

const lowestKey = new Uint8Array(0);
const isAuthRow = (key: string): boolean => key.startsWith('auth/');
/** Matches the other keys of `meta`. A store without users that has an unlisted one gets a root password after damage in that table. */
const plainRow =
  /^(alarm\/|limits\/|(appliedTerm|clusterVersion|compact(Cursor|Revision)|conversion|durableIndex|(indexed|inherited)Revision|leaseClock)$)/;
/** Requests that can change keys. */
const writes: readonly unknown[] = ['put', 'deleteRange', 'txn', 'leaseRevoke'];

/** Rebuilds the state of one commit in memory, and applies the rest of the write-ahead log to it. */
class CommitSalvage {
  readonly #reader: SalvageReader;
  readonly #dataDir: string;
  readonly #runtime: Runtime;
  readonly #keys: SalvagedKeys;
  readonly #backend = new MemoryBackend();
  /** Reasons why any key may be wrong. */
  readonly #doubts = new Set<string>();
  #areUsersLost = false;
  /** True if all that an entry depends on, apart from keys, is proven. */
  #isContextProven = false;
  #clusterId: bigint | undefined;

  constructor(reader: SalvageReader, dataDir: string, runtime: Runtime) {
    this.#reader = reader;
    this.#dataDir = dataDir;
    this.#runtime = runtime;
    this.#keys = new SalvagedKeys(reader);
  }

  /** @param reachedIndex - an index that the write-ahead log is known to have had */
  async run(reachedIndex: number): Promise<Salvaged> {
    const { indexOfMeta, indexOfSums, lacksSums } = this.#reader;
    const index = this.#keys.isExact ? indexOfSums : (indexOfMeta ?? indexOfSums);
    if (lacksSums) this.#doubts.add('The database has no sums, like that of an older version, so lost rows can go unnoticed.');
    else if (!this.#keys.isExact) this.#doubts.add('Some damage in the database cannot be attributed to a key.');
    await this.#loadContext(index);
    await this.#backend.commit({ rows: this.#keyRows() });
    const entries = await this.#readLog(index, reachedIndex);
    const fatal = (cause: Error): never => {
      throw cause;
    };
    const store = new BufferedStore({ backend: this.#backend, runtime: this.#runtime, fatal });
    try {
      const member = new StoppedMember(store);
      member.applier.maintain(() => this.#attachKeys(member));
      await this.#replay(member, entries);
      // Ends an entry that has failed halfway.
      store.applied(member.applier.appliedIndex);
      await store.flush();
      return await this.#result(member);
    } finally {
      await store.close();
    }
  }

  async #loadContext(index: number | undefined): Promise<void> {
    const reader = this.#reader;
    const { meta, metaCondition } = reader;
    const rows = Array.from(meta, ([key, value]): Change => ({ table: 'meta', key: bytesOfText(key), value }));
    this.#isContextProven = metaCondition === 'proven';
    for (const table of ['leases', 'members'] as const) {
      const found: Change[] = [];
      const condition = reader.read(table, (key, value) => key.length === 8 && found.push({ table, key, value }));
      if (condition !== 'proven') this.#isContextProven = false;
      // Rows from a wrong page may not be members at all.
      if (table === 'leases' || condition === 'proven' || (condition === 'plausible' && reader.lacksSums))
        await this.#backend.commit({ rows: found });
    }
    await this.#backend.commit({ rows });
    // All commits of a restore have index 1, so an unfinished one would look whole.
    if (index === 1 && (reader.starts ?? 1) === 1 && meta.has(textOf(watermarkKey)))
      throw new StateCorruptionError('no member has run on it since its restore');
    if (restorationUnderWay(this.#backend) !== undefined) throw new StateCorruptionError('a snapshot was replacing its rows');
    this.#areUsersLost = metaCondition !== 'proven' && !(reader.indexOfMeta === index && this.#areUsersPlausible());
    const dropped = this.#areUsersLost ? [...meta.keys()].filter(isAuthRow).map(bytesOfText) : [];
    await this.#backend.commit({ rows: dropped.map((key) => ({ table: 'meta', key, value: undefined })) });
    await this.#backend.commit({ rows: [{ table: 'meta', key: durableIndexKey, value: encodeRevision(index ?? 0) }] });
  }

  /** Judges the users and roles in a table `meta` that the sums do not prove. */
  #areUsersPlausible(): boolean {
    const { meta, metaCondition, lacksSums, indexOfMeta, indexOfSums } = this.#reader;
    // No checksum covers the key of the row that turns authentication on.
    const hasRenamedSwitch = [...meta].some(
      ([key, value]) => key.length === enabledKey.length && value.length === 1 && key !== textOf(enabledKey),
    );
    if (hasRenamedSwitch) return false;
    const stored = [...meta.keys()].filter(isAuthRow);
    // After a lost write, a page of another table may stand in `meta`. Its rows are intact, so only their keys give them away.
    const plain = [...meta.keys()].filter((key) => plainRow.test(key)).length;
    // Authentication takes at least four rows, so it cannot hide in a single damaged one.
    if (stored.length === 0 && indexOfMeta === indexOfSums && [plain, plain + 1].includes(this.#reader.rowsOf('meta') ?? -1)) return true;
    // An old page may have old users, even beside the latest index: a commit copies the page that it finds.
    if (metaCondition === 'damaged' || !lacksSums) return false;
    // Without sums, a store that never had users looks like one whose pages of users and of sums were both lost.
    if (!meta.has(textOf(revisionKey))) return false;
    const auth = readAuthState(this.#backend);
    const expected = [...authRows(auth).map(({ key }) => key), ...auth.users.map(({ name }) => namedKey('since', name))];
    return expected.length === stored.length && expected.every((key) => meta.has(textOf(key)));
  }

  /** Yields the rows of the live keys. */
  *#keyRows(): Generator<Change> {
    const { live, revision } = this.#keys;
    let sub = 0;
    for (const [text, { main, kv }] of live) {
      const key = bytesOfText(text);
      yield { table: 'head', key, value: encodePointer({ ...readHead(kv), main, sub }) };
      yield { table: 'log', key: logKey(main, sub++), value: kv };
    }
    // The last row of `log` sets the revision. No index names this one.
    yield { table: 'log', key: logKey(revision, sub), value: encodeTombstone(Uint8Array.of(0), revision) };
    yield { table: 'meta', key: watermarkKey, value: logKey(revision, 0) };
  }

  #attachKeys({ leases }: StoppedMember): void {
    for (const [key, { kv }] of this.#keys.live) {
      const lease = leaseOf(kv);
      if (lease === 0n) continue;
      if (!this.#isContextProven && !leases.has(lease)) leases.grant(lease, 1);
      if (leases.has(lease)) leases.attach(lease, bytesOfText(key));
    }
  }

  /** Returns the entries after `index`, up to the first damage. */
  async #readLog(index: number | undefined, reachedIndex: number): Promise<readonly Entry[]> {
    if (index === undefined) {
      this.#loseEntries('the database has lost its place in the write-ahead log');
      return [];
    }
    const disk = new NodeDisk({ runtime: this.#runtime, flush: 'pool', isReadOnly: true });
    const replay = new Replay(index);
    try {
      const { head, isTorn } = await surveyLog(disk, join(this.#dataDir, 'member', 'wal'), replay);
      this.#clusterId = head.identity.clusterId;
      if (isTorn) this.#doubts.add('The last write to the write-ahead log is incomplete. Unless a crash tore it, it was acknowledged.');
      if (replay.index < reachedIndex) this.#loseEntries('the write-ahead log ends too early');
    } catch (error) {
      if (!hasCode(error, 'wal-corrupt', 'ENOENT', 'EIO')) throw error;
      this.#loseEntries(describeError(error));
    } finally {
      await disk.close();
    }
    if (replay.index <= index || replay.entries[0]?.index === index + 1) return replay.entries;
    this.#loseEntries('the write-ahead log does not reach back to the database');
    return [];
  }

  /** Any of the lost entries may have taken a right away. */
  #loseEntries(reason: string): void {
    this.#doubts.add(`The latest writes may be lost: ${reason}.`);
    this.#areUsersLost = true;
  }

  async #replay(member: StoppedMember, entries: readonly Entry[]): Promise<void> {
    const lost = Array.from(this.#keys.lost.keys(), bytesOfText);
    for (const entry of entries) {
      const request = entry.type !== 'confChange' && entry.data.length > 0 ? decodeEntry(entry.data) : undefined;
      if (writes.includes(request?.kind) && (!this.#isContextProven || readsValueOf(lost, request!)))
        this.#doubts.add('The latest writes depend on damaged rows, so they may have had another outcome.');
      try {
        const applied = await member.apply(entry);
        if (request?.kind === 'authChange' && applied?.kind === 'failed' && !this.#isContextProven) this.#areUsersLost = true;
      } catch (error) {
        if (error instanceof EntryFormatError) throw error;
        return this.#loseEntries(`entry ${entry.index} does not fit the damaged database (${describeError(error)})`);
      }
    }
  }

  async #result(member: StoppedMember): Promise<Salvaged> {
    const rows: Change[] = [];
    const lostKeys: string[] = [];
    let leasedKeys = 0;
    for (const value of member.mvcc.rangeSync(RangeRequest.create({ key: Uint8Array.of(0), rangeEnd: Uint8Array.of(0) })).kvs) {
      const key = keyOf(value);
      if (leaseOf(value) !== 0n) leasedKeys++;
      else if (this.#keys.lost.get(textOf(key)) === modRevisionOf(value)) lostKeys.push(Buffer.from(key).toString());
      else rows.push({ table: 'log', key: logKey(modRevisionOf(value), rows.length), value });
    }
    const keys = rows.length;
    const isAnyKeyUncertain = this.#doubts.size > 0;
    if (keys + leasedKeys === 0 && isAnyKeyUncertain) throw new StateCorruptionError('no key in it is intact');
    for (const row of authRows(this.#auth())) rows.push({ table: 'meta', ...row });
    rows.push({ table: 'meta', key: compactedRow, value: logKey(member.mvcc.revision, 0) });
    const state = new MemoryBackend();
    await state.commit({ rows });
    return {
      database: new EtcdDatabase(this.#dataDir, exportState(state, new CallSlicer(this.#runtime, { isCancelled: false }))),
      clusterId: this.#clusterId,
      report: { keys, leasedKeys, lostKeys, isAnyKeyUncertain, areUsersLost: this.#areUsersLost, findings: this.#findings(member) },
    };
  }

  #auth(): AuthState {
    if (!this.#areUsersLost) return readAuthState(this.#backend);
    const user = User.create({ name: Buffer.from(root), roles: [root], options: { noPassword: true } });
    // Uses the time as the auth revision: it exceeds the lost one, which invalidates all earlier auth tokens.
    return { isEnabled: true, revision: Math.floor(this.#runtime.wall()), users: [user], roles: [] };
  }

  #findings({ members, applier }: StoppedMember): readonly string[] {
    const findings = [...this.#doubts];
    if (members.list().length > 1) findings.push('This was one of several members. The others may have newer data: prefer theirs.');
    if (this.#reader.metaCondition === 'proven') return findings;
    findings.push('The last revision is uncertain. If a restore ever raised it beyond the new one, salvage again with a larger bump.');
    if (!this.#areUsersLost && applier.auth.users.size > 0) findings.push('Users and roles look intact, but no sum proves it: check them.');
    return findings;
  }
}

/** Returns true if the outcome of a request may depend on the value of one of these keys. */
function readsValueOf(keys: readonly Uint8Array[], { kind, body }: LoggedRequest): boolean {
  const covers = (key: Uint8Array, end: Uint8Array = lowestKey): boolean => keys.some((one) => KeyRange.fromWire(key, end).contains(one));
  const inPut = (put: PutRequest | undefined): boolean => put?.ignoreValue === true && covers(put.key);
  const inTxn = ({ compare, success, failure }: TxnRequest): boolean =>
    compare.some(({ target, key, rangeEnd }) => target === Compare_CompareTarget.VALUE && covers(key, rangeEnd)) ||
    [...success, ...failure].some(({ requestPut, requestTxn }) => inPut(requestPut) || (requestTxn !== undefined && inTxn(requestTxn)));
  return kind === 'txn' ? inTxn(TxnRequest.decode(body)) : kind === 'put' && inPut(PutRequest.decode(body));
}
