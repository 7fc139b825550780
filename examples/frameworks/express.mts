// A service in Express, with a task of node-cron.
// While `conclave dev` runs, start it several times with `node express.mts`, and stop any of them.
// Variables: STORE_URL, PORT, and CACHE_DIR to start while the store is down.
import type { AddressInfo } from 'node:net';
import { registerServer } from '@conclave/frameworks';
import { config, lock } from '@conclave/recipes';
import { runCoordinator } from '@conclave/recipes/node-cron';
import { connect } from '@conclave/sdk';
import express from 'express';
import cron, { type TaskContext } from 'node-cron';
import { z } from 'zod';
import { database } from './database.mts';

const { STORE_URL = '127.0.0.1:2379', PORT = '0', CACHE_DIR } = process.env;
const lazy = CACHE_DIR !== undefined;
const client = await connect(STORE_URL, { lazy });
const settings = await config(client, 'orders', {
  schema: z.object({ greeting: z.string().default('hello') }),
  cache: CACHE_DIR && `${CACHE_DIR}/settings.json`,
});

cron.setRunCoordinator(runCoordinator(client));
const updateLedger = async ({ date }: TaskContext): Promise<void> => {
  console.log(`begins ${date.toISOString()}`);
  await lock(client, 'ledger', () => database.write(`ends ${date.toISOString()}`));
};
cron.schedule('*/2 * * * * *', updateLedger, { name: 'ledger', distributed: true });

const app = express();
app.get('/', (_request, response) => response.send(settings.value.greeting));
app.post('/orders/:id', ({ params: { id } }, response, next) => {
  lock(client, `orders/${id}`, () => database.write(`order ${id}`)).then(() => response.send('saved'), next);
});

const server = app.listen(Number(PORT), '127.0.0.1');
await registerServer(client, 'orders', server, { lazy, onClose: () => database.close() });
console.log(`listens on ${(server.address() as AddressInfo).port}`);
