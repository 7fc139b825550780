import { runInNewContext } from 'node:vm';
import {
  DeleteRangeRequest,
  DeleteRangeResponse,
  PutRequest,
  PutResponse,
  RangeRequest,
  RangeResponse,
  TxnRequest,
  TxnResponse,
} from '@conclave/protocol';
import {
  allKeys,
  del,
  fromKey,
  get,
  type json,
  key,
  list,
  type Namespace,
  type Operation,
  prefix,
  put,
  range,
  type Target,
  txn,
} from '@conclave/sdk';
import { type ScriptedClient, scriptedClient } from '@conclave/testkit';
import { beforeEach, describe, expect, test } from 'vitest';

const bytes = (text: string): Uint8Array => new Uint8Array(Buffer.from(text));
const text = (data: Uint8Array | undefined): string => Buffer.from(data ?? []).toString('latin1');
const header = { revision: 9 };

let scripted: ScriptedClient;
let app: Namespace;

beforeEach(async () => {
  scripted = await scriptedClient();
  app = scripted.client.namespace('app/');
});

/** Runs a call, answers it with `response`, and returns the request that was sent and the result. */
async function exchange<T>(promise: Promise<T>, response: Uint8Array): Promise<{ request: Uint8Array; result: T }> {
  scripted.script.onCall = (call) => call.reply(response);
  const result = await scripted.runtime.run(promise);
  return { request: scripted.script.call.request, result };
}

describe('key ranges', () => {
  const cases: readonly [string, Target, { key: string; end: string }, { key: string; end: string }][] = [
    ['one key', 'k', { key: 'k', end: '' }, { key: 'app/k', end: '' }],
    ['one key of bytes', new Uint8Array([0xff]), { key: '\xff', end: '' }, { key: 'app/\xff', end: '' }],
    ['a prefix', prefix('p/'), { key: 'p/', end: 'p0' }, { key: 'app/p/', end: 'app/p0' }],
    ['a prefix of 0xff', prefix(new Uint8Array([0xff])), { key: '\xff', end: '\0' }, { key: 'app/\xff', end: 'app0' }],
    ['a prefix in a Buffer', prefix(Buffer.from('p/')), { key: 'p/', end: 'p0' }, { key: 'app/p/', end: 'app/p0' }],
    ['the empty prefix', prefix(''), { key: '\0', end: '\0' }, { key: 'app/', end: 'app0' }],
    ['a range', range('a', 'c'), { key: 'a', end: 'c' }, { key: 'app/a', end: 'app/c' }],
    ['a key and all after', fromKey('m'), { key: 'm', end: '\0' }, { key: 'app/m', end: 'app0' }],
    ['all keys', allKeys(), { key: '\0', end: '\0' }, { key: 'app/', end: 'app0' }],
  ];

  test.each(cases)('%s is encoded with and without a namespace', async (_name, target, whole, inside) => {
    const response = RangeResponse.encode({ header });
    for (const [space, wire] of [
      [scripted.client, whole],
      [app, inside],
    ] as const) {
      const { request } = await exchange(space.list(target), response);
      const { key: start, rangeEnd } = RangeRequest.decode(request);
      expect({ key: text(start), end: text(rangeEnd) }).toEqual(wire);
    }
  });

  test('rejects a range with an empty end', () => {
    expect(() => range('a', '')).toThrow(expect.objectContaining({ code: 'invalid-argument' }));
    expect(() => range('a', '\0')).toThrow(expect.objectContaining({ code: 'invalid-argument' }));
  });

  test('does not modify the bytes that a prefix was created from', () => {
    const buffer = Buffer.from('p/');
    prefix(buffer);
    expect(buffer.toString()).toBe('p/');
  });
});

describe('put', () => {
  test('put sends all options', async () => {
    const options = { lease: 77n, prevKv: true, ignoreLease: false };
    const { request } = await exchange(scripted.client.put('k', 'v', options), PutResponse.encode({ header }));
    expect(PutRequest.decode(request)).toMatchObject({ key: bytes('k'), value: bytes('v'), lease: 77n, prevKv: true, ignoreLease: false });
  });

  test('put returns the revision and the previous value, without the prefix of the namespace', async () => {
    const response = PutResponse.encode({
      header,
      prevKv: { key: bytes('app/k'), value: bytes('old'), modRevision: 4, version: 2, lease: -5n },
    });
    const { result } = await exchange(app.put('k', 'v', { prevKv: true }), response);
    expect(result.revision).toBe(9n);
    expect(result.prevKv).toMatchObject({ key: 'k', value: 'old', modRevision: 4n, version: 2n, lease: -5n });
  });
});

