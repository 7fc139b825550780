import { Random } from '@conclave/testing';
import { describe, expect, test } from 'vitest';
import { repetitions } from '../proof-size.ts';
import { type Breakage, brokenAnswers, brokenWatches } from './breakages.ts';
import { checkHistory } from './check-history.ts';
import { validHistory, violations } from './valid-history.ts';

const seeds = repetitions(6, 12);

/** Counts the histories that could be changed, and those in which the error was missed. */
function detection(breakage: Breakage): { readonly broken: number; readonly missed: readonly number[] } {
  const missed: number[] = [];
  let broken = 0;
  for (let seed = 0; seed < seeds; seed++) {
    const { history, model } = validHistory(seed, { operations: 250, watches: 8 });
    const changed = breakage(history, new Random(seed), model);
    if (changed === undefined) continue;
    broken++;
    if (checkHistory(changed, { settledRevision: model.revision }).length === 0) missed.push(seed);
  }
  return { broken, missed };
}

describe.each(Object.entries({ ...brokenAnswers, ...brokenWatches }))('%s', (_name, breakage) => {
  test('is always detected', () => {
    const { broken, missed } = detection(breakage);
    expect(missed).toEqual([]);
    expect(broken).toBeGreaterThan(repetitions(1, 4));
  });
});

describe.each(violations)('a cluster that %s', (violation) => {
  test('is always detected', () => {
    const missed: number[] = [];
    let broken = 0;
    for (let seed = 0; seed < seeds; seed++) {
      const { history, model, isBroken } = validHistory(seed, {
        operations: 400,
        violation,
        unknown: violation.includes('unknown') ? 0.05 : 0,
      });
      if (!isBroken) continue;
      broken++;
      if (checkHistory(history, { settledRevision: model.revision }).length === 0) missed.push(seed);
    }
    expect(missed).toEqual([]);
    expect(broken).toBeGreaterThan(repetitions(1, 2));
  });
});
