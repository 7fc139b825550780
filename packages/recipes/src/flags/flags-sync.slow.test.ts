// Tests of flagd's sync service, which serves flags to other languages: with a gRPC client, and with flagd's provider for Node.
import { BinaryReader, BinaryWriter, WireType } from '@bufbuild/protobuf/wire';
import { type FlagDefinition, type Flags, flags } from '@conclave/recipes';
import { serveFlags } from '@conclave/recipes/flagd';
import { type Client, connect } from '@conclave/sdk';
import { type ConclaveServer, startServer } from '@conclave/server';
import { captureWarnings, eventually, TcpProxy } from '@conclave/testkit';
import { type ClientReadableStream, credentials, Client as GrpcClient, Metadata, Server, ServerCredentials, status } from '@grpc/grpc-js';
import { FlagdProvider } from '@openfeature/flagd-provider';
import { OpenFeature, ProviderEvents } from '@openfeature/server-sdk';
import { afterAll, afterEach, beforeAll, beforeEach, describe, expect, test } from 'vitest';

const onOff = { state: 'ENABLED', variants: { on: true, off: false }, defaultVariant: 'on' } as const;
const silent = { error() {}, warn() {}, info() {}, debug() {} };

let store: ConclaveServer;
let proxy: TcpProxy;
let client: Client;
let names = 0;
let shop: Flags;
let till: Flags;
let server: Server;
let port: number;
let reader: GrpcClient;

