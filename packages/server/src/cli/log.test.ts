import { readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { ScratchDir, systemHas } from '@conclave/testkit';
import { expect, test, vi } from 'vitest';
import { type LogSettings, openLog } from './log.ts';

const open = (settings: Partial<LogSettings>) => openLog({ logLevel: 'info', logFormat: 'json', logOutputs: [], ...settings }, () => 0);

test('appends to a log file, one line for each message in both formats', () => {
  using dir = new ScratchDir('log');
  const path = join(dir.path, 'log');
  writeFileSync(path, 'earlier\n');
  open({ logOutputs: [path] }).info({ id: 255n }, 'a\nb');
  open({ logOutputs: [path], logFormat: 'console' }).warn({ id: 255n }, 'a\nb');
  expect(readFileSync(path, 'utf8').split('\n')).toEqual([
    'earlier',
    '{"level":"info","ts":"1970-01-01T00:00:00.000Z","msg":"a\\nb","id":"ff"}',
    '1970-01-01T00:00:00.000Z\twarn\ta\\nb\t{"id":"ff"}',
    '',
  ]);
  expect(() => open({ logOutputs: [join(dir.path, 'no', 'log')] })).toThrow('cannot open a file of --log-outputs: ENOENT');
  if (systemHas('posix')) expect(() => open({ logOutputs: [dir.path] })).toThrow('cannot open a file of --log-outputs: EISDIR');
});

test('logs errors at the level fatal, once for all names of stderr', () => {
  using write = vi.spyOn(process.stderr, 'write').mockReturnValue(true);
  const log = open({ logLevel: 'fatal', logOutputs: ['default', 'stderr', 'systemd/journal'] });
  log.warn({}, 'slow');
  log.error({}, 'failed');
  expect(write.mock.calls).toEqual([[expect.stringContaining('failed')]]);
});

test.runIf(systemHas('linux'))('logs to stderr while the disk of the log file is full', () => {
  using write = vi.spyOn(process.stderr, 'write').mockReturnValue(true);
  open({ logOutputs: ['/dev/full'] }).warn({}, 'the disk is full');
  expect(write.mock.calls).toEqual([[expect.stringContaining('the disk is full')]]);
});
