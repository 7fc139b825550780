import type { Finder, Mutant } from './mutant.ts';

const folder = 'packages/recipes/src/config';
const simulated = (seeds: number): Finder => ({ file: 'test/sim/settings/settings.slow.test.ts', seeds });

/** Bugs in the last good copy of settings. */
export const settingsMutants: readonly Mutant[] = [
  {
    name: 'settings-go-back-to-the-copy',
    origin: 'planted: a process that refuses the store takes the copy, although it has newer settings',
    edits: [{ file: `${folder}/validation/decision.ts`, find: ' && copy.revision >= (held?.revision ?? 0n)', replace: '' }],
    finders: [simulated(10)],
  },
  {
    name: 'settings-take-a-copy-too-early',
    origin: 'planted: a process that catches up takes a copy from beyond its view',
    edits: [{ file: `${folder}/validation/decision.ts`, find: ' && copy.revision <= store.revision', replace: '' }],
    finders: [{ file: `${folder}/validation/decision.test.ts` }],
  },
  {
    name: 'settings-keep-a-lost-revision',
    origin: 'planted: after a restore, a process keeps its revision, so it neither saves nor takes a copy',
    edits: [{ file: `${folder}/validation/decision.ts`, find: '{ ...own, revision: store.revision }', replace: 'own' }],
    finders: [simulated(20)],
  },
];
