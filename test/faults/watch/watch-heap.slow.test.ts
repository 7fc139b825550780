import { fork } from 'node:child_process';
import { once } from 'node:events';
import { existsSync } from 'node:fs';
import { join } from 'node:path';
import { launchServer, serverScript } from '@conclave/testkit';
import { expect, test } from 'vitest';

const isBuilt = existsSync(serverScript());

test.skipIf(!isBuilt)(`10,000 watches take at most 2 kB each${isBuilt ? '' : ' (skipped: it is not built)'}`, async () => {
  await using server = await launchServer();
  const program = join(import.meta.dirname, 'watch-heap.mjs');
  const child = fork(program, [server.address, '10000'], { execArgv: ['--expose-gc'] });
  try {
    const [{ bytes }] = await once(child, 'message');
    expect(bytes).toBeLessThanOrEqual(2_048);
  } finally {
    child.kill();
  }
});
