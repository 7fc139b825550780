import {
  type Init,
  KV,
  Maintenance,
  RangeRequest,
  RangeResponse,
  StatusResponse,
  TxnRequest,
  TxnResponse,
  WatchRequest,
  WatchResponse,
  type KeyValue as WireKeyValue,
} from '@conclave/protocol';
import { allKeys, fromKey, prefix, range, type Target, type View, type ViewChange, type ViewOptions, type ViewResync } from '@conclave/sdk';
import { type ScriptedCall, type ScriptedClient, type ScriptedStream, scriptedClient } from '@conclave/testkit';
import { beforeEach, describe, expect, test } from 'vitest';

const bytes = (text: string): Uint8Array => new Uint8Array(Buffer.from(text));
const text = (data: Uint8Array | undefined): string => Buffer.from(data ?? []).toString();

type Wire = Init<WireKeyValue>;
const put = (key: string, revision: number, version = 1, value = `${revision}`): Wire => ({
  key: bytes(key),
  value: bytes(value),
  modRevision: revision,
  createRevision: revision,
  version,
});

let scripted: ScriptedClient;

/** Responses of the scripted server, which tests can change. */
let store: {
  version: string;
  revision: number;
  clusterId: bigint;
  /** Keys returned by a read of the range that starts with this key. */
  listed: Record<string, readonly Wire[]>;
  /** Whether the server starts watches, and how it reacts to progress requests. */
  stands: boolean;
  onProgress: (stream: ScriptedStream) => void;
  /** Result of a progress check for the range that starts with this key. */
  look: (key: string, since: number) => { written: number; count: number };
};

const decoded = (stream: ScriptedStream): WatchRequest[] => stream.written.map((written) => WatchRequest.decode(written));
const send = (stream: ScriptedStream, response: Parameters<typeof WatchResponse.encode>[0]): void =>
  stream.send(WatchResponse.encode(response));
const progress = (stream: ScriptedStream, revision = store.revision): void => send(stream, { header: { revision }, watchId: -1n });
const events = (stream: ScriptedStream, watch: number, ...changes: readonly (Wire | { readonly deleted: string; readonly at: number })[]) =>
  send(stream, {
    watchId: BigInt(1_000_000 + watch),
    events: changes.map((change) =>
      'deleted' in change ? { type: 1, kv: { key: bytes(change.deleted), modRevision: change.at } } : { kv: change },
    ),
  });

function onCall(call: ScriptedCall): void {
  const header = { revision: store.revision, clusterId: store.clusterId };
  if (call.path === Maintenance.methods.status.path) call.reply(StatusResponse.encode({ version: store.version }));
  else if (call.path === KV.methods.range.path) {
    const { key, keysOnly } = RangeRequest.decode(call.request);
    const kvs = keysOnly ? [] : (store.listed[text(key)] ?? []);
    call.reply(RangeResponse.encode({ header, kvs, count: kvs.length }));
  } else {
    const responses = TxnRequest.decode(call.request).success.map(({ requestRange }) => {
      const { written, count } = store.look(text(requestRange?.key), requestRange?.minModRevision ?? 0);
      return { responseRange: { count, kvs: Array.from({ length: Math.min(1, written) }, () => ({ key: bytes('x') })) } };
    });
    call.reply(TxnResponse.encode({ header, responses }));
  }
}

function onStream(stream: ScriptedStream): void {
  stream.onWrite = (written) => {
    const { createRequest, progressRequest } = WatchRequest.decode(written);
    if (progressRequest !== undefined) store.onProgress(stream);
    else if (createRequest !== undefined && store.stands)
      send(stream, { header: { revision: store.revision }, watchId: createRequest.watchId, created: true });
  };
}

beforeEach(async () => {
  scripted = await scriptedClient();
  scripted.script.unimplemented.add(KV.methods.rangeStream.path);
  store = {
    version: '3.5.30',
    revision: 10,
    clusterId: 1n,
    listed: {},
    stands: true,
    onProgress: (stream) => progress(stream),
    look: () => expect.unreachable('the ranges must not be read'),
  };
  scripted.script.onCall = onCall;
  scripted.script.onStream = onStream;
});

