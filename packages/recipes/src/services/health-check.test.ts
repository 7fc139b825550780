// Tests of health checks: functions in virtual time, and paths with real servers.
import { createServer, type RequestListener } from 'node:http';
import type { AddressInfo } from 'node:net';
import { discover, goEndpoints, type HealthContext, type Registration, type RegistrationStatus, register } from '@conclave/recipes';
import { cluster } from '@conclave/testing';
import { captureWarnings, eventually, freePort } from '@conclave/testkit';
import { describe, expect, onTestFinished, test } from 'vitest';

const key = 'conclave/services/1/cart/instances/a:1';

function statusOf(instance: Registration): RegistrationStatus {
  const all: RegistrationStatus[] = [];
  instance
    .status()
    .subscribe((status) => all.push(status))
    .unsubscribe();
  return all[0] as RegistrationStatus;
}

describe('a health check', () => {
  test('sets the state by its thresholds, and an unchanged result writes nothing', async () => {
    await using c = await cluster({ size: 1 });
    const client = await c.client();
    await c.run(async () => {
      const cart = await discover(client, 'cart');
      const script = '-++--+---+-++';
      const states: string[] = [];
      const check = (): boolean => {
        states.push(cart.instances[0]?.state[0] ?? 's');
        return script[states.length - 1] !== '-';
      };
      await register(client, 'cart', { address: 'a:1', health: { check, intervalMs: 1_000, successThreshold: 2 } });
      await c.advance(500);
      expect(() => cart.pick()).toThrow('a:1 is starting (its health check has not passed yet: it returned false)');
      await c.advance(8_000);
      expect(cart.explain()).toMatchObject([{ whyNoCalls: { cause: 'health' }, health: { state: 'failing' } }]);
      await c.advance(5_000);
      expect(states.join('')).toBe('sssuuuuuuddddu');
      await c.advance(120_000);
      expect((await client.get(key))?.version).toBe(5n);
    });
  });

  test('that is run for a trial fails by its threshold within 10 s, unless the instance starts or drains', async () => {
    await using c = await cluster({ size: 1 });
    const client = await c.client();
    const { signal } = new AbortController();
    let check = (): unknown => false;
    const health = { check: () => check(), intervalMs: 3_600_000, failureThreshold: 5 };
    await c.run(async () => {
      const starting = await register(client, 'cart', { address: 'a:1', health });
      expect(await starting.checkNow(signal)).toBeNull();
      check = () => true;
      const instance = await register(client, 'cart', { address: 'b:1', health });
      await c.advance(100);
      let calls = 0;
      check = () => ++calls === 5;
      expect(await instance.checkNow(signal)).toBeNull();
      expect(await instance.checkNow(signal)).toBe('it returned false');
      expect(calls).toBe(10);
      check = () => new Promise(() => undefined);
      const startedAt = client.runtime.monotonic();
      expect(await instance.checkNow(signal)).toBe('it did not end within 2 s');
      expect(client.runtime.monotonic() - startedAt).toBeLessThan(10_000);
      const checked = instance.checkNow(signal);
      await instance.drain();
      expect(await checked).toBeNull();
    });
  });

  test('that hangs has failed, is aborted, and holds back the next one for ever longer', async () => {
    using warnings = captureWarnings();
    await using c = await cluster({ size: 1 });
    const client = await c.client();
    const hung: { readonly signal: AbortSignal; end(): void }[] = [];
    let isHanging = false;
    const health = ({ signal }: HealthContext): unknown => !isHanging || new Promise<void>((end) => hung.push({ signal, end }));
    const instance = await c.run(register(client, 'cart', { address: 'a:1', health }));
    await c.advance(1_000);
    isHanging = true;
    await c.advance(17_000);
    expect(statusOf(instance)).toMatchObject({
      state: 'down',
      issues: [{ message: 'its health check fails: it did not end within 2000 ms' }],
    });
    expect(hung.map(({ signal }) => signal.reason.name)).toEqual(['TimeoutError']);
    // A late pass does not count.
    hung[0]?.end();
    await c.advance(1_000);
    expect(instance.state).toBe('down');
    await c.advance(600_000);
    expect(hung).toHaveLength(5);
    expect(warnings.codes()).toEqual(['CONCLAVE_INSTANCE_UNHEALTHY']);
    isHanging = false;
    await c.advance(400_000);
    expect(instance.state).toBe('up');
  });

  test('writes a changing reason at most every 30 s, and warns only of a lasting failure', async () => {
    using warnings = captureWarnings();
    await using c = await cluster({ size: 1 });
    const client = await c.client();
    let attempts = 0;
    const check = (): Promise<never> => Promise.reject(new Error(`attempt ${++attempts}`));
    await c.run(register(client, 'cart', { address: 'a:1', health: { check, intervalMs: 1_000, failureThreshold: 1 } }));
    await c.advance(25_000);
    expect(warnings.codes()).toEqual([]);
    await c.advance(40_000);
    expect(await c.run(client.get(key))).toMatchObject({ version: 4n, value: expect.stringContaining('attempt 61') });
    expect(warnings.all.map(({ message }) => message)).toEqual([expect.stringMatching(/a:1 of cart has got no calls.*attempt \d+/)]);
  });

  test.each<[unknown, string]>([
    [new Error('no answer from postgres://ada:hunter/2@db:5432/shop'), 'no answer from postgres://db:5432/shop'],
    [new Error('no answer from ada@shop:hunter2@tcp(db:3306)/shop'), 'no answer from tcp(db:3306)/shop'],
    [new Error('no answer from ada:12/hunter2@db'), 'no answer from db'],
    [new Error('no answer from https://hunter/2@api/v1'), 'no answer from https://api/v1'],
    [new Error('GET https://api/v1?sig=hunter2 failed'), 'GET https://api/v1 failed'],
    [new Error('Server=db;Password=hunter2;User=ada'), 'Server=db;Password=***;User=ada'],
    [new Error('sent {"apiKey": "hunter 2"} with Bearer hunter2hunter2'), 'sent {"apiKey": ***} with Bearer ***'],
    [new Error('fetch failed', { cause: new AggregateError([new Error('refused')]) }), 'fetch failed: refused'],
    ['two\nlines\u001b[2J', 'two lines [2J'],
    [new Error('x'.repeat(1_000_000)), `${'x'.repeat(199)}…`],
    [new Error('sent Authorization: Token 9944b0 twice'), 'sent Authorization: *** twice'],
    [null, 'it failed without a message'],
  ])('has a short reason without credentials (%#)', async (thrown, reason) => {
    await using instance = await register(undefined, 'cart', { address: 'a:1', fixed: true, health: () => Promise.reject(thrown) });
    await eventually('the check has run', () => statusOf(instance).issues.length > 0);
    expect(statusOf(instance).health?.reason).toBe(reason);
  });

  test.each([
    [{ statusCode: 503 }, 'it got the status 503'],
    [new Error('no index'), 'no index'],
  ])('fails if it returns %o', async (result, reason) => {
    await using instance = await register(undefined, 'cart', { address: 'a:1', fixed: true, health: () => result });
    await eventually('the check has run', () => statusOf(instance).health?.reason === reason);
    expect(statusOf(instance).state).not.toBe('up');
  });

  test('does not undo a declared state, checks a new address first, and ends with the instance', async () => {
    await using c = await cluster({ size: 1 });
    const client = await c.client();
    await c.run(async () => {
      const cart = await discover(client, 'cart');
      const checks: HealthContext[] = [];
      let result: unknown = true;
      const check = (context: HealthContext): unknown => checks.push(context) && result;
      const health = { check, intervalMs: 100, timeLimitMs: 60_000, failureThreshold: 1 };
      const instance = await register(client, 'cart', { address: 'a:1', state: 'starting', health });
      const seen = async (): Promise<string> => {
        await c.advance(500);
        return `${instance.state} ${cart.explain()[0]?.whyNoCalls?.cause}`;
      };
      expect(await seen()).toBe('starting state');
      await instance.update({ state: 'up' });
      expect(await seen()).toBe('up undefined');
      result = { ok: false };
      expect(await seen()).toBe('down health');
      await instance.update({ state: 'up', weight: 2 });
      expect(await seen()).toBe('down health');
      await instance.drain();
      result = undefined;
      expect(await seen()).toBe('draining state');
      result = new Promise(() => undefined);
      await instance.update({ state: 'up', address: 'b:1' });
      expect(await seen()).toBe('starting health');
      const count = checks.length;
      await instance.close();
      await c.advance(120_000);
      expect(checks.slice(count - 1)).toMatchObject([{ address: 'b:1', signal: { aborted: true } }]);
      expect([cart.instances, statusOf(instance).isSynced]).toEqual([[], false]);
    });
  });

  test('has its verdict written after an outage of the store', async () => {
    await using c = await cluster({ size: 1 });
    const client = await c.client();
    let isWell = true;
    const instance = await c.run(register(client, 'cart', { address: 'a:1', health: { check: () => isWell, intervalMs: 500 } }));
    await c.advance(1_000);
    c.isolate(client);
    isWell = false;
    await c.advance(20_000);
    expect(statusOf(instance)).toMatchObject({ isSynced: false, issues: [{ code: 'not-registered' }, { code: 'unhealthy' }] });
    c.heal();
    await c.advance(5_000);
    expect(statusOf(instance).isSynced).toBe(true);
    expect(JSON.parse((await c.run(client.get(key)))?.value ?? '')).toMatchObject({ state: 'down', setBy: 'health' });
  });

  test("adds and removes the entry in the layout of Go's endpoints", async () => {
    await using c = await cluster({ size: 1 });
    const client = await c.client();
    let isWell = false;
    await c.run(register(client, 'cart', { address: 'a:1', layout: goEndpoints, health: { check: () => isWell, intervalMs: 100 } }));
    for (isWell of [false, true, false, true]) {
      await c.advance(1_000);
      expect((await c.run(client.get('cart/a:1')))?.value).toBe(isWell ? '{"Op":0,"Addr":"a:1","Metadata":null}' : undefined);
    }
  });

  test("removes the entry of Go's endpoints after a short outage, without a warning", async () => {
    using warnings = captureWarnings();
    await using c = await cluster({ size: 1 });
    const client = await c.client();
    let isWell = true;
    const health = { check: () => isWell, intervalMs: 100 };
    await c.run(register(client, 'cart', { address: 'a:1', layout: goEndpoints, ttlSeconds: 120, health }));
    await c.advance(1_000);
    c.isolate(client);
    isWell = false;
    await c.advance(20_000);
    c.heal();
    await c.advance(10_000);
    expect([await c.run(client.get('cart/a:1')), warnings.codes()]).toEqual([undefined, []]);
  });

  test.each<[object, string]>([
    [{ health: 'healthz' }, 'a path such as /healthz'],
    [{ health: 'http://a:1/healthz' }, 'without a host'],
    [{ health: '/a b' }, 'encoded as in a URL'],
    [{ health: 5 }, 'must be a function'],
    [{ health: { check: '/', intervalMs: '5' } }, 'health.intervalMs must be a finite number above 0'],
    [{ health: { check: '/', failureThreshold: 0 } }, 'health.failureThreshold must be an integer above 0'],
    [{ health: '/', address: 'grpc://ada:hunter2@a:1' }, 'not grpc://a:1: use a function'],
    [{ timeoutMs: -1 }, 'timeoutMs must be a number of 0 or more'],
  ])('is rejected with %j', async (options, message) => {
    const refused = { code: 'invalid-argument', message: expect.stringContaining(message) };
    await expect(register(undefined, 'cart', { address: 'a:1', fixed: true, ...options })).rejects.toMatchObject(refused);
  });
});

