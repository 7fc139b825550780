import { type Mutant, simulatedWith } from './mutant.ts';

export const queueMutants: readonly Mutant[] = [
  {
    name: 'queue-item-taken-by-the-loser',
    origin: 'a consumer moves an entry without checking that it is still there, so two consumers get one item',
    edits: [
      {
        file: 'packages/recipes/src/queue/layout.ts',
        find: '    .if(key(from.keyBytes).modRevision.equals(from.modRevision))\n',
        replace: '',
      },
    ],
    finders: [simulatedWith('queue', 20)],
  },
  {
    name: 'queue-claims-of-the-dead-stay',
    origin: 'nobody returns the items of a consumer that has died',
    edits: [
      {
        file: 'packages/recipes/src/queue/consumer-loop.ts',
        find: '(snapshot?.orphans ?? []).slice(0, batchMax)',
        replace: '(snapshot?.orphans ?? []).slice(0, 0)',
      },
    ],
    finders: [simulatedWith('queue', 20)],
  },
  {
    name: 'queue-item-added-again-after-a-lost-response',
    origin: 'an add is repeated after its item was already done',
    edits: [
      {
        file: 'packages/recipes/src/queue/item-store.ts',
        find: '.once(marker)\n        .commit(rest());\n      return succeeded;',
        replace: '.commit(rest())\n        .catch(() => ({ succeeded: false }));\n      return succeeded;',
      },
    ],
    finders: [simulatedWith('queue', 20)],
  },
  {
    name: 'queue-limit-not-compared',
    origin: 'an add trusts the room that it has read, so adds that overlap exceed the limit',
    edits: [{ file: 'packages/recipes/src/queue/item-store.ts', find: ', ...hasRoom', replace: '' }],
    finders: [simulatedWith('queue', 20)],
  },
  {
    name: 'queue-timer-changed-after-it-moved',
    origin: 'remove and replace do not compare the entry that they have found, so they change an item that a consumer has taken',
    edits: [
      {
        file: 'packages/recipes/src/queue/item-search.ts',
        find: '[key(entry.keyBytes).modRevision.equals(entry.modRevision)]',
        replace: '[]',
      },
    ],
    finders: [simulatedWith('queue', 20)],
  },
  {
    name: 'queue-replacement-runs-beside-the-attempt',
    origin: 'replace treats a running item like a waiting one, so two bodies run for one id',
    edits: [{ file: 'packages/recipes/src/queue/item-store.ts', find: '(await this.#mustFollow(old, call))', replace: 'false' }],
    finders: [simulatedWith('queue', 20)],
  },
  {
    name: 'queue-replaced-item-is-retried',
    origin: 'a consumer settles a claim without looking for a replacement, as 0.9.0 does',
    edits: [
      { file: 'packages/recipes/src/queue/consumer-loop.ts', find: ', key(replacementKey(nextState.entry.id)).missing()', replace: '' },
    ],
    finders: [simulatedWith('queue', 20)],
  },
  {
    name: 'queue-replacement-is-lost',
    origin: 'a replacement is compared with the wrong side of the value, and dropped as outdated',
    edits: [
      {
        file: 'packages/recipes/src/queue/replacement.ts',
        find: 'value.modRevision > replacement.modRevision',
        replace: 'value.modRevision < replacement.modRevision',
      },
    ],
    finders: [simulatedWith('queue', 20)],
  },
  {
    name: 'queue-new-items-wake-nobody',
    origin: 'the first consumer in line does not watch the items',
    edits: [
      {
        file: 'packages/recipes/src/queue/consumer-loop.ts',
        find: "        watch(prefix(keys.waiting), onEntry, 'delete');\n",
        replace: '',
      },
    ],
    finders: [simulatedWith('queue', 20)],
  },
];