describe('types of keys and values', () => {
  const anything = (value: unknown): string => value as string;
  const refused = (message: string) => ({ code: 'invalid-argument', outcome: 'not-applied', message: expect.stringContaining(message) });

  test.each([
    [undefined, 'undefined'],
    [null, 'null'],
    [true, 'a boolean'],
    [Number.NaN, 'NaN'],
    [{ port: 80 }, 'an object'],
    [[80], 'an Array'],
    [new Date(), 'a Date'],
    [new Uint8Array([1, 2]).buffer, 'an ArrayBuffer: wrap it in a Uint8Array'],
    [new Uint16Array(2), 'a Uint16Array: wrap its buffer in a Uint8Array'],
    [Promise.resolve('v'), 'a Promise: await it first'],
  ])('rejects %o as a key and as a value in every call', async (given, type) => {
    const { client, runtime } = scripted;
    const value = `the value of app/k must be text or bytes, not ${type}`;
    const wrongValues: (() => Promise<unknown>)[] = [
      () => client.put('app/k', anything(given)),
      () => client.put('app/k', anything(given), { prevKv: true }),
      () =>
        client
          .txn()
          .then(put('app/k', anything(given)))
          .commit(),
      () =>
        client
          .txn()
          .if(key('app/k').value.equals(anything(given)))
          .commit(),
      () => client.stm((tx) => tx.put('app/k', anything(given))),
    ];
    for (const call of wrongValues) await expect(runtime.run(call())).rejects.toMatchObject(refused(value));
    const wrongKeys: (() => Promise<unknown>)[] = [
      () => client.put(anything(given), 'v'),
      () => client.get(anything(given)),
      () => client.list(anything(given)),
      () => client.delete(anything(given)),
      () => client.stm((tx) => tx.get(anything(given))),
      () =>
        client
          .txn()
          .if(key(anything(given)).exists())
          .commit(),
      async () => client.list(prefix(anything(given))),
      async () => client.list(range('a', anything(given))),
      async () => client.list(fromKey(anything(given))),
      async () => client.namespace(anything(given)),
      async () => client.txn().once(anything(given)).commit(),
    ];
    for (const call of wrongKeys) await expect(runtime.run(call())).rejects.toMatchObject(refused(type.split(':')[0] as string));
    expect(scripted.script.calls).toHaveLength(0);
  });

  test.each([
    [42, '42'],
    [-0.5, '-0.5'],
    [7n, '7'],
  ])('sends the number %s as text', async (given, written) => {
    const { request } = await exchange(app.put(anything(given), anything(given)), PutResponse.encode({ header }));
    expect(PutRequest.decode(request)).toMatchObject({ key: bytes(`app/${written}`), value: bytes(written) });
  });

  test('accepts a Uint8Array of another realm', async () => {
    const foreign = runInNewContext('new Uint8Array([1, 2])') as Uint8Array;
    const { request } = await exchange(app.put(foreign, foreign), PutResponse.encode({ header }));
    expect(PutRequest.decode(request)).toMatchObject({ key: new Uint8Array([...bytes('app/'), 1, 2]), value: new Uint8Array([1, 2]) });
    await exchange(app.list(foreign), RangeResponse.encode({ header }));
  });

  test('accepts a missing value with ignoreValue', async () => {
    const { request } = await exchange(app.put('k', anything(undefined), { ignoreValue: true }), PutResponse.encode({ header }));
    expect(PutRequest.decode(request)).toMatchObject({ ignoreValue: true, value: bytes('') });
  });

  test.each([[null], [{ id: 5n }], ['none']])('rejects %o as a lease', async (lease) => {
    await expect(scripted.client.put('k', 'v', { lease: lease as never })).rejects.toMatchObject(refused('lease must be'));
  });
});