const open = (targets: Target | readonly Target[] = prefix('k'), options: ViewOptions = {}): Promise<View<never>> =>
  scripted.runtime.run(scripted.client.view(targets, options));

/** Records the changes and the states of a view. */
function follow(view: View) {
  const seen: string[] = [];
  const states: string[] = [];
  const record = { seen, states, error: undefined as unknown };
  view.changes().subscribe({
    next: (change) => seen.push(shown(change)),
    error: (error: unknown) => {
      record.error = error;
    },
  });
  view.status().subscribe((status) => states.push(status.state === 'stale' ? status.reason : status.state));
  return record;
}

const shown = (change: ViewChange | ViewResync): string =>
  change.type === 'resync'
    ? 'resync'
    : `${change.type} ${(change.kv ?? change.old).key} ${change.old?.value ?? '-'}>${change.kv?.value ?? '-'}`;

const stream = (): ScriptedStream => scripted.script.stream;
const settle = (): Promise<void> => scripted.runtime.advance(0);

describe('creating a view', () => {
  test('reads page by page at the revision of the first, and starts again if that revision is compacted', async () => {
    const requests: { key: string; revision: number }[] = [];
    scripted.script.onCall = (call) => {
      if (call.path !== KV.methods.range.path) return onCall(call);
      const { key, revision } = RangeRequest.decode(call.request);
      requests.push({ key: text(key), revision });
      const header = { revision: Math.min(13, 10 + requests.length) };
      if (requests.length === 2) call.end(11, { message: 'etcdserver: mvcc: required revision has been compacted' });
      else if (text(key) === 'k') call.reply(RangeResponse.encode({ header, kvs: [put('k1', 5)], more: true }));
      else call.reply(RangeResponse.encode({ header, kvs: [put('k2', 6)] }));
    };
    store.revision = 13;
    const view = await open();
    expect(requests).toEqual([
      { key: 'k', revision: 0 },
      { key: 'k1\0', revision: 11 },
      { key: 'k', revision: 0 },
      { key: 'k1\0', revision: 13 },
    ]);
    expect(view.revision).toBe(13n);
    expect([...view.values()].map(({ key }) => key)).toEqual(['k1', 'k2']);
  });

  test('lists again if the store was replaced during the list', async () => {
    await scripted.runtime.run(scripted.client.get('other'));
    let held: ScriptedCall | undefined;
    scripted.script.onCall = (call) => {
      held = call;
      scripted.script.onCall = onCall;
    };
    const opening = scripted.client.view('k');
    await settle();
    store.clusterId = 2n;
    store.listed = { k: [put('k', 5, 1, 'new')] };
    await scripted.runtime.run(scripted.client.get('other'));
    held?.reply(RangeResponse.encode({ header: { revision: 10 }, kvs: [put('k', 5, 1, 'old')], count: 1 }));
    expect((await scripted.runtime.run(opening)).get('k')?.value).toBe('new');
  });

  test('starts its watch one revision early, so that the server can report progress', async () => {
    store.listed = { k: [put('k', 10)] };
    const view = await open();
    expect(decoded(stream())[0]?.createRequest).toMatchObject({ key: bytes('k'), rangeEnd: bytes('l'), startRevision: 10, fragment: true });
    const { seen } = follow(view);
    events(stream(), 1, put('k', 10), put('k', 11, 2));
    await settle();
    expect(seen).toEqual(['changed k 10>11']);
  });

  test.each([
    ['no targets', [], {}],
    ['an empty range', range('b', 'a'), {}],
    ['the same key twice', ['k', 'k'], {}],
    ['a key and its prefix', ['k', prefix('k')], {}],
    ['all keys and one of them', [allKeys(), 'x'], {}],
    ['two overlapping open ranges', [fromKey('a'), fromKey('b')], {}],
    ['a staleAfterMs that is too short', 'k', { staleAfterMs: 999 }],
  ] as const)('rejects %s', async (_name, targets, options) => {
    await expect(open(targets, options)).rejects.toMatchObject({ code: 'invalid-argument' });
    expect(scripted.script.calls).toHaveLength(0);
  });

  test('rejects on timeout, on abort and when the server rejects a request, without further calls', async () => {
    store.stands = false;
    await expect(open('k', { deadlineMs: 300 })).rejects.toMatchObject({ code: 'deadline-exceeded' });
    expect(stream().isCancelled).toBe(true);
    const controller = new AbortController();
    const opening = expect(scripted.client.view('k', { signal: controller.signal })).rejects.toMatchObject({ code: 'cancelled' });
    await settle();
    controller.abort();
    await scripted.runtime.run(opening);
    await expect(open('k', { signal: controller.signal })).rejects.toMatchObject({ code: 'cancelled' });
    scripted.script.onCall = (call) => call.end(7, { message: 'etcdserver: permission denied' });
    await expect(open()).rejects.toMatchObject({ code: 'permission-denied' });
    const calls = scripted.script.calls.length;
    await scripted.runtime.advance(60_000);
    expect(scripted.script.calls).toHaveLength(calls);
  });
});

