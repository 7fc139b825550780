// A service in plain node:http. While `conclave dev` runs, start it several times with `node http.mts`, and stop any of them.
// Variables: STORE_URL, PORT, and CACHE_DIR to start while the store is down.

import { createServer, type IncomingMessage } from 'node:http';
import type { AddressInfo } from 'node:net';
import { registerServer } from '@conclave/frameworks';
import { config, lock, schedule } from '@conclave/recipes';
import { connect } from '@conclave/sdk';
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

async function answer({ url = '' }: IncomingMessage): Promise<string> {
  const id = /^\/orders\/(\w+)$/.exec(url)?.[1];
  if (id === undefined) return settings.value.greeting;
  await lock(client, `orders/${id}`, () => database.write(`order ${id}`));
  return 'saved';
}

const server = createServer((request, response) => {
  answer(request).then(
    (text) => response.end(text),
    (error: Error) => response.writeHead(500).end(error.message),
  );
}).listen(Number(PORT), '127.0.0.1');
await registerServer(client, 'orders', server, { lazy, onClose: () => database.close() });
console.log(`listens on ${(server.address() as AddressInfo).port}`);
