// Tests of what the SDK says about a program's own mistakes, in virtual time.
import { once } from 'node:events';
import { type Client, prefix, put, withPolicy } from '@conclave/sdk';
import { cluster, type TestCluster } from '@conclave/testing';
import { noop } from 'cockatiel';
import { concat, defer, type Observable, of, throwError } from 'rxjs';
import { afterEach, beforeEach, describe, expect, test } from 'vitest';

let c: TestCluster;
let client: Client;
let warnings: string[];

beforeEach(async () => {
  warnings = [];
  const warn = (fields: object, message: string): unknown => 'code' in fields && warnings.push(message);
  c = await cluster({ size: 1 });
  client = await c.client({ log: { debug() {}, info() {}, warn, error: warn } });
});
afterEach(() => c.close());

describe('a function that returns an Observable', () => {
  test('is refused by hold, which runs none of it', async () => {
    const work = defer(() => client.put('a', ''));
    const placed = c.run(async () => await (await client.session()).hold(async () => work as never).placed());
    await expect(placed).rejects.toMatchObject({ message: expect.stringContaining('lastValueFrom') });
    expect(await c.run(client.get('a'))).toBeUndefined();
  });

  test('runs as the cleanup of a hold', () =>
    c.run(async () => {
      const hold = (await client.session()).hold(async () => () => defer(() => client.put('cleaned', '')) as never);
      await hold.placed();
      await hold.release();
      expect(await client.get('cleaned')).toBeDefined();
    }));

  test('has its writes committed by stm, also under a policy', () =>
    c.run(async () => {
      for (const store of [client, withPolicy(client, noop)])
        await store.stm((tx) => defer(async () => tx.put('count', `${Number((await tx.get('count')) ?? 0) + 1}`)));
      expect((await client.get('count'))?.value).toBe('2');
    }));

  test('has the operations of all its emissions committed together by consume', async () => {
    const stop = new AbortController();
    void client.consume(prefix('a/'), { cursor: 'cursor', signal: stop.signal }, () => of([put('b/1', '')], undefined, [put('b/2', '')]));
    await c.advance(1_000);
    stop.abort();
    const { kvs } = await c.run(client.list(prefix('b/')));
    const { modRevision } = (await c.run(client.get('cursor')))!;
    expect(kvs.map((kv) => kv.modRevision)).toEqual([modRevision, modRevision]);
  });

  test.for<[string, () => unknown]>([
    ['fails', () => throwError(() => new Error('no'))],
    ['emits no list', () => of(1)],
  ])('has nothing committed by consume if it then %s', async ([, rest]) => {
    const body = () => concat(of([put('b/1', '')]), rest() as Observable<never>);
    await expect(c.run(client.consume(prefix('a/'), { cursor: 'cursor' }, body))).rejects.toThrow();
    expect((await c.run(client.list(prefix('')))).kvs).toEqual([]);
  });
});

test.for([
  ['ignore', 2],
  ['obey', 0],
] as const)('functions of hold and consume that %s their signal cause %d warnings', ([manner, count]) =>
  c.run(async () => {
    const body = async (signal: AbortSignal): Promise<undefined> => void (await once(signal, manner === 'obey' ? 'abort' : 'never'));
    const stop = new AbortController();
    void client.consume(prefix('a/'), { cursor: 'cursor', signal: stop.signal }, (_, signal) => body(signal));
    const hold = (await client.session()).hold(({ signal }) => body(signal));
    await c.advance(40_000);
    stop.abort();
    await hold.release();
    await c.advance(31_000);
    expect(warnings).toEqual(Array(count).fill(expect.stringContaining('30 s after its signal aborted')));
  }),
);

describe('a lost lease', () => {
  async function reasonAfter(trouble: () => Promise<void>): Promise<string> {
    const { signal } = await c.run(client.lease.grant({ ttlSeconds: 10 }));
    await trouble();
    await c.until(() => signal.aborted);
    return signal.reason.message;
  }

  async function standStill(ms: number): Promise<void> {
    c.pause(client);
    await c.advance(ms);
    c.resume(client);
  }

  test('says for how long the process stood still', async () => {
    expect(await reasonAfter(() => standStill(11_000))).toContain('stood still for 7.7 to 11.0 s');
  });

  test('does not blame an earlier standstill for an outage', async () => {
    const reason = await reasonAfter(async () => {
      await standStill(7_000);
      await c.advance(1_000);
      c.isolate(client);
    });
    expect(reason).toMatch(/no renewal succeeded in time$/);
  });
});

test('the advice of permission-denied names the preferred user that has logged in', () =>
  c.run(async () => {
    for (const name of ['root', 'cart', 'stock']) await client.users.add(name, { password: 'secret' });
    await client.users.grantRole('root', 'root');
    await client.auth.enable();
    const preferred = () => [{ username: 'stock', password: 'secret' }];
    const other = await c.client({ credentials: { username: 'cart', password: 'secret', preferred } });
    await expect(other.put('orders/1', '')).rejects.toThrow('access add stock');
  }));