describe('state of a view', () => {
  test('becomes silent without confirmations from the server, and synced with the next one', async () => {
    const view = await open('k', { staleAfterMs: 3_000 });
    const { states } = follow(view);
    await scripted.runtime.advance(60_000);
    expect(states).toEqual(['synced']);
    store.revision++;
    store.onProgress = () => {};
    await scripted.runtime.advance(2_000);
    expect(states).toEqual(['synced']);
    await scripted.runtime.advance(3_000);
    expect(states).toEqual(['synced', 'silent']);
    store.onProgress = (stream) => progress(stream);
    await scripted.runtime.advance(1_100);
    expect(states).toEqual(['synced', 'silent', 'synced']);
  });

  test('stays disconnected after an interruption until the server confirms that nothing is missing', async () => {
    const view = await open();
    const { states } = follow(view);
    store.revision = 20;
    store.onProgress = () => {};
    scripted.script.cut();
    await scripted.runtime.advance(2_000);
    expect(decoded(stream())[0]?.createRequest).toMatchObject({ startRevision: 10 });
    expect(states).toEqual(['synced', 'disconnected']);
    progress(stream(), 15);
    await settle();
    expect(states).toEqual(['synced', 'disconnected']);
    progress(stream(), 20);
    await settle();
    expect(states).toEqual(['synced', 'disconnected', 'synced']);
    expect(view.revision).toBe(20n);
    // The watch starts after the confirmed revision.
    scripted.script.cut();
    await scripted.runtime.advance(2_000);
    expect(decoded(stream())[0]?.createRequest).toMatchObject({ startRevision: 20 });
  });

  test('becomes failed when the watch is rejected, and every method reports the error', async () => {
    const view = await open();
    const record = follow(view);
    const waiting = expect(view.reach({ atLeast: 99n })).rejects.toMatchObject({ code: 'permission-denied' });
    send(stream(), { watchId: 1_000_001n, canceled: true, cancelReason: 'etcdserver: permission denied' });
    await scripted.runtime.run(waiting);
    expect(view.state).toMatchObject({ state: 'failed', error: { code: 'permission-denied' } });
    expect(record.error).toMatchObject({ code: 'permission-denied' });
    expect(() => view.get('k')).toThrow(expect.objectContaining({ code: 'permission-denied' }));
    expect(follow(view).error).toMatchObject({ code: 'permission-denied' });
  });
});