beforeAll(async () => {
  store = await startServer({ listen: '127.0.0.1:0' });
  proxy = await TcpProxy.to(String(store.endpoints[0]).replace(/^.*:\/\//, ''));
});
beforeEach(async () => {
  client = await connect({ endpoints: proxy.address, namespace: `${++names}/` });
  [shop, till] = [await flags(client, 'shop'), await flags(client, 'till')];
  await serve(0);
});
afterEach(async () => {
  reader.close();
  server.forceShutdown();
  await client.close();
});
afterAll(async () => {
  await proxy[Symbol.asyncDispose]();
  await store.close();
});

async function serve(at: number): Promise<void> {
  server = new Server();
  serveFlags(server, [shop, till]);
  port = await new Promise((resolve, reject) => {
    server.bindAsync(`127.0.0.1:${at}`, ServerCredentials.createInsecure(), (error, bound) => (error ? reject(error) : resolve(bound)));
  });
  reader = new GrpcClient(`127.0.0.1:${port}`, credentials.createInsecure());
}

interface Selected {
  /** Selector in the metadata, as sent by newer clients. */
  readonly header?: string;
  /** Selector in the request, as sent by flagd. */
  readonly selector?: string;
}

type Received = Readonly<Record<string, FlagDefinition>>;

const pathOf = (name: string): string => `/flagd.sync.v1.FlagSyncService/${name}`;

function toRequest(selector: string): Buffer {
  const request = new BinaryWriter().tag(1, WireType.LengthDelimited).string('a test').tag(9, WireType.Varint).uint32(300);
  return Buffer.from(request.tag(2, WireType.LengthDelimited).string(selector).finish());
}

function flagsIn(response: Buffer): Received {
  const message = new BinaryReader(response);
  expect(message.tag()).toEqual([1, WireType.LengthDelimited]);
  return JSON.parse(message.string()).flags;
}

function headerOf(header: string | undefined): Metadata {
  const metadata = new Metadata();
  if (header !== undefined) metadata.set('flagd-selector', header);
  return metadata;
}

function fetchAll({ header, selector = '' }: Selected = {}): Promise<Received> {
  return new Promise((resolve, reject) => {
    reader.makeUnaryRequest(pathOf('FetchAllFlags'), toRequest, flagsIn, selector, headerOf(header), (error, received) =>
      error ? reject(error) : resolve(received as Received),
    );
  });
}

/** Opens a stream, and records its messages and errors. */
function follow({ header, selector = '' }: Selected = {}): {
  readonly stream: ClientReadableStream<Received>;
  readonly received: Received[];
  readonly errors: unknown[];
} {
  const stream = reader.makeServerStreamRequest(pathOf('SyncFlags'), toRequest, flagsIn, selector, headerOf(header));
  const [received, errors]: [Received[], unknown[]] = [[], []];
  stream.on('data', (one: Received) => void received.push(one)).on('error', (error) => void errors.push(error));
  return { stream, received, errors };
}

describe('a sync stream', () => {
  test('starts with all flags, then sends each change, with a killed boolean as false', async () => {
    await shop.set('new-checkout', { ...onOff, metadata: { team: 'cart' } });
    const { received } = follow({ selector: 'flagSetId=shop' });
    await eventually('the first state arrives', () => received.length === 1);
    await shop.kill('new-checkout');
    await eventually('the kill arrives', () => received.length === 2);
    await shop.revive('new-checkout');
    await shop.set('new-checkout', undefined);
    await eventually('the removal arrives', () => received.at(-1)?.['new-checkout'] === undefined);
    const metadata = { team: 'cart', flagSetId: 'shop' };
    expect(received).toEqual([
      { 'new-checkout': { ...onOff, metadata } },
      { 'new-checkout': { state: 'ENABLED', variants: { off: false }, defaultVariant: 'off', metadata } },
      { 'new-checkout': { ...onOff, metadata } },
      {},
    ]);
  });

  test('continues after an outage of the store', async () => {
    const { received, errors } = follow();
    await eventually('the first state arrives', () => received.length === 1);
    await proxy.refuse();
    await eventually('the outage is noticed', () => !shop.state.isSynced);
    const late = follow();
    await eventually('new clients get the last known flags', () => late.received.length === 1);
    await using operator = await connect({ endpoints: store.endpoints[0], namespace: `${names}/` });
    await operator.put('conclave/flags/1/shop/flag/new-search', JSON.stringify(onOff));
    await proxy.accept();
    for (const one of [received, late.received]) await eventually('the change arrives', () => one.at(-1)?.['new-search'] !== undefined);
    expect([...errors, ...late.errors]).toEqual([]);
  });

  test('is not affected by other clients that disconnect', async () => {
    const all = Array.from({ length: 10 }, () => follow());
    await eventually('all streams have the first state', () => all.every(({ received }) => received.length === 1));
    const [gone, ...others] = all;
    gone?.stream.cancel();
    await shop.set('new-checkout', onOff);
    await shop.kill('new-checkout');
    await eventually('all other streams have the kill', () =>
      others.every(({ received }) => received.at(-1)?.['new-checkout']?.defaultVariant === 'off'),
    );
    expect(gone?.received).toHaveLength(1);
  });

  test('that is read slowly skips intermediate states', async () => {
    const slow = follow();
    await eventually('the first state arrives', () => slow.received.length === 1);
    slow.stream.pause();
    const large = 'x'.repeat(300_000);
    for (let at = 0; at < 30; at++) await shop.set('text', { state: 'ENABLED', variants: { v: `${at} ${large}` }, defaultVariant: 'v' });
    slow.stream.resume();
    await eventually('the latest state arrives', () => slow.received.at(-1)?.['text']?.variants['v'] === `29 ${large}`);
    expect(slow.received.length).toBeLessThan(20);
  });

  test('ends when the flags are closed, so that clients reconnect elsewhere and the server can stop', async () => {
    const { received, errors } = follow({ selector: 'flagSetId=shop' });
    await eventually('the first state arrives', () => received.length === 1);
    await shop.close();
    await eventually('the stream ends', () => errors.length === 1);
    expect(errors).toMatchObject([{ code: status.UNAVAILABLE }]);
    await new Promise<void>((resolve, reject) => server.tryShutdown((error) => (error ? reject(error) : resolve())));
  });
});

describe('a selector', () => {
  beforeEach(async () => {
    await shop.set('one', onOff);
    await shop.set('both', onOff);
    await till.set('both', { ...onOff, defaultVariant: 'off' });
  });

  test.each([
    ['nothing', {}, ['one on', 'both off']],
    ['a flag set', { header: 'flagSetId=till' }, ['both off']],
    ['a flag set, in the request', { selector: 'flagSetId=shop' }, ['both on', 'one on']],
    ['both, and the header counts', { header: 'flagSetId=till', selector: 'flagSetId=shop' }, ['both off']],
    ['a source', { selector: 'source=shop' }, ['both on', 'one on']],
    ['a bare name', { selector: 'till' }, ['both off']],
  ])('can be %s', async (_, selected, expected) => {
    const received = await fetchAll(selected);
    expect(
      Object.entries(received)
        .map(([name, { defaultVariant }]) => `${name} ${defaultVariant}`)
        .sort(),
    ).toEqual([...expected].sort());
    const { received: streamed } = follow(selected);
    await eventually('the stream has the flags', () => streamed.length === 1);
    expect(streamed).toEqual([received]);
  });

  test.each([
    ['flagSetId=shp', status.NOT_FOUND, 'no flags of the project "shp" are served here'],
    ['app=shop', status.INVALID_ARGUMENT, 'a selector has the form flagSetId=shop, not app=shop'],
  ])('is refused if it selects nothing: %s', async (selector, code, details) => {
    await expect(fetchAll({ selector })).rejects.toMatchObject({ code, details });
    const { errors } = follow({ selector });
    await eventually('the stream is refused', () => errors.length === 1);
    expect(errors).toMatchObject([{ code, details }]);
  });
});

test('a flag that other evaluators would reject does not affect the others', async () => {
  const put = (name: string, flag: unknown): Promise<unknown> => client.put(`conclave/flags/1/shop/flag/${name}`, JSON.stringify(flag));
  await put('torn', { state: 'ENABLED' });
  await put('odd', { state: 'ENABLED', variants: ['a', 'b'], defaultVariant: 0, metadata: 7, key: 7, source: [] });
  const misshapen = {
    'a list in metadata': { ...onOff, metadata: { owners: ['ada'] } },
    'an object in metadata': { ...onOff, metadata: { owner: {} } },
    'null in metadata': { ...onOff, metadata: { until: null } },
    'metadata without a name': { ...onOff, metadata: { '': 1 } },
    'no variants': { state: 'ENABLED', variants: {} },
    'a number as the default': { state: 'ENABLED', variants: { 0: 'a' }, defaultVariant: 0 },
    'a list as the rule': { ...onOff, targeting: ['on'] },
  };
  for (const [name, flag] of Object.entries(misshapen)) await put(name, flag);
  await put('__proto__', onOff);
  await eventually('all flags arrive', () => shop.boolean('__proto__', false));
  const received = await fetchAll({ selector: 'shop' });
  const metadata = { flagSetId: 'shop' };
  expect(Object.entries(received)).toEqual([['__proto__', { ...onOff, metadata }]]);
  const leftOut = shop.state.issues.filter(({ reason }) => reason.endsWith('serveFlags leaves this flag out'));
  expect(leftOut.map(({ key }) => key.split('/').at(-1))).toEqual(['odd', ...Object.keys(misshapen)]);
  expect(shop.boolean('a list in metadata', false)).toBe(true);
});

test('a percentage that other languages split differently causes a warning, unless the flag selects its hashing', async () => {
  using warnings = captureWarnings();
  const share = (percent: number): FlagDefinition => ({
    ...onOff,
    targeting: {
      fractional: [
        ['on', percent],
        ['off', 100 - percent],
      ],
    },
  });
  await shop.set('all', share(100));
  await shop.set('disabled', { ...share(10), state: 'DISABLED' });
  for (const fractionalHashing of ['cbor', 'text']) await shop.set(fractionalHashing, { ...share(10), metadata: { fractionalHashing } });
  await shop.set('unaware', share(10));
  await eventually('the warning is emitted', () => warnings.all.length > 0);
  expect(warnings.all).toEqual([
    { code: 'CONCLAVE_FLAG_SPLITS_DIFFERENTLY', message: expect.stringContaining('the flag unaware of shop') },
  ]);
});

test('GetMetadata returns an empty structure, which some providers require', async () => {
  const answer = await new Promise<Buffer | undefined>((resolve, reject) => {
    const request = [pathOf('GetMetadata'), toRequest, (bytes: Buffer) => bytes, ''] as const;
    reader.makeUnaryRequest(...request, (error, bytes) => (error ? reject(error) : resolve(bytes)));
  });
  const message = new BinaryReader(answer ?? Buffer.alloc(0));
  expect([message.tag(), message.bytes().length]).toEqual([[2, WireType.LengthDelimited], 0]);
});

test('serveFlags() throws without a list of flags', () => {
  for (const nothing of [[], undefined, shop])
    expect(() => serveFlags(new Server(), nothing as never)).toThrow(/serveFlags needs a list of flags returned by flags\(\)/);
});

describe("flagd's provider for Node", () => {
  const contexts = ['ada', 'bob', 'eve', 'joe', 'kim'].map((name) => ({
    targetingKey: name,
    email: `${name}@${name < 'c' ? 'shop' : 'mail'}.example`,
    version: name < 'f' ? '2.1.0' : '1.9.0',
  }));
  let provider: FlagdProvider;

  beforeEach(async () => {
    await shop.setEvaluator('ours', { ends_with: [{ var: 'email' }, '@shop.example'] });
    await shop.setEvaluator('"new" or ours', { or: [{ $ref: 'ours' }, { sem_ver: [{ var: 'version' }, '>=', '2.0.0'] }] });
    await shop.set('menu', { ...onOff, targeting: { if: [{ $ref: 'ours' }, 'on', 'off'] } });
    await shop.set('search', { ...onOff, targeting: { if: [{ $ref: '"new" or ours' }, 'on', 'off'] } });
    await shop.set('half', {
      ...onOff,
      targeting: {
        fractional: [
          ['on', 50],
          ['off', 50],
        ],
      },
    });
    await shop.set('since', { ...onOff, targeting: { if: [{ '>': [{ var: '$flagd.timestamp' }, 1_700_000_000] }, 'on', 'off'] } });
    await shop.set('until', { ...onOff, targeting: { if: [{ '<': [{ var: '$flagd.timestamp' }, 1_700_000_000] }, 'on', 'off'] } });
    await shop.set('old', onOff);
    await shop.kill('old');
    provider = new FlagdProvider(
      { resolverType: 'in-process', host: '127.0.0.1', port, selector: 'flagSetId=shop', retryBackoffMaxMs: 100 },
      silent,
    );
    await OpenFeature.setProviderAndWait(provider);
  });
  afterEach(async () => {
    await OpenFeature.clearProviders();
    OpenFeature.clearHandlers();
  });

  test('returns the same values as flags()', async () => {
    const app = OpenFeature.getClient();
    for (const name of ['menu', 'search', 'half', 'since', 'until', 'old', 'none'])
      for (const context of contexts) {
        const { value, variant, reason, errorCode } = shop.details(name, false, context);
        const theirs = await app.getBooleanDetails(name, false, context);
        // A killed boolean is sent as enabled.
        const sent = name === 'old' ? 'STATIC' : reason;
        expect([name, theirs.value, theirs.variant, theirs.reason, theirs.errorCode]).toEqual([name, value, variant, sent, errorCode]);
      }
  });

  test('emits changes, and reconnects after an outage of the server', async () => {
    const app = OpenFeature.getClient();
    const changed: unknown[] = [];
    app.addHandler(ProviderEvents.ConfigurationChanged, (event) => void changed.push(event?.flagsChanged));
    await shop.kill('since');
    await eventually('the kill is emitted', () => changed.length === 1);
    expect(changed).toEqual([['since']]);
    server.forceShutdown();
    await shop.revive('since');
    reader.close();
    await serve(port);
    await eventually('the flags are synced', () => app.getBooleanValue('since', false));
  });
});

test('the provider of flagd gives false for a killed boolean, and the default for other types and for DISABLED', async () => {
  await shop.import({ flags: { pay: true, gone: true, broken: true, size: 20, paused: { ...onOff, state: 'DISABLED' } } });
  for (const name of ['pay', 'gone', 'broken', 'size']) await shop.kill(name);
  await client.put('conclave/flags/1/shop/flag/broken', '{');
  await shop.set('gone', undefined);
  const provider = new FlagdProvider({ resolverType: 'in-process', host: '127.0.0.1', port, selector: 'flagSetId=shop' }, silent);
  await OpenFeature.setProviderAndWait('killed', provider);
  try {
    const app = OpenFeature.getClient('killed');
    for (const name of ['pay', 'gone', 'broken']) expect(await app.getBooleanValue(name, true), name).toBe(false);
    expect(await app.getNumberValue('size', 5)).toBe(5);
    expect(await app.getBooleanValue('paused', true)).toBe(true);
    await shop.revive('pay');
    await eventually('the revival arrives', () => app.getBooleanValue('pay', false));
  } finally {
    await OpenFeature.clearProviders();
  }
});
