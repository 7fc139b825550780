import { type ClusterStatus, type MemberInfo, operations } from '@conclave/recipes/operations';
import { cluster } from '@conclave/testing';
import { beforeAll, expect, onTestFinished, test, vi } from 'vitest';
import { machinesOf } from '../cluster/machines.ts';
import { examineCluster } from './cluster-faults.ts';

let healthy: ClusterStatus;

beforeAll(async () => {
  await using c = await cluster({ size: 3 });
  healthy = await c.run(operations(await c.client({ log: false })).cluster.status());
});

const goodBackup = { latestAt: 0, intervalMs: 1, isLate: false };
const entry = (address: string, state = 'serving', backup: object | null = goodBackup) => ({
  address,
  report: { release: '0.9.0', activity: { state, message: `it is ${state}` }, backup },
});
const pageOf = (entries: readonly unknown[], author?: string) => ({ author, text: JSON.stringify(entries) });

/** Examines the healthy cluster with these machines, and with changes to its first member and to the whole. */
function faultsOf(entries: readonly unknown[], first: Partial<MemberInfo> = {}, whole: Partial<ClusterStatus> = {}) {
  const members = healthy.members.map((member, at) => ({ ...member, name: 'abc'[at]!, release: '0.9.0', ...(at === 0 && first) }));
  return examineCluster({ ...healthy, members, machines: machinesOf([pageOf(entries)]), ...whole }).faults;
}

test.for([
  [[], [entry('a'), entry('b', 'defragmenting'), entry('d', 'joining', null)]],
  [['machine-waiting'], [entry('a'), entry('d', 'waiting')]],
  [['machine-stopped'], [entry('a'), entry('d', 'stopped')]],
  [['machine-silent'], [entry('a'), { address: 'd', problem: 'connection refused' }]],
  [['backup-failing'], [entry('a', 'serving', { isLate: true, failure: 'full' })]],
  [['backup-late'], [entry('a', 'serving', { isLate: true })]],
  [['no-backups'], [entry('a', 'serving', null), entry('b', 'serving', null)]],
] as const)('the doctor finds %j among the machines', ([codes, entries]) => {
  expect(faultsOf(entries).map(({ code }) => code)).toEqual(codes);
});

test('the doctor makes one finding of a warning that all machines give', () => {
  const warnings = [{ code: 'secret-replaced', message: 'it is new. Put it back' }, { code: 1 }];
  const entries = ['a', 'b'].map((address) => ({ address, report: { ...entry(address).report, warnings } }));
  expect(faultsOf(entries)).toMatchObject([{ code: 'secret-replaced', evidence: ['a, b: it is new.'], cure: 'Put it back' }]);
});

test('the doctor shows the release of each member, the work of the machines and the age of the latest backup', () => {
  const members = healthy.members.map((member, at) => ({ ...member, name: 'abc'[at]!, release: at === 0 ? '0.10.0' : '0.9.0' }));
  const backup = { ...goodBackup, latestAt: Date.parse(healthy.checkedAt) - 5 * 60_000 };
  const machines = machinesOf([pageOf([entry('a'), entry('b', 'defragmenting', backup)])]);
  expect(examineCluster({ ...healthy, members, machines }).summary).toContain(
    'Conclave 0.9.0 (b, c) and 0.10.0 (a), b defragmenting, latest backup 5 minutes old',
  );
});

test('the doctor gives the cause of an outage, and does not send the reader to the status', () => {
  const [outage, ...others] = faultsOf([entry('a', 'stopped')], {}, { isSynced: false, outage: 'unreachable', members: [] });
  expect(outage).toMatchObject({ evidence: expect.arrayContaining(['a is stopped: it is stopped']), command: null });
  expect(others).toMatchObject([{ code: 'machine-stopped', command: null }]);
});

test('the doctor warns of two voting members, but only under serve', () => {
  expect(faultsOf([entry('b')], { role: 'learner' })).toMatchObject([{ code: 'two-voters', severity: 'warning' }]);
  expect(faultsOf([], { role: 'learner' })).toEqual([]);
});

test('the doctor shows mixed releases without a finding', () => {
  const members = healthy.members.map((member, at) => ({ ...member, release: ['0.9.0', '0.8.0', null][at] ?? null }));
  expect(examineCluster({ ...healthy, members })).toMatchObject({
    faults: [],
    summary: expect.stringContaining('Conclave 0.8.0 and 0.9.0'),
  });
});

test('a feed of the status follows the release of a member within seconds', async () => {
  await using c = await cluster({ size: 1 });
  const client = await c.client({ log: false });
  const inspect = vi.spyOn(Object.getPrototypeOf(client.maintenance.at('m1')), 'inspect');
  onTestFinished(() => inspect.mockRestore());
  const report = (version: string) =>
    inspect.mockResolvedValue({ certificates: [], metrics: `conclave_server_version{server_version="${version}"} 1\n` });
  let release: string | null | undefined;
  report('0.8.0');
  operations(client)
    .cluster.watch()
    .subscribe(({ members }) => {
      release = members[0]?.release;
    });
  await c.advance(1_000);
  expect(release).toBe('0.8.0');
  report('0.9.0');
  await c.advance(6_000);
  expect(release).toBe('0.9.0');
});

test('under serve, the doctor advises no step that serve takes by itself', () => {
  const down = { isReachable: false, version: null, error: 'connection refused' };
  const cases: readonly (readonly [Partial<MemberInfo>, Partial<ClusterStatus>])[] = [
    [down, { isBehindProxy: false }],
    [{ ...down, isStarted: false }, {}],
    [{}, { alarms: [{ memberId: healthy.members[0]!.id, type: 'corrupt' }] }],
    [{}, { revision: '99999', compactRevision: '0', members: healthy.members.map((one) => ({ ...one, autoCompaction: 'none' })) }],
  ];
  const byHand = /members remove|--initial-cluster|--auto-compaction/;
  for (const [first, whole] of cases) {
    expect(JSON.stringify(faultsOf([], first, whole))).toMatch(byHand);
    expect(JSON.stringify(faultsOf([entry('b')], first, whole))).not.toMatch(byHand);
  }
});

test('a machine’s own report counts most, and any report more than a silence', () => {
  const pages = [
    pageOf([entry('a'), entry('b', 'joining'), entry('c', 'healing')], 'a'),
    pageOf([entry('a', 'waiting'), entry('b'), { address: 'c', problem: 'no answer' }], 'b'),
  ];
  expect(machinesOf(pages).map(({ state }) => state)).toEqual(['serving', 'serving', 'healing']);
});

test('pages of other programs and fields of the wrong type are ignored', () => {
  const odd = { address: 'a', report: { release: 3, activity: { state: {}, message: [] }, backup: { latestAt: 1e99, failure: 1 } } };
  const pages = [{ author: 'a', text: '<html>' }, { author: 'a', text: '{}' }, pageOf([null, 1, { address: 1 }, odd])];
  expect(machinesOf(pages)).toEqual([
    { address: 'a', release: null, state: null, message: '', backup: { latestAt: null, isLate: false, failure: null } },
  ]);
});
