import { AlarmRequest, AlarmType, HashKVRequest, HashKVResponse } from '@conclave/protocol';
import { VirtualRuntime } from '@conclave/testing';
import { StatusError, sleep } from '@conclave/wire';
import { expect, it } from 'vitest';
import type { Applied } from '../apply/apply.ts';
import { refusal } from '../refusal.ts';
import { CorruptionCheck } from './corruption-check.ts';

type Handler = (body: Uint8Array, from: bigint) => Promise<Uint8Array>;

interface Differences {
  readonly compactRevisions?: readonly number[];
  readonly entryVersions?: readonly number[];
  /** Members that cannot check themselves. */
  readonly old?: readonly bigint[];
  /** Member that reaches revision 5 only at a read barrier. */
  readonly lagging?: bigint;
  /** Member that stops after a check of 20 s. */
  readonly damaged?: bigint;
  /** Time that each member takes for a hash. */
  readonly hashesMs?: readonly number[];
  /** Member that has compacted the revision of each comparison. */
  readonly compacted?: bigint;
  readonly intervalMs?: number;
}

/** Creates the members 1, 2, … with these hashes of their data. Member 1 leads. undefined: the member does not answer. */
function cluster(
  hashes: readonly (number | undefined)[],
  { compactRevisions = [], entryVersions = [], old = [], lagging, damaged, hashesMs = [], compacted, intervalMs = 1000 }: Differences = {},
) {
  const checked: bigint[] = [];
  let stopped: bigint | undefined;
  const warnings: string[] = [];
  const runtime = new VirtualRuntime({ log: { debug() {}, info() {}, warn: (_, message) => void warnings.push(message), error() {} } });
  const raised: bigint[] = [];
  const handlers = new Map<string, Handler>();
  const kinds: unknown[] = [];
  const list = hashes.map((_, at) => ({ id: BigInt(at + 1) }));
  const checks = hashes.map((hash, at) => {
    const memberId = BigInt(at + 1);
    let current = memberId === lagging ? 4 : 5;
    const check = async (): Promise<boolean> => {
      checked.push(memberId);
      if (memberId !== damaged) return true;
      await new Promise<void>((resolve) => runtime.timer(20_000, resolve));
      stopped = memberId;
      return false;
    };
    return new CorruptionCheck({
      scrubber: { check },
      runtime,
      memberId,
      intervalMs,
      members: { list: () => list as never, clusterVersion: { version: '0.1.0', entryVersion: entryVersions[at] ?? 3 } },
      mvcc: {
        get revision() {
          return current;
        },
        get compactRevision() {
          return compactRevisions[at] ?? -1;
        },
        hashKv: async (revision, _slicer, kind) => {
          kinds.push(kind);
          if (memberId === compacted) throw refusal('compacted');
          if (hashesMs[at] !== undefined) await sleep(runtime, hashesMs[at]);
          return { hash: hash ?? 0, hashRevision: revision, compactRevision: compactRevisions[at] ?? -1 };
        },
      },
      applier: { alarms: { list: () => raised.map((id) => ({ memberId: id, alarm: AlarmType.CORRUPT })) } as never },
      replica: {
        isLeader: at === 0,
        readBarrier(done) {
          current = 5;
          done(undefined);
        },
        onCall: (method, handler) => handlers.set(`${memberId} ${method}`, handler),
        call: (member, method, body, workMs = 0) => {
          if (hashes[Number(member) - 1] === undefined || member === stopped)
            return Promise.reject(new StatusError(14, 'etcdserver: request timed out'));
          const { revision } = HashKVRequest.decode(body);
          if (old.includes(member))
            return Promise.resolve(
              HashKVResponse.encode({ hash: hashes[Number(member) - 1]!, hashRevision: revision, compactRevision: -1 }),
            );
          const answer = handlers.get(`${member} ${method}`)?.(body, memberId) ?? Promise.resolve(HashKVResponse.encode({}));
          return Promise.race([answer, sleep(runtime, 7_000 + workMs).then(() => Promise.reject(refusal('request-timeout')))]);
        },
        propose: (_kind, body): Promise<Applied> => {
          raised.push(AlarmRequest.decode(body).memberId);
          return Promise.resolve({ kind: 'alarm', response: { header: undefined, alarms: [] } });
        },
      },
    });
  });
  return { runtime, raised, checks, kinds, checked, warnings };
}

it('finds a difference if a hash takes longer than the request timeout', async () => {
  const { runtime, raised, warnings } = cluster([7, 8, 7], { hashesMs: [9_000, 20_000, 9_000] });
  await runtime.advance(600_000);
  expect(raised).toEqual([2n]);
  expect(warnings).toEqual([]);
});

