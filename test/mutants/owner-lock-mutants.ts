import { type Mutant, simulatedWith } from './mutant.ts';

/** Bugs in the locks of owners. */
export const ownerLockMutants: readonly Mutant[] = [
  {
    name: 'owner-extends-without-a-renewal',
    origin: 'planted: a repeated call finds the lock and returns its token, but the lease runs out',
    edits: [
      {
        file: 'packages/recipes/src/waitlist/owner-call.ts',
        find: 'if (!(await client.lease.renewById(',
        replace: 'if (mustMove && !(await client.lease.renewById(',
      },
    ],
    finders: [simulatedWith('owner-locks', 20)],
  },
  {
    name: 'owner-takes-a-list-at-its-first-name',
    origin: 'planted: an entry that is the oldest in one of its queues counts as having its turn',
    edits: [
      {
        file: 'packages/recipes/src/waitlist/owner-entry.ts',
        find: 'rest.length === heads.length - 1',
        replace: 'true',
      },
    ],
    finders: [simulatedWith('owner-locks', 20)],
  },
  {
    name: 'owner-token-counts-for-any-grant',
    origin: 'planted: a call with the token of an ended grant extends or unlocks the next grant of its owner',
    edits: [{ file: 'packages/recipes/src/waitlist/owner-entry.ts', find: ' && kv.createRevision === this.token', replace: '' }],
    finders: [{ file: 'packages/recipes/src/lock/owner-lock.test.ts' }],
  },
  {
    name: 'owner-token-enters-the-queue',
    origin: 'planted: a heartbeat whose grant has ended queues for the lock, and blocks others',
    edits: [
      { file: 'packages/recipes/src/waitlist/owner-call.ts', find: 'if (this.#claim.token !== undefined) return undefined;', replace: '' },
    ],
    finders: [{ file: 'packages/recipes/src/lock/owner-lock.test.ts' }],
  },
];
