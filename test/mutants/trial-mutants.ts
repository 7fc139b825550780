import type { Finder, Mutant } from './mutant.ts';

const operations = 'packages/recipes/src/operations/config';
const folder = 'packages/recipes/src/config';
const modelled = (seeds: number, fault = ''): Finder => ({ file: 'test/sim/trials/trials.proof.ts', seeds, environment: { FAULT: fault } });

/** Bugs in the trials of settings. */
export const trialMutants: readonly Mutant[] = [
  {
    name: 'trial-reaches-newer-processes',
    origin: 'planted: a span of participants has no end',
    edits: [{ file: `${folder}/storage/trial-record.ts`, find: ' && createdAt <= last', replace: '' }],
    finders: [modelled(10)],
  },
  {
    name: 'trial-passes-without-evidence',
    origin: 'planted: a stage passes after its soak, without a further answer of its processes',
    edits: [{ file: `${operations}/trial-runner.ts`, find: '    await this.#answers(lease, true);\n', replace: '' }],
    finders: [modelled(200)],
  },
  {
    name: 'trial-outlasts-its-runner',
    origin: 'planted: a later round takes the key of the trial off its lease',
    edits: [{ file: `${operations}/trial-runner.ts`, find: 'writeTrial(record), { lease })', replace: 'writeTrial(record))' }],
    finders: [modelled(50, 'the runner crashes')],
  },
  {
    name: 'trial-flickers-at-its-end',
    origin: 'planted: a process returns to the old value before it uses the written one',
    edits: [
      {
        file: `${folder}/reports/participant.ts`,
        find: 'if (!isNamed) return undefined;',
        replace: 'if (!isNamed) return void active.dropTrial();',
      },
    ],
    finders: [modelled(20)],
  },
  {
    name: 'trial-overwrites-a-change',
    origin: 'planted: the last write has no condition on the layers that it has read',
    edits: [{ file: `${folder}/storage/writing.ts`, find: 'targets, kept,', replace: 'targets, guarded: endsTrial && [], kept,' }],
    finders: [modelled(100, 'a put by hand')],
  },
  {
    name: 'trial-is-written-after-its-end',
    origin: 'planted: the last write does not notice that the key of the trial is gone',
    edits: [
      {
        file: 'packages/recipes/src/core/journal/compare-and-swap.ts',
        find: 'since: now.revision, existing };',
        replace: "since: now.revision, existing: existing.filter(({ key }) => !key.includes('.trial')) };",
      },
    ],
    finders: [modelled(100, 'the key is deleted')],
  },
  {
    name: 'trial-denies-its-promotion',
    origin: 'found in review: the runner looks for the values in the layer, where a later change has replaced them',
    edits: [{ file: `${folder}/storage/writing.ts`, find: 'trial = endsTrial?.id;', replace: 'trial = undefined;' }],
    finders: [{ file: `${folder}/trials.test.ts`, test: 'promoted and changed again' }, modelled(100, 'a promotion')],
  },
  {
    name: 'trial-ends-twice-in-the-journal',
    origin: 'found by the model: a late copy of the entry for a lost trial arrives after its repetition',
    edits: [{ file: `${operations}/trial-end.ts`, find: '[options.isGone ? entriesSince(trial) : key]', replace: '[key]' }],
    finders: [{ file: `${operations}/trial-end.test.ts` }],
  },
];