describe('a health check by path', () => {
  async function serving(listener: RequestListener): Promise<string> {
    const server = createServer(listener);
    await new Promise<void>((resolve) => server.listen(0, '127.0.0.1', resolve));
    onTestFinished(() => server.close().closeAllConnections());
    return `127.0.0.1:${(server.address() as AddressInfo).port}`;
  }

  const checked = (address: string, timeLimitMs = 60_000): Promise<Registration> =>
    register(undefined, 'cart', { address, fixed: true, health: { check: '/healthz?deep', intervalMs: 5, timeLimitMs } });

  test.each([503, 302])('follows the status %i at the address, below the path of a URL', async (bad) => {
    const urls = new Set<string | undefined>();
    let status = 204;
    const address = await serving(({ url }, response) => urls.add(url) && response.writeHead(status, { location: '/other' }).end());
    await using instance = await checked(`http://${address}/api/`);
    await eventually('the instance is up', () => instance.state === 'up');
    status = bad;
    await eventually('the instance is down', () => instance.state === 'down');
    expect([statusOf(instance).health?.reason, [...urls]]).toEqual([`it got the status ${bad}`, ['/api/healthz?deep']]);
  });

  test('fails for a closed port, and for a server that does not answer, whose connection it closes', async () => {
    let closed = 0;
    await using silent = await checked(await serving(({ socket }) => socket.on('close', () => closed++)), 50);
    await using missing = await checked(`127.0.0.1:${await freePort()}`);
    await eventually('both are down', () => silent.state === 'down' && missing.state === 'down' && closed > 0);
    expect(statusOf(silent).health?.reason).toBe('it did not end within 50 ms');
    expect(statusOf(missing).health?.reason).toContain('ECONNREFUSED');
  });
});
