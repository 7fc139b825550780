import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { connect, prefix } from '@conclave/sdk';
import { startServer } from '@conclave/server';
import { blocksOf, eventually, systemHas } from '@conclave/testkit';
import { expect, onTestFinished, test } from 'vitest';
import { checkFirstExample } from './runner.ts';

test('the first program of the README runs as printed', (context) => checkFirstExample('README.md', {}, context));

test.runIf(systemHas('posix'))('the worker of the README survives a restart of the store, and ends cleanly at SIGTERM', async () => {
  let server = await startServer({ listen: '127.0.0.1:0' });
  onTestFinished(() => server.close());
  const [address = ''] = server.endpoints;
  const program = `${blocksOf('README.md', ['ts worker'])[0]}`.replace('127.0.0.1:2379', address);
  const worker = spawn(process.execPath, ['--input-type=module', '--eval', program]);
  onTestFinished(() => void worker.kill('SIGKILL'));
  const output = { stdout: '', stderr: '' };
  for (const name of ['stdout', 'stderr'] as const) worker[name].on('data', (chunk) => (output[name] += chunk));
  await eventually('it works', () => output.stdout !== '');

  await server.close();
  server = await startServer({ listen: address });
  await using client = await connect(address, { deadlineMs: 60_000 });
  await eventually('it leads again', async () => (await client.list(prefix('cart/mailer/'))).count > 0);
  output.stdout = '';
  await eventually('it works again', () => output.stdout !== '');

  worker.kill('SIGTERM');
  expect(await once(worker, 'close')).toEqual([0, null]);
  expect((await client.list(prefix('cart/mailer/'))).count).toBe(0);
  expect(output.stderr).not.toMatch(/^ +at /m);
});