describe('progress notifications for views', () => {
  test('are not waited for behind a proxy that numbers the watches itself, and sends none', async () => {
    scripted.script.onStream = (opened) => {
      let id = 0n;
      opened.onWrite = (written) => WatchRequest.decode(written).createRequest && send(opened, { watchId: id++, created: true });
    };
    store.look = () => ({ written: 0, count: 0 });
    const view = await open(['a', 'b']);
    store.revision = 20;
    expect(await scripted.runtime.run(view.reach({ atLeast: 20n }))).toBe(20n);
  });

  test('count without a request, but not before all watches are active', async () => {
    const view = await open(['a', 'b']);
    progress(stream(), 12);
    await settle();
    expect(view.revision).toBe(12n);
    store.stands = false;
    scripted.script.cut();
    await scripted.runtime.advance(2_000);
    send(stream(), { watchId: 1_000_001n, created: true });
    progress(stream(), 20);
    await settle();
    expect(view.revision).toBe(12n);
  });

  test('are ignored if the server sends them before the events', async () => {
    store.version = '3.4.23';
    store.look = () => ({ written: 1, count: 1 });
    const view = await open('k');
    const { seen } = follow(view);
    store.revision = 12;
    progress(stream(), 12);
    await settle();
    expect(view.revision).toBe(10n);
    events(stream(), 1, put('k', 11));
    await settle();
    expect(seen).toEqual(['added k ->11']);
  });

  test.each([
    ['3.3.27', false],
    ['3.4.24', false],
    ['3.4.25', true],
    ['3.5.0-rc.1', false],
    ['3.5.7', false],
    ['3.5.8', true],
    ['3.6.0', true],
    ['4.0.0', true],
    ['unheard of', false],
  ])('of version %s are used: %s', async (version, isBelieved) => {
    store.version = version;
    store.look = () => ({ written: 0, count: 0 });
    const view = await open('k');
    store.revision = 12;
    progress(stream(), 12);
    await settle();
    expect(view.revision).toBe(isBelieved ? 12n : 10n);
  });

  test('are ignored if the member does not report its version', async () => {
    scripted.script.onCall = (call) => {
      if (call.path === Maintenance.methods.status.path) call.end(12, { message: 'unknown method Status' });
      else onCall(call);
    };
    store.look = () => ({ written: 0, count: 0 });
    const view = await open('k');
    store.revision = 12;
    progress(stream(), 12);
    await settle();
    expect(view.revision).toBe(10n);
  });

  test('are used from the next tick on if the member reports its version then', async () => {
    scripted.script.onCall = (call) => (call.path === Maintenance.methods.status.path ? call.end(14) : onCall(call));
    store.look = () => ({ written: 0, count: 0 });
    const view = await open('k', { staleAfterMs: 3_000 });
    scripted.script.onCall = onCall;
    await scripted.runtime.advance(1_200);
    store.revision = 12;
    progress(stream(), 12);
    await settle();
    expect(view.revision).toBe(12n);
  });

  test('are requested again at once for a caller that came while a request was pending', async () => {
    const view = await open('k');
    await settle();
    let requests = 0;
    store.onProgress = () => void requests++;
    const reaching = [11n, 12n].map((atLeast) => view.reach({ atLeast }));
    await settle();
    expect(requests).toBe(1);
    progress(stream(), 11);
    await settle();
    expect(requests).toBe(2);
    progress(stream(), 12);
    expect(await scripted.runtime.run(Promise.all(reaching))).toEqual([11n, 12n]);
  });
});

