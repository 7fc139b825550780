// The simulation of mistakes covers machines with equal lists. These tests cover the others.
import { expect, test } from 'vitest';
import { decide } from './decide.ts';
import { judgeSplitBrain } from './split-brain.ts';
import type { Claim, Report } from './status/report.ts';

const peers = ['a', 'b'];

/** Returns the report of a machine that serves alone. */
function single(address: string, clusterId: string, claim: Partial<Claim> = {}): Report {
  const id = `${clusterId}1`;
  const members = [{ id, address, isLearner: false, hasStarted: true }];
  return {
    address,
    peers,
    release: '',
    processId: '',
    clock: 0,
    secrets: [],
    activity: { state: 'serving', message: '' },
    predecessors: [],
    member: { clusterId, id, isLearner: false, isDamaged: false, hasLeader: true, members, refuses: [], starts: [], marks: [] },
    claim: { clusterId, id, replaces: [], isUnused: false, isWorking: true, hasWrites: true, pauses: [], revision: 5, ...claim },
  };
}

const verdictOf = (own: Report, other: Report): string | undefined => judgeSplitBrain(own.address, [own, other], () => false)?.kind;

test('a restore gives way to a working cluster', () => {
  expect(verdictOf(single('a', '2', { replaces: ['1'], restoredAt: 9, isUnused: true, isWorking: false }), single('b', '1'))).toBe('yield');
});

test.each([
  { isWorking: true, kind: 'outlive' },
  { isWorking: false, kind: 'yield' },
])('a cluster replaces a restore that does not list it only while it works: $isWorking', ({ isWorking, kind }) => {
  expect(verdictOf(single('a', '1', { isWorking }), { ...single('b', '2', { replaces: ['1'] }), peers: ['b'] })).toBe(kind);
});

test('a clone at the lowest address gives way to an original that does not list it', () => {
  expect(verdictOf(single('a', '1', {}), { ...single('b', '1', {}), peers: ['b'] })).toBe('yield');
});

test.each([
  { list: ['a'], kind: undefined },
  { list: ['a', 'b', 'x'], kind: undefined },
  { list: peers, kind: 'yield' },
])('a restore that serves gives way to another only if that has the same list: $list', ({ list, kind }) => {
  expect(verdictOf(single('b', '1', { restoredAt: 1 }), { ...single('a', '2', { restoredAt: 2 }), peers: list })).toBe(kind);
});

test.each([{}, { isWorking: false }, { restoredAt: 1 }])('a cluster goes on beside one that was founded apart from it: %o', (claim) => {
  expect(verdictOf(single('b', '1', claim), single('a', '2', {}))).toBeUndefined();
});

test.each([true, false])('a restored cluster goes on beside a predecessor with another list (working: %s)', (isWorking) => {
  const restored = single('b', '2', { replaces: ['1'], restoredAt: 9, isWorking });
  expect(verdictOf(restored, { ...single('a', '1', {}), peers: ['a'] })).toBeUndefined();
});

test.each([
  { clusterId: '1', state: 'stopped' },
  { clusterId: '2', state: 'serving' },
])('a member is $state if its own address leads to a process of cluster $clusterId', ({ clusterId, state }) => {
  const member = { clusterId: '1', id: '11', address: 'a', hasLog: true };
  const { activity } = decide({
    address: 'a',
    peers,
    state: { generation: 1, diskId: 'a1', predecessors: [], damagedAt: [], member },
    answers: new Map([['a', single('a', '1', {})]]),
    namesake: single('a', clusterId, {}),
    damage: undefined,
    isRemoved: false,
    isServing: true,
    lastIndex: 9,
  });
  expect(activity.state).toBe(state);
});
