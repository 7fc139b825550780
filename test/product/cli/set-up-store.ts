import { type Client, connect } from '@conclave/sdk';
import { startServer } from '@conclave/server';
import { ScratchDir } from '@conclave/testkit';
import { afterAll } from 'vitest';

/** Starts a server with a client and a scratch folder, which last until the tests of the calling file have ended. */
export async function setUpStore(name: string): Promise<{ url: string; client: Client; scratch: ScratchDir }> {
  const server = await startServer({ listen: '127.0.0.1:0' });
  const url = server.endpoints[0] ?? '';
  const client = await connect(url);
  const scratch = new ScratchDir(name);
  afterAll(async () => {
    scratch[Symbol.dispose]();
    await client.close().finally(() => server.close());
  });
  return { url, client, scratch };
}
