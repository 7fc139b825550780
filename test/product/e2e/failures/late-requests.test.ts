// Tests of requests that arrive after their caller has repeated them.
import { lock, tryLock, unlock } from '@conclave/recipes';
import { queue } from '@conclave/recipes/kit';
import { type Client, connect, prefix } from '@conclave/sdk';
import { startServer } from '@conclave/server';
import type { Transport } from '@conclave/wire';
import { expect, test } from 'vitest';

/** Returns a transport that keeps back the first request with a text. Its caller gets an error that proves nothing. */
function delaying(inner: Transport, text: string, onKept = (): void => undefined) {
  let deliver: (() => Promise<unknown>) | undefined;
  const transport: Transport = (address) => {
    const connection = inner(address);
    const send = connection.unary.bind(connection);
    connection.unary = (path, request, options, done) => {
      const bytes = Buffer.from(request);
      if (deliver !== undefined || !bytes.includes(text)) return send(path, request, options, done);
      deliver = () => new Promise((resolve) => send(path, bytes, {}, resolve));
      setImmediate(() => {
        onKept();
        done({ code: 14, message: 'the proxy gave up', trailer: () => undefined, notProcessed: false }, undefined);
      });
      return { cancel: () => undefined };
    };
    return connection;
  };
  return { transport, deliver: () => (deliver as () => Promise<unknown>)() };
}

const connectOver = (transport: Transport): Promise<Client> => connect({ endpoints: 'memory', transport, deadlineMs: 60_000 });
const keyOf = async (client: Client, name: string): Promise<string> => `${(await client.list(prefix(`${name}/`))).kvs[0]?.key}`;

test('an add that is repeated with its own id is not followed by its first request', async () => {
  await using server = await startServer();
  const patience = new AbortController();
  const wire = delaying(server.transport, 'ada@example.com', () => patience.abort());
  await using client = await connectOver(wire.transport);
  const mails = await queue(client, 'mails');
  await expect(mails.add('ada@example.com', { id: '7', signal: patience.signal })).rejects.toMatchObject({ outcome: 'unknown' });
  await mails.add('ada@example.com', { id: '7' });
  const consumer = await mails.consume(() => undefined);
  await expect.poll(() => mails.counts(), { timeout: 60_000 }).toMatchObject({ waiting: 0, running: 0 });
  await consumer.close();
  await wire.deliver();
  expect(await mails.counts()).toMatchObject({ waiting: 0 });
});

test('a timer that was removed does not come back with the first request of its add', async () => {
  await using server = await startServer();
  const patience = new AbortController();
  const wire = delaying(server.transport, 'ada@example.com', () => patience.abort());
  await using client = await connectOver(wire.transport);
  const mails = await queue(client, 'mails');
  await expect(mails.add('ada@example.com', { id: '7', signal: patience.signal })).rejects.toMatchObject({ outcome: 'unknown' });
  expect(await mails.remove('7')).toEqual({ isRemoved: false, state: 'gone' });
  await wire.deliver();
  expect(await mails.counts()).toMatchObject({ waiting: 0 });
});

test('a remove right after the abort of an add keeps its request from arriving', async () => {
  await using server = await startServer();
  const patience = new AbortController();
  let removal: Promise<unknown> | undefined;
  const wire = delaying(server.transport, 'ada@example.com', () => {
    patience.abort();
    removal = mails.remove('7');
  });
  await using client = await connectOver(wire.transport);
  const mails = await queue(client, 'mails');
  await expect(mails.add('ada@example.com', { id: '7', signal: patience.signal })).rejects.toMatchObject({ outcome: 'unknown' });
  expect(await removal).toEqual({ isRemoved: false, state: 'gone' });
  await wire.deliver();
  expect(await mails.counts()).toMatchObject({ waiting: 0 });
});

async function fill(client: Client): Promise<void> {
  const write = async (): Promise<never> => {
    for (;;) await client.put('filler', 'x'.repeat(100_000));
  };
  await expect(write()).rejects.toMatchObject({ code: 'no-space' });
  await expect.poll(() => client.maintenance.alarms(), { timeout: 60_000 }).toHaveLength(1);
}