describe('rejects arguments of a wrong type without sending anything', () => {
  const given = <T>(value: unknown): T => value as T;
  const cases: Readonly<Record<string, readonly [call: () => Promise<unknown>, says: string]>> = {
    'an unknown sort order': [() => app.list(prefix('a'), { sort: { by: 'key', order: given('desc') } }), 'ascend or descend'],
    'an unknown sort attribute': [() => app.list(prefix('a'), { sort: given('key') }), 'sort.by'],
    'an empty string as a lease': [() => app.put('k', 'v', { lease: given('') }), 'lease must be a bigint'],
    'an empty string as a revision': [() => app.get('k', { revision: given('') }), 'revision must be an integer'],
    'a boolean as a revision': [() => app.get('k', { revision: given(true) }), 'not a boolean'],
    'a string as a deadline': [() => app.get('k', { deadlineMs: given('5000') }), 'deadlineMs must be a number'],
    'an AbortController as a signal': [() => app.get('k', { signal: given(new AbortController()) }), 'AbortSignal'],
    'an array as an operation': [
      () =>
        app
          .txn()
          .then(given<Operation>([put('k', 'v')]))
          .commit(),
      'not an Array',
    ],
    'undefined as an operation': [() => app.txn().else(given<Operation>(undefined)).commit(), 'not undefined'],
    'a key as a condition': [
      () =>
        app
          .txn()
          .if(given(key('k')))
          .commit(),
      'not a KeyConditions',
    ],
    'undefined as a condition': [() => app.txn().if(given(undefined)).commit(), 'not undefined'],
    'a string as a TTL': [() => app.lease.grant({ ttlSeconds: given('10') }), 'not a string'],
    'an stm without a body': [() => app.stm(given(undefined)), 'a function'],
    'a consumer without a body': [() => app.consume('k', { cursor: 'c' }, given(undefined)), 'a function'],
    'undefined as a codec': [async () => app.space('k', given<ReturnType<typeof json>>(undefined)), 'a codec'],
    'a user without a password': [() => scripted.client.users.add('ada', given({ pass: 'secret' })), 'a password'],
    'an unknown permission type': [
      () => scripted.client.roles.grantPermission('r', { type: given('all'), target: 'a' }),
      'read, write or readwrite',
    ],
    'undefined as a member id': [() => scripted.client.cluster.remove(given(undefined)), 'a member id'],
  };

  test.each(Object.entries(cases))('%s', async (_name, [call, says]) => {
    await expect(scripted.runtime.run(call())).rejects.toMatchObject({ code: 'invalid-argument', message: expect.stringContaining(says) });
    expect(scripted.script.calls).toHaveLength(0);
  });
});

describe('get and list', () => {
  test('get returns undefined if the key does not exist', async () => {
    expect((await exchange(scripted.client.get('k'), RangeResponse.encode({ header }))).result).toBeUndefined();
  });

  test('a value is available as text and as bytes', async () => {
    const value = new Uint8Array([0xe2, 0x82, 0xac, 0xff]);
    const response = RangeResponse.encode({ header, kvs: [{ key: bytes('k'), value }] });
    const { result } = await exchange(scripted.client.get('k'), response);
    expect(result?.value).toBe('€\ufffd');
    expect(result?.valueBytes).toEqual(value);
    expect(result?.keyBytes).toEqual(bytes('k'));
  });

  test('list sends all options', async () => {
    const options = {
      revision: 5n,
      limit: 10,
      serializable: true,
      keysOnly: true,
      countOnly: true,
      minModRevision: 1n,
      maxModRevision: 2n,
      minCreateRevision: 3n,
      maxCreateRevision: 4,
    };
    const { request } = await exchange(scripted.client.list(prefix('p'), options), RangeResponse.encode({ header }));
    expect(RangeRequest.decode(request)).toMatchObject({
      ...options,
      revision: 5,
      minModRevision: 1,
      maxModRevision: 2,
      minCreateRevision: 3,
    });
  });

  test.each([
    [{ by: 'key' }, 0, 0],
    [{ by: 'key', order: 'ascend' }, 0, 0],
    [{ by: 'key', order: 'descend' }, 0, 2],
    [{ by: 'version' }, 1, 1],
    [{ by: 'createRevision', order: 'ascend' }, 2, 1],
    [{ by: 'modRevision', order: 'descend' }, 3, 2],
    [{ by: 'value', order: 'ascend' }, 4, 1],
  ] as const)('encodes the sort order %o as target %i and order %i', async (sort, sortTarget, sortOrder) => {
    const { request } = await exchange(scripted.client.list(prefix('p'), { sort }), RangeResponse.encode({ header }));
    expect(RangeRequest.decode(request)).toMatchObject({ sortTarget, sortOrder });
  });

  test('list returns the keys, the count, more and the revision', async () => {
    const response = RangeResponse.encode({ header, kvs: [{ key: bytes('app/a') }, { key: bytes('app/b') }], count: 5, more: true });
    const { result } = await exchange(app.list(prefix('')), response);
    expect(result).toMatchObject({ count: 5, more: true, revision: 9n });
    expect(result.kvs.map((kv) => kv.key)).toEqual(['a', 'b']);
  });

  test('a KeyValue can be converted to JSON for logs', async () => {
    const response = RangeResponse.encode({ header, kvs: [{ key: bytes('k'), value: bytes('v'), modRevision: 3 }] });
    const { result } = await exchange(scripted.client.get('k'), response);
    expect(JSON.parse(JSON.stringify(result))).toMatchObject({ key: 'k', value: 'v', modRevision: '3' });
  });
});

