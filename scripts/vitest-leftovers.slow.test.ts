import { spawnSync } from 'node:child_process';
import { mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { basename, join } from 'node:path';
import { expect, onTestFinished, test } from 'vitest';
import type { JsonTestResults } from 'vitest/node';

const prelude = `import { connect } from '@conclave/sdk';
import { loopback, systemRuntime } from '@conclave/wire';
import { beforeAll, test } from 'vitest';
import { VirtualRuntime } from '../../../packages/testing/src/virtual-runtime.ts';
const options = (runtime = systemRuntime()) => ({ endpoints: 'nowhere', lazy: true, runtime, transport: loopback({ runtime }).transport });`;

const files = {
  open: `test('forgets', async () => { await connect(options()); });`,
  closed: `beforeAll(async () => { const client = await connect(options()); return () => client.close(); }); test('closes', () => {});`,
  virtual: `test('abandons', async () => { await connect(options(new VirtualRuntime())); });`,
};

test('fails only the file that leaves a client open in real time, and names the test and the line that opened it', () => {
  // Inside the repository, so that the files find the packages.
  mkdirSync('.cache', { recursive: true });
  const dir = mkdtempSync(join('.cache', 'leftovers-'));
  onTestFinished(() => rmSync(dir, { recursive: true }));
  mkdirSync(join(dir, 'test'));
  for (const [name, text] of Object.entries(files)) writeFileSync(join(dir, 'test', `${name}.test.ts`), `${prelude}\n${text}`);
  const report = join(dir, 'report.json');
  const flags = [`--dir=${dir}`, '--maxWorkers=1', '--reporter=json', `--outputFile=${report}`, '--reporter=./scripts/vitest-summary.ts'];
  const { status, stdout } = spawnSync(process.execPath, ['node_modules/vitest/vitest.mjs', 'run', ...flags], { encoding: 'utf8' });

  const { testResults } = JSON.parse(readFileSync(report, 'utf8')) as JsonTestResults;
  const results = Object.fromEntries(testResults.map((file) => [basename(file.name, '.test.ts'), file.status]));
  expect(results, stdout).toEqual({ open: 'failed', closed: 'passed', virtual: 'passed' });
  expect(stdout).toMatch(/left a client open.*"forgets"/);
  expect(stdout).toContain('open.test.ts:6:');
  expect(status).toBe(1);
});