test('a full store does not call a timer gone while the request of its add may still arrive', async () => {
  await using server = await startServer({ quotaBackendBytes: 2 ** 21 });
  const patience = new AbortController();
  const wire = delaying(server.transport, 'ada@example.com', () => patience.abort());
  await using client = await connectOver(wire.transport);
  const mails = await queue(client, 'mails');
  await mails.add('other', { id: '8' });
  await expect(mails.add('ada@example.com', { id: '7', signal: patience.signal })).rejects.toMatchObject({ outcome: 'unknown' });
  await fill(client);
  await expect(mails.remove('7')).rejects.toMatchObject({ code: 'no-space', outcome: 'not-applied' });
  expect(await mails.remove('8')).toMatchObject({ isRemoved: true });
});

test.each([
  ['an add that has arrived', false],
  ['a replacement that is under way', true],
])('a full store removes a timer after %s with an unknown outcome', async (_, replace) => {
  await using server = await startServer({ quotaBackendBytes: 2 ** 21 });
  const patience = new AbortController();
  const wire = delaying(server.transport, 'ada@example.com', () => patience.abort());
  await using client = await connectOver(wire.transport);
  const mails = await queue(client, 'mails');
  if (replace) await mails.add('first', { id: '7' });
  await expect(mails.add('ada@example.com', { id: '7', replace, signal: patience.signal })).rejects.toMatchObject({ outcome: 'unknown' });
  if (!replace) await wire.deliver();
  await fill(client);
  expect(await mails.remove('7')).toMatchObject({ isRemoved: true });
  expect(await mails.counts()).toMatchObject({ waiting: 0 });
});

test('a remove with an unknown outcome can be repeated in a full store', async () => {
  await using server = await startServer({ quotaBackendBytes: 2 ** 21 });
  const patience = new AbortController();
  const wire = delaying(server.transport, 'conclave/once/', () => patience.abort());
  await using direct = await connectOver(server.transport);
  await (await queue(direct, 'mails')).add('ada', { id: '7' });
  await using client = await connectOver(wire.transport);
  const mails = await queue(client, 'mails');
  await expect(mails.remove('7', { signal: patience.signal })).rejects.toMatchObject({ outcome: 'unknown' });
  await fill(direct);
  expect(await mails.remove('7')).toMatchObject({ isRemoved: true });
});

test('a late request of remove does not take an item that was added again', async () => {
  await using server = await startServer();
  const patience = new AbortController();
  const wire = delaying(server.transport, 'conclave/once/', () => patience.abort());
  await using direct = await connectOver(server.transport);
  await (await queue(direct, 'mails')).add('ada', { id: '7' });
  await using client = await connectOver(wire.transport);
  const mails = await queue(client, 'mails');
  await expect(mails.remove('7', { signal: patience.signal })).rejects.toMatchObject({ outcome: 'unknown' });
  expect(await mails.add('ada', { id: '7' })).toMatchObject({ state: 'waiting' });
  await wire.deliver();
  expect(await mails.counts()).toMatchObject({ waiting: 1 });
});

test('a late request of a replacement does not undo the next one of another process', async () => {
  await using server = await startServer();
  const patience = new AbortController();
  const wire = delaying(server.transport, 'ada@example.com', () => patience.abort());
  await using direct = await connectOver(server.transport);
  await using client = await connectOver(wire.transport);
  const other = await queue(direct, 'mails');
  await other.add('first', { id: '7', delayMs: 3_600_000 });
  const late = (await queue(client, 'mails')).add('ada@example.com', { id: '7', replace: true, signal: patience.signal });
  await expect(late).rejects.toMatchObject({ outcome: 'unknown' });
  await other.add('last', { id: '7', delayMs: 3_600_000, replace: true });
  await wire.deliver();
  expect(await other.counts()).toMatchObject({ waiting: 0, delayed: 1 });
});

