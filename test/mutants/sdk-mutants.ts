import { type Mutant, simulated } from './mutant.ts';

/** Bugs in the SDK's leases, sessions, watches, views, retries and recovery. */
export const sdkMutants: readonly Mutant[] = [
  {
    name: 'sdk-lease-timed-from-the-response',
    origin: 'planted: the TTL counts from the response to a renewal, so the holder outlives its lease at the server',
    edits: [
      {
        file: 'packages/sdk/src/lease/lease-keeper.ts',
        find: 'lease.prove(sentAt, ttlSeconds);',
        replace: 'lease.prove({ monotonic: this.#engine.runtime.monotonic(), boot: this.#engine.runtime.boot() }, ttlSeconds);',
      },
    ],
    finders: [{ file: 'packages/sdk/src/lease/lease.test.ts', test: 'reports the loss in time when responses are slow' }],
  },
  {
    name: 'sdk-lease-unchecked-after-restore',
    origin: 'planted: a lease that a restored store lacks counts as held until its next renewal',
    edits: [
      {
        file: 'packages/sdk/src/lease/lease-keeper.ts',
        find: "for (const kept of this.#all()) if (kept.state.name !== 'refused') this.#renew(kept);",
        replace: '',
      },
    ],
    finders: [{ file: 'packages/sdk/src/lease/lease.test.ts', test: 'a restore ends the leases that the store lacks' }],
  },
  {
    name: 'sdk-manual-lease-expires-unnoticed',
    origin: 'planted: a lease without keepalive has no timer, so a lock on it outlives the lease',
    edits: [
      {
        file: 'packages/sdk/src/lease/lease.ts',
        find: '  #setTimer(): void {',
        replace: '  #setTimer(): void { if (this.isManual) return;',
      },
    ],
    finders: [{ file: 'packages/sdk/src/lease/lease.test.ts', test: 'aborts its signal before the server can expire it' }, simulated(40)],
  },
  {
    name: 'sdk-session-claimed-twice',
    origin: 'planted: a second successor takes a session that another has claimed',
    edits: [
      { file: 'packages/sdk/src/session/session-mark.ts', find: 'if (!from.includes(kv.value)) throw claimed(this.#lease);', replace: '' },
    ],
    finders: [{ file: 'packages/sdk/src/session/session-mark.test.ts', test: 'neither claimed again nor taken back' }],
  },
  {
    name: 'sdk-session-overwrites-new-owner',
    origin: 'planted: a session replaces its key although another client has taken it since the read',
    edits: [
      {
        file: 'packages/sdk/src/session/held-key.ts',
        find: '.if(...guards, keyOf(this.keyBytes).modRevision.equals(kv.modRevision))\n      .then(asHeld)',
        replace: '.if(...guards)\n      .then(asHeld)',
      },
    ],
    finders: [{ file: 'packages/sdk/src/session/session.test.ts', test: 'replacing a key of an earlier lease' }],
  },
  {
    name: 'sdk-watch-resumes-from-the-header',
    origin: 'planted: a watch that is catching up takes the revision of the store for its position, and skips events',
    edits: [
      {
        file: 'packages/sdk/src/watch/watcher.ts',
        find: 'this.#next = modRevisionOf(last) + 1;',
        replace: 'this.#next = Math.max(modRevisionOf(last), this.#storeAt) + 1;',
      },
    ],
    finders: [{ file: 'packages/sdk/src/watch/watch.test.ts', test: 'not after the revision in a header' }],
  },
  {
    name: 'sdk-watch-keeps-old-fragments',
    origin: 'planted: the fragments from a broken stream are kept, so their events are delivered twice',
    edits: [
      { file: 'packages/sdk/src/watch/watcher.ts', find: 'this.#held = undefined;\n    this.#storeAt = 0;', replace: 'this.#storeAt = 0;' },
    ],
    finders: [{ file: 'packages/sdk/src/watch/watch.test.ts', test: 'requests a partially received batch again' }],
  },
  {
    name: 'sdk-view-shows-half-a-transaction',
    origin: 'planted: a view of several ranges advances with the fastest of them',
    edits: [
      { file: 'packages/sdk/src/view/view-follower.ts', find: 'Math.min(...state.parts.map(', replace: 'Math.max(...state.parts.map(' },
    ],
    finders: [{ file: 'packages/sdk/src/view/view.test.ts', test: 'only when the others have reached the same revision' }],
  },
  {
    name: 'sdk-view-lists-ranges-at-different-revisions',
    origin: 'planted: a view reads its other ranges before the first page has given the revision',
    edits: [{ file: 'packages/sdk/src/kv/pinned-list.ts', find: 'pinned.then(() => read())', replace: 'read()' }],
    finders: [{ file: 'test/sim/clients/far-client.slow.test.ts', test: 'reads all its ranges at one revision' }],
  },
  {
    name: 'sdk-view-overlooks-a-deletion',
    origin: 'planted: a view counts as up to date if no key was modified, although one was deleted',
    edits: [{ file: 'packages/sdk/src/view/look-for-changes.ts', find: ' || found.count !== count', replace: '' }],
    finders: [{ file: 'packages/sdk/src/view/view.test.ts', test: 'wait for the deletion if a key is missing' }],
  },
  {
    name: 'sdk-retry-renews-the-deadline',
    origin: 'planted: each attempt gets the whole deadline instead of the time that is left',
    edits: [{ file: 'packages/sdk/src/call/retry.ts', find: '? undefined : leftMs', replace: '? undefined : deadlineMs' }],
    finders: [{ file: 'packages/sdk/src/call/retry.test.ts', test: 'tells each attempt the time left' }],
  },
  {
    name: 'sdk-retry-forgets-unknown-outcome',
    origin: 'planted: a call that is cancelled during the backoff reports a write of unknown outcome as not applied',
    edits: [{ file: 'packages/sdk/src/call/retry.ts', find: 'isConclaveError(error) ? error.outcome : undefined', replace: 'undefined' }],
    finders: [{ file: 'packages/sdk/src/call/retry.test.ts', test: 'with the outcome of the last attempt' }],
  },
  {
    name: 'sdk-recovery-without-jitter',
    origin: 'planted: all clients of a fleet resume their work at the same moment after an outage',
    edits: [
      {
        file: 'packages/sdk/src/connection/reconnect-sequence.ts',
        find: 'this.#runtime.random() * this.#spreadMs',
        replace: 'this.#spreadMs',
      },
    ],
    finders: [{ file: 'packages/sdk/src/connection/reconnect-sequence.test.ts', test: 'goes on after the random wait' }],
  },
  {
    name: 'sdk-recovery-ends-in-second-outage',
    origin: 'planted: the timer of the previous recovery ends the next one, so leases are no longer renewed first',
    edits: [
      {
        file: 'packages/sdk/src/connection/reconnect-sequence.ts',
        find: "this.#enter('outage');",
        replace: "this.#stage = 'outage';",
      },
    ],
    finders: [{ file: 'packages/sdk/src/connection/reconnect-sequence.test.ts', test: 'a second outage cancels the wait' }],
  },
  {
    name: 'sdk-copied-write-not-applied',
    origin: 'planted: a write counts as not applied while a copy of it may still arrive',
    edits: [{ file: 'packages/sdk/src/call/unary-call.ts', find: "? withOutcome(last, 'unknown') :", replace: '? last :' }],
    finders: [{ file: 'packages/sdk/src/call/write-hedging.test.ts', test: 'of which a copy was sent' }],
  },
  {
    name: 'sdk-hedged-grant-leaks',
    origin: 'planted: the later lease of a hedged grant stays in the store',
    edits: [{ file: 'packages/sdk/src/lease/lease-client.ts', find: 'if (isGranted) this.#revokeInBackground(granted.id);', replace: '' }],
    finders: [{ file: 'packages/sdk/src/call/write-hedging.test.ts', test: 'under another id' }],
  },
  {
    name: 'sdk-copy-despite-slow-disks',
    origin: 'planted: quick reads make a fleet copy its writes while all disks are slow',
    edits: [{ file: 'packages/sdk/src/call/write-hedging.ts', find: ' + flushMs <=', replace: ' <=' }],
    finders: [{ file: 'test/sim/clients/writes.slow.test.ts', test: 'quiet clients' }],
  },
  {
    name: 'sdk-copies-without-budget',
    origin: 'planted: misleading evidence doubles all writes',
    edits: [{ file: 'packages/sdk/src/call/write-hedging.ts', find: 'this.#credit--;', replace: '' }],
    finders: [{ file: 'packages/sdk/src/call/write-hedging.test.ts', test: 'budget' }],
  },
  {
    name: 'sdk-route-outlives-its-term',
    origin: 'planted: writes stay with the former leader',
    edits: [{ file: 'packages/sdk/src/connection/restore-detector.ts', find: 'this.#engine.balancer.route.reset();', replace: ';' }],
    finders: [{ file: 'test/sim/clients/writes.slow.test.ts', test: 'after an election' }],
  },
  {
    name: 'sdk-spare-lease-for-two-locks',
    origin: 'planted: two locks share the spare lease, so that one release ends both',
    edits: [
      {
        file: 'packages/sdk/src/lease/idle-leases.ts',
        find: 'return undefined;\n    demand.spare = undefined;',
        replace: 'return undefined;',
      },
    ],
    finders: [{ file: 'packages/recipes/src/lock/spare-lease.test.ts', test: 'only one lock' }],
  },
  {
    name: 'sdk-spare-lease-stays-spare',
    origin: 'planted: a lock on the spare lease is given up at the first late renewal',
    edits: [{ file: 'packages/sdk/src/lease/idle-leases.ts', find: 'this.#keeper.use(spare);', replace: '' }],
    finders: [{ file: 'packages/recipes/src/lock/spare-lease.test.ts', test: 'short outage' }],
  },
  {
    name: 'sdk-late-spare-lease-used',
    origin: 'planted: a lock begins on a lease that is about to expire',
    edits: [{ file: 'packages/sdk/src/lease/idle-leases.ts', find: 'spare.ageMs() >', replace: '0 >' }],
    finders: [{ file: 'packages/recipes/src/lock/spare-lease.test.ts', test: 'suspended' }],
  },
  {
    name: 'sdk-own-stall-measured',
    origin: 'planted: a blocked event loop counts as a slow store',
    edits: [
      {
        file: 'packages/sdk/src/connection/adaptive-timeout.ts',
        find: 'Math.min(this.#runtime.monotonic(), this.#stepEndsAt) - this.#stalledMs',
        replace: 'this.#runtime.monotonic()',
      },
    ],
    finders: [{ file: 'packages/sdk/src/connection/adaptive-timeout.test.ts', test: 'a stall of this process' }],
  },
  {
    name: 'sdk-policy-repeats-unknown-write',
    origin: "etcd3's faultHandling: a retry policy sends a write again whose response was lost",
    edits: [{ file: 'packages/sdk/src/policy/policy-call.ts', find: " && error.outcome === 'not-applied'", replace: '' }],
    finders: [{ file: 'packages/sdk/src/policy/policy-view.test.ts', test: 'is applied once at most' }],
  },
  {
    name: 'sdk-progress-passes-held-events',
    origin: 'planted: a paused watch reports progress beyond the events that it holds',
    edits: [
      {
        file: 'packages/sdk/src/rx/pause-buffer.ts',
        find: 'else if (this.#held === 0) resolve();',
        replace: 'else if (this.#held >= 0) resolve();',
      },
    ],
    finders: [{ file: 'packages/sdk/src/rx/pause-buffer.test.ts', test: 'reports progress only after' }],
  },
];
