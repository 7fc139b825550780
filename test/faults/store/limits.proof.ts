// Exceeds the limits of members whose heap is capped. Buffers lie outside the heap, so the anonymous memory is watched as well.
import { execFileSync } from 'node:child_process';
import { readFileSync, rmSync, statfsSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import {
  allKeys,
  Compare_CompareResult,
  findWireError,
  type Init,
  KV,
  Lease,
  Maintenance,
  type MethodDescriptor,
  prefixEnd,
  RangeRequest_SortOrder,
  RangeRequest_SortTarget,
  type RequestOp,
  Watch,
} from '@conclave/protocol';
import {
  eventually,
  launchCluster,
  launchServer,
  type ProcessCluster,
  proofSize,
  RawClient,
  ScratchDir,
  systemHas,
} from '@conclave/testkit';
import { systemRuntime } from '@conclave/wire';
import { grpcTransport } from '@conclave/wire/grpc-client';
import { afterAll, beforeAll, describe, expect, it } from 'vitest';

const mib = 1024 * 1024;
const nodeFlags = ['--max-old-space-size=96', '--max-semi-space-size=16'];
const smallKeys = proofSize(45_000, 120_000);
const limit = proofSize(2500, 20_000);
const patient = { timeoutMs: 120_000 };
const { range, txn, put, deleteRange } = KV.methods;
const transport = grpcTransport({ runtime: systemRuntime() });

const under = (prefix: string) => ({ key: Buffer.from(prefix), rangeEnd: prefixEnd(Buffer.from(prefix)) });
const times = <T>(length: number, make: (at: number) => T): T[] => Array.from({ length }, (_, at) => make(at));

/** Returns `ok`, or the key of the error with the outcome that the server states. */
async function verdict<I, O>(client: RawClient, method: MethodDescriptor<I, O, false, false>, request: Init<I>): Promise<string> {
  const { end } = await client.unaryBytes(method.path, method.input.encode(request), patient);
  return end.code === 0 ? 'ok' : `${findWireError(end.code, end.message)?.key ?? end.message} ${end.trailer('conclave-outcome')}`;
}

/** Runs a load, and checks the highest anonymous memory that any of the processes had meanwhile. */
async function capped(processes: readonly { readonly pid: number }[], load: () => Promise<void>, maxMib = 512): Promise<void> {
  let peak = 0;
  const sample = (): void => {
    for (const { pid } of processes)
      peak = Math.max(peak, Number(/RssAnon:\s+(\d+)/.exec(readFileSync(`/proc/${pid}/status`, 'utf8'))?.[1]) / 1024);
  };
  const timer = setInterval(sample, 10);
  await load().finally(() => clearInterval(timer));
  sample();
  console.log(`at most ${peak.toFixed(0)} MiB of anonymous memory`);
  expect(peak).toBeLessThan(maxMib);
}

describe('two members with 96 MiB of heap, of which only the first has low limits', () => {
  let cluster: ProcessCluster;
  let client: RawClient;

  /** Makes sure that a leader exists: a long entry can cause an election on a busy machine. */
  const count = (prefix: string): Promise<number> =>
    eventually('a count', async () => (await client.unary(range, { ...under(prefix), countOnly: true }, patient)).response?.count);

  async function fill(prefix: string, keys: number, lease = 0n): Promise<void> {
    for (let from = 0; from < keys; from += 2500) {
      const batch = (row: number) =>
        times(50, (at) => ({ requestPut: { key: Buffer.from(`${prefix}${1e6 + from + 50 * row + at}`), lease } }));
      expect(await verdict(client, txn, { success: times(50, (row) => ({ requestTxn: { success: batch(row) } })) })).toBe('ok');
    }
  }

  beforeAll(async () => {
    const flags = [[`--max-response-bytes=${16 * mib}`, `--max-delete-keys=${limit}`, `--max-watches-per-stream=${limit}`]];
    cluster = await launchCluster({ kind: 'conclave', size: 2, member: () => ({ nodeFlags, flags: flags.shift() ?? [] }) });
    client = new RawClient(transport(cluster.endpoints[0]!));
    await fill('small/', smallKeys);
    for (let at = 0; at < 24; at++)
      expect(await verdict(client, put, { key: Buffer.from(`large/${at}`), value: Buffer.alloc(mib) })).toBe('ok');
  }, 300_000);
  afterAll(async () => {
    client?.connection.close();
    await cluster?.[Symbol.asyncDispose]();
  });

  it('answer ranges of very many keys, sorted or in a txn, and refuse those with too many bytes', () =>
    capped(cluster.members, async () => {
      const sorted = { sortTarget: RangeRequest_SortTarget.MOD, sortOrder: RangeRequest_SortOrder.DESCEND };
      const success = [{ requestRange: under('small/') }, { requestRange: { ...under('small/'), ...sorted } }];
      expect(await verdict(client, txn, { success })).toBe('ok');
      expect(await verdict(client, range, { ...allKeys(), ...sorted, limit: 3 })).toBe('ok');
      expect(await verdict(client, range, allKeys())).toBe('response-too-large not-applied');
      expect(await verdict(client, range, { ...allKeys(), ...sorted })).toBe('response-too-large not-applied');
    }));

  it('survive txns that read 3 GiB, and apply their writes', () =>
    capped(cluster.members, async () => {
      const reads = times(127, (): Init<RequestOp> => ({ requestRange: allKeys() }));
      const compare = [{ ...allKeys(), result: Compare_CompareResult.GREATER, version: 0 }];
      expect(await verdict(client, txn, { success: reads })).toBe('response-too-large not-applied');
      const success = [...reads, { requestPut: { key: Buffer.from('written') } }];
      expect(await verdict(client, txn, { compare, success })).toBe('response-too-large applied');
      expect(await count('written')).toBe(1);
      expect(await verdict(client, deleteRange, { ...under('large/'), prevKv: true })).toBe('response-too-large applied');
      expect(await count('large/')).toBe(0);
    }));

  it('refuse txns of a million empty operations, flat or nested', () =>
    capped(cluster.members, async () => {
      const nested = (widths: readonly number[]): Init<RequestOp> => {
        if (widths.length === 0) return {};
        const branch = new Array<Init<RequestOp>>(widths[0]!).fill(nested(widths.slice(1)));
        return { requestTxn: { success: branch } };
      };
      for (const widths of [[1_000_000], [30, 30, 30, 33]])
        expect(await verdict(client, txn, nested(widths).requestTxn!)).toMatch(/^too-many-operations/);
    }));

  it('refuse the watches of a stream beyond the limit', () =>
    capped(cluster.members, async () => {
      using stream = client.stream(Watch.methods.watch, patient);
      let created = 0;
      for (let from = 0; from < limit + 2000; from += 500) {
        for (let at = 0; at < 500; at++) stream.send({ createRequest: { key: Buffer.from(`w${from + at}`) } });
        for (let at = 0; at < 500; at++) if (!(await stream.next(patient.timeoutMs)).canceled) created++;
      }
      expect(created).toBe(limit);
    }));

  it('let a lease hold as many keys as the limit, and end it', () =>
    capped(cluster.members, async () => {
      await client.unary(Lease.methods.leaseGrant, { id: 1n, ttl: 600 }, patient);
      await fill('leased/', limit, 1n);
      expect(await verdict(client, put, { key: Buffer.from('leased/more'), lease: 1n })).toBe('too-many-lease-keys not-applied');
      expect(await verdict(client, Lease.methods.leaseRevoke, { id: 1n })).toBe('ok');
      expect(await count('leased/')).toBe(0);
    }));

  it('delete as many keys as the limit but no more, and agree after both were killed', async () => {
    await capped(cluster.members, async () => {
      expect(await verdict(client, deleteRange, { key: Buffer.from('small/'), rangeEnd: Buffer.from(`small/${1e6 + limit}`) })).toBe('ok');
      expect((await cluster.members[1]!.call(deleteRange, allKeys(), patient.timeoutMs)).message).toMatch(/too many keys to delete/);
    });
    await Promise.all(cluster.members.map((member) => member.restart()));
    expect(await count('small/')).toBe(smallKeys - limit);
    const [first, second] = await Promise.all(
      cluster.members.map((member) => member.call(Maintenance.methods.hashKv, {}, patient.timeoutMs)),
    );
    expect(first!.response!.hash).toBe(second!.response!.hash);
  });

  it('derive a limit of deletions from their heap without the flag', async () => {
    await cluster.members[0]!.restart(['--max-delete-keys=0']);
    const derived = await eventually('another limit', async () => {
      const stated = Number(/the limit is (\d+)/.exec((await client.unary(deleteRange, allKeys(), patient)).message)?.[1]);
      return stated > limit && stated;
    });
    const rangeEnd = Buffer.from(`small/${1e6 + limit + derived}`);
    expect(await verdict(client, deleteRange, { key: Buffer.from('small/'), rangeEnd })).toBe('ok');
    expect(await count('small/')).toBe(smallKeys - limit - derived);
  });
});

// Only root may mount a tmpfs.
it.runIf(systemHas('mounts'))('a member with a full disk holds none of the writes that it refuses, and comes back', async () => {
  using dir = new ScratchDir('full-disk');
  execFileSync('mount', ['-t', 'tmpfs', '-o', 'size=48m', 'tmpfs', dir.path]);
  using _mount = { [Symbol.dispose]: () => void execFileSync('umount', ['--lazy', dir.path]) };
  await using server = await launchServer({ dataDir: join(dir.path, 'data'), nodeFlags });
  const client = new RawClient(transport(server.address));
  const write = (bytes: number): Promise<string> => verdict(client, put, { key: Buffer.from('k'), value: Buffer.alloc(bytes) });
  await capped(
    [server],
    async () => {
      const { bavail, bsize } = statfsSync(dir.path);
      writeFileSync(join(dir.path, 'ballast'), Buffer.alloc(bavail * bsize - 12 * mib));
      await eventually('the disk is full', async () => (await write(200_000)) === 'no-space not-applied');
      for (let sent = 0; sent < 200; sent++) expect(await write(mib)).toBe('no-space not-applied');
      expect(await verdict(client, range, allKeys())).toBe('ok');
      rmSync(join(dir.path, 'ballast'));
      await eventually('writes succeed again', async () => (await write(1)) === 'ok');
    },
    200,
  ).finally(() => client.connection.close());
});