test.each([false, true])('remove cancels the late replacement of a running item, or rejects if the store is full: %s', async (isFull) => {
  await using server = await startServer({ quotaBackendBytes: 2 ** 21 });
  const patience = new AbortController();
  const wire = delaying(server.transport, 'ada@example.com', () => patience.abort());
  await using client = await connectOver(wire.transport);
  const mails = await queue(client, 'mails');
  const began = Promise.withResolvers<AbortSignal>();
  await mails.add('first', { id: '7' });
  await mails.consume({ ttlSeconds: 600 }, ({ signal }) => {
    began.resolve(signal);
    return new Promise((resolve) => signal.addEventListener('abort', resolve));
  });
  await began.promise;
  const late = mails.add('ada@example.com', { id: '7', replace: true, signal: patience.signal });
  await expect(late).rejects.toMatchObject({ outcome: 'unknown' });
  if (isFull) await fill(client);
  const result = await mails.remove('7').catch(({ code }) => code);
  expect(result).toEqual(isFull ? 'no-space' : { isRemoved: false, state: 'running' });
  if (!isFull) await wire.deliver();
  expect(await client.get('conclave/queue/1/mails/replacements/7')).toBeUndefined();
});

test('a key that a session has released does not stay when its first request arrives', async () => {
  await using server = await startServer();
  const wire = delaying(server.transport, 'workers/7');
  await using client = await connectOver(wire.transport);
  const held = (await client.session({ ttlSeconds: 600 })).hold('workers/7', 'alive');
  await held.placed();
  await held.release();
  await wire.deliver();
  await expect.poll(() => client.get('workers/7'), { timeout: 60_000 }).toBeUndefined();
});

test.each([120, 600])('a late request of unlock does not end a lock that was extended by %i s since', async (ttlSeconds) => {
  await using server = await startServer();
  await using direct = await connectOver(server.transport);
  const { token } = await lock(direct, 'cart', { owner: 'ada', ttlSeconds: 120 });
  const patience = new AbortController();
  const wire = delaying(server.transport, await keyOf(direct, 'cart'), () => patience.abort());
  await using client = await connectOver(wire.transport);
  await expect(unlock(client, 'cart', { owner: 'ada', signal: patience.signal })).rejects.toMatchObject({ outcome: 'unknown' });
  expect(await lock(direct, 'cart', { owner: 'ada', ttlSeconds })).toMatchObject({ token });
  await wire.deliver();
  expect(await tryLock(direct, 'cart', { owner: 'bob', ttlSeconds })).toBeUndefined();
});

test.each([120, 600])('an unlock ends a lock that is extended by %i s between its read and its deletion', async (ttlSeconds) => {
  await using server = await startServer();
  await using direct = await connectOver(server.transport);
  await lock(direct, ['a', 'b'], { owner: 'ada', ttlSeconds: 120 });
  const name = await keyOf(direct, 'b');
  let extended: Promise<unknown> | undefined;
  await using client = await connectOver((address) => {
    const connection = server.transport(address);
    const send = connection.unary.bind(connection);
    connection.unary = (path, request, options, done) => {
      const bytes = Buffer.from(request);
      if (extended !== undefined || !bytes.includes(name)) return send(path, request, options, done);
      extended = lock(direct, ['a', 'b'], { owner: 'ada', ttlSeconds }).then(() => send(path, bytes, options, done));
      return { cancel: () => undefined };
    };
    return connection;
  });
  expect(await unlock(client, ['a', 'b'], { owner: 'ada' })).toBe(true);
  expect(extended).toBeDefined();
  expect(await tryLock(direct, ['a', 'b'])).toBeDefined();
});

test('a late request of lock does not take a lock that its owner has unlocked since', async () => {
  await using server = await startServer();
  await using direct = await connectOver(server.transport);
  const patience = new AbortController();
  const wire = delaying(server.transport, '"isHeld":true', () => patience.abort());
  // The revocation of the lease on which the key waits does not arrive either.
  const withoutRevoke: Transport = (address) => {
    const connection = wire.transport(address);
    const send = connection.unary.bind(connection);
    connection.unary = (path, request, options, done) => {
      if (!path.endsWith('LeaseRevoke')) return send(path, request, options, done);
      setImmediate(() => done({ code: 7, message: 'the proxy refused', trailer: () => undefined, notProcessed: true }, undefined));
      return { cancel: () => undefined };
    };
    return connection;
  };
  await using client = await connectOver(withoutRevoke);
  const late = lock(client, 'cart', { owner: 'ada', ttlSeconds: 3_600, signal: patience.signal });
  await expect(late).rejects.toMatchObject({ outcome: 'unknown' });
  expect(await unlock(direct, 'cart', { owner: 'ada' })).toBe(false);
  await wire.deliver();
  expect(await tryLock(direct, 'cart', { owner: 'bob', ttlSeconds: 120 })).toBeDefined();
});
