import { type Mutant, simulatedWith } from './mutant.ts';

/** Bugs in counters and ids. */
export const counterMutants: readonly Mutant[] = [
  {
    name: 'counter-adds-again-after-lost-response',
    origin: 'planted: a write with an unknown outcome is taken for a conflict, and made again',
    edits: [
      {
        file: 'packages/recipes/src/counter/adder.ts',
        find: '{ ttlSeconds: markerTtlSeconds })\n        .commit();',
        replace: '{ ttlSeconds: markerTtlSeconds })\n        .commit({ deadlineMs: 15 }).catch(() => ({ succeeded: false }));',
      },
    ],
    finders: [simulatedWith('counter', 20)],
  },
  {
    name: 'ids-reserved-without-a-condition',
    origin: 'planted: two processes that read the same value reserve the same batch',
    edits: [
      {
        file: 'packages/recipes/src/counter/ids.ts',
        find: 'targets: [target, mark], plan',
        replace:
          'targets: [target, mark], guarded: [], plan: (now) => { const writes = plan(now); (now.keys as Map<string, unknown>).clear(); return writes; }',
      },
    ],
    finders: [simulatedWith('ids', 20)],
  },
];
