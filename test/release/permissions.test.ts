// Runs the built packages under Node's permission model.
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { ScratchDir } from '@conclave/testkit';
import { describe, expect, test } from 'vitest';
import { run } from './package/program.ts';

function node(flags: readonly string[], program: string): Promise<string> {
  return run(process.execPath, [...flags, '--no-warnings', '--input-type=commonjs', '--eval', `(async () => { ${program} })()`]);
}

const readOnly = ['--permission', '--allow-fs-read=*'];

describe.each([
  ['ES modules', []],
  ['CommonJS', ['--no-experimental-require-module']],
])('with %s', (_, flags) => {
  test('a server in memory needs no add-on', async () => {
    const program = `
      await using server = await require('@conclave/server').startServer();
      await using client = await require('@conclave/sdk').connect({ endpoints: 'memory', transport: server.transport });
      await client.put('k', 'stored');
      console.log((await client.get('k')).value);`;
    expect(await node([...flags, ...readOnly], program)).toBe('stored\n');
  });

  test('a test cluster needs no add-on', async () => {
    const program = `
      await using c = await require('@conclave/testing').cluster();
      const client = await c.client();
      await c.run(client.put('k', 'stored'));
      console.log((await c.run(client.get('k'))).value);`;
    expect(await node([...flags, ...readOnly], program)).toBe('stored\n');
  });

  test('a server with a data dir loads LMDB when it starts', async () => {
    using dir = new ScratchDir('permissions');
    const program = `
      await using server = await require('@conclave/server').startServer({ dataDir: ${JSON.stringify(dir.path)} });
      console.log('started');`;
    expect(await node(flags, program)).toBe('started\n');
  });
});

test.for([true, false])('a cache is saved (with the permission model: %s)', async (isRestricted) => {
  using dir = new ScratchDir('permissions');
  const cache = join(dir.path, 'flags.json');
  const program = `
    await using server = await require('@conclave/server').startServer();
    await using client = await require('@conclave/sdk').connect({ endpoints: 'memory', transport: server.transport });
    await using shop = await require('@conclave/recipes').flags(client, 'shop', { cache: ${JSON.stringify(cache)} });
    await shop.import({ flags: { 'dark-mode': true } });`;
  await node(isRestricted ? [...readOnly, `--allow-fs-write=${dir.path}`] : [], program);
  expect(readFileSync(cache, 'utf8')).toContain('dark-mode');
});
