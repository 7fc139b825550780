import { type Mutant, simulatedWith } from './mutant.ts';

/** Bugs in the SDK and the recipes. */
export const clientMutants: readonly Mutant[] = [
  {
    name: 'write-repeated-after-unknown-outcome',
    origin: 'jetcd #1444, etcd #14890: a retry applies a write twice',
    edits: [
      {
        file: 'packages/sdk/src/call/retries.ts',
        find: "return end.notProcessed || ((procedure.isRepeatable || isCopied || outcomeOf(end) === 'not-applied') && isTransient(end));",
        replace: 'return end.notProcessed || isTransient(end);',
      },
    ],
    finders: [{ file: 'packages/sdk/src/call/unary-call.test.ts' }],
  },
  {
    name: 'lock-granted-after-its-lease-was-gone',
    origin: 'etcd #11408: a waiter gets the lock although its own key is gone',
    edits: [
      {
        file: 'packages/recipes/src/waitlist/wait-for-turn.ts',
        find: 'if (keys.some((_, at) => (responses[at] as KeyValue | undefined)?.createRevision !== token)) throw gone();',
        replace: '',
      },
    ],
    finders: [{ file: 'packages/recipes/src/lock/lock.test.ts' }],
  },
  {
    name: 'queue-under-a-bare-prefix',
    origin: 'etcd #6278: a candidate for "xy" waits for a candidate for "xyz"',
    edits: [
      {
        file: 'packages/recipes/src/waitlist/turn.ts',
        // biome-ignore lint/suspicious/noTemplateCurlyInString: it is source text
        find: 'prefix(`${queue}/`)',
        replace: 'prefix(queue)',
      },
      {
        file: 'packages/recipes/src/waitlist/entry.ts',
        // biome-ignore lint/suspicious/noTemplateCurlyInString: it is source text
        find: 'prefix(`${queue}/`)',
        replace: 'prefix(queue)',
      },
    ],
    finders: [{ file: 'packages/recipes/src/lock/lock.test.ts', test: 'a lock with a longer name' }],
  },
  {
    name: 'lease-reused-after-a-lost-request',
    origin: 'planted: a late request creates the key of an earlier lock again, under a lease that a later lock renews',
    edits: [
      { file: 'packages/recipes/src/waitlist/owned-lease.ts', find: 'kind.isBrief && !mayArriveLate &&', replace: 'kind.isBrief &&' },
    ],
    finders: [
      { file: 'packages/recipes/src/lock/idle-leases.slow.test.ts', test: 'a lease is revoked if the response to the request was lost' },
    ],
  },
  {
    name: 'lease-reused-after-a-copied-entry',
    origin: 'planted: the copy at a frozen member creates the key of a released lock again',
    edits: [{ file: 'packages/recipes/src/waitlist/entry.ts', find: 'request.waiter.mayArriveLate = true;', replace: '' }],
    finders: [{ file: 'packages/recipes/src/lock/slow-member.test.ts', test: 'whose entry was copied is revoked' }],
  },
  {
    name: 'waiter-reads-at-any-member',
    origin: 'planted: the read of a woken waiter takes the longer way through a follower',
    edits: [{ file: 'packages/recipes/src/waitlist/wait-for-turn.ts', find: '.commit(atQuickestMember)', replace: '.commit()' }],
    finders: [{ file: 'test/sim/clients/writes.slow.test.ts', test: 'to the next holder' }],
  },
  {
    name: 'queue-frees-a-slot-twice',
    origin: 'planted: a consumer that settles and claims in one transaction runs more items than its concurrency',
    edits: [{ file: 'packages/recipes/src/queue/consumer-loop.ts', find: 'length + settled;', replace: 'length + 2 * settled;' }],
    finders: [{ file: 'packages/recipes/src/queue/queue-batches.test.ts', test: 'keeps to its concurrency' }],
  },
  {
    name: 'entry-copied-on-a-shared-lease',
    origin: 'planted: a late copy creates a key under a lease that cannot be revoked',
    edits: [{ file: 'packages/recipes/src/waitlist/entry.ts', find: 'if (!request.waiter.ownsLease) return undefined;', replace: '' }],
    finders: [{ file: 'packages/recipes/src/lock/slow-member.test.ts', test: 'on a shared lease is not copied' }],
  },
  {
    name: 'view-synced-behind-its-proof',
    origin: 'planted: a view counts as fresh although it has not reached the revision of a quorum',
    edits: [
      {
        file: 'packages/sdk/src/view/view-follower.ts',
        find: 'if (revision <= state.revision) this.#provenAt',
        replace: 'if (revision > 0) this.#provenAt',
      },
    ],
    finders: [{ file: 'packages/sdk/src/watch/quorum-probe.test.ts', test: 'stays behind the revision of a quorum' }],
  },
  {
    name: 'several-names-wait-only-for-the-first',
    origin: 'planted: a lock of several names looks at one queue',
    edits: [{ file: 'packages/recipes/src/waitlist/turn.ts', find: 'of found.entries()', replace: 'of found.slice(0, 1).entries()' }],
    finders: [simulatedWith('several-names', 20)],
  },
  {
    name: 'readers-overtake-a-waiting-writer',
    origin: 'planted: a reader joins a downgraded writer although another writer waits between them',
    edits: [
      {
        file: 'packages/recipes/src/waitlist/turn.ts',
        find: '(other === undefined && isReader(nearest))',
        replace: 'isReader(other ?? nearest)',
      },
    ],
    finders: [simulatedWith('read-write', 20)],
  },
  {
    name: 'semaphore-ignores-a-lower-limit',
    origin: 'planted: each caller of a semaphore obeys only its own limit',
    edits: [{ file: 'packages/recipes/src/semaphore/layout.ts', find: 'waiterIn(other).limit ?? lowest', replace: 'lowest' }],
    finders: [simulatedWith('semaphore', 20)],
  },
  {
    name: 'shared-release-takes-the-answer-of-another',
    origin: 'planted: all releases of one request get the result of the first',
    edits: [
      {
        file: 'packages/recipes/src/waitlist/deleter.ts',
        find: 'result?.responses[at]',
        replace: 'result?.responses[0]',
      },
    ],
    finders: [{ file: 'packages/recipes/src/lock/idle-leases.slow.test.ts', test: 'releases of one turn share requests' }],
  },
];
