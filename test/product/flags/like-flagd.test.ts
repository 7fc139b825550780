// Compares the evaluation of random flags with flagd-core. `SEEDS` and `SEED` choose the runs.
//
// We differ from it on purpose in these points, which test/release/upgrade/flag-variants.proof.ts compares with the last release:
// - `fractional` splits by a number or a boolean as by its text. flagd-core places nobody.
// - `fractional` without an id gives null, also within an iterator, where flagd-core fails.
// - `fractionalHashing: 'cbor'` selects a hashing that flagd-core does not have.
// - Evaluators may refer to each other in any order, so flagd-core gets the rule without references.
// - A rule sees what a context inherits, a bigint as text and a Set as a list. The `targetingKey` 0 is an id.
// - A split by an object fails.
// - A flag whose rule cannot be compiled is left out, even if it is disabled, and the message names its fault.
// - A result that has no text gives an error in the details. flagd-core throws.
// - `$flagd.timestamp` is the time of the client's runtime, and stands still in a snapshot.
import { type FlagDetails, flags } from '@conclave/recipes';
import { type Client, connect } from '@conclave/sdk';
import { startServer } from '@conclave/server';
import { FlagdCore } from '@openfeature/flagd-core';
import * as fc from 'fast-check';
import { afterAll, beforeAll, expect, onTestFinished, test, vi } from 'vitest';
import { answersOf, defaults, now, oddIds, randomContexts, randomFlags, runs, spelledOut, splitsByObject, store } from './random-flags.ts';

const silent = { debug() {}, info() {}, warn() {}, error() {} };
let server: Awaited<ReturnType<typeof startServer>>;
let client: Client;

beforeAll(async () => {
  server = await startServer();
  client = await connect({ endpoints: 'memory', transport: server.transport, log: silent });
});
afterAll(async () => {
  await client.close();
  await server.close();
});

function flagdWith(name: string, definition: object): FlagdCore {
  const core = new FlagdCore(undefined, silent);
  core.setConfigurations(JSON.stringify({ flags: { [name]: definition } }));
  return core;
}

function answerOf(oracle: FlagdCore, name: string, value: unknown, context: unknown): FlagDetails<unknown> {
  try {
    return oracle.resolve(typeof value as 'boolean', name, value as boolean, context as never);
  } catch (error) {
    return { value, reason: 'ERROR', errorCode: 'GENERAL', errorMessage: (error as Error).name, flagMetadata: {} };
  }
}

test('random rules give the values and details of flagd-core, and their text never runs', async () => {
  for (const clock of [vi.spyOn(Date, 'now'), vi.spyOn(client.runtime, 'wall')]) {
    clock.mockReturnValue(now * 1_000 + 999);
    onTestFinished(() => clock.mockRestore());
  }
  const reasons = new Set<unknown>();
  let projects = 0;
  const contexts = fc.array(randomContexts(false), { minLength: 1, maxLength: 24, size: 'max' });
  const property = fc.property(randomFlags(false), contexts, async (flag, all) => {
    const project = `random-${projects++}`;
    await store(client, project, flag);
    await using ours = await flags(client, project);
    const oracle = flagdWith(flag.name, flag.inlined);
    const enabled = flagdWith('f', { ...flag.inlined, state: 'ENABLED' }).resolve('boolean', 'f', false);
    if (enabled.errorCode === 'PARSE_ERROR') {
      expect(ours.details(flag.name, true)).toMatchObject({ value: true, reason: 'ERROR', errorCode: 'PARSE_ERROR' });
      return;
    }
    for (const context of all) {
      if (splitsByObject(ours.details(flag.name, false, context))) continue;
      const expected = defaults.map((value) => {
        const details = answerOf(oracle, flag.name, value, spelledOut(context));
        reasons.add(details.errorCode ?? details.reason);
        return details;
      });
      for (const reader of [ours, ours.snapshot()])
        expect(answersOf(reader, flag.name, context)).toEqual([expected, expected.map(({ value }) => value)]);
    }
    expect('ranAsCode' in globalThis).toBe(false);
  });
  await fc.assert(property, runs(400, 5_000));
  if (projects >= 400) expect([...reasons]).toEqual(expect.arrayContaining(['TARGETING_MATCH', 'DEFAULT', 'GENERAL', 'TYPE_MISMATCH']));
});

test('an id of any length and type is placed where flagd-core places its text', async () => {
  const names = Array.from({ length: 64 }, (_, at) => `v${at}`);
  const variants = Object.fromEntries(names.map((name) => [name, name]));
  const buckets = names.map((name) => [name]);
  for (const fractional of [buckets, [{ var: 'targetingKey' }, ...buckets]]) {
    const definition = { state: 'ENABLED', variants, defaultVariant: 'v0', targeting: { fractional } } as const;
    await using ours = await flags(client, 'ids', { fixed: { größe: definition } });
    const oracle = flagdWith('größe', definition);
    for (const id of oddIds.filter((one) => Object.prototype.toString.call(one) !== '[object Object]')) {
      const isConverted = Number.isFinite(id) || (fractional !== buckets && ['number', 'bigint', 'boolean'].includes(typeof id));
      const expected = oracle.resolve('string', 'größe', '', { targetingKey: (isConverted ? String(id) : id) as string });
      expect(ours.details('größe', '', { targetingKey: id as string }), String(id).slice(0, 40)).toEqual(expected);
    }
  }
});

// The engine throws NaN while it compiles this rule.
test('a split with a constant part that cannot be computed gives the default value', async () => {
  const targeting = { fractional: [['a', { '+': ['a', 1] }]] };
  await store(client, 'constant', { name: 'f', definition: { state: 'ENABLED', variants: { a: true }, targeting }, evaluators: {} });
  await using ours = await flags(client, 'constant');
  expect(ours.details('f', false, { targetingKey: 'ada' })).toMatchObject({ value: false, reason: 'ERROR' });
});

test.for([2, 8, 200])('a list of %i items that is the only argument stays one argument', async (length) => {
  await Promise.all(
    ['cat', 'merge', 'length', '!', '!!'].map(async (operator, at) => {
      const targeting = { cat: ['is ', { [operator]: [Array(length).fill('')] }] };
      const definition = { state: 'ENABLED', variants: { a: 'a' }, defaultVariant: 'a', targeting };
      await store(client, `only-${length}-${at}`, { name: 'f', definition, evaluators: {} });
      await using ours = await flags(client, `only-${length}-${at}`);
      expect(ours.details('f', ''), operator).toEqual(answerOf(flagdWith('f', definition), 'f', '', {}));
    }),
  );
});
