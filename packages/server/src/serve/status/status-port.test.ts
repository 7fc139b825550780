import { describe, expect, test } from 'vitest';
import type { Report } from './report.ts';
import { answerOf } from './status-port.ts';

const common = {
  address: 'a',
  peers: ['a', 'b'],
  release: '0.8.0',
  processId: 'p',
  clock: 9,
  secrets: ['s'],
  activity: { state: 'serving', message: 'serving clients' },
  predecessors: ['c0'],
} as const;
const empty = { diskId: 'd', knownClusters: ['', 'c0'], abandons: ['c0'], obstacle: 'is blind', founds: 'f', joins: 'c1' };
const member = {
  clusterId: 'c1',
  id: 'a1',
  founders: { a: 'd' },
  isDamaged: false,
  hasLeader: true,
  members: [{ id: 'a1', address: 'a', isLearner: false, hasStarted: true }],
  isLearner: false,
  refuses: ['b1'],
  starts: [{ processId: 'p', incarnation: 1, index: 0 }],
  marks: [],
  defragmentation: 'due',
} as const;
const note = { id: 'b1', verdict: 'renew', cause: 'damaged', message: 'it needs new data' } as const;
const ofLeader: Report = { ...common, member, notes: { b: note }, backup: { latestAt: 1, intervalMs: 2, isLate: false, failure: 'full' } };

const answerTo = (sent: unknown) => answerOf('a', JSON.stringify(sent));

describe('the report of another machine', () => {
  test.each([
    ['a leader', ofLeader],
    ['an empty machine', { ...common, empty }],
    ['an empty machine without intentions', { ...common, empty: { diskId: 'd', knownClusters: [], abandons: [] } }],
    ['a machine that has halted', common],
  ])('is read whole from %s', (_, report) => {
    expect(answerTo(report)).toStrictEqual(report);
  });

  test('loses the fields of a later release, also one that is called problem', () => {
    expect(answerTo({ ...ofLeader, problem: 'none', member: { ...member, zone: 'north' } })).toStrictEqual(ofLeader);
  });

  test('keeps an unknown state, for people to read', () => {
    const activity = { state: 'draining', message: 'handing its clients over' };
    expect(answerTo({ ...common, activity })).toMatchObject({ activity });
  });

  test('loses a note with an unknown verdict, and an unknown cause', () => {
    const notes = { a: { verdict: 'drain' }, b: { ...note, cause: 'moved' } };
    expect(answerTo({ ...ofLeader, notes })).toEqual({ ...ofLeader, notes: { b: { ...note, cause: undefined } } });
  });

  test('counts an unknown stage of defragmentation as running', () => {
    expect(answerTo({ ...common, member: { ...member, defragmentation: 'paused' } })).toHaveProperty('member.defragmentation', 'running');
  });

  test.each([
    ['report is invalid', 7],
    ['report.peers is missing', { address: 'a' }],
    ['report.secrets is invalid', { ...common, secrets: 's' }],
    ['report.activity is invalid', { ...common, activity: null }],
    ['report.predecessors[0] is invalid', { ...common, predecessors: [''] }],
    ['report.empty.knownClusters is missing', { ...common, empty: { diskId: 'd' } }],
    ['report.member.marks is missing', { ...common, member: { ...member, marks: undefined } }],
    ['report.member.id is invalid', { ...common, member: { ...member, id: 'xyz' } }],
    ['report.member.isDamaged is invalid', { ...common, member: { ...member, isDamaged: 'false' } }],
    ['report.member.members[0] is invalid', { ...common, member: { ...member, members: [null] } }],
    ['report.notes.b.id is missing', { ...ofLeader, notes: { b: { verdict: 'renew' } } }],
    ['it is both empty and a member', { ...common, empty, member }],
  ])('counts as no answer if %s', (reason, sent) => {
    expect(answerTo(sent)).toEqual({ problem: expect.stringContaining(`cannot read (${reason})`) });
  });

  test('counts as no answer if it is not JSON', () => {
    expect(answerOf('a', '404 page not found\n')).toEqual({ problem: expect.stringContaining('it is not JSON') });
  });
});
