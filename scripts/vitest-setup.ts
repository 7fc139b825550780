import { isRegExp } from 'node:util/types';
import { configureGlobal } from 'fast-check';
import { expect } from 'vitest';

// Seeds the property tests, so that a commit passes or fails them every time. `SEED=7 npm test` tries other inputs.
configureGlobal({ seed: Number(process.env['SEED'] ?? 1) });

/** Fails a comparison with a bare RegExp. `toMatchObject` takes it for an object without keys, which matches every value. */
function rejectBarePattern(actual: unknown, expected: unknown): boolean | undefined {
  if (!isRegExp(expected)) return undefined;
  if (isRegExp(actual)) return String(actual) === String(expected);
  throw new TypeError(`the bare pattern ${expected} does not check ${String(actual)}: write expect.stringMatching(${expected})`);
}

// This file runs before each test file, and the files of a worker share their testers.
const isInstalled = Symbol.for('conclave.rejectBarePattern');
if (!(isInstalled in globalThis)) {
  Object.assign(globalThis, { [isInstalled]: true });
  expect.addEqualityTesters([rejectBarePattern]);
}
