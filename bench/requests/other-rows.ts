// Everything else that a service pays in each request, at a usual size and at ten times that.
import { IncomingMessage, ServerResponse } from 'node:http';
import { Socket } from 'node:net';
import conclave from '@conclave/frameworks/fastify';
import { config, discover, type FlagReader, flags, rollout } from '@conclave/recipes';
import { rateLimit } from '@conclave/recipes/kit';
import { ofrepHandler } from '@conclave/recipes/ofrep';
import { toProvider } from '@conclave/recipes/openfeature';
import { type Client, prefix, type StandardSchemaV1 } from '@conclave/sdk';
import { OpenFeature } from '@openfeature/server-sdk';
import Fastify, { type FastifyInstance } from 'fastify';
import { contextOf, users } from './flag-cases.ts';
import { type Call, inputs, listOf, type Row } from './row.ts';

const contexts = users.map(contextOf);
const schema: StandardSchemaV1<object> = {
  '~standard': { version: 1, vendor: 'conclave', validate: (value) => ({ value: value as object }) },
};

export async function otherRows(client: Client): Promise<readonly Row[]> {
  const rows: Row[] = [];
  for (const make of [snapshotAndOpenFeature, ofrep, settings, services, limit, view])
    for (const scale of [1, 10]) rows.push(...(await make(client, scale)));
  return [...rows, ...(await adapter(client))];
}

const namesOf = (count: number): string[] => listOf(count, (at) => `flag-${at}`);
const quarters = (names: readonly string[]) => Object.fromEntries(names.map((name) => [name, rollout({ percent: 25 })]));

async function snapshotAndOpenFeature(_: Client, scale: number): Promise<Row[]> {
  const names = namesOf(20 * scale);
  const shop = await flags(undefined, 'shop', { fixed: quarters(names) });
  await OpenFeature.setProviderAndWait(`ours-${scale}`, toProvider(shop));
  const through = (domain: string): Call => {
    const client = OpenFeature.getClient(domain);
    return (at) => client.getBooleanValue('flag-7', false, contexts[at]);
  };
  return [
    {
      name: `\`snapshot()\` and one of ${names.length} flags`,
      ours: (at) => shop.snapshot().boolean('flag-7', false, contexts[at]),
      others: { '`boolean()` alone': (at) => shop.boolean('flag-7', false, contexts[at]) },
    },
    {
      name: `OpenFeature, one of ${names.length} flags`,
      ours: through(`ours-${scale}`),
      others: { 'its SDK without a provider': through('none') },
    },
  ];
}

async function ofrep(_: Client, scale: number): Promise<Row[]> {
  const names = namesOf(20 * scale);
  const handle = ofrepHandler(await flags(undefined, 'shop', { fixed: quarters(names) }), { include: () => true });
  const bodies = contexts.map((context) => JSON.stringify({ context }));
  const rowOf = async (name: string, path: string): Promise<Row> => {
    const request = (at: number): Request =>
      new Request(`http://127.0.0.1/ofrep/v1/evaluate/flags${path}`, { method: 'POST', body: bodies[at]! });
    const response = await handle(request(0));
    if (!response.ok) throw new Error(`OFREP has answered with ${response.status}`);
    const answer = await response.json();
    const bare: Call = async (at) => {
      await request(at).json();
      return Response.json(answer);
    };
    return { name, ours: (at) => handle(request(at)), others: { 'a handler with a constant answer': bare } };
  };
  return [await rowOf(`OFREP, one of ${names.length} flags`, '/flag-7'), await rowOf(`OFREP, all ${names.length} flags`, '')];
}

async function settings(_: Client, scale: number): Promise<Row[]> {
  type Sections = Record<string, Record<string, number>>;
  const section = (of: number): Record<string, number> => Object.fromEntries(listOf(10, (at) => [`field${at}of${of}`, at]));
  const plain: Sections = Object.fromEntries(listOf(5 * scale, (at) => [`section${at}`, section(at)]));
  const cart = await config(undefined, 'cart', { schema, fixed: plain });
  const names = namesOf(2_000 * scale);
  const table = new Set(names);
  const lookup = await config(undefined, 'cart', { schema, fixed: { table } });
  return [
    {
      name: `\`value\`, one of ${50 * scale} settings`,
      ours: () => (cart.value as Sections)['section3']?.['field3of3'],
      others: { 'a plain object': () => plain['section3']?.['field3of3'] },
    },
    {
      name: `\`value\`, \`has\` on a Set of ${table.size}`,
      ours: (at) => (lookup.value as { table: Set<unknown> }).table.has(names[at]),
      others: { 'a plain Set': (at) => table.has(names[at]!) },
    },
  ];
}

