import {
  KV,
  RangeRequest,
  RangeResponse,
  StatusCode,
  TxnRequest,
  TxnResponse,
  type WatchCreateRequest,
  WatchRequest,
  WatchResponse,
} from '@conclave/protocol';
import { type Delivery, prefix } from '@conclave/sdk';
import { type ScriptedClient, type ScriptedStream, scriptedClient } from '@conclave/testkit';
import { beforeEach, expect, test } from 'vitest';

let scripted: ScriptedClient;
/** Values written to the cursor. */
let cursors: string[];
let creates: WatchCreateRequest[];
let controller: AbortController;
let stored: { readonly value: string; readonly modRevision: number } | undefined;
let deliveries: Delivery[];

beforeEach(async () => {
  scripted = await scriptedClient();
  scripted.script.unimplemented.add(KV.methods.rangeStream.path);
  cursors = [];
  creates = [];
  deliveries = [];
  controller = new AbortController();
  stored = { value: '5 x', modRevision: 6 };
  scripted.script.onCall = (call) => {
    const header = { revision: 30 };
    if (call.path === KV.methods.range.path) {
      const kvs =
        stored === undefined ? [] : [{ key: Buffer.from('cursor'), value: Buffer.from(stored.value), modRevision: stored.modRevision }];
      call.reply(RangeResponse.encode({ header, kvs }));
    }
    if (call.path === KV.methods.txn.path) {
      const { success } = TxnRequest.decode(call.request);
      cursors.push(Buffer.from(success[0]?.requestPut?.value ?? []).toString());
      call.reply(TxnResponse.encode({ header, succeeded: true, responses: success.map(() => ({ responsePut: { header } })) }));
    }
  };
  scripted.script.onStream = (stream) => {
    stream.onWrite = (bytes) => {
      const { createRequest } = WatchRequest.decode(bytes);
      if (createRequest === undefined) return;
      creates.push(createRequest);
      stream.send(WatchResponse.encode({ header: { revision: 30 }, watchId: createRequest.watchId, created: true }));
    };
  };
});

const consume = () =>
  scripted.client.consume(prefix('in/'), { cursor: 'cursor', signal: controller.signal }, (delivery) => {
    deliveries.push(delivery);
    return [];
  });

const send = (stream: ScriptedStream, revision: number, keys: readonly string[] = []): void => {
  const events = keys.map((name) => ({ kv: { key: Buffer.from(`in/${name}`), modRevision: revision, version: 1 } }));
  stream.send(WatchResponse.encode({ header: { revision }, watchId: creates.at(-1)?.watchId, events }));
};

test('continues after its cursor and moves it with each revision', async () => {
  const done = consume();
  await scripted.runtime.advance(10);
  expect(creates[0]?.startRevision).toBe(6);
  send(scripted.script.stream, 9, ['a', 'b']);
  send(scripted.script.stream, 11, ['a']);
  await scripted.runtime.advance(10);
  expect(cursors.map((cursor) => cursor.split(' ')[0])).toEqual(['9', '11']);
  expect(deliveries.map((delivery) => delivery.type === 'events' && delivery.events.length)).toEqual([2, 1]);
  controller.abort();
  await scripted.runtime.run(done);
});

test('moves its cursor with progress notifications, so that its revision is not compacted', async () => {
  const done = consume();
  await scripted.runtime.advance(10);
  send(scripted.script.stream, 4_000);
  await scripted.runtime.advance(10);
  expect(cursors.map((cursor) => cursor.split(' ')[0])).toEqual(['4000']);
  expect(deliveries).toEqual([]);
  controller.abort();
  await scripted.runtime.run(done);
});

