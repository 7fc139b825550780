import { expect, test } from 'vitest';
import { type Outcome, problemsOfRelease, problemsToday } from './verdict.ts';

const listed = [{ file: 'a.test.ts', test: 'adds', wrong: 'It added twice.' }];
const ran = (file: string, isPassed: boolean): Outcome => ({ file, test: 'adds', isPassed, message: 'expected 1 to be 2' });

test('only a listed test may fail today', () => {
  expect(problemsToday([ran('a.test.ts', false), ran('b.test.ts', true)], listed)).toEqual([]);
  expect(problemsToday([ran('b.test.ts', false)], listed)).toEqual(['b.test.ts: adds\nexpected 1 to be 2']);
});

test('a listed test must not pass today', () => {
  expect(problemsToday([ran('a.test.ts', true)], listed)).toEqual([expect.stringContaining('Remove it')]);
});

test('a listed test must run and pass on the release', () => {
  expect(problemsOfRelease([ran('a.test.ts', true)], listed)).toEqual([]);
  expect(problemsOfRelease([ran('a.test.ts', false)], listed)).toHaveLength(1);
  expect(problemsOfRelease([], listed)).toHaveLength(1);
});
