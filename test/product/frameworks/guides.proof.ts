// Follows the guides for NestJS and Fastify in TypeScript: compiles their files as a user would, and runs them.
import { mkdirSync, rmSync, writeFileSync } from 'node:fs';
import { join, resolve } from 'node:path';
import { startServer } from '@conclave/server';
import { blocksOf, eventually, freePort } from '@conclave/testkit';
import { expect, onTestFinished, test } from 'vitest';
import { Program, run } from '../../release/package/program.ts';

/** Compiles files inside the repository, where they find the packages. Returns their folder. */
async function compile(name: string, files: Readonly<Record<string, string>>): Promise<string> {
  const cwd = join('.cache', 'framework-guides', name);
  rmSync(cwd, { recursive: true, force: true });
  mkdirSync(cwd, { recursive: true });
  const config = { extends: resolve('examples/frameworks/tsconfig.json'), compilerOptions: { outDir: '.' }, files: Object.keys(files) };
  for (const [file, code] of Object.entries({ ...files, 'tsconfig.json': JSON.stringify(config) })) writeFileSync(join(cwd, file), code);
  await run(process.execPath, [resolve('node_modules/@typescript/native/bin/tsc')], { cwd });
  return cwd;
}

function start(cwd: string, ...command: string[]): Program {
  const program = new Program(command, cwd);
  onTestFinished(() => program.end());
  return program;
}

test('the guide for NestJS runs as printed', async () => {
  const guide = 'docs/guides/frameworks.md#nestjs';
  await using server = await startServer({ listen: '127.0.0.1:0' });
  const [url = '', port] = [server.endpoints[0], await freePort()];
  const named = blocksOf(guide).map((code) => [
    /^\/\/ (\S+)/.exec(code)?.[1],
    code.replace('127.0.0.1:2379', url).replace('listen(3000)', `listen(${port}, '127.0.0.1')`),
  ]);
  const files: Record<string, string> = Object.fromEntries(named);
  const main = files['main.ts']?.replace(
    "{ AppModule } from './app.module.js'",
    "{ conclaveModule as AppModule } from './conclave.module.js'",
  );
  const cwd = await compile('nestjs', { ...files, 'other-main.ts': main?.replace('app.enableShutdownHooks();', '') ?? '' });
  const ask = async (path: string, method = 'GET'): Promise<string> => (await fetch(`http://127.0.0.1:${port}${path}`, { method })).text();

  expect(await run(process.execPath, ['--test-reporter=tap', 'cart.spec.js'], { cwd })).toContain('# pass 1');

  const service = start(cwd, process.execPath, 'main.js');
  await service.says(/this instance leads/);
  expect(await eventually('it answers', () => ask('/cart').catch(() => false as const))).toBe('{"limit":10,"isNew":false}');
  expect(await ask('/cart/7/pay', 'POST')).toMatch(/^paid 7 with the token \d+$/);
  expect(JSON.parse(await ask('/ready')).info).toEqual({ conclave: { status: 'up', store: 'ready' } });
  const conclave = (...words: string[]): Promise<string> => run(process.execPath, ['packages/cli/bin/conclave.js', ...words, '--url', url]);
  for (const line of blocksOf(guide, ['sh']).join('').trim().split('\n')) await conclave(...line.split(' ').slice(2));
  await eventually('it follows the changes', async () => (await ask('/cart')) === '{"limit":20,"isNew":true}');
  await conclave('jobs', 'run', 'cart/report', '--yes');
  await service.says(/report for 20/);
  await service.end();
  expect(await service.exited).toBe(0);
  expect(service.output).not.toMatch(/WARN|ERROR/);

  // The exit code must not depend on enableShutdownHooks.
  const token = crypto.randomUUID();
  const other = start(cwd, 'env', `STORE_URL=${url}`, `DASHBOARD_TOKEN=${token}`, process.execPath, 'other-main.js');
  expect(await eventually('it answers', () => ask(`/admin/conclave?token=${token}`).catch(() => false as const))).toContain('<script');
  await other.end();
  expect(await other.exited).toBe(0);
});

test('the guide for Fastify compiles with its typed settings, and runs as printed', async () => {
  await using server = await startServer({ listen: '127.0.0.1:0' });
  const program = blocksOf('docs/guides/frameworks.md#fastify')
    .join('\n')
    .replace('127.0.0.1:2379', server.endpoints[0] ?? '');
  const cwd = await compile('fastify', { 'main.ts': `${program}console.log(conclave.settings.value.limit.toFixed(1));\n` });
  expect(await run(process.execPath, ['main.js'], { cwd })).toBe('{"settings":{"limit":10},"checkout":"old"}\ntrue\n10.0\n');
});