test('holds the server back while the queue is full, and resumes later', async () => {
  let release: (() => void) | undefined;
  const done = scripted.client.consume(prefix('in/'), { cursor: 'cursor', eventsMax: 400, signal: controller.signal }, async (delivery) => {
    deliveries.push(delivery);
    await new Promise<void>((resolve) => {
      release = resolve;
    });
    return [];
  });
  await scripted.runtime.advance(10);
  for (let revision = 7; revision < 1_208; revision++) send(scripted.script.stream, revision, ['a']);
  await scripted.runtime.advance(10);
  expect(scripted.script.streams.at(-1)?.isPaused).toBe(true);
  for (let round = 0; round < 4; round++) {
    release?.();
    await scripted.runtime.advance(10);
  }
  expect(scripted.script.streams.at(-1)?.isPaused).toBe(false);
  controller.abort();
  release?.();
  await scripted.runtime.run(done);
});

test('writes nothing when it is stopped while its body runs', async () => {
  let release: (() => void) | undefined;
  const done = scripted.client.consume(prefix('in/'), { cursor: 'cursor', signal: controller.signal }, async (_, signal) => {
    await new Promise<void>((resolve) => {
      release = resolve;
    });
    expect(signal.aborted).toBe(true);
    return [];
  });
  await scripted.runtime.advance(10);
  send(scripted.script.stream, 9, ['a']);
  await scripted.runtime.advance(10);
  controller.abort();
  release?.();
  await scripted.runtime.run(done);
  expect(cursors).toEqual([]);
});

test('retries a move with an unknown outcome and recognises its own value', async () => {
  const { onCall } = scripted.script;
  let attempts = 0;
  scripted.script.onCall = (call) => {
    if (call.path !== KV.methods.txn.path) return onCall(call);
    attempts++;
    const value = TxnRequest.decode(call.request).success[0]?.requestPut?.value;
    const kvs = [{ key: Buffer.from('cursor'), value, modRevision: 12 }];
    if (attempts < 3) call.end(StatusCode.UNAVAILABLE, { message: 'connection lost' });
    else call.reply(TxnResponse.encode({ header: { revision: 30 }, succeeded: false, responses: [{ responseRange: { kvs } }] }));
  };
  const done = consume();
  await scripted.runtime.advance(10);
  send(scripted.script.stream, 9, ['a']);
  await scripted.runtime.advance(2_000);
  expect(attempts).toBe(3);
  // The next move expects the revision of that value, not the revision at which it was found.
  send(scripted.script.stream, 10, ['a']);
  await scripted.runtime.advance(10);
  expect(TxnRequest.decode(scripted.script.calls.at(-1)?.request ?? new Uint8Array()).compare[0]).toMatchObject({ modRevision: 12 });
  controller.abort();
  await scripted.runtime.run(done);
});

test('logs each reason why the cursor cannot be moved once', async () => {
  const lines: object[] = [];
  const warn = (fields: object, message: string): void => void lines.push({ ...fields, message });
  const { onCall, onStream } = scripted.script;
  scripted = await scriptedClient({ log: { debug() {}, info() {}, error() {}, warn } });
  const causes = [
    ...Array.from({ length: 5 }, () => ({ code: StatusCode.RESOURCE_EXHAUSTED, message: 'etcdserver: mvcc: database space exceeded' })),
    ...Array.from({ length: 2 }, () => ({ code: StatusCode.UNAVAILABLE, message: 'connection lost' })),
  ];
  scripted.script.onStream = onStream;
  scripted.script.onCall = (call) => {
    const cause = call.path === KV.methods.txn.path ? causes.shift() : undefined;
    if (cause === undefined) onCall(call);
    else call.end(cause.code, cause);
  };
  const done = consume();
  await scripted.runtime.advance(10);
  send(scripted.script.stream, 9, ['a']);
  await scripted.runtime.runUntil(() => cursors.length === 1);
  const message = 'a consumer cannot move its cursor; retrying';
  expect(lines).toMatchObject(['no-space', 'unavailable'].map((code) => ({ err: { code }, cursor: 'cursor', message })));
  controller.abort();
  await scripted.runtime.run(done);
});

