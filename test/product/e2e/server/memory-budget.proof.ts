import { once } from 'node:events';
import { type ClientRequest, type IncomingMessage, request } from 'node:http';
import { type ClientHttp2Session, type ClientHttp2Stream, connect as connectHttp2 } from 'node:http2';
import { PutRequest, RangeRequest, RangeRequest_SortTarget, TxnRequest } from '@conclave/protocol';
import { type Client, connect, list, prefix, put } from '@conclave/sdk';
import { type ConclaveServer, startServer } from '@conclave/server';
import { eventually, sampleOf } from '@conclave/testkit';
import { silentLog } from '@conclave/wire';
import { afterEach, beforeEach, describe, expect, test } from 'vitest';
import { ask, base64, Scrape } from '../../../network/http/http-client.ts';

const mib = 2 ** 20;
const limitBytes = 8 * mib;
const keys = 40;
const listBytes = keys * 100_000;
const large = prefix('large/');
const range = { key: Buffer.from('large/'), rangeEnd: Buffer.from('large0') };
const sort = { by: 'modRevision', order: 'descend' } as const;

describe.each(sampleOf(['built-in', 'grpc-js'] as const, 1))('the memory budget on %s', (grpc) => {
  let server: ConclaveServer;
  let client: Client;
  let url: string;
  let warnings: unknown[];
  let sessions: ClientHttp2Session[];

  beforeEach(async () => {
    [warnings, sessions] = [[], []];
    const log = { ...silentLog, warn: ({ code }: { code?: unknown }) => void (code === undefined || warnings.push(code)) };
    server = await startServer({ grpc, log, maxInFlightBytes: limitBytes, listen: 'http://127.0.0.1:0' });
    url = `http://${server.endpoints[0]}`;
    client = await connect({ endpoints: url, deadlineMs: 60_000 });
    for (let at = 0; at < keys; at++) await client.put(`large/${at}`, Buffer.alloc(100_000));
  });
  afterEach(async () => {
    for (const session of sessions) session.destroy();
    await eventually('all memory is given back', async () => (await metric('bytes')) + (await metric('waiting_calls')) === 0);
    await client.close();
    await server.close();
  });

  const metric = async (name: string): Promise<number> => (await Scrape.of(url)).sum(`conclave_in_flight_${name}`);

  /** Starts a call on a connection of its own, and reads nothing. Leaves out the last `missingBytes` of the request. */
  function unread(method: string, message: Uint8Array, missingBytes = 0): ClientHttp2Stream {
    const session = connectHttp2(url).on('error', () => undefined);
    sessions.push(session);
    const headers = { ':method': 'POST', ':path': `/etcdserverpb.KV/${method}`, 'content-type': 'application/grpc', te: 'trailers' };
    const stream = session.request(headers).on('error', () => undefined);
    const head = Buffer.alloc(5);
    head.writeUInt32BE(message.length, 1);
    stream.write(Buffer.concat([head, message.subarray(0, message.length - missingBytes)]));
    return missingBytes === 0 ? stream.end() : stream;
  }

  async function scanned(of = large): Promise<number> {
    let count = 0;
    for await (const _ of client.scan(of)) count++;
    return count;
  }

  test('serves many large reads of every kind, without a warning', async () => {
    const overHttp = { key: base64('large/'), range_end: base64('large0') };
    const kinds = [
      async () => (await client.list(large)).kvs.length,
      async () => (await client.list(large, { sort })).kvs.length,
      async () => (await client.txn().then(list(large)).commit()).responses[0]?.kvs.length,
      async () => JSON.parse((await ask(`${url}/v3/kv/range`, overHttp)).body).kvs.length,
      scanned,
    ];
    const counts = await Promise.all(kinds.flatMap((read) => Array.from({ length: 6 }, () => read())));
    expect([new Set(counts), warnings]).toEqual([new Set([keys]), []]);
    expect(await metric('queued_total')).toBeGreaterThan(0);
  });

  test.each([
    ['Range', 'Range', RangeRequest.encode(range)],
    ['a sorted Range', 'Range', RangeRequest.encode({ ...range, sortTarget: RangeRequest_SortTarget.MOD })],
    ['Txn', 'Txn', TxnRequest.encode({ success: [{ requestRange: range }] })],
    ['RangeStream', 'RangeStream', RangeRequest.encode(range)],
    ['a sorted RangeStream', 'RangeStream', RangeRequest.encode({ ...range, sortTarget: RangeRequest_SortTarget.MOD })],
  ])('unread responses of %s stay within the budget, while small calls and large requests go on', async (_, method, message) => {
    for (let at = 0; at < 20; at++) unread(method, message);
    await eventually('most calls wait', async () => (await metric('waiting_calls')) >= 10 && (await metric('bytes')) > limitBytes * 0.7);
    await client.put('small/a', 'b');
    await client.put('other', Buffer.alloc(mib));
    expect([(await client.list(prefix('small/'), { sort })).count, await scanned(prefix('small/'))]).toEqual([1, 1]);
    expect(await metric('bytes')).toBeLessThan(limitBytes + listBytes);
  });

  test('clients that never read lose their calls to a client that waits', async () => {
    for (let at = 0; at < 2; at++) unread('Range', RangeRequest.encode(range));
    await eventually('the budget is used', async () => (await metric('bytes')) > 1.9 * listBytes && (await metric('waiting_calls')) === 0);
    expect((await client.list(large)).kvs).toHaveLength(keys);
    expect(warnings).toEqual(['CONCLAVE_MEMORY_BUDGET']);
  });

  test('a write that loses its unread response is never reported as not applied', async () => {
    const write = TxnRequest.encode({ success: [{ requestRange: range }, { requestPut: { key: Buffer.from('count') } }] });
    const streams = [unread('Txn', write), unread('Txn', write)];
    const outcomes = streams.map(
      (stream) =>
        new Promise((resolve) => {
          stream.on('trailers', (trailers) => resolve(trailers['conclave-outcome'])).on('close', () => resolve('reset'));
        }),
    );
    await eventually(
      'both have written',
      async () => (await client.get('count'))?.version === 2n && (await metric('bytes')) > 1.9 * listBytes,
    );
    await client.list(large);
    for (const stream of streams) stream.resume();
    expect(await Promise.all(outcomes)).toEqual(Array(2).fill(grpc === 'built-in' ? 'applied' : 'reset'));
  });

  test('a write is applied once although its response has no room, and its error says so', async () => {
    const write = TxnRequest.encode({ success: [{ requestRange: range }, { requestPut: { key: Buffer.from('count') } }] });
    for (let at = 0; at < 6; at++) unread('Txn', write);
    await eventually('all have written', async () => (await client.get('count'))?.version === 6n && (await metric('refused_total')) > 0);
    const applied = { code: 'response-too-large', outcome: 'applied', message: expect.stringMatching(/--max-in-flight-bytes.* applied/) };
    await expect(client.txn().then(list(large), put('count', '')).commit()).rejects.toMatchObject(applied);
    await expect(client.delete(large, { prevKv: true })).rejects.toMatchObject(applied);
    expect([(await client.get('count'))?.version, (await client.list(large)).count]).toEqual([7n, 0]);
  });

  test('unfinished requests are refused beyond the budget, and the SDK repeats its write until they are ended', async () => {
    const message = PutRequest.encode({ key: Buffer.from('never'), value: Buffer.alloc(mib) });
    const answers: unknown[] = [];
    for (let at = 0; at < 12; at++) {
      const before = await metric('bytes');
      unread('Put', message, 1).on('response', (headers) => answers.push([headers['grpc-status'], headers['conclave-outcome']]));
      await eventually('it is held or refused', async () => answers.length > 0 || (await metric('bytes')) >= before + mib);
    }
    expect(answers[0]).toEqual(['14', 'not-applied']);
    expect(await metric('bytes')).toBeLessThanOrEqual(limitBytes + 5 * 128 * 1024);
    await client.put('large request', Buffer.alloc(1.4 * mib));
    expect([(await client.get('large request'))?.version, await client.get('never')]).toEqual([1n, undefined]);
  });

  test('the gateway counts unfinished requests and unread responses', async () => {
    const calls: ClientRequest[] = [];
    const post = (path: string): ClientRequest => {
      calls.push(request(`${url}/v3/kv/${path}`, { method: 'POST', agent: false }).on('error', () => undefined));
      return calls.at(-1)!;
    };
    for (let at = 0; at < 12; at++) post('put').write(`{"value":"${'A'.repeat(mib)}`);
    const [refused] = (await Promise.any(calls.map((call) => once(call, 'response')))) as IncomingMessage[];
    expect(refused?.statusCode).toBe(503);
    for (const call of calls) call.destroy();
    await eventually('the requests are freed', async () => (await metric('bytes')) === 0);
    // Too much for the buffers of the sockets.
    const success = Array.from({ length: 8 }, () => ({ request_range: { key: base64('large/'), range_end: base64('large0') } }));
    // A single such response would not hold up other reads.
    for (let at = 0; at < 2; at++) await once(post('txn').end(JSON.stringify({ success })), 'response');
    expect((await client.list(large)).kvs).toHaveLength(keys);
    expect(await metric('evicted_total')).toBeGreaterThan(0);
    for (const call of calls) call.destroy();
  });
});