describe('progress checks by reading the ranges', () => {
  beforeEach(() => {
    store.version = '3.4.23';
    store.look = (key) => ({ written: 0, count: store.listed[key]?.length ?? 0 });
  });

  test('move the view forward if nothing was written or deleted', async () => {
    store.listed = { k: [put('k1', 5), put('k2', 6)] };
    const view = await open();
    events(stream(), 1, put('k1', 20, 2));
    await settle();
    store.revision = 50;
    let since = 0;
    store.look = (_key, asked) => {
      since = asked;
      return { written: 0, count: 2 };
    };
    expect(await scripted.runtime.run(view.reach({ atLeast: 50n }))).toBe(50n);
    expect(since).toBe(21);
  });

  test('wait for the deletion if a key is missing', async () => {
    store.listed = { k: [put('k1', 5), put('k2', 6)] };
    const view = await open();
    store.revision = 50;
    store.look = () => ({ written: 0, count: 1 });
    const reaching = view.reach({ atLeast: 50n });
    await scripted.runtime.advance(1_000);
    expect(view.revision).toBe(10n);
    events(stream(), 1, { deleted: 'k1', at: 40 });
    expect(await scripted.runtime.run(reaching)).toBe(50n);
    expect(view.size).toBe(1);
  });

  test('include changes that are held for other ranges', async () => {
    const view = await open(['a', 'b']);
    store.revision = 30;
    store.look = (key) => (key === 'a' ? { written: 0, count: 1 } : { written: 1, count: 1 });
    events(stream(), 1, put('a', 20));
    await scripted.runtime.advance(500);
    expect(view.size).toBe(0);
    events(stream(), 2, put('b', 25));
    await settle();
    expect([...view.values()].map(({ key }) => key)).toEqual(['a', 'b']);
    expect(view.revision).toBe(25n);
  });

  test('are ignored for a range that has changed in the meantime', async () => {
    const view = await open();
    store.revision = 50;
    // A key is created and deleted. The read sees neither, but the creation arrives before the response.
    let held: ScriptedCall | undefined;
    scripted.script.onCall = (call) => {
      if (call.path === KV.methods.txn.path && held === undefined) held = call;
      else onCall(call);
    };
    const reaching = view.reach({ atLeast: 50n });
    await settle();
    events(stream(), 1, put('k1', 41));
    await settle();
    if (held !== undefined) onCall(held);
    await settle();
    expect(view.revision).toBe(41n);
    events(stream(), 1, { deleted: 'k1', at: 42 });
    expect(await scripted.runtime.run(reaching)).toBe(50n);
    expect(view.size).toBe(0);
  });
});

describe('views with several targets', () => {
  test('show changes of one target only when the others have reached the same revision', async () => {
    store.onProgress = () => {};
    const view = await open(['a', 'b']);
    const { seen } = follow(view);
    events(stream(), 1, put('a', 12), put('a', 14, 2));
    await scripted.runtime.advance(100);
    expect(seen).toEqual([]);
    events(stream(), 2, put('b', 12));
    await settle();
    expect(seen).toEqual(['added a ->12', 'added b ->12']);
    expect(view.revision).toBe(12n);
    progress(stream(), 20);
    await settle();
    expect(seen.slice(2)).toEqual(['changed a 12>14']);
    expect(view.revision).toBe(20n);
  });

  test('deliver changes in the order of revisions, after all of them have been applied', async () => {
    const view = await open(['a', 'b']);
    const contents: string[] = [];
    view.changes().subscribe((change) => contents.push(`${change.revision}: ${[...view.values()].map(({ value }) => value).join()}`));
    store.onProgress = () => {};
    events(stream(), 1, put('a', 11), put('a', 13, 2));
    events(stream(), 2, put('b', 12), put('b', 14, 2));
    await settle();
    progress(stream(), 14);
    await settle();
    expect(contents).toEqual(['11: 13,12', '12: 13,12', '13: 13,12', '14: 13,14']);
  });
});

