// Tests of what the SDK says about a program's own mistakes, in virtual time.
import { once } from 'node:events';
import { type Client, prefix } from '@conclave/sdk';
import { cluster, type TestCluster } from '@conclave/testing';
import { of, Subject } from 'rxjs';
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
  const body = (): never => of(1) as never;

  test.for<[string, () => Promise<unknown>]>([
    ['stm', () => client.stm(body)],
    ['hold', async () => await (await client.session()).hold(body).placed()],
    ['consume', () => client.consume(prefix('a/'), { cursor: 'cursor' }, body).catch(() => undefined)],
  ])('causes a warning in %s', async ([, call]) => {
    await c.run(call);
    expect(warnings).toEqual([expect.stringContaining('firstValueFrom')]);
  });

  test('causes no warning for a watch, a Subject, or another object with subscribe', async () => {
    for (const result of [client.watch('a'), new Subject(), { subscribe() {} }]) await c.run(client.stm(() => result));
    expect(warnings).toEqual([]);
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
