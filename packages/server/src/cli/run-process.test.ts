import { execFileSync } from 'node:child_process';
import { expect, test } from 'vitest';
import { heapFlagFor } from './run-process.ts';

test.for(['20.19.0', '22.1.0', '24.1.0', '26.1.0'])('sets the growth of the heap on Node %s', (node) => {
  expect(heapFlagFor({ versions: { node }, execArgv: ['--max-old-space-size=512'] })).toMatch(/^--heap-growing-percent=\d+$/);
});

test.for([{ node: '25.0.0' }, { node: '28.0.0' }, { node: '24.3.0', bun: '1.5.0' }])('leaves the heap alone on %j', (versions) => {
  expect(heapFlagFor({ versions, execArgv: [] })).toBeUndefined();
});

test.for(['--heap-growing-percent=0', '--heap_growing_percent=50'])('keeps the flag %s of the user', (flag) => {
  expect(heapFlagFor({ versions: { node: '26.1.0' }, execArgv: [flag] })).toBeUndefined();
});

const flag = heapFlagFor({ versions: process.versions, execArgv: [] });

test.runIf(flag !== undefined)('this Node knows the flag', () => {
  expect(execFileSync(process.execPath, [`${flag}`, '--print', '1'], { encoding: 'utf8' }).trim()).toBe('1');
});
