import { type Edit, type Finder, type Mutant, simulated, simulatedWith } from './mutant.ts';

export const server = (file: string, find: string, replace: string): Edit => ({ file: `packages/server/src/${file}.ts`, find, replace });

export const unit = (file: string, test?: string): Finder => ({
  file: `packages/server/src/${file}.test.ts`,
  ...(test !== undefined && { test }),
});

const sickMember = (test: string): Finder => ({ file: 'test/product/e2e/failures/sick-member.slow.test.ts', test });

const conformance = (test: string): Finder => ({
  file: 'test/etcd/conformance/conformance.slow.test.ts',
  test,
  environment: { ETCD_BIN_DIR: '' },
});

/** Bugs in the server, outside the raft core. */
export const serverMutants: readonly Mutant[] = [
  {
    name: 'read-not-waiting-for-apply',
    origin: 'thesis 6.4: a read is served before the state machine has applied its index',
    edits: [
      server(
        'replica/read-barriers',
        'for (const { waiters } of this.#asked.splice(0, answered)) this.#confirm(index, waiters);',
        'for (const { waiters } of this.#asked.splice(0, answered)) this.#finish(waiters, index < 0 ? refusal("request-timeout") : undefined);',
      ),
    ],
    finders: [simulated(40)],
  },
  {
    name: 'cached-rows-outlive-their-change',
    origin: 'a read returns cached rows that have changed since',
    edits: [server('mvcc/key-index', '    this.#hot.changed(key, version === 0 ? undefined : change);\n', '')],
    finders: [unit('mvcc/key-index.slow'), simulated(40)],
  },
  {
    name: 'lease-revoke-of-an-older-term',
    origin: 'etcd #15247: a former leader that was blocked revokes leases that were renewed at its successor',
    edits: [server('apply/lease-changes', "  if (isOfEarlierTerm) throw refusal('leader-changed');\n", '')],
    finders: [unit('apply/apply')],
  },
  {
    name: 'leases-not-extended-at-promotion',
    origin: 'etcd lessor: a new leader expires leases early, because it does not know their last renewal',
    edits: [
      server(
        'replica/lease-keeper',
        'const deadline = Math.max(now + leftMs, earliest);',
        'const deadline = Math.max(now + electionTimeoutMs, earliest);',
      ),
    ],
    finders: [simulated(40)],
  },
  {
    name: 'lease-renewed-by-deposed-leader',
    origin: 'etcd PR 20615: a former leader renews a lease',
    edits: [
      server(
        'replica/lease-keeper',
        'async renew(id: bigint): Promise<number> {\n    await this.#options.confirmLeadership(id);',
        'async renew(id: bigint): Promise<number> {',
      ),
    ],
    finders: [unit('replica/lease-keeper.slow')],
  },
  {
    name: 'expired-lease-renewed',
    origin: 'etcd PR 20615: a lease is renewed while it is being revoked',
    edits: [server('replica/lease-keeper', '    if (countdown.deadline <= now) return this.#afterRevoke(countdown);\n', '')],
    finders: [unit('replica/lease-keeper.slow')],
  },
  {
    name: 'renewal-passes-its-revoke',
    origin: 'planted: behind a long entry, a lease is renewed although its revoke is committed',
    edits: [server('replica/lease-backlog', ' && !this.#revoked.has(id)', ' && id !== 0n')],
    finders: [unit('member/large-deletion.slow', 'a renewal waits')],
  },
  {
    name: 'long-entry-seen-half-done',
    origin: 'planted: a read between two steps of a deletion takes the live keys',
    edits: [
      server('mvcc/range-read', 'return this.revision === this.#revisions.written', 'return this.revision >= this.#revisions.current'),
    ],
    finders: [unit('member/large-deletion.slow', 'vanish in one revision'), unit('apply/apply.model.slow')],
  },
  {
    name: 'watcher-misses-the-start-of-a-long-entry',
    origin: 'planted: a watcher that begins between two steps of a deletion gets only the rest',
    edits: [server('mvcc/watch/watch-hub', '    if (this.#parts.isOpen) this.#late.add(watcher);\n', '')],
    finders: [unit('member/large-deletion.slow', 'reach watchers')],
  },
  {
    name: 'snapshot-in-a-long-entry',
    origin: 'planted: a snapshot replaces the state between two steps of an entry',
    edits: [server('replica/append-queue', '      .then(() => this.#applying.entryEnded())\n', '')],
    finders: [unit('member/large-deletion.slow', 'before a snapshot')],
  },
  {
    name: 'long-run-of-deleted-rows-without-a-pause',
    origin: 'counting a range of a million keys that were just deleted was a turn of a second',
    edits: [
      server('storage/backend/merge-layers', 'value !== undefined || withDeleted', 'value !== undefined || (withDeleted && left < 0)'),
    ],
    finders: [unit('mvcc/mvcc', 'just emptied')],
  },
  {
    name: 'commit-without-reserved-space',
    origin: 'planted: a commit begins although its space could not be reserved, so the engine meets a full disk',
    edits: [server('storage/backend/writer-room', 'return reserved >= needed && isFilled ?', 'return isFilled ?')],
    finders: [unit('storage/backend/writer-room', 'writes nothing if too little space is free')],
  },
  {
    name: 'generation-freed-before-its-commit',
    origin: 'planted: rows are freed when their commit begins, so that reads and the backend find none',
    edits: [
      server(
        'storage/backend/buffered-store',
        '    this.#flushing = generation;\n',
        '    this.#flushing = generation;\n    generation.free();\n',
      ),
    ],
    finders: [unit('storage/backend/buffered-store', 'reads the newest value of all layers'), simulated(2)],
  },
  {
    name: 'catalog-freed-under-a-view',
    origin: 'planted: a commit frees the runs that it has replaced, while a backup or a snapshot still reads them',
    edits: [server('storage/backend/lmdb', 'if (!this.hasViews) for (const run of replaced)', 'for (const run of replaced)')],
    finders: [unit('storage/backend/lmdb.slow', 'also in a view that opens meanwhile')],
  },
  {
    name: 'leaf-freed-under-a-view',
    origin: 'planted: a view shares the bytes of waiting rows, and their owner frees them all the same',
    edits: [server('storage/backend/packed-rows', '  leaf.ownsData = false;\n', '')],
    finders: [unit('storage/backend/buffered-store', 'frees a generation after its commit')],
  },
  {
    name: 'checkpoint-kept-through-renewal',
    origin: 'etcd lessor: a renewal leaves the remaining TTL of a checkpoint, and the next leader ends the lease early',
    edits: [server('replica/lease-keeper', 'this.#checkpoints.clear(countdown);', 'undefined as Promise<void> | undefined;')],
    finders: [simulatedWith('late-holders', 40), unit('member/lease-checkpoints.slow')],
  },
  {
    name: 'checkpoint-cleared-after-the-answer',
    origin: 'a renewal is answered while the clearing of its checkpoint can still be lost',
    edits: [server('replica/lease-keeper', 'return clearing.then(() => this.#restart(id));', 'clearing.catch(() => undefined);')],
    finders: [unit('replica/lease-keeper.slow')],
  },
  {
    name: 'checkpoint-under-way-overlooked',
    origin: 'a renewal looks only for checkpoints that are applied',
    edits: [
      server('replica/lease-checkpoints', '      this.#written.add(lease);\n      const', '      const'),
      server('replica/lease-checkpoints', 'this.#retries.reset();', 'for (const lease of added) this.#written.add(lease);'),
    ],
    finders: [unit('member/lease-checkpoints.slow'), unit('replica/lease-keeper.slow')],
  },
  {
    name: 'checkpoint-of-an-earlier-leader-overlooked',
    origin: 'a new leader clears only its own checkpoints',
    edits: [server('replica/lease-keeper', 'if (hasCheckpoint) checkpoints.inherit(countdown);', '')],
    finders: [unit('member/lease-checkpoints.slow')],
  },
  {
    name: 'checkpoint-of-an-older-term',
    origin: 'as etcd #15247: the checkpoint of a former leader shortens a lease that was renewed at its successor',
    edits: [server('apply/lease-changes', "  if (isStale) throw refusal('leader-changed');\n", '')],
    finders: [unit('apply/apply')],
  },
  {
    name: 'checkpoint-of-a-reused-id',
    origin: 'the checkpoint of a revoked lease shortens the next lease with its id',
    edits: [server('lease/lease-table', ' || numberAt(row, 1) > appliedIndex', '')],
    finders: [unit('apply/apply')],
  },
  {
    name: 'checkpoint-kept-through-downgrade',
    origin: 'a checkpoint outlasts the cluster version in which renewals clear it',
    edits: [server('apply/apply', 'this.#leases.dropCheckpoints();', '')],
    finders: [unit('member/lease-checkpoints.slow')],
  },
  {
    name: 'format-raised-after-the-rows',
    origin: 'rows of a new format are committed while FORMAT still admits an older release',
    edits: [
      server('member/member-storage', '    await place.raiseFormat();\n', ''),
      server(
        'member/member-storage',
        '    const store = openStore(options, backend);\n    backend.wait',
        '    await place.raiseFormat();\n    const store = openStore(options, backend);\n    backend.wait',
      ),
    ],
    finders: [unit('member/data-format')],
  },
  {
    name: 'snapshot-not-converted',
    origin: 'a member serves a snapshot of an older release as it has come',
    edits: [server('storage/snapshot/restore', '  await options.convert(backend, commit);\n', '')],
    finders: [unit('member/data-format')],
  },
  {
    name: 'applied-index-in-its-own-commit',
    origin: 'etcd #13766: the applied index is committed separately from the data',
    edits: [
      server(
        'storage/backend/buffered-store',
        'this.#backend.commit({ rows: generation.changes(index) }).then(',
        "this.#backend.commit({ rows: [{ table: 'meta', key: durableIndexKey, value: encodeIndex(index) }] }).then(() => this.#backend.commit({ rows: generation.changes(index) })).then(",
      ),
    ],
    finders: [simulated(40)],
  },
  {
    name: 'watch-resent-after-snapshot',
    origin: 'etcd #15271: watches repeat events after a snapshot',
    edits: [server('mvcc/watch/watch-hub', '      watcher.next = Math.max(watcher.next, before + 1);\n', '      void before;\n')],
    finders: [simulated(60)],
  },
  {
    name: 'watch-misses-what-a-snapshot-brings',
    origin: 'etcd #15271: watches miss the events that a snapshot skipped',
    edits: [
      server(
        'mvcc/watch/watch-hub',
        '      watcher.next = Math.max(watcher.next, before + 1);\n      this.#add(watcher);',
        '      watcher.next = Math.max(watcher.next, before + 1);\n      this.#join(watcher);',
      ),
    ],
    finders: [simulated(60)],
  },
  {
    name: 'progress-before-events',
    origin: 'etcd #15220: a watch receives progress while it still reads history',
    edits: [
      server(
        'mvcc/watch/watch-stream',
        "return watcher.state === 'live' && watcher.next <= revision + 1;",
        'return watcher.next <= revision + 1;',
      ),
    ],
    finders: [unit('mvcc/watch/watch-hub.slow')],
  },
  {
    name: 'future-watch-gets-old-events',
    origin: 'etcd #20221: a watch from a future revision receives earlier events',
    edits: [
      server(
        'mvcc/watch/delivery',
        'if (!delivery.accepts(watcher) || watcher.next > last) continue;',
        'if (!delivery.accepts(watcher)) continue;',
      ),
      server('mvcc/watch/delivery', 'if (watcher.next <= first) {', 'if (watcher.next <= first || watcher.next > last) {'),
    ],
    finders: [unit('mvcc/watch/watch-hub.slow')],
  },
  {
    name: 'compaction-drops-the-deletion-at-its-revision',
    origin: 'etcd #19179, #18089: a watch that starts at the compacted revision misses a deletion at that revision',
    edits: [server('mvcc/compaction-batch', 'change![16] === 1 && main < this.target', 'change![16] === 1 && main <= this.target')],
    finders: [simulated(40)],
  },
  {
    name: 'check-that-differs-between-members',
    origin: 'etcd #18667: a request fails on one member and is applied on another',
    edits: [
      server(
        'apply/apply',
        "put: (applier, { body }) => ({ kind: 'put', response: applier.#put(PutRequest.decode(body)) }),",
        "put: (applier, { body }, _, isAwaited) => ({ kind: 'put', response: applier.#put(PutRequest.decode(body), isAwaited) }),",
      ),
      server(
        'apply/apply',
        '#put(request: PutRequest): PutResponse {\n    this.#checkLease(request);',
        '#put(request: PutRequest, isAwaited: boolean): PutResponse {\n    if (isAwaited) this.#checkLease(request);',
      ),
    ],
    finders: [simulated(40)],
  },
  {
    name: 'torn-and-rotten-are-one',
    origin: 'CTRL (FAST 2018): damaged records before intact ones are truncated like a torn write',
    edits: [server('storage/wal/recovery', '  await refuseLaterBatches(segments, newest, end, replay.index + 1);\n', '')],
    finders: [unit('storage/wal/crash.slow')],
  },
  {
    name: 'last-batch-cut-with-the-tear',
    origin: 'etcd #14098 class: a repair removes more than the torn write',
    edits: [server('storage/wal/recovery', 'start: lastBatch.start, tail: lastBatch.records };', 'start: lastBatch.start, tail: [] };')],
    finders: [unit('storage/wal/crash.slow'), simulated(40)],
  },
  {
    name: 'failed-write-goes-unnoticed',
    origin: 'fsyncgate (ATC 2020): the server continues after a failed flush',
    edits: [
      server(
        'storage/wal/wal',
        '      if (error !== undefined) {\n        this.#fail(error);\n        return;\n      }\n',
        '      if (error !== undefined) this.#state.runtime.log.warn({ error }, "again");\n',
      ),
    ],
    finders: [unit('storage/wal/wal')],
  },
  {
    name: 'covered-proposal-called-not-applied',
    origin: 'etcd #18424 class: a write is reported as not applied, although a snapshot may contain it',
    edits: [
      server(
        'replica/proposals',
        "if (proposal.isCovered) proposal.reject(refusal('leader-changed'));",
        "if (proposal.isCovered) proposal.reject(refusalBeforeLog('leader-changed'));",
      ),
    ],
    finders: [unit('replica/proposals')],
  },
  {
    name: 'proposed-again-before-it-is-lost',
    origin: 'etcd #18424 class: a write is proposed again while the first proposal may still be applied',
    edits: [server('replica/proposals', 'if (proposal.term >= term) break;', 'if (proposal.term > term) break;')],
    finders: [unit('replica/proposals')],
  },
  {
    name: 'member-with-an-older-disk-welcome',
    origin: 'a member that restarts with lost log entries still counts towards a quorum',
    edits: [
      server('replica/peer-guard', '    this.#refuse(from, peer, incarnation, durableIndex);\n    return false;', '    return true;'),
    ],
    finders: [unit('replica/peer-guard')],
  },
  {
    name: 'auth-skips-nested-txns',
    origin: 'etcd CVE-2026-33343: the operations of a nested txn are not checked',
    edits: [server('auth/rules', 'if (requestTxn) txns.push(requestTxn);', '')],
    finders: [conformance('denials: keys')],
  },
  {
    name: 'auth-takes-open-watch-for-one-key',
    origin: 'etcd GHSA-xg4h-6gfc-h4m8: a user who may read one key watches all keys from there on',
    edits: [server('auth/rules', ': key, rangeEnd });', ': key, rangeEnd: rangeEnd[0] === 0 ? new Uint8Array(0) : rangeEnd });')],
    finders: [conformance('denials: range streams')],
  },
  {
    name: 'auth-stale-after-snapshot',
    origin: 'etcd #14571: a member keeps its old permissions after it has installed a snapshot',
    edits: [server('apply/apply', 'this.auth.reload();', '')],
    finders: [unit('member/users.slow', 'from a snapshot')],
  },
  {
    name: 'removed-member-comes-back',
    origin: 'etcd #20967: a removed member id is reused',
    edits: [server('apply/member-changes', "  if (members.isRemoved(member.id)) throw refusal('member-not-found');\n", '')],
    finders: [unit('apply/member-changes')],
  },
  {
    name: 'update-promotes-a-learner',
    origin: 'etcd PR 21736: updating a learner promotes it',
    edits: [server('apply/member-changes', 'members.change(id, { peerUrls });', 'members.change(id, { peerUrls, isLearner: false });')],
    finders: [unit('apply/member-changes')],
  },
  {
    name: 'bad-disk-denies-a-write',
    origin: 'planted: a member that stands aside calls a write not applied that the others apply',
    edits: [server('replica/proposals', 'refusal(this.#timeoutKey(', 'refusalBeforeLog(this.#timeoutKey(')],
    finders: [sickMember('ends a write in flight')],
  },
  {
    name: 'bad-disk-without-comparison',
    origin: 'planted: a member stands aside although the other disks are as slow',
    edits: [server('replica/disk-watch', 'overLogMs >= Math.max(', 'overLogMs >= Math.min(0, ')],
    finders: [sickMember('the slowest of three')],
  },
  {
    name: 'bad-disk-confirms-progress',
    origin: 'etcd: a member with a hung disk confirms its old revision to watches',
    edits: [server('mvcc/watch/watch-stream', 'if (this.#host.isBehind()) return;', '')],
    finders: [sickMember('stops the progress')],
  },
];