test('delete sends the range and returns the deleted keys', async () => {
  const response = DeleteRangeResponse.encode({ header, deleted: 2, prevKvs: [{ key: bytes('app/p/1') }, { key: bytes('app/p/2') }] });
  const { request, result } = await exchange(app.delete(prefix('p/'), { prevKv: true }), response);
  expect(DeleteRangeRequest.decode(request)).toMatchObject({ key: bytes('app/p/'), rangeEnd: bytes('app/p0'), prevKv: true });
  expect(result).toMatchObject({ deleted: 2, revision: 9n });
  expect(result.prevKvs.map((kv) => kv.key)).toEqual(['p/1', 'p/2']);
});

describe('transactions', () => {
  const nothing = TxnResponse.encode({ header, succeeded: true });

  test.each([
    ['value', key('k').value.equals('v'), { target: 3, result: 0, value: bytes('v') }],
    ['version', key('k').version.greaterThan(1n), { target: 0, result: 1, version: 1 }],
    ['createRevision', key('k').createRevision.lessThan(2), { target: 1, result: 2, createRevision: 2 }],
    ['modRevision', key('k').modRevision.notEquals(3n), { target: 2, result: 3, modRevision: 3 }],
    ['lease', key('k').lease.equals(4n), { target: 4, result: 0, lease: 4n }],
    ['existence', key('k').exists(), { target: 0, result: 1, version: 0 }],
    ['absence', key('k').missing(), { target: 0, result: 0, version: 0 }],
    ['a range', key(prefix('k')).modRevision.lessThan(5n), { target: 2, result: 2, modRevision: 5, rangeEnd: bytes('app/l') }],
  ] as const)('encodes a condition on %s', async (_name, comparison, wire) => {
    const { request } = await exchange(app.txn().if(comparison).commit(), nothing);
    expect(TxnRequest.decode(request).compare).toMatchObject([{ key: bytes('app/k'), ...wire }]);
  });

  test('sends every kind of operation, nested ones included, with the prefix of the namespace', async () => {
    const inner = txn().if(key('c').exists()).then(put('d', '1')).else(del('e'));
    const begun = app.txn().if(key('a').exists(), key('b').missing());
    const { request } = await exchange(
      begun
        .then(put('p', 'v', { lease: 3n }), get('g', { revision: 2n }), list(prefix('l'), { limit: 1 }), del('x', { prevKv: true }), inner)
        .commit(),
      TxnResponse.encode({ header, succeeded: false }),
    );
    expect(TxnRequest.decode(request)).toMatchObject({
      compare: [{ key: bytes('app/a') }, { key: bytes('app/b') }],
      success: [
        { requestPut: { key: bytes('app/p'), value: bytes('v'), lease: 3n } },
        { requestRange: { key: bytes('app/g'), revision: 2 } },
        { requestRange: { key: bytes('app/l'), rangeEnd: bytes('app/m'), limit: 1 } },
        { requestDeleteRange: { key: bytes('app/x'), prevKv: true } },
        {
          requestTxn: {
            compare: [{ key: bytes('app/c') }],
            success: [{ requestPut: { key: bytes('app/d') } }],
            failure: [{ requestDeleteRange: { key: bytes('app/e') } }],
          },
        },
      ],
    });
  });

  test('returns an array with the result of each operation and the properties of the transaction', async () => {
    const response = TxnResponse.encode({
      header,
      succeeded: true,
      responses: [
        { responsePut: { header } },
        { responseRange: { header, kvs: [{ key: bytes('app/g'), value: bytes('1') }] } },
        { responseRange: { header, count: 4 } },
        { responseDeleteRange: { header, deleted: 2 } },
        { responseTxn: { succeeded: false, responses: [{ responsePut: { header } }] } },
      ],
    });
    const operations = [put('p', ''), get('g'), list('l'), del('x'), txn().else(put('q', ''))] as const;
    const { result } = await exchange(
      app
        .txn()
        .then(...operations)
        .commit(),
      response,
    );
    expect(result).toMatchObject({ succeeded: true, revision: 9n, length: 5 });
    if (!result.succeeded) expect.unreachable();
    const [written, read, listed, deleted, nested] = result;
    expect(written.revision).toBe(9n);
    expect(read?.key).toBe('g');
    expect(listed.count).toBe(4);
    expect(deleted.deleted).toBe(2);
    // A nested response has an empty header on the wire.
    expect(nested).toMatchObject({ succeeded: false, revision: 9n });
    expect(result.responses).toHaveLength(5);
    expect([...result]).toEqual([...result.responses]);
  });

  test('returns the results of the else branch if a condition does not hold', async () => {
    const response = TxnResponse.encode({
      header,
      succeeded: false,
      responses: [{ responseRange: { header, kvs: [{ key: bytes('k') }] } }],
    });
    const { result } = await exchange(
      scripted.client.txn().if(key('k').missing()).then(put('a', ''), put('b', '')).else(get('k')).commit(),
      response,
    );
    const [first, second] = result;
    expect(result.succeeded).toBe(false);
    expect(first).toMatchObject({ key: 'k' });
    expect(second).toBeUndefined();
  });

  test('rejects with the outcome applied if the response does not match the operations', async () => {
    const response = TxnResponse.encode({ header, succeeded: true, responses: [] });
    await expect(exchange(scripted.client.txn().then(put('a', '')).commit(), response)).rejects.toMatchObject({ outcome: 'applied' });
  });

  test('builds two transactions from a common beginning', async () => {
    const begun = scripted.client.txn().if(key('k').exists());
    const { request: one } = await exchange(begun.then(get('a')).commit(), TxnResponse.encode({ header, succeeded: false }));
    const { request: two } = await exchange(begun.commit(), nothing);
    expect(TxnRequest.decode(one).success).toHaveLength(1);
    expect(TxnRequest.decode(two).success).toHaveLength(0);
  });

  test('rejects with a helpful error when a transaction is awaited without commit', async () => {
    // TypeScript reports this mistake, so the type is hidden here.
    const begun: object = scripted.client.txn().if(key('k').exists());
    await expect(Promise.resolve(begun)).rejects.toMatchObject({ code: 'invalid-argument', message: expect.stringContaining('commit()') });
  });

  test('names txn() as the remedy when a transaction of the client is nested', async () => {
    const inner: object = app.txn().then(put('k', 'v'));
    const outer = app.txn().then(inner as Operation);
    await expect(outer.commit()).rejects.toThrow('begin the inner transaction with txn()');
  });
});

test('namespaces nest', async () => {
  const { request } = await exchange(app.namespace('cart/').put('k', 'v'), PutResponse.encode({ header }));
  expect(text(PutRequest.decode(request).key)).toBe('app/cart/k');
});

test('uses the namespace of the client for all its keys', async () => {
  scripted = await scriptedClient({ namespace: 'root/' });
  const { request } = await exchange(scripted.client.namespace('a/').put('k', 'v'), PutResponse.encode({ header }));
  expect(text(PutRequest.decode(request).key)).toBe('root/a/k');
});
