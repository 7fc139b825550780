import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { ScratchDir } from '@conclave/testkit';
import { expect, test } from 'vitest';

/** Ends while the engine is in a long transaction: first a worker that is terminated, then the process itself, which exits. */
const program = `
import { isMainThread, parentPort, Worker, workerData } from 'node:worker_threads';

const { LmdbBackend, loadLmdb } = await import(${JSON.stringify(new URL('./lmdb.ts', import.meta.url).href)});
await loadLmdb();

async function beginCommit(path) {
  const backend = new LmdbBackend({ path, runtime: { endOfTurn: setImmediate, timer: () => ({ cancel() {} }) } });
  const row = (n) => ({ table: 'head', key: Buffer.from(String(n * 7919 % 100_003)), value: Buffer.alloc(50) });
  await backend.commit({ rows: [row(0)] });
  await new Promise((handedOver) => {
    void backend.commit({ rows: (function* () {
      for (let n = 0; n < 100_000; n++) yield row(n);
      handedOver();
    })() });
  });
  await new Promise((resolve) => setTimeout(resolve, 100));
}

if (isMainThread) {
  const worker = new Worker(new URL(import.meta.url), { workerData: process.argv[2] + '/worker' });
  await new Promise((resolve) => worker.once('message', resolve));
  await worker.terminate();
  process.stdout.write('terminated');
  await beginCommit(process.argv[2] + '/main');
  process.exit(7);
}
await beginCommit(workerData);
parentPort.postMessage('begun');
`;

test('lets a terminated worker and an exiting process end at once during a commit', async () => {
  using dir = new ScratchDir('exit');
  const file = join(dir.path, 'program.mjs');
  writeFileSync(file, program);
  const child = spawn(process.execPath, ['--conditions=@conclave/source', file, dir.path], {
    stdio: ['ignore', 'pipe', 'inherit'],
    timeout: 25_000,
    killSignal: 'SIGKILL',
  });
  let said = '';
  child.stdout.on('data', (text) => {
    said += String(text);
  });
  expect(await once(child, 'close')).toEqual([7, null]);
  expect(said).toBe('terminated');
});
