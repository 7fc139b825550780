// Imitates an older Node. `npm run package -- --whole` runs real ones.
import { spawnSync } from 'node:child_process';
import { readFileSync } from 'node:fs';
import { listFolder } from '@conclave/testkit';
import { expect, test } from 'vitest';
import { entries } from './older-node.ts';

function runOn(version: string, args: readonly string[], preparation = '') {
  const pretence = `Object.defineProperty(process.versions, 'node', { value: '${version}' }); ${preparation}`;
  return spawnSync(process.execPath, ['--import', `data:text/javascript,${pretence}`, ...args], { encoding: 'utf8' });
}

test.for(entries.map((args) => args.join(' ')))('%s refuses Node 24 with one sentence', (line) => {
  const { status, stdout, stderr } = runOn('24.11.0', line.split(' '));
  expect(stdout + stderr).toBe('Conclave needs Node 26 or newer, but this is Node 24.11.0.\n');
  expect(status).not.toBe(0);
});

test.for(['26.0.0', '100.1.0'])('the commands run on Node %s', (version) => {
  for (const args of entries.filter((entry) => entry.includes('--version'))) expect(runOn(version, args).status).toBe(0);
});

test('a program that imports the SDK on an older Node fails at once', () => {
  const { stderr } = runOn('24.11.0', ['--eval', "import('@conclave/sdk')"], 'delete Map.prototype.getOrInsert');
  expect(stderr).toContain('Error: Conclave needs Node 26 or newer, but this is Node 24.11.0.');
});

test('the SDK loads where the engine is new enough, whatever version of Node it reports, as Bun and Deno do', () => {
  expect(runOn('24.11.0', ['--eval', "import('@conclave/sdk')"]).status).toBe(0);
});

test('every manifest requires Node 26', () => {
  const manifests = ['package.json', ...listFolder('packages').map((name) => `packages/${name}/package.json`)];
  expect(manifests.filter((file) => JSON.parse(readFileSync(file, 'utf8')).engines.node !== '>=26')).toEqual([]);
});
