// Programs in special environments: with fake timers, bundled, with linked packages, and without the dependencies of unused recipes.
import { cpSync, mkdirSync, mkdtempSync, readdirSync, rmSync, symlinkSync, writeFileSync } from 'node:fs';
import { join, resolve } from 'node:path';
import { connect } from '@conclave/sdk';
import { startServer } from '@conclave/server';
import { newSecret } from '@conclave/server/internal/secret';
import { freePort, ScratchDir } from '@conclave/testkit';
import { build } from 'esbuild';
import { afterEach, expect, test, vi } from 'vitest';
import { run, withModuleHook } from '../../../release/package/program.ts';

afterEach(() => void vi.useRealTimers());

test('clients and servers work while a test uses fake timers', async () => {
  await using server = await startServer();
  await using client = await connect({ endpoints: 'memory', transport: server.transport });
  vi.useFakeTimers();
  await client.put('greeting', 'hello');
  expect((await client.get('greeting'))?.value).toBe('hello');
});

const program = `
import { connect } from '@conclave/sdk';
import { startServer } from '@conclave/server';
async function main() {
  const server = await startServer({ dataDir: process.argv[2] });
  const client = await connect({ endpoints: 'memory', transport: server.transport });
  await client.put('greeting', 'hello');
  console.log((await client.get('greeting')).value);
  await client.close();
  await server.close();
}
main();
`;

test('a server writes to its data dir from a CommonJS bundle', async () => {
  // Inside the repository, where the external packages are installed.
  const dir = mkdtempSync(join('.cache', 'bundle-'));
  try {
    const outfile = join(dir, 'service.cjs');
    const external = ['lmdb', 'fs-native-extensions'];
    const stdin = { contents: program, resolveDir: '.' };
    await build({
      stdin,
      outfile,
      external,
      bundle: true,
      platform: 'node',
      format: 'cjs',
      conditions: ['@conclave/source'],
      logLevel: 'error',
    });
    expect(await run(process.execPath, [outfile, join(dir, 'data')])).toBe('hello\n');
  } finally {
    rmSync(dir, { recursive: true, force: true });
  }
});

/** Module hook that rejects imports of packages that only some recipes need. */
const hook = `export function resolve(name, context, next) {
  if (['yaml', 'cborg', 'json-logic-engine', 'croner', 'dotenv', '@cfworker', 'undici', '@openfeature', '@grpc'].includes(name.split('/')[0])) throw new Error(name + ' is loaded');
  if (name.startsWith('./libraries/')) throw new Error(name + ' is loaded');
  return next(name, context);
}`;

test('importing lock() does not load the dependencies of other recipes', async () => {
  const load = async (text: string): Promise<string> =>
    run(process.execPath, [...withModuleHook(hook), '--input-type=module', '--eval', text]);
  expect(await load(`import { lock } from '@conclave/recipes'; console.log(typeof lock);`)).toBe('function\n');
  await expect(load(`import 'yaml';`)).rejects.toThrow('yaml is loaded');
});

test('members flush and hash on their threads under --input-type=module', async () => {
  using dir = new ScratchDir('one-liner');
  const text = `
    import { connect } from '@conclave/sdk';
    import { startCluster } from '@conclave/server';
    const cluster = await startCluster({ dataDir: ${JSON.stringify(dir.path)} });
    const client = await connect({ endpoints: 'memory', transport: cluster.members[0].transport, deadlineMs: 60_000 });
    await client.users.add('ann', { password: 'secret' });
    await Promise.all(Array.from({ length: 32 }, (_, at) => client.put('key' + at, 'x'.repeat(8_000))));
    await client.close();
    await cluster.close();
    console.log('written');`;
  expect(await run(process.execPath, ['--input-type=module', '--eval', text])).toBe('written\n');
});

test('the command writes into a pipe while its dependencies are links', async () => {
  using dir = new ScratchDir('linked');
  const modules = join(dir.path, 'node_modules');
  mkdirSync(modules);
  for (const name of readdirSync('node_modules'))
    if (name !== '@conclave') symlinkSync(resolve('node_modules', name), join(modules, name), 'junction');
  cpSync('packages', join(modules, '@conclave'), { recursive: true, filter: (path) => !/(src|cjs|\.ts|\.map)$/.test(path) });
  const conclave = (...words: string[]): Promise<string> =>
    run(process.execPath, [join(modules, '@conclave/cli/bin/conclave.js'), ...words]);
  const secretFile = join(dir.path, 'secret');
  writeFileSync(secretFile, newSecret(Date.now()), { mode: 0o600 });
  const url = `127.0.0.1:${await freePort()}`;
  await expect(conclave('locks', '--secret-file', secretFile, '--url', url, '--timeout', '200ms')).rejects.toThrow('exited with code 4');
});
