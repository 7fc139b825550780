import { expect, test } from 'vitest';
import { type Decision, decide, foundingConfigOf } from './decide.ts';
import type { Report } from './status/report.ts';

const peers = ['a', 'b', 'c'];
const founders = { a: 'a1', b: 'b1', c: 'c1' };
const token = foundingConfigOf(founders, 'a').clusterToken;

function reportOf(address: string, part: Pick<Report, 'empty' | 'member'>): Report {
  return {
    address,
    peers,
    release: '',
    processId: '',
    clock: 0,
    secrets: [],
    activity: { state: 'starting', message: '' },
    predecessors: [],
    ...part,
  };
}

function empty(address: string, founds?: string): Report {
  return reportOf(address, { empty: { diskId: `${address}1`, knownClusters: [], abandons: [], ...(founds && { founds }) } });
}

/** Returns the step of the empty machine b, which has agreed to `founds`. */
function stepOf(founds: string | undefined, others: readonly Report[]): Decision['step'] {
  const state = { generation: 1, diskId: 'b1', predecessors: [], damagedAt: [], ...(founds && { founds }) };
  const answers = new Map([...others, empty('b', founds)].map((report) => [report.address, report]));
  return decide({ address: 'b', peers, state, answers, damage: undefined, isRemoved: false, isServing: false, lastIndex: undefined }).step;
}

const founder = reportOf('a', {
  member: {
    clusterId: '1',
    id: '2',
    founders,
    isLearner: false,
    isDamaged: false,
    hasLeader: false,
    members: [],
    refuses: [],
    starts: [],
    marks: [],
  },
});

test('a machine stores its agreement before it founds', () => {
  expect(stepOf(undefined, [empty('a', token), empty('c', token)])).toEqual({ kind: 'agree', founds: token });
});

test('a machine completes the founding that it has agreed to', () => {
  expect(stepOf(token, [founder])).toMatchObject({ kind: 'become', member: { founders } });
});

test('a machine does not complete a founding that names its disk, once it has agreed to another', () => {
  expect(stepOf('another', [founder])).toBeUndefined();
});

/** Returns the step of the founder b, whose log ends at `lastIndex`, while a is a member of another cluster. */
function stepBesideOtherCluster(lastIndex: number | undefined, hasLeader: boolean, otherPeers: readonly string[]): Decision['step'] {
  const member = { clusterId: '1', id: '2', address: 'b', hasLog: true, founders };
  const state = { generation: 1, diskId: 'b1', predecessors: [], damagedAt: [], member };
  const own = reportOf('b', { member: { ...founder.member!, ...member } });
  const other = { ...reportOf('a', { member: { ...founder.member!, clusterId: '9', hasLeader } }), peers: otherPeers };
  const answers = new Map([other, own].map((report) => [report.address, report]));
  return decide({ address: 'b', peers, state, answers, damage: undefined, isRemoved: false, isServing: false, lastIndex }).step;
}

test('a founder that never had a leader leaves for the cluster of another founder', () => {
  expect(stepBesideOtherCluster(3, true, peers)).toEqual({ kind: 'renew', isDamaged: false, joins: '9' });
});

test.each([
  { reason: 'its log has an entry of a leader', lastIndex: 4, hasLeader: true, otherPeers: peers },
  { reason: 'its log is not open', lastIndex: undefined, hasLeader: true, otherPeers: peers },
  { reason: 'the other cluster has no leader', lastIndex: 3, hasLeader: false, otherPeers: peers },
  { reason: 'the other cluster does not list it', lastIndex: 3, hasLeader: true, otherPeers: ['a'] },
])('a founder keeps its data if $reason', ({ lastIndex, hasLeader, otherPeers }) => {
  expect(stepBesideOtherCluster(lastIndex, hasLeader, otherPeers)).toBeUndefined();
});

test('a damaged member stops if all other machines are members of another cluster', () => {
  const member = { clusterId: '9', id: '3', address: 'b', hasLog: true };
  const state = { generation: 1, diskId: 'b1', predecessors: [], damagedAt: [], member };
  const own = reportOf('b', { member: { ...founder.member!, ...member, isDamaged: true } });
  const answers = new Map([founder, own, { ...founder, address: 'c' }].map((report) => [report.address, report]));
  const { activity } = decide({
    address: 'b',
    peers,
    state,
    answers,
    damage: 'damaged',
    isRemoved: false,
    isServing: false,
    lastIndex: undefined,
  });
  expect(activity).toEqual({ state: 'stopped', message: expect.stringMatching(/a is a member of another cluster.*serve reset/) });
});

test('an empty machine stops if the only member left is a learner that has received nothing', () => {
  const learner = reportOf('a', {
    member: {
      clusterId: '1',
      id: '2',
      isLearner: true,
      isDamaged: false,
      hasLeader: false,
      members: [],
      refuses: [],
      starts: [],
      marks: [],
    },
  });
  const state = { generation: 1, diskId: 'b1', predecessors: [], damagedAt: [] };
  const answers = new Map([learner, empty('b'), empty('c')].map((report) => [report.address, report]));
  const { activity } = decide({
    address: 'b',
    peers,
    state,
    answers,
    damage: undefined,
    isRemoved: false,
    isServing: false,
    lastIndex: undefined,
  });
  expect(activity).toEqual({ state: 'stopped', message: expect.stringContaining('no machine has intact data') });
});
