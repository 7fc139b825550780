import { type Mutant, simulatedWith } from './mutant.ts';

/** Bugs in barriers and latches. */
export const barrierMutants: readonly Mutant[] = [
  {
    name: 'barrier-timeout-ignores-the-opening',
    origin: 'planted: a wait that times out while the barrier opens stays behind, and the others go on without it',
    edits: [
      {
        file: 'packages/recipes/src/barrier/membership.ts',
        find: 'if (!(await this.#orLeave(this.#withdraw()))) return;',
        replace: 'await this.#orLeave(this.#withdraw());',
      },
    ],
    finders: [simulatedWith('barrier', 20)],
  },
  {
    name: 'barrier-keeps-a-loss-to-itself',
    origin: 'planted: a participant that leaves is not reported, and the others wait until their timeout',
    edits: [{ file: 'packages/recipes/src/barrier/membership.ts', find: 'this.#lost.push(member);', replace: 'void member;' }],
    finders: [simulatedWith('barrier', 20)],
  },
  {
    name: 'latch-counts-a-participant-twice',
    origin: 'planted: each count has a key of its own',
    edits: [
      {
        file: 'packages/recipes/src/barrier/latch.ts',
        find: 'keys.done + toParticipant(participant)',
        replace: 'keys.done + toParticipant(participant) + this.#client.runtime.random()',
      },
    ],
    finders: [simulatedWith('latch', 20)],
  },
];
