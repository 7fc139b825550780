import { execFile } from 'node:child_process';
import { promisify } from 'node:util';
import { afterEach, expect, test, vi } from 'vitest';
import { systemHas } from './system-has.ts';

afterEach(() => {
  vi.unstubAllGlobals();
  vi.unstubAllEnvs();
});

function pretendCi(platform: string, uid: number | undefined): void {
  vi.stubEnv('CI', 'true');
  vi.stubGlobal('process', { ...process, platform, getuid: () => uid });
}

test.each([
  ['darwin', 'linux', 501],
  ['darwin', 'mounts', 0],
  ['win32', 'posix', undefined],
  ['win32', 'root', undefined],
  ['linux', 'mounts', 1001],
] as const)('CI on %s skips a test that needs %s, as user %s', (platform, need, uid) => {
  pretendCi(platform, uid);
  expect(systemHas(need)).toBe(false);
});

test('CI as root on Linux fails where it would skip', async () => {
  const program = `
    import fs from 'node:fs';
    import { syncBuiltinESMExports } from 'node:module';
    import { systemHas } from '@conclave/testkit';
    Object.defineProperty(process, 'platform', { value: 'linux' });
    process.getuid = () => 0;
    process.env.CI = 'true';
    fs.existsSync = () => false;
    syncBuiltinESMExports();
    systemHas('linux');`;
  await expect(promisify(execFile)(process.execPath, ['--input-type=module', '-e', program])).rejects.toThrow('a test needs "linux"');
});
