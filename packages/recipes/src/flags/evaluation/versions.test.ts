import { flags } from '@conclave/recipes';
import { FlagdCore } from '@openfeature/flagd-core';
import * as fc from 'fast-check';
import { expect, test } from 'vitest';

test('sem_ver accepts and orders versions as flagd-core does', async () => {
  const definition = {
    state: 'ENABLED',
    variants: { true: 'earlier', false: 'later', none: 'invalid' },
    defaultVariant: 'none',
    targeting: { sem_ver: [{ var: 'one' }, '<', { var: 'other' }] },
  } as const;
  const ours = await flags(undefined, 'shop', { fixed: { f: definition } });
  const theirs = new FlagdCore();
  theirs.setConfigurations(JSON.stringify({ flags: { f: definition } }));
  const of = (...texts: string[]) => fc.constantFrom(...texts);
  const odd = of('0', '1', '01', '10', '.', '.', '-', '+', 'a', 'B', 'v', ' ', '\n', '9'.repeat(16), '1'.repeat(16), 'x'.repeat(250));
  const version = fc
    .tuple(
      of('', '', 'v', 'V', 'vv', ' ', 'v '),
      of('1.2.3', '1.2.3', '1.2.3-', '1.2.3-a.', '1.2.3+', '1.2', '1.', ''),
      fc.array(odd, { maxLength: 3 }),
    )
    .map((parts) => parts.flat().join(''));
  const property = fc.property(fc.record({ one: version, other: version }), (context) => {
    expect(ours.string('f', '', context)).toBe(theirs.resolveStringEvaluation('f', '', context).value);
  });
  await fc.assert(property, { seed: 1, numRuns: 10_000 });
});