describe('reading from a view', () => {
  test('makes one linearizable read if the view is not fresh enough, and none otherwise', async () => {
    const view = await open(prefix('k'));
    const reads = (): number => scripted.script.calls.filter(({ path }) => path === KV.methods.range.path).length;
    expect(reads()).toBe(1);
    await scripted.runtime.advance(400);
    expect(await scripted.runtime.run(view.get('k', { maxStaleMs: 500 }))).toBeUndefined();
    expect(reads()).toBe(1);
    await scripted.runtime.advance(200);
    store.revision = 30;
    const reading = view.get('k', { maxStaleMs: 500 });
    store.onProgress = (stream) => {
      events(stream, 1, put('k', 25));
      progress(stream, 30);
    };
    expect((await scripted.runtime.run(reading))?.value).toBe('25');
    expect(reads()).toBe(2);
    await scripted.runtime.run(view.get('k', { maxStaleMs: 500 }));
    expect(reads()).toBe(2);
    await scripted.runtime.run(view.get('k', { maxStaleMs: 0 }));
    expect(reads()).toBe(3);
    // Reads a single key, because the server would count all keys of a range.
    const last = scripted.script.calls.filter(({ path }) => path === KV.methods.range.path).at(-1);
    expect(RangeRequest.decode(last?.request ?? new Uint8Array(0))).toMatchObject({
      key: bytes('k'),
      rangeEnd: bytes(''),
      serializable: false,
    });
  });

  test('rejects invalid freshness options and keys outside the view', async () => {
    const view = await open('k');
    await expect(view.reach({ atLeast: -1 })).rejects.toMatchObject({ code: 'invalid-argument' });
    await expect(view.reach({ maxStaleMs: -1 })).rejects.toMatchObject({ code: 'invalid-argument' });
    await expect(view.reach({ atLeast: 99, signal: AbortSignal.abort() })).rejects.toMatchObject({ code: 'cancelled' });
    expect(() => view.get('l')).toThrow(expect.objectContaining({ code: 'invalid-argument' }));
    expect(() => view.get('')).toThrow(expect.objectContaining({ code: 'invalid-argument' }));
  });

  test('repeats an unanswered progress request', async () => {
    const view = await open('k');
    let asked = 0;
    store.onProgress = (stream) => {
      if (++asked === 4) progress(stream, 30);
    };
    expect(await scripted.runtime.run(view.reach({ atLeast: 30 }))).toBe(30n);
    expect(asked).toBe(4);
  });

  test('requests progress without delay for a new caller, even after a long silence', async () => {
    const view = await open('k');
    let asked = 0;
    store.onProgress = () => void asked++;
    const long = expect(view.reach({ atLeast: 99, deadlineMs: 20_000 })).rejects.toMatchObject({ code: 'deadline-exceeded' });
    await scripted.runtime.advance(15_000);
    const before = asked;
    const another = expect(view.reach({ atLeast: 50, deadlineMs: 4_000 })).rejects.toMatchObject({ code: 'deadline-exceeded' });
    await scripted.runtime.advance(1_200);
    expect(asked - before).toBeGreaterThanOrEqual(5);
    await scripted.runtime.run(Promise.all([long, another]));
  });

  test('stops additional progress requests after a timeout', async () => {
    const view = await open('k');
    await expect(scripted.runtime.run(view.reach({ atLeast: 99, deadlineMs: 500 }))).rejects.toMatchObject({ code: 'deadline-exceeded' });
    await scripted.runtime.advance(2_000);
    let asked = 0;
    store.onProgress = (stream) => {
      asked++;
      progress(stream);
    };
    await scripted.runtime.advance(60_000);
    expect(asked).toBe(0);
  });

  test('distinguishes keys that are not valid UTF-8', async () => {
    store.listed = {
      k: [0x80, 0x81].map((byte) => ({ key: new Uint8Array([0x6b, byte]), value: bytes(`${byte}`), modRevision: 5, version: 1 })),
    };
    const view = await open();
    expect(view.get(new Uint8Array([0x6b, 0x80]))?.value).toBe('128');
    expect(view.get(new Uint8Array([0x6b, 0x81]))?.value).toBe('129');
  });
});

