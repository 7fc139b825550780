// A service in Hono. While `conclave dev` runs, start it several times with `node hono.mts`, and stop any of them.
// Variables: STORE_URL, PORT, and CACHE_DIR to start while the store is down.
import type { AddressInfo } from 'node:net';
import { registerServer } from '@conclave/frameworks';
import { config, lock, schedule } from '@conclave/recipes';
import { connect } from '@conclave/sdk';
import { serve } from '@hono/node-server';
import { Hono } from 'hono';
import { z } from 'zod';
import { database } from './database.mts';

const { STORE_URL = '127.0.0.1:2379', PORT = '0', CACHE_DIR } = process.env;
const lazy = CACHE_DIR !== undefined;
const client = await connect(STORE_URL, { lazy });
const settings = await config(client, 'orders', {
  schema: z.object({ greeting: z.string().default('hello') }),
  cache: CACHE_DIR && `${CACHE_DIR}/settings.json`,
});

await schedule(client, 'ledger', '* * * * * *', { missed: 'all' }, async (_held, dueAt) => {
  console.log(`begins ${dueAt.toISOString()}`);
  await lock(client, 'ledger', () => database.write(`ends ${dueAt.toISOString()}`));
});

const app = new Hono();
app.get('/', (c) => c.text(settings.value.greeting));
app.post('/orders/:id', async (c) => {
  const id = c.req.param('id');
  await lock(client, `orders/${id}`, () => database.write(`order ${id}`));
  return c.text('saved');
});

const server = serve({ fetch: app.fetch, port: Number(PORT), hostname: '127.0.0.1' });
await registerServer(client, 'orders', server, { lazy, onClose: () => database.close() });
console.log(`listens on ${(server.address() as AddressInfo).port}`);