test.each([
  ['was moved by another consumer', 12, 'cursor-moved'],
  ['is unchanged, so a guard must have failed', 6, 'guard-failed'],
])('ends when the cursor %s', async (_, modRevision, code) => {
  const { onCall } = scripted.script;
  scripted.script.onCall = (call) => {
    if (call.path !== KV.methods.txn.path) return onCall(call);
    const kvs = [{ key: Buffer.from('cursor'), value: Buffer.from('9 other'), modRevision }];
    call.reply(TxnResponse.encode({ header: { revision: 30 }, succeeded: false, responses: [{ responseRange: { kvs } }] }));
  };
  const done = consume();
  const ended = expect(done).rejects.toMatchObject({ code, outcome: 'not-applied' });
  await scripted.runtime.advance(10);
  send(scripted.script.stream, 9, ['a']);
  await scripted.runtime.advance(10);
  await ended;
});

test.each([
  ['was moved by another consumer', 12, 'cursor-moved'],
  ['is unchanged', 6, 'guard-failed'],
])('reports the outcome unknown if a retried move fails and the cursor %s', async (_, modRevision, code) => {
  const { onCall } = scripted.script;
  let attempts = 0;
  scripted.script.onCall = (call) => {
    if (call.path !== KV.methods.txn.path) return onCall(call);
    const kvs = [{ key: Buffer.from('cursor'), value: Buffer.from('9 other'), modRevision }];
    if (++attempts === 1) call.end(StatusCode.UNAVAILABLE, { message: 'connection lost' });
    else call.reply(TxnResponse.encode({ header: { revision: 30 }, succeeded: false, responses: [{ responseRange: { kvs } }] }));
  };
  const done = consume();
  const ended = expect(done).rejects.toMatchObject({ code, outcome: 'unknown' });
  await scripted.runtime.advance(10);
  send(scripted.script.stream, 9, ['a']);
  await scripted.runtime.advance(2_000);
  await ended;
});

test('delivers the same events with the same revision, regardless of later progress', async () => {
  const release: (() => void)[] = [];
  const done = scripted.client.consume(prefix('in/'), { cursor: 'cursor', eventsMax: 10, signal: controller.signal }, async (delivery) => {
    deliveries.push(delivery);
    await new Promise<void>((resolve) => release.push(resolve));
    return [];
  });
  await scripted.runtime.advance(10);
  send(scripted.script.stream, 9, ['a']);
  await scripted.runtime.advance(10);
  // Sent while the first delivery is being processed.
  send(scripted.script.stream, 11, ['a']);
  send(scripted.script.stream, 11);
  send(scripted.script.stream, 30);
  await scripted.runtime.advance(10);
  for (let nth = 0; nth < 2; nth++) {
    release[nth]?.();
    await scripted.runtime.advance(10);
  }
  expect(deliveries.map(({ revision }) => revision)).toEqual([9n, 11n]);
  expect(cursors.map((cursor) => cursor.split(' ')[0])).toEqual(['9', '11', '30']);
  controller.abort();
  await scripted.runtime.run(done);
});

test('reads existing keys page by page, and starts again if their revision is compacted', async () => {
  stored = undefined;
  const { onCall } = scripted.script;
  let pages = 0;
  scripted.script.onCall = (call) => {
    if (call.path !== KV.methods.range.path || RangeRequest.decode(call.request).rangeEnd.length === 0) return onCall(call);
    pages++;
    const kvs = [{ key: Buffer.from(`in/${pages}`), value: Buffer.from('v'), modRevision: 3 }];
    if (pages === 2) call.end(11, { message: 'etcdserver: mvcc: required revision has been compacted' });
    else call.reply(RangeResponse.encode({ header: { revision: 30 }, kvs, more: pages === 1 || pages === 3 }));
  };
  const done = consume();
  await scripted.runtime.advance(10);
  expect(deliveries.map((delivery) => delivery.type === 'resync' && delivery.kvs.map(({ key }) => key))).toEqual([['in/3', 'in/4']]);
  controller.abort();
  await scripted.runtime.run(done);
});
