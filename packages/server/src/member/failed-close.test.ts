import { join } from 'node:path';
import { ScratchDir } from '@conclave/testkit';
import { expect, test } from 'vitest';
import { lockForReading } from '../storage/data-dir.ts';
import { startServer } from './server.ts';

test.each([true, false])('close releases the data dir (the database reports an error: %s)', async (isFailing) => {
  using dir = new ScratchDir('failed-close');
  const dataDir = join(dir.path, 'data');
  const server = await startServer({
    dataDir,
    storage: {
      backend(usual) {
        const backend = usual();
        const close = backend.close.bind(backend);
        if (isFailing) backend.close = () => close().then(() => Promise.reject(new Error('EIO')));
        return backend;
      },
    },
  });
  const [closed] = await Promise.allSettled([server.close()]);
  expect(closed.status).toBe(isFailing ? 'rejected' : 'fulfilled');
  await (await lockForReading(dataDir)).close();
});
