import { KV, Maintenance } from '@conclave/protocol';
import { VirtualRuntime } from '@conclave/testing';
import { RawClient, ScratchDir, systemHas } from '@conclave/testkit';
import { expect, onTestFinished, test, vi } from 'vitest';
import { startServer } from '../member/server.ts';
import { loadLmdb } from '../storage/backend/lmdb.ts';
import { ShrinkableBackend } from '../storage/backend/shrinkable-backend.ts';
import { Defragmenter } from './defragmenter.ts';

await loadLmdb();

test.runIf(systemHas('posix'))('a starting member defragments its database only if that frees as much as the threshold', async () => {
  using dir = new ScratchDir('defragment');
  const key = Buffer.from('key');
  const sizes: number[] = [];
  for (const bootstrapDefragThresholdMegabytes of [0, 100, 3]) {
    await using server = await startServer({ dataDir: dir.path, bootstrapDefragThresholdMegabytes });
    const client = new RawClient(server.transport(server.name));
    if (sizes.length === 0) {
      for (const bytes of [1e6, 1e6, 1e6, 1e6, 1e6, 1e6, 1]) await client.unary(KV.methods.put, { key, value: Buffer.alloc(bytes) });
      // The first compaction waits until the values are in the file.
      for (const revision of [1, 8]) await client.unary(KV.methods.compact, { revision, physical: true });
    }
    expect((await client.unary(KV.methods.range, { key })).response?.kvs).toMatchObject([{ version: 7 }]);
    sizes.push((await client.unary(Maintenance.methods.status, {})).response!.dbSize);
  }
  expect(sizes[1]).toBeGreaterThan(6e6);
  expect(sizes[2]).toBeLessThan(2e6);
});

test('a member on Windows refuses to defragment, and says why', async () => {
  using dir = new ScratchDir('defragment');
  const runtime = new VirtualRuntime();
  const platform = vi.spyOn(process, 'platform', 'get').mockReturnValue('win32');
  onTestFinished(() => platform.mockRestore());
  const store = new ShrinkableBackend({ path: dir.path, runtime });
  platform.mockRestore();
  const defragmenter = new Defragmenter({ runtime, store, compactor: { done: () => Promise.resolve() }, room: { isShort: false } });
  await expect(defragmenter.run().finally(() => store.close())).rejects.toThrow('cannot defragment: Windows cannot replace');
});

test('requests during a defragmentation share one more, also if it fails', async () => {
  const runtime = new VirtualRuntime();
  let runs = 0;
  const defragment = async (): Promise<void> => {
    await new Promise<void>((resolve) => runtime.timer(100, resolve));
    if (++runs === 1) throw Object.assign(new Error('too few bytes'), { code: 'ENOSPC' });
  };
  const store = { defragment, size: () => ({ total: 2, inUse: 1 }) };
  const defragmenter = new Defragmenter({ runtime, store, compactor: { done: () => Promise.resolve() }, room: { isShort: false } });
  const first = defragmenter.run().catch(String);
  await runtime.advance(50);
  await runtime.run(Promise.all([defragmenter.run(), defragmenter.run(), defragmenter.run()]));
  expect(await first).toContain('cannot defragment: too few bytes; free enough disk space');
  expect(runs).toBe(2);
});
