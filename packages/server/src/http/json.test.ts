import { Readable } from 'node:stream';
import { fromBinary, fromJson, toBinary, toJson } from '@bufbuild/protobuf';
import { AuthRoleAddRequest, TxnRequest, TxnResponse } from '@conclave/protocol';
import * as fc from 'fast-check';
import { expect, test } from 'vitest';
import { methodAt } from './gateway.ts';
import { jsonRequests } from './json-requests.ts';
import { jsonResponse } from './json-response.ts';

const options = { bytesMax: 2 ** 21, maxTxnOps: 128, slicer: { isSpent: () => false, nextSlice: () => Promise.resolve() } };
const txnType = methodAt('/v3/kv/txn')!.input;

async function readTxn(text: string, slicer = options.slicer): Promise<TxnRequest> {
  return TxnRequest.decode((await jsonRequests(Readable.from([Buffer.from(text)]), txnType, { ...options, slicer }).next()).value);
}

test('refuses too many operations before the end of a txn, but not in a field that it ignores', async () => {
  const many = (count: number): string => Array(count).fill('{}').join();
  for (const start of ['{"success":[', '{"comp\\u0061re":[', '{"failure":[{"requestTxn":{"success":['])
    await expect(readTxn(start + many(129))).rejects.toThrow('too many operations');
  const { success } = await readTxn(`{"other":{"success":[${many(129)}]},"success":[${many(128)}]}`);
  expect(success).toHaveLength(128);
});

test('converts a large txn with a pause for each operation, to the message of protobuf-es', async () => {
  const puts = Array.from({ length: 40 }, (_, at) => ({ request_put: { key: 'a2V5', value: 'AAAA'.repeat(at), lease: `${at}` } }));
  const nested = { requestTxn: { compare: [{ key: 'a2V5', version: '0' }], failure: puts } };
  const json = { success: [...Array(40).fill(nested), { request_txn: {} }, {}], failure: null };
  let pauses = 0;
  const txn = await readTxn(JSON.stringify(json), { isSpent: () => true, nextSlice: async () => void pauses++ });
  expect(txn).toEqual(TxnRequest.decode(Buffer.from(toBinary(txnType, fromJson(txnType, json)))));
  expect(pauses).toBeGreaterThan(1_600);
});

test.each([
  ['{"success":[],"succ\\u0065ss":[]}', 'duplicate object key'],
  ['{"success":[{"request_txn":{},"requestTxn":{}}]}', 'set multiple times'],
  ['{"success":[{"request_txn":{},"request_put":{}}]}', 'set multiple times'],
  ['{"success":[null]}', 'cannot decode'],
  ['{"success":{}}', 'cannot decode'],
])('refuses %s', async (text, reason) => {
  await expect(readTxn(text)).rejects.toMatchObject({ code: 3, message: expect.stringContaining(reason) });
});

test('reads the same requests wherever their bytes are split', async () => {
  const name = fc.string({ unit: fc.constantFrom('"', '\\', '{', '}', ']', 'é', '😀', ' 12345678901234567,') });
  const property = fc.property(fc.array(name), fc.integer({ min: 1, max: 30 }), async (names, size) => {
    const body = Buffer.from(names.map((each) => JSON.stringify({ other: [{}], name: each })).join(' '.repeat(size % 2)));
    const chunks = Array.from({ length: Math.ceil(body.length / size) }, (_, at) => body.subarray(at * size, (at + 1) * size));
    const read: string[] = [];
    for await (const bytes of jsonRequests(Readable.from(chunks), methodAt('/v3/auth/role/add')!.input, options)) {
      read.push(AuthRoleAddRequest.decode(bytes).name);
    }
    expect(read).toEqual(names);
  });
  await fc.assert(property);
});

test('writes a long response in short parts, which add up to the JSON of protobuf-es', () => {
  const type = methodAt('/v3/kv/txn')!.output;
  const kvs = Array.from({ length: 2000 }, (_, at) => ({ key: Buffer.alloc(at % 200, at), version: at, lease: BigInt(-at) << 50n }));
  const responses = [{ responsePut: {} }, { responseTxn: { responses: [{ responseRange: { kvs, more: true } }] } }];
  const bytes = TxnResponse.encode({ header: { clusterId: 2n ** 64n - 1n }, responses });
  const parts = jsonResponse(type, bytes, false);
  let text = '';
  for (let isDone = false; !isDone;) {
    const { value, done = false } = parts.next();
    expect(value.length).toBeLessThan(66_000);
    text += value;
    isDone = done;
  }
  expect(JSON.parse(text)).toEqual(toJson(type, fromBinary(type, bytes), { useProtoFieldName: true }));
});

test('refuses an integer of many digits before it is converted, and accepts the same digits as base64', async () => {
  const digits = '9'.repeat(10_000);
  const read = (request: object) =>
    jsonRequests(Readable.from([Buffer.from(JSON.stringify(request))]), methodAt('/v3/kv/txn')!.input, options).next();
  await expect(read({ compare: [{ modRevision: digits }] })).rejects.toThrow('mod_revision is too long for a 64-bit integer');
  await expect(read({ success: [{ request_put: { lease: digits } }] })).rejects.toThrow('lease is too long for a 64-bit integer');
  const { value } = await read({ lease: digits, failure: null, success: [{ request_put: { value: digits, lease: '1' } }] });
  expect(value.length).toBeGreaterThan(7_500);
});
