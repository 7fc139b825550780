// Runs the shell blocks of the manual that have no test of their own, as printed. See test/docs/shell-blocks.ts.
import { spawnSync } from 'node:child_process';
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { join, resolve } from 'node:path';
import { blocksOf, eventually, launchServer, ScratchDir } from '@conclave/testkit';
import { onEveryTarget } from '@conclave/testkit/vitest';
import { expect, onTestFinished, test } from 'vitest';
import { hasOnlyCommands, remainingBlocks, shellBlocks } from '../../docs/shell-blocks.ts';
import { hasTerminal, shell, shellInTerminal } from './conclave.ts';
import { openKit, openShop, storeOf } from './small-shop.ts';

const scripts = new Map([['packages/cli/README.md', blocksOf('packages/cli/README.md', ['sh']).join('\n')]]);
for (const { topic, code } of remainingBlocks.filter(hasOnlyCommands)) scripts.set(topic, `${scripts.get(topic) ?? ''}${code}`);

onEveryTarget('the commands of the manual', (target) => {
  test.runIf(hasTerminal).each([...scripts])('runs every line of %s', async (topic, script) => {
    using dir = new ScratchDir('guide');
    await (topic === 'kit' ? openKit(target, 'cart/') : openShop(target, 'cart/'));
    const session = shellInTerminal(script, { ...storeOf(target), cwd: dir.path });
    let answered = 0;
    let isOver = false;
    void session.ended.then(() => {
      isOver = true;
    });
    const answer = (): boolean => {
      for (; answered < session.stdout.split('[y/N]').length - 1; answered++) session.type('y\r');
      return isOver;
    };
    await eventually('the page has run', answer, 600_000);
    expect((await session.ended).code, session.stdout).toBe(0);
    expect(session.stdout).not.toContain('warning');
  });
});

function block(begins: string): string {
  const found = shellBlocks.find(({ code }) => code.startsWith(begins));
  if (found === undefined) throw new Error(`no block of the manual begins with "${begins}"`);
  return found.code;
}

test('puts the commands on the path', async () => {
  const { stdout } = await shell(`${block('export PATH="$PWD')}cd /; command -v conclave conclave-server`);
  expect(stdout.trim().split('\n')).toEqual(['conclave', 'conclave-server'].map((name) => resolve('node_modules', '.bin', name)));
});

test('bundles a program with a server', async () => {
  // Inside the repository, so that esbuild and Node find the packages.
  mkdirSync('.cache', { recursive: true });
  const cwd = mkdtempSync(join('.cache', 'bundle-'));
  onTestFinished(() => rmSync(cwd, { recursive: true, force: true }));
  const service = `import { lock } from '@conclave/recipes';
    import { connect } from '@conclave/sdk';
    import { startServer } from '@conclave/server';
    startServer({ dataDir: 'data' }).then(async (server) => {
      const client = await connect({ endpoints: server.name, transport: server.transport });
      await lock(client, 'bundle', () => console.log('locked'));
      await client.close();
      await server.close();
    });`;
  writeFileSync(join(cwd, 'service.js'), service);
  const lines = `PATH='${resolve('node_modules', '.bin')}':$PATH\n${block('esbuild service.js --external')}node service.mjs`;
  expect(await shell(lines, { cwd })).toMatchObject({ code: 0, stdout: 'locked\n' });
});

test.runIf(spawnSync('curl', ['--version']).status === 0)('puts, reads and watches with curl', async () => {
  await using server = await launchServer();
  // The watch never ends by itself, so the test ends it after its first line.
  const lines = block('curl localhost')
    .replaceAll('localhost:2379', server.address)
    .replace(/^curl -N .*/m, 'head -1 <($&); kill $!');
  const { code, stdout } = await shell(lines);
  expect(stdout).toMatch(/"value":"YmFy".*"created":true/s);
  expect(code).toBe(0);
});
