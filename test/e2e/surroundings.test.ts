// Programs in special environments: with fake timers, bundled into one file, and without the dependencies of unused recipes.
import { mkdtempSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import { connect } from '@conclave/sdk';
import { startServer } from '@conclave/server';
import { build } from 'esbuild';
import { afterEach, expect, test, vi } from 'vitest';
import { run } from '../package/program.ts';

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
const hook = `export async function resolve(name, context, next) {
  if (['yaml', 'cborg', 'croner', 'dotenv', '@cfworker', 'undici', '@openfeature', '@grpc'].includes(name.split('/')[0])) throw new Error(name + ' is loaded');
  return next(name, context);
}`;
const refusing = `import { register } from 'node:module'; register(${JSON.stringify(`data:text/javascript,${encodeURIComponent(hook)}`)});`;

test('importing lock() does not load the dependencies of other recipes', async () => {
  const load = async (text: string): Promise<string> =>
    run(process.execPath, ['--import', `data:text/javascript,${encodeURIComponent(refusing)}`, '--input-type=module', '--eval', text]);
  expect(await load(`import { lock } from '@conclave/recipes'; console.log(typeof lock);`)).toBe('function\n');
  await expect(load(`import 'yaml';`)).rejects.toThrow('yaml is loaded');
});
