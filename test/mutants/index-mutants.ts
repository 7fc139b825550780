import { type Finder, type Mutant, simulated } from './mutant.ts';
import { server, unit } from './server-mutants.ts';

const model = unit('mvcc/key-index.slow');
const eachStep = unit('upkeep/indexer.slow', 'a crash after each step');
const snapshots = unit('upkeep/compactor.slow', 'a snapshot that replaces');
/** Simulation with crashes in the middle of batches and conversions. */
const aimed = (seeds: number): Finder => ({ ...simulated(seeds), environment: { AIMED: '1' } });

/** Bugs in the index of keys: its deferred rows, its batches of compaction and its conversions. */
export const indexMutants: readonly Mutant[] = [
  {
    name: 'index-compacted-above-watermark',
    origin: 'a batch passes changes whose rows are still deferred',
    edits: [server('mvcc/compaction', 'Math.min(target, this.#index.watermark)', 'target')],
    finders: [unit('mvcc/key-index.slow', 'hold up compaction'), model],
  },
  {
    name: 'index-cursor-moves-early',
    origin: 'the cursor is stored when a batch begins, so a crash leaves its rows for ever',
    edits: [
      server(
        'mvcc/compaction',
        '    return isAtEnd &&',
        "    this.#store.put('meta', cursorRow, logKey(Math.min(this.#batch.endRevision, target), 0));\n    return isAtEnd &&",
      ),
    ],
    finders: [eachStep, aimed(20)],
  },
  {
    name: 'index-past-removed-before-log',
    origin: 'a batch removes the rows through which a repeated batch would find the others',
    edits: [
      server(
        'mvcc/compaction-batch',
        "    ['log', this.#replacedLog],\n    ['past', this.#replacedPast],\n",
        "    ['past', this.#replacedPast],\n    ['log', this.#replacedLog],\n",
      ),
    ],
    finders: [eachStep],
  },
  {
    name: 'index-deletion-removed-first',
    origin: 'a batch removes a deletion before the versions that it hides',
    edits: [
      server(
        'mvcc/compaction-batch',
        "    ['past', this.#replacedPast],\n    ['past', this.#deletedPast],\n",
        "    ['past', this.#deletedPast],\n    ['past', this.#replacedPast],\n",
      ),
    ],
    finders: [unit('mvcc/key-index.slow', 'at each step of a compaction')],
  },
  {
    name: 'index-repeated-batch-misses-deletion',
    origin: 'a repeated batch looks for a replaced deletion only in `past`, where the first has removed it',
    edits: [server('mvcc/compaction-batch', '(replaced === main || change[16] === 1)', 'replaced === main')],
    finders: [unit('mvcc/key-index.slow', 'repeated after a crash')],
  },
  {
    name: 'index-head-before-past',
    origin: "a sweep writes a key's row of `head` while some of its rows of `past` still wait",
    edits: [server('mvcc/deferred-rows', 'this.heads.take(from, until, maxRows)', 'this.heads.take(from, successor(until), maxRows)')],
    finders: [eachStep, aimed(20)],
  },
  {
    name: 'index-watermark-too-early',
    origin: 'the watermark is stored before the sweep has ended',
    edits: [
      server(
        'mvcc/deferred-rows',
        '    if (!this.#writeSpan(this.#sweep, maxRows)) return;',
        "    this.#store.put('meta', watermarkRow, logKey(this.#sweep.revision, 0));\n    if (!this.#writeSpan(this.#sweep, maxRows)) return;",
      ),
    ],
    finders: [eachStep, aimed(20)],
  },
  {
    name: 'index-watermark-too-high',
    origin: 'the watermark covers changes that came behind the sweep',
    edits: [server('mvcc/deferred-rows', 'this.size === 0 ? this.#revision : this.#sweep.revision', 'this.#revision')],
    finders: [eachStep, aimed(20)],
  },
  {
    name: 'index-rebuild-skips-deletions',
    origin: 'a start defers only the puts again',
    edits: [
      server('mvcc/key-index', '      const key = keyOf(kv);\n', '      if (isTombstone(kv)) continue;\n      const key = keyOf(kv);\n'),
    ],
    finders: [eachStep, aimed(20)],
  },
  {
    name: 'index-rebuild-over-newer-head',
    origin: 'a start repeats a change although the stored row of `head` is newer',
    edits: [
      server('mvcc/key-index', 'previous.main >= main) {', 'previous.main < 0) {'),
      server('mvcc/key-index', 'previous.main < main) {', 'previous.main !== main) {'),
    ],
    finders: [eachStep, aimed(20)],
  },
  {
    name: 'index-receiver-keeps-deferred-rows',
    origin: 'the deferred rows of the old state stay over a snapshot',
    edits: [server('mvcc/key-index', 'this.#hot.clear();\n    this.#deferred = this.#rebuilt();', 'this.#hot.clear();')],
    finders: [snapshots, aimed(20)],
  },
  {
    name: 'index-receiver-keeps-batch',
    origin: 'a batch of the old state goes on in a snapshot',
    edits: [server('mvcc/compaction', '  reload(): void {\n    this.#batch = undefined;\n', '  reload(): void {\n')],
    finders: [snapshots],
  },
  {
    name: 'index-receiver-keeps-cache',
    origin: 'cached rows of the old state are read after a snapshot',
    edits: [server('mvcc/key-index', '    this.#hot.clear();\n', '')],
    finders: [snapshots],
  },
  {
    name: 'index-view-without-deferred-rows',
    origin: 'a view shows only the stored rows of the index',
    edits: [server('mvcc/key-index', '{ ...this.#deferred.over(view), close: () => view.close() }', 'view')],
    finders: [unit('mvcc/key-index.slow', 'part of a view')],
  },
  {
    name: 'index-backup-without-deferred-rows',
    origin: 'a backup decides by the stored index alone which compacted rows survive',
    edits: [server('member/running-member', 'mvcc.index.view(store.view())', 'store.view()')],
    finders: [unit('upkeep/indexer.slow', 'in a backup')],
  },
  {
    name: 'index-count-without-deferred-rows',
    origin: 'keys are counted in the stored table `head` alone',
    edits: [server('mvcc/key-index', 'this.#deferred.heads.size === 0 ? stored', 'this.#deferred.heads.size === 0 || keysOnly ? stored')],
    finders: [model],
  },
  {
    name: 'index-conversion-back-continued-forward',
    origin: 'a conversion to format 1 is undone only from the key that it had reached',
    edits: [server('mvcc/format-converter', 'row[0] === 1 ? lowestKey : ', '')],
    finders: [unit('mvcc/key-index.slow', 'an older release began')],
  },
  {
    name: 'index-old-head-moved-to-past',
    origin: 'a KeyValue that 0.9.0 has left in `head` replaces its own row of `past`, without the sub-revision',
    edits: [server('mvcc/key-index', 'previous.kv === undefined && ', '')],
    finders: [unit('mvcc/key-index.slow', 'an older release began')],
  },
  {
    name: 'index-first-key-without-watermark',
    origin: 'the first keys of a new store are committed before its watermark, so they count as format 1',
    edits: [server('mvcc/key-index', 'deferred.storeWatermark(main - 1);', 'void main;')],
    finders: [model],
  },
  {
    name: 'index-not-written-at-shutdown',
    origin: 'a clean start has to read the latest changes again',
    edits: [server('member/server', '    if (!this.#hasFailed) await this.#member?.indexer.close();\n', '')],
    finders: [unit('upkeep/indexer.slow', 'at shutdown')],
  },
  {
    name: 'hot-range-claims-keys-it-has-not-loaded',
    origin: 'a load that ends early leaves a run that reaches to the end of its gap',
    edits: [server('mvcc/hot-ranges', '{ keys, end: text, work, isWhole: false }', '{ keys, end: until, work, isWhole: false }')],
    finders: [unit('mvcc/hot-ranges.slow')],
  },
  {
    name: 'hot-range-breaks-ties-by-chance',
    origin: 'keys of one revision come in descending order when a descending sort is cut',
    edits: [server('mvcc/hot-selection', 'rankOf(one) - rankOf(other));', 'rankOf(one) - rankOf(other) || -1);')],
    finders: [unit('mvcc/hot-ranges.slow', 'equals a scan')],
  },
  {
    name: 'index-check-misses-a-hidden-key',
    origin: 'the check takes any change that the index lacks for a compacted one, so a held lock looks free',
    edits: [server('mvcc/check-index', 'main < this.#compacted && isTombstone(kv) &&', 'main < this.#compacted &&')],
    finders: [unit('mvcc/check-index.slow', 'finds each hidden')],
  },
  {
    name: 'index-check-fails-half-a-batch',
    origin: 'the check takes an unfinished compaction for damage, and stops a good member',
    edits: [server('mvcc/check-index', 'replacedAt <= this.#compacted) return;', 'replacedAt < this.#compacted) return;')],
    finders: [unit('mvcc/check-index.slow', 'passes every commit')],
  },
  {
    name: 'comparison-skips-a-member-behind',
    origin: 'Conclave 0.3.0: a member that has lost a revision counts as lagging, for ever',
    edits: [server('upkeep/corruption-check', 'return Math.min(revision, mvcc.revision);', 'return revision;')],
    finders: [unit('member/damage', 'one revision behind')],
  },
];
