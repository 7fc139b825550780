// No user gets another variant than from the last release, if that gets the context spelled out. `SEEDS` and `SEED` choose the runs.
import { type FlagContext, flags } from '@conclave/recipes';
import { connect } from '@conclave/sdk';
import { launchServer } from '@conclave/testkit';
import * as fc from 'fast-check';
import { expect, onTestFinished, type TestContext, test, vi } from 'vitest';
import {
  answersOf,
  now,
  oddIds,
  type RandomFlag,
  randomContexts,
  randomFlags,
  runs,
  spelledOut,
  splitsByObject,
  store,
  withoutSource,
} from '../../product/flags/random-flags.ts';
import { lastRelease } from '../versions.ts';
import { loadRecipes } from './release.ts';

type Compare = (flag: Omit<RandomFlag, 'inlined'>, contexts: readonly (FlagContext | undefined)[]) => Promise<void>;

/** Runs `body` with a function that stores a flag by hand, and compares the answers, issues and warnings of both releases. */
async function besideRelease(skip: TestContext['skip'], body: (compare: Compare) => Promise<void>): Promise<Set<unknown>> {
  const earlier = (await loadRecipes(lastRelease)) ?? skip(`the checkout lacks ${lastRelease}`);
  const codes = new Set<unknown>();
  const logTo = (warnings: object[]) => {
    const warn = (fields: { readonly code?: unknown }): void => {
      if (String(fields.code).includes('FLAG')) warnings.push(fields);
      codes.add(fields.code);
    };
    return { debug() {}, info() {}, warn, error: warn };
  };
  const theirWarnings: object[] = [];
  const ourWarnings: object[] = [];
  await using server = await launchServer();
  await using old = await earlier.connect({ endpoints: server.address, log: logTo(theirWarnings) });
  await using client = await connect({ endpoints: server.address, log: logTo(ourWarnings) });
  await using quiet = await connect({ endpoints: server.address, log: false });
  for (const { runtime } of [old, client, quiet]) {
    const clock = vi.spyOn(runtime, 'wall').mockReturnValue(now * 1_000 + 999);
    onTestFinished(() => clock.mockRestore());
  }
  let projects = 0;
  await body(async (flag, contexts) => {
    const project = `random-${projects++}`;
    theirWarnings.length = 0;
    ourWarnings.length = 0;
    await store(client, project, flag);
    await using probe = await flags(quiet, project);
    if (splitsByObject(probe.details(flag.name, false))) return;
    const comparable = contexts.filter((context) => !splitsByObject(probe.details(flag.name, false, context)));
    await using ours = await flags(client, project);
    await using theirs = await earlier.flags(old, project);
    for (const shop of [theirs, ours]) shop.boolean(flag.name, false);
    expect(ours.state.issues).toEqual(theirs.state.issues);
    for (const [at, context] of comparable.entries())
      expect(answersOf(ours, flag.name, context), `context ${at}`).toEqual(answersOf(theirs, flag.name, spelledOut(context)));
    // Some warnings need a hundred evaluations.
    for (let nth = 0; nth < 100; nth++) {
      ours.boolean(flag.name, false, comparable[0]);
      theirs.boolean(flag.name, false, spelledOut(comparable[0]));
    }
    const reworded = (fields: object): object =>
      JSON.parse(JSON.stringify(withoutSource(fields)).replace('is text or a number', 'is text'));
    expect(ourWarnings.map(reworded)).toEqual(theirWarnings.map(reworded));
    expect('ranAsCode' in globalThis).toBe(false);
  });
  return codes;
}

test.for([
  ['well-formed', false],
  ['malformed and unusual', true],
] as const)('%s random rules give the answers and warnings of the last release', async ([, isWild], { skip }) => {
  const contexts = fc.array(randomContexts(true), { minLength: 1, maxLength: 24, size: 'max' });
  await besideRelease(skip, (compare) => fc.assert(fc.property(randomFlags(isWild), contexts, compare), runs(1_000, 5_000)));
});

test.for(['text', 'cbor'])(
  'the hashing %s places ids of any length and type like the last release',
  async (fractionalHashing, { skip }) => {
    const names = Array.from({ length: 256 }, (_, at) => `v${at}`);
    const variants = Object.fromEntries(names.map((name) => [name, name]));
    const buckets = names.map((name, at) => [name, 8_000_000 + at]);
    const id = { var: 'id' };
    const ids = [[], [id], [{ cat: [{ var: '$flagd.flagKey' }, id] }], [{ cat: ['\ud83d', id, 'é'] }], [{ if: [id, id, 7] }]];
    const users = [...oddIds, ...Array.from({ length: 200 }, (_, at) => `user ${at}`)];
    const contexts = users.map((one) => ({ targetingKey: one as string, id: one }));
    const codes = await besideRelease(skip, async (compare) => {
      for (const name of ['f', 'ab', 'abc', 'größe/日本😀', ...[23, 24, 255, 256].map((length) => 'n'.repeat(length))])
        for (const first of ids) {
          const targeting = { fractional: [...first, ...buckets] };
          const definition = { state: 'ENABLED', variants, defaultVariant: 'v0', targeting, metadata: { fractionalHashing } };
          await compare({ name, definition, evaluators: {} }, contexts);
        }
    });
    expect(codes).toContain('CONCLAVE_FLAG_NOT_EVALUATED');
  },
);

// The engine leaves out brackets here, so that this `cat` gives a boolean. flagd-core then places nobody.
test('an id that is joined from a comparison is placed as by the last release', async ({ skip }) => {
  const targeting = { fractional: [{ cat: [{ and: [{ '==': [{ var: ['x', true] }, 0] }] }] }, ['a'], ['b']] };
  const definition = { state: 'ENABLED', variants: { a: 'a', b: 'b', c: 'c' }, defaultVariant: 'c', targeting };
  await besideRelease(skip, (compare) => compare({ name: 'f', definition, evaluators: {} }, [{}, { x: 0 }, { x: 1 }]));
});

test('an evaluator that always throws fails only for the users who reach it, as in the last release', async ({ skip }) => {
  const evaluators = { sum: { reduce: [['a'], { '+': [{ var: 'accumulator' }, { var: 'current' }] }, 'a'] } };
  const targeting = { if: [{ fractional: [['a', 1]] }, { $ref: 'sum' }] };
  const definition = { state: 'ENABLED', variants: { a: 'a', b: 'b' }, defaultVariant: 'b', targeting };
  await besideRelease(skip, (compare) => compare({ name: 'f', definition, evaluators }, [{}, { targetingKey: 'u' }]));
});

test('a rule that asks whether the time is missing answers like the last release', async ({ skip }) => {
  const missing = { missing: ['$flagd.timestamp'] };
  const evaluators = { absent: { missing: ['x', '$flagd.timestamp'] } };
  await besideRelease(skip, async (compare) => {
    for (const condition of [missing, { cat: ['is ', missing] }, { $ref: 'absent' }]) {
      const targeting = { if: [condition, 'a', 'b'] };
      const definition = { state: 'ENABLED', variants: { a: 'a', b: 'b' }, defaultVariant: 'a', targeting };
      await compare({ name: 'f', definition, evaluators }, [{}, { x: 1 }]);
    }
  });
});
