// A service in Fastify. While `conclave dev` runs, start it several times with `node fastify.mts`, and stop any of them.
// Variables: STORE_URL, PORT, and CACHE_DIR to start while the store is down.
import type { AddressInfo } from 'node:net';
import conclavePlugin from '@conclave/frameworks/fastify';
import type { Lock } from '@conclave/recipes';
import Fastify from 'fastify';
import { z } from 'zod';
import { database } from './database.mts';

declare module '@conclave/frameworks/fastify' {
  interface Settings {
    greeting: string;
  }
}

const { STORE_URL = '127.0.0.1:2379', PORT = '0', CACHE_DIR } = process.env;
const app = Fastify();
await app.register(conclavePlugin, {
  name: 'orders',
  url: STORE_URL,
  cacheDir: CACHE_DIR,
  settings: { schema: z.object({ greeting: z.string().default('hello') }) },
});
const { conclave } = app;
app.addHook('onClose', async () => database.close());

const updateLedger = async (_held: Lock, dueAt: Date): Promise<void> => {
  console.log(`begins ${dueAt.toISOString()}`);
  await conclave.lock('ledger', () => database.write(`ends ${dueAt.toISOString()}`));
};
await conclave.schedule('ledger', '* * * * * *', updateLedger, { missed: 'all' });

app.get('/', () => conclave.settings.value.greeting);
app.post<{ Params: { id: string } }>('/orders/:id', async ({ params: { id } }) => {
  await conclave.lock(`orders/${id}`, () => database.write(`order ${id}`));
  return 'saved';
});

await app.listen({ port: Number(PORT), host: '127.0.0.1' });
console.log(`listens on ${(app.server.address() as AddressInfo).port}`);
