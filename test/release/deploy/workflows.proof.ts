import { readFileSync } from 'node:fs';
import { listFolder } from '@conclave/testkit';
import { expect, test } from 'vitest';
import { installTools, run, tool } from './tools.ts';

const workflows = listFolder('.github/workflows').map((name) => `.github/workflows/${name}`);

test('actionlint accepts the workflows', async () => {
  await installTools(['actionlint']);
  expect(await run(tool('actionlint'), ...workflows).catch((error) => error.stdout || error)).toBe('');
});

test('the workflows call only scripts that exist', () => {
  const { scripts } = JSON.parse(readFileSync('package.json', 'utf8'));
  const called = workflows.flatMap((file) => readFileSync(file, 'utf8').match(/(?<=npm run (--silent )?)\w[\w:-]*/g) ?? []);
  expect(called).toContain('release');
  expect(Object.keys(scripts)).toEqual(expect.arrayContaining(called));
});
