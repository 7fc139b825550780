// An HTTP service whose settings and feature flags change while it runs. Build first, then run: node examples/live-settings.mjs
import { createServer } from 'node:http';
import { config, flags } from '@conclave/recipes';
import { connect } from '@conclave/sdk';
import { startServer } from '@conclave/server';
import { z } from 'zod';

// The example runs the store in the same process. In production, all services connect to one cluster.
const store = await startServer({ listen: '127.0.0.1:0' });
const client = await connect(store.endpoints[0]);

const settings = await config(client, 'shop', {
  schema: z.object({ greeting: z.string().min(1), itemsMax: z.number().int().positive() }),
  defaults: { greeting: 'Hello', itemsMax: 2 },
});
const features = await flags(client, 'shop');

const items = ['tea', 'cups', 'honey', 'milk'];
const service = createServer((request, response) => {
  // Read once per request, so that a change in the middle of a request has no effect on it.
  const { greeting, itemsMax } = settings.value;
  const now = features.snapshot();
  const user = { targetingKey: request.headers['x-user'] ?? 'nobody' };
  const shown = items.slice(0, itemsMax).map((item) => (now.boolean('loud', false, user) ? item.toUpperCase() : item));
  response.end(`${greeting}, ${user.targetingKey}: ${shown.join(', ')}`);
});
await new Promise((resolve) => service.listen(0, '127.0.0.1', resolve));

async function visit(user) {
  const response = await fetch(`http://127.0.0.1:${service.address().port}/`, { headers: { 'x-user': user } });
  console.log(await response.text());
}

await visit('ada'); // Hello, ada: tea, cups

// An operator changes settings and flags while the service runs.
await settings.write('itemsMax', 3, { layer: 'service', by: 'operator' });
await visit('ada'); // Hello, ada: tea, cups, honey
await settings.write('itemsMax', -1, { layer: 'service', by: 'operator' }).catch((error) => console.log(error.message));

const loud = { state: 'ENABLED', variants: { on: true, off: false }, defaultVariant: 'off' };
await features.set('loud', { ...loud, targeting: { if: [{ '==': [{ var: 'targetingKey' }, 'ada'] }, 'on'] } }, { by: 'operator' });
await visit('ada'); // Hello, ada: TEA, CUPS, HONEY
await visit('eve'); // Hello, eve: tea, cups, honey
await features.kill('loud', { by: 'operator' });
await visit('ada'); // Hello, ada: tea, cups, honey

await new Promise((resolve) => {
  service.close(resolve);
  service.closeAllConnections();
});
await client.close();
await store.close();
