// Tests of the revision at which a watch starts and resumes, in virtual time.
import { type Client, del, isConclaveError, type Middleware, prefix, put, txn } from '@conclave/sdk';
import { cluster, type TestCluster } from '@conclave/testing';
import { defer, retry } from 'rxjs';
import { afterEach, beforeEach, describe, expect, test } from 'vitest';

let c: TestCluster;
let client: Client;
let seen: string[];
let warnings: string[];
let readMs: number;

const slowReads: Middleware = async (call, next) => {
  if (readMs > 0 && call.method === 'Range') await new Promise<void>((resolve) => client.runtime.timer(readMs, resolve));
  next();
};
const note = ({ type }: { readonly type: string }): void => void seen.push(type);
const observer = { next: note, error: (error: unknown) => seen.push(isConclaveError(error) ? error.code : 'error') };

beforeEach(async () => {
  seen = [];
  warnings = [];
  readMs = 0;
  const warn = (fields: object, message: string): unknown => 'code' in fields && warnings.push(message);
  c = await cluster({ size: 1 });
  client = await c.client({ middleware: [slowReads], log: { debug() {}, info() {}, warn, error: warn } });
});
afterEach(() => c.close());

describe('a watch that starts now, while reads are slower than writes', () => {
  beforeEach(() => {
    readMs = 1_000;
  });

  describe.for(['fail', 'relist'] as const)('with onCompacted %s', (onCompacted) => {
    test.for<[string, string, (lease: { revoke(): Promise<void> }) => Promise<unknown>]>([
      ['put', 'put', () => client.put('a/1', 'new')],
      ['put in a namespace', 'put', () => client.namespace('a/').put('1', 'new')],
      ['deletion of a range', 'delete', () => client.delete(prefix('a'))],
      ['transaction', 'delete', () => client.txn().then(del('a/1')).commit()],
      [
        'nested transaction',
        'put',
        () =>
          client
            .txn()
            .then(txn().then(put('a/1', 'new')))
            .commit(),
      ],
      ['revocation', 'delete', (lease) => lease.revoke()],
    ])('sees the next %s, and no earlier write', ([, type, write]) =>
      c.run(async () => {
        const lease = await client.lease.grant({ ttlSeconds: 60 });
        await client.put('a/1', 'old', { lease });
        client.watch('a/1', { onCompacted }).subscribe(observer);
        readMs = 500;
        client.watch(prefix('a/'), { onCompacted }).subscribe(observer);
        await write(lease);
        await c.advance(2_000);
        expect(seen).toEqual([type, type]);
      }),
    );
  });

  test('holds back only writes to its keys, within their deadline, and until it ends', () =>
    c.run(async () => {
      const subscription = client.watch(prefix('a/')).subscribe(observer);
      await client.put('b', '', { deadlineMs: 100 });
      await expect(client.put('a/1', '', { deadlineMs: 100 })).rejects.toMatchObject({ code: 'deadline-exceeded', outcome: 'not-applied' });
      const waiting = client.put('a/2', '', { deadlineMs: 100 });
      subscription.unsubscribe();
      await waiting;
      expect(await client.get('a/1')).toBeUndefined();
    }));

  test('does not send a waiting write when the client closes', () =>
    c.run(async () => {
      client.watch('a').subscribe(observer);
      const waiting = client.put('a', '').catch((error: unknown) => error);
      await client.close();
      expect(await waiting).toMatchObject({ code: 'client-closed', outcome: 'not-applied' });
    }));

  test('gives a consumer the next write', () =>
    c.run(async () => {
      await client.put('a/0', '');
      void client.consume(prefix('a/'), { cursor: 'cursor', start: 'now' }, ({ type }) => void seen.push(type));
      await client.put('a/1', '');
      await c.advance(3_000);
      await client.drain();
      expect(seen).toEqual(['events']);
    }));
});

describe('a quiet watch', () => {
  test.for(['a reconnection', 'a pause', 'a progress request'])('survives %s after a compaction', (step) =>
    c.run(async () => {
      const watch = client.watch('quiet');
      watch.subscribe(observer);
      client.watch('another').subscribe(observer);
      await c.advance(100);
      for (const value of '123') await client.put('busy', value);
      await c.advance(31_000);
      await c.compact();
      if (step === 'a reconnection') c.disconnect(client);
      else if (step === 'a pause') watch.pause();
      else await watch.requestProgress();
      watch.resume();
      await c.advance(2_000);
      await client.put('quiet', '');
      await c.advance(1_000);
      expect(seen).toEqual(['put']);
    }),
  );

  test('follows the store beside a watch that starts in the future, for which progress requests get no answer', async () => {
    client.watch('quiet').subscribe(observer);
    client.watch('later', { startRevision: 1_000 }).subscribe(observer);
    await c.advance(100);
    for (const value of '123') await c.run(() => client.put('busy', value));
    await c.advance(660_000);
    await c.compact();
    c.disconnect(client);
    await c.advance(2_000);
    expect(seen).toEqual([]);
  });
});

describe('a watch whose start is compacted', () => {
  const open = () => client.watch('a', { startRevision: 2 });
  beforeEach(() =>
    c.run(async () => {
      for (const value of '123') await client.put('a', value);
      await c.compact();
    }),
  );

  test.for(['the same watch', 'a new watch'])('slows down and warns if a program keeps opening %s', (kind) =>
    c.run(async () => {
      let repeats = 0;
      const subscription = (kind === 'a new watch' ? defer(open) : open())
        .pipe(retry({ count: 50, delay: () => [repeats++] }))
        .subscribe(observer);
      await c.advance(40_000);
      expect(repeats).toBeLessThan(25);
      expect(warnings).toEqual([expect.stringContaining("onCompacted: 'relist'")]);
      await client.close();
      await c.until(() => subscription.closed);
      expect(seen).toEqual([]);
    }),
  );

  test('fails at once and without a warning for many subscribers, and for a program that moves on', () =>
    c.run(async () => {
      for (let round = 1; round <= 5; round++) {
        const watch = open();
        for (let count = 0; count < 10; count++) watch.subscribe(observer);
        await c.advance(200);
        expect(seen).toHaveLength(round * 10);
        client.watch('a', { startRevision: 5 }).subscribe(observer);
      }
      expect(warnings).toEqual([]);
    }));
});
