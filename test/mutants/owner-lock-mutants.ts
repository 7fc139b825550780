import { type Mutant, simulatedWith } from './mutant.ts';

const requestTests = 'packages/recipes/src/lock/owner-requests.test.ts';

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
  {
    name: 'owner-token-takes-a-free-name',
    origin: 'planted: a heartbeat whose grant has ended takes the lock anew if the name is free',
    edits: [
      {
        file: 'packages/recipes/src/waitlist/owner-call.ts',
        find: 'if (this.#claim.token !== undefined) return',
        replace: 'if (this.#claim.token !== undefined && found.some(Boolean)) return',
      },
    ],
    finders: [{ file: requestTests, test: 'with a token only reads' }],
  },
  {
    name: 'owner-is-held-on-the-short-lease',
    origin: 'planted: the entry at a free name says that it is held, so another call renews the short lease, and the lock ends early',
    edits: [
      {
        file: 'packages/recipes/src/waitlist/owner-call.ts',
        find: 'this.#claim.value(0)',
        replace: 'this.#claim.value(this.#ttlSeconds).replace(\'"isHeld":false\', \'"isHeld":true\')',
      },
    ],
    finders: [{ file: requestTests, test: 'does not count as held' }],
  },
  {
    name: 'owner-keeps-the-short-lease-unswept',
    origin: 'planted: a second copy of an entry blocks its name for as long as a plain lock renews the short lease',
    edits: [
      { file: 'packages/recipes/src/waitlist/owner-call.ts', find: 'LeaseState.of(short).vacate(waiter)', replace: 'LeaseState.of(short)' },
    ],
    finders: [{ file: requestTests, test: 'is swept from the short lease' }],
  },
  {
    name: 'owner-lock-is-swept',
    origin: 'planted: a sweep deletes a key that an owner has moved to its own lease meanwhile',
    edits: [{ file: 'packages/recipes/src/waitlist/sweeper.ts', find: ', key(name).lease.equals(lease.id)', replace: '' }],
    finders: [{ file: requestTests, test: 'a sweep spares' }],
  },
  {
    name: 'owner-entry-stores-its-time',
    origin: "planted: a second copy of an entry leads the owner's next lock to a lease that an unlock is about to revoke",
    edits: [
      { file: 'packages/recipes/src/waitlist/owner-call.ts', find: 'this.#claim.value(0)', replace: 'this.#claim.value(this.#ttlSeconds)' },
    ],
    finders: [{ file: requestTests, test: 'late revocation of unlock' }],
  },
  {
    name: 'owner-overlooks-its-older-key',
    origin: 'planted: a call waits like a plain lock behind a key of its own owner, and so for the lock that its owner holds',
    edits: [{ file: 'packages/recipes/src/waitlist/owner-rule.ts', find: 'reading.oldest.getOrInsert(', replace: 'reading.oldest.set(' }],
    finders: [{ file: 'packages/recipes/src/lock/owner-lock.test.ts', test: 'with 50 strangers' }],
  },
  {
    name: 'owner-reads-the-whole-queue',
    origin: 'planted: each waiting owner reads all keys before it, so their bytes grow with the square of their number',
    edits: [{ file: 'packages/recipes/src/waitlist/owner-rule.ts', find: 'reading.revision = revision;', replace: '' }],
    finders: [{ file: 'test/product/e2e/sdk/waiting-owners.test.ts' }],
  },
  {
    name: 'owner-counts-on-an-old-grant',
    origin: 'planted: a slow call returns a lock whose time is partly over',
    edits: [{ file: 'packages/recipes/src/waitlist/owner-call.ts', find: ' || !isFresh', replace: '' }],
    finders: [{ file: requestTests, test: 'a call that was slow' }],
  },
];
