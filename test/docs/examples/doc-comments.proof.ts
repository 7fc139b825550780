// Checks that everything public has an example in its doc comment, and that all examples compile and run.
import { existsSync } from 'node:fs';
import { join, resolve } from 'node:path';
import { format } from 'node:util';
import { isConclaveError } from '@conclave/sdk';
import { startServer } from '@conclave/server';
import { eventually, within } from '@conclave/testkit';
import { afterAll, beforeAll, describe, expect, test, vi } from 'vitest';
import { entryPointsOf, publicSymbols } from '../public-symbols.ts';
import { compilerErrors, writeProject } from './example-project.ts';
import { GivenObjects, givenNames } from './given.ts';

/** Error codes of the calls that the test server refuses. The test fails if a listed call succeeds. */
const refused: Readonly<Record<string, string>> = {
  'sdk/ClusterClient.promote': 'learner-not-ready',
  'sdk/MaintenanceClient.validateDowngrade': 'downgrade-version-invalid',
  'sdk/MaintenanceClient.enableDowngrade': 'downgrade-version-invalid',
};

/** Examples that never end by themselves. They are ended once they have printed what they promise, and have run for a while. */
const endless = ['sdk/Client.watch', 'sdk/Client.consume', 'sdk/Space.watch', 'recipes/lead'];
const endlessRunMs = 400;

const server = await startServer({ listen: '127.0.0.1:0' });
const symbols = ['sdk', 'recipes', 'testing', 'dashboard', 'frameworks'].flatMap(entryPointsOf).flatMap(publicSymbols);
const dir = join('.cache', 'examples');
const examples = writeProject(symbols, { dir, givenNames, address: server.endpoints[0] ?? '' });

/** Output of the running example. */
let printed: string[] = [];

beforeAll(() => {
  vi.spyOn(console, 'log').mockImplementation((...values) => void printed.push(format(...values).trim()));
  vi.spyOn(console, 'error').mockImplementation(() => undefined);
});

afterAll(async () => {
  vi.restoreAllMocks();
  await server.close();
});

test('all public functions, classes and methods have an example', () => {
  // Guards against a failure to find the symbols.
  expect(symbols.length).toBeGreaterThan(250);
  const missing = symbols
    .filter(({ isShown }) => !isShown)
    .map(({ name, place }) => `${place}: ${name} needs an @example, or a call in the example of its class`);
  expect(missing.join('\n'), 'test/docs/public-symbols.ts selects the symbols that need one').toBe('');
});

test('different symbols have different examples', () => {
  const seen = new Map<string, string>();
  for (const { name, examples } of symbols) {
    for (const code of examples) {
      const other = seen.get(code);
      // Implementations of an interface may share its example.
      if (other !== undefined)
        expect(other.split(/[./]/).at(-1), `${name} and ${other} have the same example`).toBe(name.split(/[./]/).at(-1));
      seen.set(code, name);
    }
  }
});

test('all examples compile', () => {
  expect(
    compilerErrors(dir, examples),
    'names that an example neither imports nor declares must be exported, or listed in test/docs/examples/given.ts',
  ).toBe('');
});

describe('examples run', () => {
  test.for(examples)('$name', async ({ name, file, place, givens, promises }) => {
    printed = [];
    await using objects = new GivenObjects();
    const module = (await import(resolve(file))) as { example(given: unknown): Promise<void> };
    if (/^sdk\/(User|Role)Client\.(?!add)/.test(name)) await objects.addReader();
    let isEnded = false;
    const running = module.example(await objects.give(givens)).catch((error: unknown) => {
      if (isEnded && isConclaveError(error)) return undefined;
      if (isConclaveError(error, refused[name] ?? '')) return error.code;
      throw error;
    });
    const hasPrinted = (): boolean => promises.every((promise) => printed.some((line) => promise.test(line)));
    if (endless.includes(name)) {
      const shown = Promise.all([eventually('the promised output', hasPrinted), new Promise((wake) => setTimeout(wake, endlessRunMs))]);
      await Promise.race([running, shown]);
    } else {
      await within(`the example at ${place} ends, or is listed as endless`, running);
    }
    isEnded = true;
    await objects.end();
    expect(await within(`the example at ${place}`, running)).toBe(refused[name]);
    for (const promise of promises)
      expect(printed, 'output promised by the comments of the example').toContainEqual(expect.stringMatching(promise));
  });

  test('examples leave no files in the repository', () => {
    expect(existsSync('backup.part')).toBe(false);
  });

  test('the lists of refused calls and endless examples name existing examples', () => {
    const names = examples.map(({ name }) => name);
    expect([...Object.keys(refused), ...endless].filter((name) => !names.includes(name))).toEqual([]);
  });
});