async function services(_: Client, scale: number): Promise<Row[]> {
  const fixed = listOf(10 * scale, (at) => ({ address: `10.0.0.${at}:8080` }));
  const cart = await discover(undefined, 'cart', { fixed });
  const next = (at: number): { address: string } => fixed[at % fixed.length]!;
  const send = async ({ address }: { address: string }): Promise<string> => address;
  const others = { 'the next of an array': next };
  return [
    { name: `\`pick\` and \`done\`, ${fixed.length} instances`, ours: () => cart.pick().done(), others },
    { name: `the same by key, ${fixed.length} instances`, ours: (at) => cart.pick({ key: users[at]!.id }).done(), others },
    { name: `\`call\`, ${fixed.length} instances`, ours: () => cart.call(send), others: { 'its body alone': (at) => send(next(at)) } },
  ];
}

async function limit(client: Client, scale: number): Promise<Row[]> {
  const limits = await Promise.all(listOf(scale, (at) => rateLimit(client, `calls-${scale}-${at}`, { limit: 10 ** 12, perMs: 1_000 })));
  const bucket = { tokens: 0, at: 0 };
  const bare = (): boolean => {
    const now = performance.now();
    bucket.tokens = Math.min(10 ** 12, bucket.tokens + (now - bucket.at) * 10 ** 9) - 1;
    bucket.at = now;
    return bucket.tokens >= 0;
  };
  const ours: Call = (at) => {
    if (!limits[at % scale]!.tryTake()) throw new Error('the rate limit has refused a token');
  };
  return [{ name: `\`tryTake\`, ${scale === 1 ? 'one limit' : `${scale} limits`}`, ours, others: { 'a local token bucket': bare } }];
}

async function view(client: Client, scale: number): Promise<Row[]> {
  const keys = listOf(1_000 * scale, (at) => `tenants-${scale}/tenant-${at}`);
  for (let at = 0; at < keys.length; at += 500) await Promise.all(keys.slice(at, at + 500).map((key) => client.put(key, 'gold')));
  const tenants = await client.view(prefix(`tenants-${scale}/`));
  const map = new Map(keys.map((key) => [key, { value: 'gold' }]));
  const wanted = listOf(inputs, (at) => keys[(7 * at) % keys.length]!);
  return [
    {
      name: `a view's \`get\`, ${keys.length.toLocaleString('en')} keys`,
      ours: (at) => tenants.get(wanted[at]!),
      others: { 'a `Map`': (at) => map.get(wanted[at]!) },
    },
    {
      name: `the same with \`.value\`, ${keys.length.toLocaleString('en')} keys`,
      ours: (at) => tenants.get(wanted[at]!)!.value,
      others: { 'a `Map`': (at) => map.get(wanted[at]!)!.value },
    },
  ];
}

/** Hands requests to a listening server without a network, whose cost would hide that of the hooks. */
async function adapter(client: Client): Promise<Row[]> {
  const serve = async (app: FastifyInstance, read: (request: { flags: FlagReader }) => unknown): Promise<Call> => {
    let onAnswer = (): void => undefined;
    app.get('/', (request, reply) => {
      void reply.send(read(request) === true ? 'new' : 'old');
      onAnswer();
    });
    await app.listen({ host: '127.0.0.1', port: 0 });
    const socket = new Socket();
    return () =>
      new Promise<void>((resolve) => {
        const request = Object.assign(new IncomingMessage(socket), { method: 'GET', url: '/', httpVersionMajor: 1, httpVersionMinor: 1 });
        const response = new ServerResponse(request);
        onAnswer = resolve;
        app.server.emit('request', request, response);
        response.emit('close');
      });
  };
  const shop = await flags(client, 'web');
  const others = { 'Fastify alone': await serve(Fastify(), () => true) };
  const rows: Row[] = [];
  for (const count of [1, 10]) {
    const names = namesOf(count);
    const app = Fastify();
    for (const name of names) await shop.set(name, true);
    await app.register(conclave, { name: 'cart', client, flags: 'web', handleSignals: false });
    const ours = await serve(app, (request) => names.every((name) => request.flags.boolean(name, false)));
    rows.push({ name: `a request in Fastify that reads ${count === 1 ? 'one flag' : `${count} flags`}`, ours, others });
  }
  return rows;
}
