import { fork } from 'node:child_process';
import { once } from 'node:events';
import { startServer } from '@conclave/server';
import { expect, onTestFinished, test } from 'vitest';

test.for(['', 'shop/'])("long-lived objects keep no block of Node's buffer pool alive, in the namespace %j", async (namespace) => {
  await using server = await startServer({ listen: '127.0.0.1:0' });
  const child = fork(new URL('kept-bytes.ts', import.meta.url), [server.endpoints[0] as string, namespace], { execArgv: ['--expose-gc'] });
  onTestFinished(() => void child.kill());
  const [{ kibByKind }] = (await once(child, 'message')) as [{ kibByKind: Record<string, number> }];
  // A block has 64 KiB. The connection's own buffers come and go, and add a few KiB to each object.
  expect(Object.entries(kibByKind).filter(([, kib]) => kib > 20)).toEqual([]);
});
