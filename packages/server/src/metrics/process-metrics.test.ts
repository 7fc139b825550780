import { expect, test, vi } from 'vitest';
import { startServer } from '../member/server.ts';

test.each(['metrics', 'debug/vars'])('serves /%s where Node cannot read its memory, as on Linux without /proc', async (path) => {
  await using server = await startServer({ listen: '127.0.0.1:0' });
  const fail = (): never => {
    throw Object.assign(new Error('no such file'), { code: 'ENOENT', syscall: 'uv_resident_set_memory' });
  };
  using usage = vi.spyOn(process, 'memoryUsage').mockImplementation(fail);
  Object.assign(usage, { rss: fail });
  expect((await fetch(`http://${server.endpoints[0]}/${path}`)).status).toBe(200);
});
