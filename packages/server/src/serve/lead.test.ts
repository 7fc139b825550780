import { describe, expect, test } from 'vitest';
import { type Leadership, type LedMember, lead } from './lead.ts';
import type { Report } from './status/report.ts';

/** The condition of a machine, as the leader `a` finds it. A `late` founder has not started yet. */
type Condition = 'healthy' | 'named' | 'wiped' | 'absent' | 'late' | 'twinned' | 'learner';

/** Returns the leader's view of machines `a`, `b` and so on. The id of each member is its address. */
function viewOf(conditions: readonly Condition[]): Leadership {
  const machines = conditions.map((condition, at) => ({ condition, address: 'abcde'[at]! }));
  const peers = machines.map(({ address }) => address);
  const members = machines.map(({ condition, address }): LedMember => {
    const isHeard = !['wiped', 'absent', 'late'].includes(condition);
    const silentMs = isHeard ? 0 : 60_000;
    return { id: address, address, isLearner: condition === 'learner', hasStarted: condition !== 'late', isHeard, silentMs, inSyncMs: 0 };
  });
  const reports = machines.flatMap(({ condition, address }): Report[] => {
    const common = {
      address,
      peers,
      release: '',
      processId: '',
      clock: 0,
      secrets: [],
      predecessors: [],
      activity: { state: 'serving', message: '' },
    } as const;
    const empty = { diskId: 'd1', knownClusters: [], abandons: [] };
    if (condition === 'absent') return [];
    if (condition === 'late') return [{ ...common, empty }];
    if (condition === 'wiped' || condition === 'twinned') return [{ ...common, empty: { ...empty, joins: 'c1' } }];
    return [
      {
        ...common,
        member: {
          clusterId: 'c1',
          id: address,
          isLearner: false,
          isDamaged: false,
          hasLeader: true,
          members,
          refuses: [],
          starts: [],
          marks: [],
        },
      },
    ];
  });
  const corrupt = machines.filter(({ condition }) => condition === 'named').map(({ address }) => address);
  return {
    clusterId: 'c1',
    id: 'a',
    address: 'a',
    members,
    isRemoved: () => false,
    barred: [],
    corrupt,
    full: [],
    reports,
    previousNotes: {},
  };
}

function verdictsOf(view: Leadership): Record<string, string> {
  return Object.fromEntries(Object.entries(lead(view).notes).map(([address, { verdict }]) => [address, verdict]));
}

describe('the leader', () => {
  test.each<[readonly Condition[], Record<string, string>]>([
    [['healthy', 'named', 'healthy'], { b: 'renew' }],
    [['healthy', 'named', 'absent'], { b: 'wait' }],
    [['healthy', 'named', 'late'], { b: 'wait' }],
    [['healthy', 'named', 'twinned'], { b: 'wait', c: 'wait' }],
    [['healthy', 'named', 'learner'], { b: 'wait' }],
    [['healthy', 'named', 'wiped'], { a: 'stop', b: 'stop', c: 'stop' }],
    [['named', 'named', 'healthy'], { a: 'stop', b: 'stop', c: 'stop' }],
    [['named'], { a: 'stop' }],
  ])('tells machines that are %j: %j', (conditions, verdicts) => {
    expect(verdictsOf(viewOf(conditions))).toEqual(verdicts);
  });

  test.each(['corrupt', 'full'])('clears the alarm of a %s member once it is removed', (kind) => {
    const view = { ...viewOf(['healthy', 'healthy']), [kind]: ['c'] };
    expect(lead(view).change).toBeUndefined();
    expect(lead({ ...view, isRemoved: (id) => id === 'c' }).change).toEqual({ kind: 'disarm', id: 'c' });
  });
});
