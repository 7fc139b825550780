import { execFile, spawnSync } from 'node:child_process';
import { promisify } from 'node:util';
import { describe, expect, test } from 'vitest';
import { type ProcessFault, ProcessFaults } from './process-faults.ts';
import { ScratchDir } from './scratch-dir.ts';
import { systemHas } from './system-has.ts';

const hasCompiler = systemHas('linux') && spawnSync('gcc', ['-std=c23', '-E', '-']).status === 0;

/** Writes and flushes `good` and `bad` in this thread and another one, and prints the results and the offset of the clock. */
const program = `
const { openSync, writeSync, fdatasyncSync } = require('node:fs');
const { isMainThread, Worker, workerData } = require('node:worker_threads');
const attempt = (what) => { try { what(); return 'ok'; } catch ({ code }) { return code; } };
const results = ['good', 'bad'].map((name) => {
  const file = openSync((workerData ?? process.argv[1]) + '/' + name, 'w');
  return name + ' ' + attempt(() => writeSync(file, 'x')) + ' ' + attempt(() => fdatasyncSync(file));
});
console.log((isMainThread ? 'main' : 'worker') + ': ' + results.join(', '));
if (isMainThread) {
  console.log(Math.round((Date.now() - process.env.STARTED) / 3_600_000) + ' h');
  new Worker(process.env.PROGRAM, { eval: true, workerData: process.argv[1] });
}
`;

function run(...set: readonly ProcessFault[]): { readonly lines: string[]; readonly hits: bigint } {
  using dir = new ScratchDir('faulty');
  using faults = new ProcessFaults();
  faults.set(set);
  const env = { ...process.env, ...faults.environment, PROGRAM: program, STARTED: String(Date.now()) };
  const { stdout, stderr } = spawnSync(process.execPath, ['-e', program, dir.path], { encoding: 'utf8', env });
  expect(stderr).toBe('');
  return { lines: stdout.trim().split('\n'), hits: faults.hits };
}

describe.skipIf(!hasCompiler)('faults of a process', () => {
  test('change nothing by default', () => {
    expect(run()).toEqual({ lines: ['main: good ok ok, bad ok ok', '0 h', 'worker: good ok ok, bad ok ok'], hits: 0n });
  });

  test('make flushes of the given files fail in every thread', () => {
    const { lines, hits } = run({ on: 'sync', path: '/bad', action: 'fail', code: 'EIO' });
    expect(lines).toEqual(['main: good ok ok, bad ok EIO', '0 h', 'worker: good ok ok, bad ok EIO']);
    expect(hits).toBe(2n);
  });

  test('make writes fail with ENOSPC', () => {
    const { lines } = run({ on: 'write', path: '/bad', action: 'fail', code: 'ENOSPC' });
    expect(lines).toEqual(['main: good ok ok, bad ENOSPC ok', '0 h', 'worker: good ok ok, bad ENOSPC ok']);
  });

  test('delay flushes', () => {
    const startedAt = performance.now();
    expect(run({ on: 'sync', path: '/bad', action: 'delay', ms: 150 }).hits).toBe(2n);
    expect(performance.now() - startedAt).toBeGreaterThan(300);
  });

  test('hang flushes until the fault is removed', async () => {
    using dir = new ScratchDir('faulty');
    using faults = new ProcessFaults();
    faults.set([{ on: 'sync', path: '/bad', action: 'hang' }]);
    const env = { ...process.env, ...faults.environment, PROGRAM: program };
    const running = promisify(execFile)(process.execPath, ['-e', program, dir.path], { env });
    await expect.poll(() => faults.hits, { timeout: 30_000, interval: 200 }).toBe(1n);
    faults.clear();
    expect((await running).stdout).toContain('main: good ok ok, bad ok ok');
    expect(faults.hits).toBe(1n);
  });

  test('shift the wall clock by years', () => {
    const { lines } = run({ on: 'clock', offsetMs: -200_000 * 3_600_000 });
    expect(lines[1]).toBe('-200000 h');
  });
});