describe('indexes of a view', () => {
  test('find keys by one value, several or none, and follow changes', async () => {
    store.listed = { k: [put('k1', 5, 1, 'red'), put('k2', 6, 1, 'red,blue'), put('k3', 7, 1, '')] };
    const indexes = { color: ({ value }: { readonly value: string }) => (value === '' ? undefined : value.split(',')) };
    const view = await scripted.runtime.run(scripted.client.view(prefix('k'), { indexes }));
    const found = (color: string): string[] => view.by('color', color).map(({ key }) => key);
    expect([found('red'), found('blue'), found('')]).toEqual([['k1', 'k2'], ['k2'], []]);
    events(stream(), 1, put('k1', 11, 2, 'green'), { deleted: 'k2', at: 12 }, put('k3', 13, 2, 'red'));
    await settle();
    expect([found('red'), found('blue'), found('green')]).toEqual([['k3'], [], ['k1']]);
    // @ts-expect-error the view has no index `size`
    expect(() => view.by('size', 'big')).toThrow(expect.objectContaining({ code: 'invalid-argument' }));
  });

  test('fail the view with the original error if an index function throws', async () => {
    const indexes = {
      json: ({ value }: { readonly value: string }): string => (JSON.parse(value) as { name: string }).name,
    };
    const view = await scripted.runtime.run(scripted.client.view(prefix('k'), { indexes }));
    events(stream(), 1, put('k1', 11, 1, 'no JSON'));
    await settle();
    expect(view.state).toMatchObject({ state: 'failed', error: { code: 'invalid-argument', cause: expect.any(SyntaxError) } });
  });
});

describe('changes of a view', () => {
  test('are combined per key for a slow loop, after the notice of a resync', async () => {
    store.listed = { k: [put('k0', 5), put('k1', 6)] };
    const view = await open();
    const loop = view.changes()[Symbol.asyncIterator]();
    // More than the buffer of a loop can hold.
    const filler = Array.from({ length: 1_000 }, (_, at) => put('k1', 11 + at, 2 + at));
    events(stream(), 1, ...filler);
    await settle();
    events(stream(), 1, put('k0', 2_000, 2), put('k0', 2_001, 3), put('k9', 2_002), { deleted: 'k9', at: 2_003 });
    await settle();
    store.listed = { k: [put('k1', 1_010)] };
    store.revision = 3_000;
    send(stream(), { watchId: 1_000_001n, canceled: true, compactRevision: 2_500 });
    await scripted.runtime.advance(1_000);
    expect(view.state.state).toBe('synced');
    const told: string[] = [];
    for (let n = 0; n < 1_002; n++) {
      const { value } = await loop.next();
      if (value !== undefined) told.push(shown(value));
    }
    expect(told.slice(0, 2)).toEqual(['changed k1 6>11', 'changed k1 11>12']);
    expect(told.slice(1_000)).toEqual(['resync', 'removed k0 5>-']);
    await view.close();
    expect(await loop.next()).toEqual({ done: true, value: undefined });
  });

  test('are combined while they wait for a slow loop', async () => {
    const view = await open();
    const loop = view.changes()[Symbol.asyncIterator]();
    events(stream(), 1, ...Array.from({ length: 4_000 }, (_, at) => put(`k${at}`, 11 + at)));
    await settle();
    for (let n = 0; n < 600; n++) await loop.next();
    events(stream(), 1, put('k3999', 5_000, 2));
    await settle();
    let last = '';
    for (let n = 600; n < 4_000; n++) {
      const { value } = await loop.next();
      if (value !== undefined) last = shown(value);
    }
    expect(last).toBe('added k3999 ->5000');
  });

  test('stop during delivery when the subscriber leaves', async () => {
    const view = await open();
    let count = 0;
    const subscription = view.changes().subscribe(() => {
      count++;
      subscription.unsubscribe();
    });
    events(stream(), 1, put('k1', 11), put('k2', 12));
    await settle();
    events(stream(), 1, put('k3', 13));
    await settle();
    expect(count).toBe(1);
  });

  test('allow a subscriber to close the view', async () => {
    const view = await open();
    view.changes().subscribe(() => void view.close());
    events(stream(), 1, put('k1', 11));
    await settle();
    expect(view.state).toEqual({ state: 'closed' });
    expect(stream().isCancelled).toBe(true);
  });

  test('have keys without the prefix of the namespace', async () => {
    store.listed = { 'app/k': [put('app/k', 5)] };
    const view = await scripted.runtime.run(scripted.client.namespace('app/').view('k'));
    expect(view.get('k')?.key).toBe('k');
    const { seen } = follow(view);
    events(stream(), 1, put('app/k', 11, 2));
    await settle();
    expect(seen).toEqual(['changed k 5>11']);
  });
});