it('warns of a running member that three comparisons in a row leave out', async () => {
  const hashesMs = [100, 60_000, 100];
  const { runtime, checks, warnings } = cluster([7, 7, 7], { hashesMs, intervalMs: 0 });
  const compare = async (times: number): Promise<void> => {
    for (let time = 0; time < times; time++) await runtime.run(checks[0]!.compare());
  };
  await compare(2);
  hashesMs[1] = 100;
  await compare(1);
  hashesMs[1] = 60_000;
  await compare(2);
  expect(warnings).toEqual([]);
  await compare(1);
  expect(warnings).toEqual([expect.stringContaining('member 2 was left out of the last 3 comparisons')]);
});

it('does not warn of a member that is down, or has just compacted', async () => {
  for (const { runtime, warnings } of [
    cluster([7, undefined, 7]),
    cluster([7, 7, 7], { compactRevisions: [-1, 3, -1] }),
    cluster([7, 7, 7], { compacted: 2n }),
  ]) {
    await runtime.advance(60_000);
    expect(warnings).toEqual([]);
  }
});

it('compares again if the history is compacted between the hashes of the leader and the others', async () => {
  const compactRevisions = [2, 2, 2];
  const { runtime, checks } = cluster([7, 8, 7], { compactRevisions });
  const compared = checks[0]!.compare();
  compactRevisions.fill(3);
  expect(await runtime.run(compared)).toEqual([2n]);
});

it('raises no alarm for members that agree, do not answer, or have compacted another revision', async () => {
  for (const { runtime, raised } of [
    cluster([7, 7, 7]),
    cluster([7, undefined, undefined]),
    cluster([7, 8, 7], { compactRevisions: [-1, 3, -1] }),
  ]) {
    await runtime.advance(3500);
    expect(raised).toEqual([]);
  }
});

it('raises one alarm for the member that differs from the majority, even if it leads', async () => {
  for (const [hashes, suspects] of [
    [[7, 7, 8], [3n]],
    [[7, 8, 8], [1n]],
    [
      [7, 7, 8, 9, 7],
      [3n, 4n],
    ],
  ] as const) {
    const { runtime, raised } = cluster(hashes);
    await runtime.advance(3500);
    expect(raised).toEqual(suspects);
  }
});

it('raises an alarm without a member if there is no majority', async () => {
  const { runtime, raised } = cluster([7, 8, undefined]);
  await runtime.advance(5500);
  expect(raised).toEqual([0n]);
});

it('waits for a member that lags behind, if its answer decides who is wrong', async () => {
  const hashes = [7, 8, 8] as (number | undefined)[];
  const { runtime, raised } = cluster(hashes);
  hashes[2] = undefined;
  await runtime.advance(2500);
  hashes[2] = 8;
  await runtime.advance(2000);
  expect(raised).toEqual([1n]);
});

it.each([1n, 2n])('starts no check because member %d has not applied the last entry yet', async (lagging) => {
  const { runtime, raised, checked } = cluster([7, 7, 7], { lagging });
  await runtime.advance(5000);
  expect(checked).toEqual([]);
  expect(raised).toEqual([]);
});

it('waits for a long check, and raises no alarm if the member that differs stops', async () => {
  const { runtime, raised, checked } = cluster([7, 8, undefined], { damaged: 2n });
  await runtime.advance(60_000);
  expect(checked).toEqual([1n, 2n]);
  expect(raised).toEqual([]);
});

it.each([
  { hashes: [7, 7, 8], suspect: 3n },
  { hashes: [7, 8, 8], suspect: 0n },
])(
  'names a member that cannot check itself, but lets none outvote a member that has passed its check: $hashes',
  async ({ hashes, suspect }) => {
    const { runtime, raised } = cluster(hashes, { old: [2n, 3n] });
    await runtime.advance(3500);
    expect(raised).toEqual([suspect]);
  },
);

it('rejects the check before serving if a peer has different data, unless the majority agrees with this member', async () => {
  const { runtime, checks } = cluster([7, 7, 8]);
  await expect(runtime.run(checks[2]!.checkBeforeServing())).rejects.toThrow('member 3 found data inconsistency with peer 1');
  await runtime.run(checks[1]!.checkBeforeServing());
  const { checks: sound } = cluster([7, undefined, 7]);
  await sound[2]?.checkBeforeServing();
});

it("compares etcd's hash from cluster version 3 on, as far as the asking member knows", async () => {
  const { checks, kinds } = cluster([7, 7, 7], { entryVersions: [2, 3, 2] });
  await checks[0]?.compare();
  expect(kinds.splice(0)).toEqual(['stored', 'stored', 'stored']);
  await checks[1]?.compare();
  expect(kinds).toEqual(['etcd', 'etcd', 'etcd']);
});
