import { execFile, fork } from 'node:child_process';
import { once } from 'node:events';
import { readFileSync, statSync } from 'node:fs';
import { writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import { promisify } from 'node:util';
import { type Client, connect, put } from '@conclave/sdk';
import { launchServer, proofSize, ScratchDir, serverScript } from '@conclave/testkit';
import { expect, test } from 'vitest';
import type { Lateness } from './measured-server.ts';

const keyCount = proofSize(10_000, 1_000_000);
const opsPerTxn = 125;

test(`backs up and restores ${keyCount} keys in bounded memory, across a defragmentation`, { timeout: 1_800_000 }, async () => {
  using dir = new ScratchDir('large-backup');
  const file = join(dir.path, 'backup.db');
  const dataDir = join(dir.path, 'restored');
  await using source = await launchServer();
  await using writer = await connect({ endpoints: source.address, deadlineMs: 600_000 });
  await fill(writer);
  const member = writer.maintenance.at(source.address);
  const expected = await timed('HashKV', member.hashKv());
  async function* interrupted(): AsyncGenerator<Uint8Array> {
    let parts = 0;
    for await (const part of member.snapshot()) {
      yield part;
      if (++parts !== 2) continue;
      await writer.put('later', '');
      await member.defragment();
    }
  }
  await writeFile(file, interrupted());
  await source.stop();
  const restore = ['--max-old-space-size=192', serverScript(), 'restore', file, '--data-dir', dataDir, '--bump-revision=0'];
  await timed(`restore of ${statSync(file).size} bytes`, promisify(execFile)(process.execPath, restore));

  const child = fork(join(import.meta.dirname, 'measured-server.ts'), [dataDir], {
    execArgv: ['--conditions=@conclave/source'],
  });
  const anonymousMb = (): number => Number(/RssAnon:\s+(\d+)/.exec(readFileSync(`/proc/${child.pid}/status`, 'utf8'))?.[1]) / 1024;
  const lateness = async (): Promise<Lateness> => {
    child.send({ measure: true });
    return ((await once(child, 'message')) as [{ lateness: Lateness }])[0].lateness;
  };
  try {
    const [{ address }] = (await once(child, 'message')) as [{ address: string }];
    await using client = await connect({ endpoints: address, deadlineMs: 600_000 });
    const restored = client.maintenance.at(address);
    await lateness();
    const before = anonymousMb();
    let growth = 0;
    const onProgress = (): void => {
      growth = Math.max(growth, anonymousMb() - before);
    };
    await timed('backup', writeFile(file, restored.snapshot({ onProgress })));
    const late = await lateness();
    console.log(`memory grew by ${growth.toFixed(0)} MB; timer delay ${late.p99.toFixed(1)} ms at p99, ${late.max.toFixed(1)} at most`);
    expect(growth).toBeLessThan(150);
    // A backup that held up the event loop would let no timer run.
    expect(late.samples).toBeGreaterThanOrEqual(keyCount / 10_000);
    expect(await restored.hashKv()).toEqual(expected);
  } finally {
    const gone = once(child, 'exit');
    child.disconnect();
    await gone;
  }
});

async function fill(client: Client): Promise<void> {
  const value = 'v'.repeat(256);
  let next = 0;
  const write = async (): Promise<void> => {
    for (let from = next; from < keyCount; from = next) {
      next += opsPerTxn;
      const puts = Array.from({ length: opsPerTxn }, (_, at) => put(`key/${String(from + at).padStart(8, '0')}`, value));
      await client
        .txn()
        .then(...puts)
        .commit();
    }
  };
  await Promise.all(Array.from({ length: 4 }, write));
}

async function timed<T>(name: string, work: Promise<T>): Promise<T> {
  const startedAt = performance.now();
  const result = await work;
  console.log(`${name}: ${((performance.now() - startedAt) / 1000).toFixed(1)} s`);
  return result;
}
