/**
 * Compares the state machine with a simple model that keeps a copy of all keys for every revision. The same entries must give the
 * same results, regardless of flushes, of crashes after which entries are applied again, and of compaction.
 */
import {
  CompactionRequest,
  type Compare,
  DeleteRangeRequest,
  KeyValue,
  KV,
  Lease,
  LeaseGrantRequest,
  LeaseRevokeRequest,
  type MethodDescriptor,
  PutRequest,
  RangeRequest,
  type RequestOp,
  TxnRequest,
} from '@conclave/protocol';
import { etcdBinary, launchEtcd, RawClient, repetitions } from '@conclave/testkit';
import { type Runtime, StatusError, systemRuntime } from '@conclave/wire';
import { grpcTransport } from '@conclave/wire/grpc-client';
import * as fc from 'fast-check';
import { describe, expect, it } from 'vitest';
import { decoded } from '../../test/decoded-result.ts';
import { checkIndex } from '../../test/index-check.ts';
import { LeaseTable } from '../lease/lease-table.ts';
import { MemberTable } from '../membership/member-table.ts';
import type { KvEvent } from '../mvcc/event.ts';
import { Mvcc } from '../mvcc/mvcc.ts';
import type { RangeResult } from '../mvcc/range-read.ts';
import type { Slicer } from '../mvcc/slicer.ts';
import type { Backend, Changes, Row, ScanOptions, Table } from '../storage/backend/backend.ts';
import { BufferedStore } from '../storage/backend/buffered-store.ts';
import { MemoryBackend } from '../storage/backend/memory.ts';
import { type Applied, Applier } from './apply.ts';
import { checkTxn } from './check.ts';
import type { LoggedRequest, RequestKind } from './entry.ts';
import { LongEntry } from './state-machine.ts';

// ---- the model ----------------------------------------------------------------------------------------------------------------

interface ModelKv {
  key: string;
  createRevision: number;
  modRevision: number;
  version: number;
  value: string;
  lease: bigint;
}

interface ModelEvent {
  type: number;
  kv: Partial<ModelKv>;
}

class ModelError extends Error {}

const refused = (text: string): never => {
  throw new ModelError(`etcdserver: ${text}`);
};

class Model {
  revision = 1;
  compacted = -1;
  snapshots: Map<string, ModelKv>[] = [new Map(), new Map()];
  events: ModelEvent[][] = [[], []];
  leases = new Map<bigint, number>();
  /** Changes of the current entry. */
  #keys = new Map<string, ModelKv>();
  #changes: ModelEvent[] = [];

  begin(): void {
    this.#keys = new Map(this.snapshots[this.revision]);
    this.#changes = [];
  }

