import { execFileSync, spawn } from 'node:child_process';
import { once } from 'node:events';
import * as fs from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { systemHas } from '@conclave/testkit';
import { silentLog } from '@conclave/wire';
import { afterEach, beforeEach, describe, expect, test } from 'vitest';
import { openDataDir } from './data-dir.ts';

let around: string;
let path: string;

beforeEach(() => {
  around = fs.mkdtempSync(join(tmpdir(), 'conclave-data-dir-'));
  path = join(around, 'data');
});

afterEach(() => fs.rmSync(around, { recursive: true, force: true }));

const mode = (name: string): string => (fs.statSync(join(path, name)).mode & 0o777).toString(8);

/** Program that locks a whole file with the library, and prints whether it could. It hides Alpine, where that does not load. */
const earlierLock = `
  const fs = require('node:fs');
  fs.existsSync = () => false;
  console.log(String(require('fs-native-extensions').tryLock(fs.openSync(process.argv[1], 'r+'))));`;

function linkAway(from: string): void {
  fs.rmSync(from, { recursive: true, force: true });
  fs.mkdirSync(join(around, 'disk'), { mode: 0o700 });
  fs.symlinkSync(join(around, 'disk'), from);
}

describe('data dir', () => {
  test('is created with its layout, for its owner only', async () => {
    const dataDir = await openDataDir(path);
    expect(fs.readFileSync(join(path, 'FORMAT'), 'utf8')).toBe('conclave data format 2\n');
    if (systemHas('posix')) expect(['', 'member', 'member/state'].map(mode)).toEqual(['700', '700', '700']);
    if (systemHas('posix')) expect(['FORMAT', 'LOCK'].map(mode)).toEqual(['600', '600']);
    expect(dataDir.walPath).toBe(join(fs.realpathSync.native(path), 'member', 'wal'));
    await dataDir.close();
    await (await openDataDir(path)).close();
  });

  test.runIf(systemHas('links'))('refuses a second server of the same process, on any path, until the first has closed it', async () => {
    const dataDir = await openDataDir(path);
    const link = join(around, 'link');
    fs.symlinkSync(around, link);
    await expect(openDataDir(path)).rejects.toMatchObject({ code: 'data-dir-locked' });
    await expect(openDataDir(join(link, 'data'))).rejects.toMatchObject({ code: 'data-dir-locked' });
    await dataDir.close();
    await dataDir.close();
    await (await openDataDir(path)).close();
  });

  // A LOCK that was removed and created again is free although another process uses the folder. Then only FORMAT shows the use.
  test.each(['LOCK', 'FORMAT'])(
    'refuses a process while another one has locked %s, and accepts it once the other was killed',
    async (name) => {
      await (await openDataDir(path)).close();
      const script = `${earlierLock} setInterval(() => {}, 1000);`;
      const holder = spawn(process.execPath, ['-e', script, join(path, name)], {
        cwd: import.meta.dirname,
        stdio: ['ignore', 'pipe', 'inherit'],
      });
      const [said] = await once(holder.stdout, 'data');
      expect(String(said)).toBe('true\n');
      await expect(openDataDir(path)).rejects.toThrow(`data dir ${path} is in use by another process`);
      holder.kill('SIGKILL');
      await once(holder, 'exit');
      await (await openDataDir(path)).close();
    },
  );

  test.each(['LOCK', 'FORMAT'])('keeps an earlier release from locking %s', async (name) => {
    const dataDir = await openDataDir(path);
    const other = execFileSync(process.execPath, ['-e', earlierLock, join(path, name)], { cwd: import.meta.dirname });
    await dataDir.close();
    expect(String(other)).toBe('false\n');
  });

  test('stays closed to a process that had a fatal error in it', async () => {
    const dataDir = await openDataDir(path);
    dataDir.poison();
    await expect(openDataDir(path)).rejects.toMatchObject({ code: 'data-dir-unusable' });
    await dataDir.close();
    await expect(openDataDir(path)).rejects.toThrow('only another process may open it again');
    const other = execFileSync(process.execPath, ['-e', earlierLock, join(path, 'LOCK')], { cwd: import.meta.dirname });
    expect(String(other)).toBe('true\n');
  });

  test('refuses a newer or unknown format, and leaves it unchanged', async () => {
    await (await openDataDir(path)).close();
    fs.writeFileSync(join(path, 'FORMAT'), 'conclave data format 3\n');
    await expect(openDataDir(path)).rejects.toMatchObject({ code: 'format-newer' });
    fs.writeFileSync(join(path, 'FORMAT'), 'something');
    await expect(openDataDir(path)).rejects.toMatchObject({ code: 'format-unknown' });
    fs.writeFileSync(join(path, 'FORMAT'), 'conclave data format 1\n');
    await (await openDataDir(path)).close();
  });

  test.runIf(systemHas('posix')).each<[string, () => void, string[]]>([
    ['has mode 755', () => fs.chmodSync(path, 0o755), ['accessible to other users']],
    ['has mode 2777', () => fs.chmodSync(path, 0o2777), ['every user may write']],
    ['has other files', () => fs.writeFileSync(join(path, '.bashrc'), ''), ['contains other files']],
    ['belongs to another user', () => systemHas('root') && fs.chownSync(path, 1000, 1000), []],
    ['is a link', () => linkAway(path), []],
    ['has a link to another disk as member', () => linkAway(join(path, 'member')), []],
  ])('may be a folder that %s, and keeps its own files private', async (_name, prepare, expected) => {
    fs.mkdirSync(path, { mode: 0o700 });
    prepare();
    const before = mode('');
    for (const _start of ['first', 'second']) {
      const warnings: object[] = [];
      await (
        await openDataDir(path, { ...silentLog, warn: (fields, message) => void warnings.push({ message, hasCode: 'code' in fields }) })
      ).close();
      expect(warnings).toEqual(
        expected.map((words) => ({ message: expect.stringContaining(words), hasCode: words.includes('may write') })),
      );
      expect(['', 'member', 'FORMAT', 'LOCK'].map(mode)).toEqual([before, '700', '600', '600']);
    }
  });

  test.runIf(systemHas('posix'))('closes its files again after a mount has opened them to the group', async () => {
    await (await openDataDir(path)).close();
    for (const name of ['member', 'member/state', 'FORMAT', 'LOCK']) fs.chmodSync(join(path, name), 0o770);
    await (await openDataDir(path)).close();
    expect(['member', 'FORMAT', 'LOCK'].map(mode)).toEqual(['700', '600', '600']);
  });

  test.runIf(systemHas('links'))('does not write through a link that was left under the name of its temporary file', async () => {
    fs.mkdirSync(path);
    fs.writeFileSync(join(around, 'thesis.tex'), 'chapter 1');
    fs.symlinkSync(join(around, 'thesis.tex'), join(path, 'FORMAT.tmp'));
    await (await openDataDir(path)).close();
    expect(fs.readFileSync(join(around, 'thesis.tex'), 'utf8')).toBe('chapter 1');
  });

  test.each(['member/wal', 'unfinished-restore-a1b2c3'])('refuses a folder that has %s and no FORMAT', async (name) => {
    fs.mkdirSync(join(path, name), { recursive: true });
    await expect(openDataDir(path)).rejects.toMatchObject({
      code: 'format-unknown',
      message: expect.stringContaining('but no file FORMAT'),
    });
  });

  test('refuses a file, and a path below a file', async () => {
    fs.writeFileSync(path, '');
    await expect(openDataDir(path)).rejects.toThrow('is not a folder');
    await expect(openDataDir(join(path, 'no', 'such'))).rejects.toMatchObject({ code: 'data-dir-unusable' });
  });

  test.runIf(systemHas('links'))('refuses a link to nothing', async () => {
    fs.symlinkSync(join(around, 'unmounted'), join(around, 'link'));
    await expect(openDataDir(join(around, 'link'))).rejects.toThrow('is a link to nothing');
  });

  test('is created with its parent folders', async () => {
    await (await openDataDir(join(path, 'cluster', 'm1'))).close();
    if (systemHas('posix')) expect(['', 'cluster', 'cluster/m1'].map(mode)).toEqual(['700', '700', '700']);
  });

  test('may be the root of a new volume', async () => {
    fs.mkdirSync(join(path, 'lost+found'), { recursive: true, mode: 0o700 });
    await (await openDataDir(path)).close();
    expect(fs.readdirSync(path)).toContain('FORMAT');
  });

  test('of etcd is refused with the steps to move its data', async () => {
    fs.mkdirSync(join(path, 'member', 'snap'), { recursive: true, mode: 0o700 });
    fs.writeFileSync(join(path, 'member', 'snap', 'db'), '');
    await expect(openDataDir(path)).rejects.toThrow(/is a data dir of etcd.*conclave-server restore/);
  });

  test('completes a creation that was interrupted', async () => {
    fs.mkdirSync(path, { mode: 0o700 });
    fs.writeFileSync(join(path, 'LOCK'), '');
    fs.writeFileSync(join(path, 'FORMAT.tmp'), 'concl');
    await (await openDataDir(path)).close();
    expect(fs.readdirSync(path).sort()).toEqual(['FORMAT', 'LOCK', 'member']);
  });
});
