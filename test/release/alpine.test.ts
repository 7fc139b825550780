// The loader of fs-native-extensions knows Alpine by a file. Only that loader is told of it here: lmdb would choose its build for musl.

import { startServer } from '@conclave/server';
import { ScratchDir, systemHas } from '@conclave/testkit';
import { describe, expect, test } from 'vitest';
import { run } from './package/program.ts';

const pretence = `
  const fs = require('node:fs');
  const { existsSync } = fs;
  fs.existsSync = (path) => (path === '/etc/alpine-release' && new Error().stack.includes('require-addon')) || existsSync(path);
  require('node:assert').throws(() => require('fs-native-extensions'), { code: 'ADDON_NOT_FOUND' });`;

describe.runIf(systemHas('linux')).each([
  ['ES modules', []],
  ['CommonJS', ['--no-experimental-require-module']],
])('on Alpine, with %s', (_, flags) => {
  function start(options: object): Promise<string> {
    const program = `${pretence}
      require('@conclave/testing');
      require('@conclave/server').startServer(${JSON.stringify(options)})
        .then((server) => server.close())
        .then(() => console.log('started'), (error) => console.log(error.code));`;
    return run(process.execPath, [...flags, '--no-warnings', '--input-type=commonjs', '--eval', program]);
  }

  test('a server starts in memory', async () => {
    expect(await start({})).toBe('started\n');
  });

  test('a server gets a data dir only after a server on another Linux has closed it', async () => {
    using dir = new ScratchDir('alpine');
    await using other = await startServer({ dataDir: dir.path });
    expect(await start({ dataDir: dir.path })).toBe('data-dir-locked\n');
    await other.close();
    expect(await start({ dataDir: dir.path })).toBe('started\n');
  });
});