  end(): void {
    if (this.#changes.length === 0) return;
    this.revision++;
    this.snapshots[this.revision] = this.#keys;
    this.events[this.revision] = this.#changes;
  }

  get header(): number {
    return this.revision + (this.#changes.length > 0 ? 1 : 0);
  }

  inRange(keys: Map<string, ModelKv>, key: string, end: string): ModelKv[] {
    const isIn = (k: string) => (end === '' ? k === key : k >= key && (end === '\0' || k < end));
    return [...keys.values()].filter((kv) => isIn(kv.key)).sort((a, b) => (a.key < b.key ? -1 : 1));
  }

  put(r: PutRequest): object {
    const key = text(r.key);
    const before = this.#keys.get(key);
    const modRevision = this.revision + 1;
    const kv: ModelKv = {
      key,
      createRevision: before?.createRevision ?? modRevision,
      modRevision,
      version: (before?.version ?? 0) + 1,
      value: r.ignoreValue ? before!.value : text(r.value),
      lease: r.ignoreLease ? before!.lease : r.lease,
    };
    this.#keys.set(key, kv);
    this.#changes.push({ type: 0, kv });
    return { revision: this.header, prevKv: r.prevKv ? before : undefined };
  }

  delete(key: string, end: string, prevKv: boolean): object {
    const found = this.inRange(this.#keys, key, end);
    for (const kv of found) {
      this.#keys.delete(kv.key);
      this.#changes.push({ type: 1, kv: { key: kv.key, modRevision: this.revision + 1 } });
    }
    return { revision: this.header, deleted: found.length, prevKvs: prevKv ? found : [] };
  }

  range(r: RangeRequest, own = false): object {
    if (r.revision > this.revision + (own && this.#changes.length > 0 ? 1 : 0)) refused('mvcc: required revision is a future revision');
    if (r.revision > 0 && r.revision < this.compacted) refused('mvcc: required revision has been compacted');
    const isLatest = r.revision <= 0 || r.revision > this.revision;
    const keys = isLatest ? (own ? this.#keys : this.snapshots[this.revision]!) : this.snapshots[r.revision]!;
    const all = this.inRange(keys, text(r.key), text(r.rangeEnd));
    const hasFilter = r.minModRevision !== 0 || r.maxModRevision !== 0 || r.minCreateRevision !== 0 || r.maxCreateRevision !== 0;
    let kvs = r.countOnly ? [] : all;
    if (r.limit > 0 && r.sortOrder === 0 && !hasFilter) kvs = kvs.slice(0, r.limit + 1);
    kvs = kvs.filter(
      (kv) =>
        (r.minModRevision === 0 || kv.modRevision >= r.minModRevision) &&
        (r.maxModRevision === 0 || kv.modRevision <= r.maxModRevision) &&
        (r.minCreateRevision === 0 || kv.createRevision >= r.minCreateRevision) &&
        (r.maxCreateRevision === 0 || kv.createRevision <= r.maxCreateRevision),
    );
    const field = (['key', 'version', 'createRevision', 'modRevision', 'value'] as const)[r.sortTarget]!;
    const sign = r.sortOrder === 2 ? -1 : 1;
    if (r.sortOrder !== 0 || r.sortTarget !== 0) {
      kvs = kvs.toSorted((a, b) => (a[field] < b[field] ? -sign : a[field] > b[field] ? sign : 0));
    }
    const more = r.limit > 0 && kvs.length > r.limit;
    if (more) kvs = kvs.slice(0, r.limit);
    return {
      kvs: kvs.map((kv) => (r.keysOnly ? { ...kv, value: '', ...(r.sortTarget !== 4 && { lease: 0n }) } : kv)),
      count: all.length,
      more,
    };
  }

  holds(c: Compare): boolean {
    const kvs = this.inRange(this.snapshots[this.revision]!, text(c.key), text(c.rangeEnd));
    if (kvs.length === 0 && c.target === 3) return false;
    const missing = { version: 0, createRevision: 0, modRevision: 0, value: '', lease: 0n };
    return (kvs.length === 0 ? [missing] : kvs).every((kv) => {
      const [left, right] = (
        [
          [kv.version, c.version ?? 0],
          [kv.createRevision, c.createRevision ?? 0],
          [kv.modRevision, c.modRevision ?? 0],
          [kv.value, text(c.value ?? new Uint8Array(0))],
          [kv.lease, c.lease ?? 0n],
        ] as const
      )[c.target]!;
      return [left === right, left > right, left < right, left !== right][c.result];
    });
  }

  checkPut(r: PutRequest, keys: Map<string, ModelKv> = this.#keys): void {
    if (r.lease !== 0n && !this.leases.has(r.lease)) refused('requested lease not found');
    if ((r.ignoreValue || r.ignoreLease) && !keys.has(text(r.key))) refused('key not found');
  }

  checkRevision(r: RangeRequest): void {
    if (r.revision > this.revision) refused('mvcc: required revision is a future revision');
    if (r.revision !== 0 && r.revision < this.compacted) refused('mvcc: required revision has been compacted');
  }

  txn(r: TxnRequest): object {
    const leaves: RequestOp[] = [];
    const plan = (t: TxnRequest): (() => object) => {
      const succeeded = t.compare.every((c) => this.holds(c));
      const steps = (succeeded ? t.success : t.failure).map((op): (() => object) => {
        if (op.requestTxn) return plan(op.requestTxn);
        leaves.push(op);
        if (op.requestPut) return () => this.put(op.requestPut!);
        if (op.requestRange) {
          return () => {
            const result = this.range(op.requestRange!, true);
            return { ...result, revision: this.header };
          };
        }
        const { key, rangeEnd, prevKv } = op.requestDeleteRange!;
        return () => this.delete(text(key), text(rangeEnd), prevKv);
      });
      return () => ({ succeeded, responses: steps.map((step) => step()) });
    };
    const run = plan(r);
    const gone = new Map(this.snapshots[this.revision]);
    for (const { requestPut, requestDeleteRange, requestRange } of leaves) {
      if (requestRange) this.checkRevision(requestRange);
      if (requestDeleteRange)
        for (const kv of this.inRange(gone, text(requestDeleteRange.key), text(requestDeleteRange.rangeEnd))) gone.delete(kv.key);
      if (requestPut) this.checkPut(requestPut, gone);
    }
    const result = run();
    return { ...result, revision: this.header };
  }

  apply(kind: RequestKind, body: Uint8Array, isStale: boolean): object {
    this.begin();
    const result = this.#dispatch(kind, body, isStale);
    this.end();
    return result;
  }

  #dispatch(kind: RequestKind, body: Uint8Array, isStale: boolean): object {
    if (kind === 'put') {
      const r = PutRequest.decode(body);
      this.checkPut(r);
      return this.put(r);
    }
    if (kind === 'deleteRange') {
      const r = DeleteRangeRequest.decode(body);
      return this.delete(text(r.key), text(r.rangeEnd), r.prevKv);
    }
    if (kind === 'txn') return this.txn(TxnRequest.decode(body));
    if (kind === 'compaction') {
      const { revision } = CompactionRequest.decode(body);
      if (revision <= this.compacted) refused('mvcc: required revision has been compacted');
      if (revision > this.revision) refused('mvcc: required revision is a future revision');
      this.compacted = revision;
      return { revision: this.revision };
    }
    if (kind === 'leaseGrant') {
      const { id, ttl } = LeaseGrantRequest.decode(body);
      if (this.leases.has(id)) refused('lease already exists');
      this.leases.set(id, ttl);
      return { revision: this.revision, id, ttl };
    }
    const { id } = LeaseRevokeRequest.decode(body);
    if (isStale) refused('leader changed');
    if (!this.leases.has(id)) refused('requested lease not found');
    for (const kv of this.inRange(this.#keys, '\0', '\0')) if (kv.lease === id) this.delete(kv.key, '', false);
    this.leases.delete(id);
    return { revision: this.header };
  }
}

// ---- the real one -------------------------------------------------------------------------------------------------------------

const text = (bytes: Uint8Array): string => Buffer.from(bytes).toString('latin1');
const bytes = (characters: string): Uint8Array => new Uint8Array(Buffer.from(characters, 'latin1'));

const runtime: Runtime = {
  monotonic: () => 0,
  boot: () => 0,
  wall: () => 0,
  timer: () => ({ cancel() {} }),
  endOfTurn() {},
  random: () => 0,
  log: { debug() {}, info() {}, warn() {}, error() {} },
};

const fatal = (cause: Error): never => {
  throw cause;
};

/** A backend that can delay its commits, for crashes that lose them. Its bytes are valid only until the end of the turn. */
class HoldingBackend extends MemoryBackend implements Backend {
  isHolding = false;
  #held: (() => void)[] = [];
  #given: Uint8Array[] = [];

  override get(table: Table, key: Uint8Array): Uint8Array | undefined {
    const value = super.get(table, key);
    return value && this.#give(value);
  }

  override *scan(table: Table, start: Uint8Array, end: Uint8Array | undefined, options?: ScanOptions): Generator<Row, undefined> {
    for (const { key, value } of super.scan(table, start, end, options)) yield { key: this.#give(key), value: this.#give(value) };
  }

  /** Returns Buffers, whose `slice` does not copy: this finds code that keeps bytes without a copy. */
  #give(bytes: Uint8Array): Buffer {
    const copy = Buffer.from(bytes);
    this.#given.push(copy);
    return copy;
  }

  /** Overwrites the returned bytes at the end of the turn: they are valid no longer. */
  spoil(): void {
    for (const given of this.#given.splice(0)) given.fill(0xaa);
  }

  override commit(changes: Changes): Promise<void> {
    const rows = [...changes.rows];
    if (!this.isHolding) return super.commit({ rows });
    return new Promise((resolve) => this.#held.push(() => resolve(super.commit({ rows }))));
  }

  release(): void {
    this.isHolding = false;
    for (const commit of this.#held.splice(0)) commit();
  }

  forget(): void {
    this.isHolding = false;
    this.#held = [];
  }
}

interface LogEntry {
  term: number;
  request: LoggedRequest;
}

class Member {
  readonly backend: HoldingBackend = new HoldingBackend();
  readonly log: LogEntry[] = [];
  store!: BufferedStore;
  mvcc!: Mvcc;
  leases!: LeaseTable;
  applier!: Applier;
  events: { revision: number; events: object[] }[] = [];

  constructor() {
    this.open();
  }

  open(): void {
    this.store = new BufferedStore({ backend: this.backend, runtime, fatal, bounds: { deferredChanges: 8 } });
    this.mvcc = new Mvcc(this.store);
    this.leases = new LeaseTable(this.store);
    this.applier = new Applier({ store: this.store, mvcc: this.mvcc, leases: this.leases, members: new MemberTable(this.store) });
    for (let index = this.applier.appliedIndex; index < this.log.length; index++) this.#applyAt(index);
    const parts: object[] = [];
    this.mvcc.onApplied(({ revision, events, nextSub }) => {
      parts.push(...events.map(plainEvent));
      if (nextSub === undefined) this.events.push({ revision, events: parts.splice(0) });
    });
  }

  crash(): void {
    this.backend.forget();
    this.open();
  }

  append(entry: LogEntry): Applied {
    this.log.push(entry);
    return this.#applyAt(this.log.length - 1);
  }

  #applyAt(index: number): Applied {
    const { term, request } = this.log[index]!;
    const before = this.#visible();
    const applied = this.applier.begin(index + 1, term, request, true);
    if (!(applied instanceof LongEntry)) return applied;
    for (;;) {
      expect(this.#visible()).toEqual(before);
      const step = applied.step();
      if (step.done) return step.value;
    }
  }

  /** Returns what readers outside an entry see. */
  #visible(): object {
    const { mvcc, applier } = this;
    const keys = plainRange(mvcc.rangeSync(RangeRequest.create({ key: Uint8Array.of(0), rangeEnd: Uint8Array.of(0) })));
    const newest = mvcc.eventsFrom(mvcc.revision, { maxRevisions: 2, maxBytes: 1 << 20 }).map(({ revision }) => revision);
    return { keys, newest, revision: mvcc.revision, index: applier.appliedIndex, term: applier.appliedTerm, leases: this.leases.ids() };
  }
}

// ---- common format ------------------------------------------------------------------------------------------------------------

const plainKv = (kv: Partial<KeyValue>): object => ({ ...kv, key: text(kv.key!), value: text(kv.value ?? new Uint8Array(0)) });

function plainEvent(event: KvEvent): object {
  const kv = KeyValue.decode(event.kv);
  expect([text(event.key), event.modRevision, event.isCreate]).toEqual([
    text(kv.key),
    kv.modRevision,
    kv.createRevision === kv.modRevision,
  ]);
  return event.type === 0 ? { type: 0, kv: plainKv(kv) } : { type: 1, kv: { key: text(kv.key), modRevision: kv.modRevision } };
}

function plainRange(result: RangeResult): object {
  return { kvs: result.kvs.map((kv) => plainKv(KeyValue.decode(kv))), count: result.count, more: result.more };
}

function plainOp(op: object): object {
  const [response] = Object.values(op).filter((value) => value !== undefined);
  return plainResponse(response as Record<string, unknown>);
}

function plainResponse(response: Record<string, unknown>): object {
  const { header, ...rest } = response;
  const plain: Record<string, unknown> = { ...rest };
  const { revision } = header as { revision: number };
  if (!('responses' in plain) || revision > 0) plain['revision'] = revision;
  if (plain['prevKv'] !== undefined) plain['prevKv'] = plainKv(plain['prevKv'] as KeyValue);
  for (const field of ['kvs', 'prevKvs']) if (field in plain) plain[field] = (plain[field] as KeyValue[]).map(plainKv);
  if ('responses' in plain) plain['responses'] = (plain['responses'] as object[]).map(plainOp);
  delete plain['error'];
  return plain;
}

function plainApplied(result: Applied): object {
  const applied = decoded(result);
  return applied.kind === 'failed' ? { error: applied.error.message } : plainResponse({ ...applied.response });
}

function attempt(action: () => object): object {
  try {
    return action();
  } catch (error) {
    if (error instanceof ModelError || error instanceof StatusError) return { error: error.message };
    throw error;
  }
}

// ---- commands -----------------------------------------------------------------------------------------------------------------

const keyNames = ['\0', 'a', 'a\0', 'a\0\0', 'a\0b', 'a\x01', 'ab', 'b', 'b\xff', '\xff', '\xff\xff', 'k'.repeat(3000)];
const key = fc.constantFrom(...keyNames).map(bytes);
const rangeEnd = fc.oneof(fc.constant(''), fc.constant('\0'), fc.constantFrom(...keyNames)).map(bytes);
const value = fc.constantFrom('', 'v', 'w', 'v'.repeat(300)).map(bytes);
const leaseId = fc.constantFrom(0n, 0n, 0n, 1n, 2n, -3n, 0x7fffffffffffffffn);
/** Revisions relative to the current one, resolved when the command runs. */
const revisionOffset = fc.oneof({ weight: 3, arbitrary: fc.constant(undefined) }, fc.integer({ min: -12, max: 1 }));
const maybe = fc.integer({ min: 0, max: 5 }).map((n) => n === 0);

const put = fc
  .record({ key, value, lease: leaseId, prevKv: fc.boolean(), ignoreValue: maybe, ignoreLease: maybe })
  .map((r) => ({ ...r, value: r.ignoreValue ? bytes('') : r.value, lease: r.ignoreLease ? 0n : r.lease }));
const deleteRange = fc.record({ key, rangeEnd, prevKv: fc.boolean() });
const range = fc.record({
  key,
  rangeEnd,
  revision: revisionOffset,
  limit: fc.integer({ min: -1, max: 4 }),
  sortOrder: fc.nat({ max: 2 }),
  sortTarget: fc.nat({ max: 4 }),
  keysOnly: maybe,
  countOnly: maybe,
  minModRevision: fc.oneof({ weight: 4, arbitrary: fc.constant(0) }, fc.nat({ max: 20 })),
  maxModRevision: fc.oneof({ weight: 4, arbitrary: fc.constant(0) }, fc.nat({ max: 20 })),
  minCreateRevision: fc.oneof({ weight: 4, arbitrary: fc.constant(0) }, fc.nat({ max: 20 })),
  maxCreateRevision: fc.oneof({ weight: 4, arbitrary: fc.constant(0) }, fc.nat({ max: 20 })),
});
const compare = fc.record({
  key,
  rangeEnd,
  target: fc.nat({ max: 4 }),
  result: fc.nat({ max: 3 }),
  operand: fc.integer({ min: 0, max: 6 }),
});
const { txn } = fc.letrec<{ txn: TxnShape; op: OpShape }>((tie) => ({
  txn: fc.record({
    compare: fc.array(compare, { maxLength: 2 }),
    success: fc.array(tie('op'), { maxLength: 4 }),
    failure: fc.array(tie('op'), { maxLength: 3 }),
  }),
  op: fc.oneof(
    { maxDepth: 2, depthIdentifier: 'txn' },
    put.map((requestPut) => ({ requestPut })),
    deleteRange.map((requestDeleteRange) => ({ requestDeleteRange })),
    range.map((requestRange) => ({ requestRange })),
    tie('txn').map((requestTxn) => ({ requestTxn })),
  ),
}));

type Shape<T> = T extends fc.Arbitrary<infer U> ? U : never;
interface TxnShape {
  compare: Shape<typeof compare>[];
  success: OpShape[];
  failure: OpShape[];
}
type OpShape =
  | { requestPut: Shape<typeof put> }
  | { requestDeleteRange: Shape<typeof deleteRange> }
  | { requestRange: Shape<typeof range> }
  | { requestTxn: TxnShape };

const command = fc.oneof(
  { weight: 6, arbitrary: put.map((r) => ({ do: 'put' as const, r })) },
  { weight: 3, arbitrary: deleteRange.map((r) => ({ do: 'deleteRange' as const, r })) },
  { weight: 4, arbitrary: txn.map((r) => ({ do: 'txn' as const, r })) },
  { weight: 1, arbitrary: fc.integer({ min: -6, max: 1 }).map((offset) => ({ do: 'compaction' as const, offset })) },
  { weight: 2, arbitrary: leaseId.filter((id) => id !== 0n).map((id) => ({ do: 'leaseGrant' as const, id })) },
  { weight: 1, arbitrary: fc.tuple(leaseId, maybe).map(([id, stale]) => ({ do: 'leaseRevoke' as const, id, stale })) },
  { weight: 4, arbitrary: range.map((r) => ({ do: 'range' as const, r })) },
  { weight: 1, arbitrary: fc.integer({ min: -12, max: 1 }).map((offset) => ({ do: 'events' as const, offset })) },
  { weight: 3, arbitrary: fc.integer({ min: 1, max: 3 }).map((rows) => ({ do: 'compactStep' as const, rows })) },
  { weight: 2, arbitrary: fc.constant({ do: 'indexStep' as const }) },
  {
    weight: 1,
    arbitrary: fc.constantFrom('flush' as const, 'hold' as const, 'release' as const, 'crash' as const).map((step) => ({ do: step })),
  },
  { weight: 1, arbitrary: revisionOffset.map((offset) => ({ do: 'hash' as const, offset })) },
);
type Command = Shape<typeof command>;

const revisionAt = (offset: number | undefined, current: number): number => (offset === undefined ? 0 : current + offset);

function txnInit(shape: TxnShape, current: number): TxnRequest {
  const operation = (op: OpShape): object => {
    if ('requestRange' in op) return { requestRange: { ...op.requestRange, revision: revisionAt(op.requestRange.revision, current) } };
    if ('requestTxn' in op) return { requestTxn: txnInit(op.requestTxn, current) };
    return op;
  };
  const compares = shape.compare.map(({ operand, ...c }) => {
    const fields = ['version', 'createRevision', 'modRevision', 'value', 'lease'] as const;
    const operands = [operand, operand, operand, bytes(operand > 3 ? 'v' : ''), BigInt(operand > 2 ? 0 : operand)];
    return { ...c, [fields[c.target]!]: operands[c.target] };
  });
  return TxnRequest.create({ compare: compares, success: shape.success.map(operation), failure: shape.failure.map(operation) });
}

function isAccepted(request: TxnRequest): boolean {
  try {
    checkTxn(request, 128);
    return true;
  } catch {
    // As in etcd, the service refuses such a txn before the log.
    return false;
  }
}

const patient: Slicer = { isSpent: () => false, nextSlice: () => Promise.resolve() };

class Run {
  readonly model: Model = new Model();
  readonly member: Member = new Member();
  /** Applies the same entries without removing compacted rows. */
  readonly other: Member = new Member();

  async do(command: Command): Promise<void> {
    const { revision } = this.model;
    switch (command.do) {
      case 'put':
        return this.#apply('put', PutRequest.encode(command.r));
      case 'deleteRange':
        return this.#apply('deleteRange', DeleteRangeRequest.encode(command.r));
      case 'txn': {
        const request = txnInit(command.r, revision);
        if (isAccepted(request)) this.#apply('txn', TxnRequest.encode(request));
        return;
      }
      case 'compaction':
        return this.#apply('compaction', CompactionRequest.encode({ revision: revision + command.offset }));
      case 'leaseGrant':
        return this.#apply('leaseGrant', LeaseGrantRequest.encode({ id: command.id, ttl: 60 }));
      case 'leaseRevoke':
        return this.#apply('leaseRevoke', LeaseRevokeRequest.encode({ id: command.id }), command.stale);
      case 'range': {
        const request = RangeRequest.create({ ...command.r, revision: revisionAt(command.r.revision, revision) });
        expect(attempt(() => plainRange(this.member.mvcc.rangeSync(request)))).toEqual(attempt(() => this.model.range(request)));
        return;
      }
      case 'events':
        return this.#checkEvents(revision + command.offset);
      case 'compactStep':
        this.member.applier.compactStep(command.rows);
        return;
      case 'indexStep':
        return this.#indexStep();
      case 'flush':
        if (!this.member.backend.isHolding) await this.member.store.flush();
        return;
      case 'hold':
        this.member.backend.isHolding = true;
        void this.member.store.flush();
        return;
      case 'release':
        this.member.backend.release();
        await this.member.store.flush();
        return;
      case 'crash':
        this.member.crash();
        return;
      case 'hash':
        return this.#checkHash(revisionAt(command.offset, revision));
    }
  }

  #apply(kind: RequestKind, body: Uint8Array, isStale = false): void {
    const term = 5;
    const request = {
      kind,
      body,
      member: 1n,
      epoch: 1,
      counter: this.member.log.length,
      term: isStale ? 4 : term,
      user: '',
      authRevision: 0,
    };
    const expected = attempt(() => this.model.apply(kind, body, isStale));
    this.member.events = [];
    const applied = this.member.append({ term, request });
    this.member.backend.spoil();
    expect(plainApplied(applied)).toEqual(expected);
    this.other.append({ term, request });
    const { revision } = this.model;
    expect(this.member.mvcc.revision).toBe(revision);
    expect(this.member.mvcc.compactRevision).toBe(this.model.compacted);
    for (const group of this.member.events) expect(group).toEqual({ revision, events: this.model.events[revision] });
  }

  #indexStep(): void {
    const { applier, mvcc } = this.member;
    applier.maintain(() => mvcc.index.writeDeferred());
  }

  #checkEvents(start: number): void {
    const bounds = { maxRevisions: 3, maxBytes: 1 << 20 };
    const actual = attempt(() =>
      this.member.mvcc.eventsFrom(start, bounds).map((g) => ({ revision: g.revision, events: g.events.map(plainEvent) })),
    );
    if (start < this.model.compacted) {
      expect(actual).toEqual({ error: 'etcdserver: mvcc: required revision has been compacted' });
      return;
    }
    const expected = this.model.events
      .map((events, revision) => ({ revision, events }))
      .filter((g) => g.revision >= start && g.events.length > 0);
    expect(actual).toEqual(expected.slice(0, 3));
  }

  async #checkHash(revision: number): Promise<void> {
    if (revision > this.model.revision || (revision > 0 && revision < this.model.compacted)) return;
    expect(await this.member.mvcc.hashKv(revision, patient)).toEqual(await this.other.mvcc.hashKv(revision, patient));
  }

  /** Finally compares all keys at every readable revision with the model. */
  async finish(): Promise<void> {
    this.member.crash();
    for (let revision = Math.max(1, this.model.compacted); revision <= this.model.revision; revision++) {
      const request = RangeRequest.create({ key: bytes('\0'), rangeEnd: bytes('\0'), revision });
      expect(plainRange(this.member.mvcc.rangeSync(request))).toEqual(this.model.range(request));
      for (const name of keyNames) {
        const kv = this.member.mvcc.kvAt(bytes(name), revision);
        expect(kv && plainKv(KeyValue.decode(kv))).toEqual(this.model.snapshots[revision]!.get(name));
      }
    }
    for (const [id, ttl] of this.model.leases) {
      expect(this.member.leases.ttlSeconds(id)).toBe(ttl);
      const attached = this.model.inRange(this.model.snapshots[this.model.revision]!, '\0', '\0').filter((kv) => kv.lease === id);
      expect(this.member.leases.keysOf(id).map(text)).toEqual(attached.map((kv) => kv.key));
    }
    expect(this.member.leases.ids().length).toBe(this.model.leases.size);
    await this.#checkCompacted();
  }

  /** Checks that storage has only readable rows once compaction is finished. */
  async #checkCompacted(): Promise<void> {
    const hash = await this.other.mvcc.hashKv(0, patient);
    const { index } = this.member.mvcc;
    while (!this.member.applier.compactStep(2) || index.watermark <= this.model.revision) this.#indexStep();
    expect(await this.member.mvcc.hashKv(0, patient)).toEqual(hash);
    const start = Math.max(0, this.model.compacted);
    const later = this.model.events.slice(start).flat().length;
    const kept = [...(this.model.snapshots[start]?.values() ?? [])].filter((kv) => kv.modRevision < start).length;
    expect([...this.member.store.scan('log', new Uint8Array(0), undefined)].length).toBe(later + kept);
    checkIndex(this.member.store);
  }
}

describe('the state machine', () => {
  it('gives the same results as a model that keeps all keys of every revision', async () => {
    await fc.assert(
      fc.property(fc.array(command, { minLength: 1, maxLength: 80, size: 'max' }), async (commands) => {
        const run = new Run();
        for (const step of commands) await run.do(step);
        await run.finish();
      }),
      { numRuns: Number(process.env['CONCLAVE_MODEL_RUNS'] ?? repetitions(30, 150)) },
    );
  });
});

// ---- the real etcd ------------------------------------------------------------------------------------------------------------

const methods = {
  put: KV.methods.put,
  deleteRange: KV.methods.deleteRange,
  txn: KV.methods.txn,
  compaction: KV.methods.compact,
  leaseGrant: Lease.methods.leaseGrant,
  leaseRevoke: Lease.methods.leaseRevoke,
};

/**
 * Runs the same commands on the state machine, after the checks of the services, and on etcd. Ignores two differences to older
 * releases of etcd: which of several errors a txn gets (since 3.6), and that keys_only omits the lease (since 3.7).
 */
class Comparison {
  readonly #etcd: RawClient;
  readonly #member: Member = new Member();

  constructor(etcd: RawClient) {
    this.#etcd = etcd;
  }

  async do(command: Command): Promise<void> {
    const { revision } = this.#member.mvcc;
    switch (command.do) {
      case 'put':
        return this.#apply('put', PutRequest.create(command.r));
      case 'deleteRange':
        return this.#apply('deleteRange', DeleteRangeRequest.create(command.r));
      case 'txn': {
        const request = withValues(txnInit(command.r, revision));
        return stopsEtcd(request) ? undefined : this.#apply('txn', request);
      }
      case 'compaction':
        return this.#apply('compaction', CompactionRequest.create({ revision: revision + command.offset }));
      case 'leaseGrant':
        return this.#apply('leaseGrant', LeaseGrantRequest.create({ id: command.id, ttl: 6000 }));
      case 'leaseRevoke':
        return command.id === 0n ? undefined : this.#apply('leaseRevoke', LeaseRevokeRequest.create({ id: command.id }));
      case 'range': {
        const request = RangeRequest.create({ ...command.r, keysOnly: false, revision: revisionAt(command.r.revision, revision) });
        const ours = attempt(() => ({ ...plainRange(this.#member.mvcc.rangeSync(request)), revision }));
        return expect(ours).toEqual(await this.#ask(KV.methods.range, request));
      }
      case 'compactStep':
        return void this.#member.applier.compactStep(command.rows);
      default:
    }
  }

  async #apply<K extends keyof typeof methods>(kind: K, request: object): Promise<void> {
    const method: MethodDescriptor<unknown, object, false, false> = methods[kind];
    const ours = attempt(() => {
      if (kind === 'txn') checkTxn(TxnRequest.create(request), 128);
      const body = method.input.encode(request);
      const logged = { kind, body, member: 1n, epoch: 1, counter: 1, term: 1, user: '', authRevision: 0 };
      return plainApplied(this.#member.append({ term: 1, request: logged }));
    });
    const theirs = await this.#ask(method, request);
    if (kind === 'txn' && 'error' in ours && 'error' in theirs) return;
    expect({ kind, request, answer: ours }).toEqual({ kind, request, answer: theirs });
  }

  async #ask<O extends object>(method: MethodDescriptor<unknown, O, false, false>, request: object): Promise<object> {
    const { message, response } = await this.#etcd.unary(method, request);
    return response === undefined ? { error: message } : plainResponse(Object.fromEntries(Object.entries(response)));
  }
}

function withValues(request: TxnRequest): TxnRequest {
  for (const { requestRange, requestTxn } of [...request.success, ...request.failure]) {
    if (requestRange !== undefined) requestRange.keysOnly = false;
    if (requestTxn !== undefined) withValues(requestTxn);
  }
  return request;
}

/**
 * Returns whether the txn could end etcd. Only a deletion without an end may remove a key that the same txn puts. etcd panics if
 * that put keeps a value or lease. Otherwise 3.5 can lose the key's row, and ends when the key is read.
 */
function stopsEtcd(request: TxnRequest): boolean {
  const operations = operationsIn(request);
  const keeps = operations.some(({ requestPut: put }) => put?.ignoreValue || put?.ignoreLease);
  const deletesToEnd = operations.some(({ requestDeleteRange: range }) => range !== undefined && text(range.rangeEnd) === '\0');
  return keeps || (deletesToEnd && operations.some(({ requestPut }) => requestPut !== undefined));
}

function operationsIn({ success, failure }: TxnRequest): TxnRequest['success'] {
  return [...success, ...failure].flatMap((one) => (one.requestTxn === undefined ? [one] : operationsIn(one.requestTxn)));
}

describe.each(['3.5', '3.4'] as const)('the state machine and etcd %s', (line) => {
  it.skipIf(etcdBinary(line, 'etcd') === undefined)(
    'give the same results',
    async () => {
      await using etcd = await launchEtcd({ version: line, flags: ['--unsafe-no-fsync'] });
      const connection = grpcTransport({ runtime: systemRuntime() })(etcd.address);
      const comparison = new Comparison(new RawClient(connection));
      const commands = Number(process.env['CONCLAVE_ETCD_COMMANDS'] ?? 500);
      for (const step of await fc.sample(command, { numRuns: commands })) await comparison.do(step);
      connection.close();
    },
    300_000,
  );
});
