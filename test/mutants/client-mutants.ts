import type { Mutant } from './mutant.ts';

/** Bugs in the SDK and the recipes. */
export const clientMutants: readonly Mutant[] = [
  {
    name: 'write-repeated-after-unknown-outcome',
    origin: 'jetcd #1444, etcd #14890: a retry applies a write twice',
    edits: [
      {
        file: 'packages/sdk/src/connection/unary-call.ts',
        find: "return end.notProcessed || ((this.#procedure.isRepeatable || outcomeOf(end) === 'not-applied') && isTransient(end));",
        replace: 'return end.notProcessed || isTransient(end);',
      },
    ],
    finders: [{ file: 'packages/sdk/src/connection/unary-call.test.ts' }],
  },
  {
    name: 'lock-granted-after-its-lease-was-gone',
    origin: 'etcd #11408: a waiter gets the lock although its own key is gone',
    edits: [
      {
        file: 'packages/recipes/src/waitlist/contend.ts',
        // biome-ignore lint/suspicious/noTemplateCurlyInString: it is source text
        find: '      if (result[0]?.createRevision !== token) throw recipeError(kind.lost, `the place in the queue for ${kind.noun} ${name} is gone`);\n',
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
        file: 'packages/recipes/src/waitlist/contend.ts',
        // biome-ignore lint/suspicious/noTemplateCurlyInString: it is source text
        find: '  const older = list(prefix(`${name}/`), {',
        replace: '  const older = list(prefix(name), {',
      },
      {
        file: 'packages/recipes/src/waitlist/contend.ts',
        // biome-ignore lint/suspicious/noTemplateCurlyInString: it is source text
        find: '  const newest = list(prefix(`${name}/`), {',
        replace: '  const newest = list(prefix(name), {',
      },
      {
        file: 'packages/recipes/src/waitlist/contend.ts',
        // biome-ignore lint/suspicious/noTemplateCurlyInString: it is source text
        find: 'return list(prefix(`${name}/`), {',
        replace: 'return list(prefix(name), {',
      },
    ],
    finders: [{ file: 'packages/recipes/src/lock/lock.test.ts', test: 'a lock with a longer name' }],
  },
];
