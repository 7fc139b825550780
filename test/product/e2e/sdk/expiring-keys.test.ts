import { compileFunction } from 'node:vm';
import { lock, tryLock } from '@conclave/recipes';
import { operations } from '@conclave/recipes/operations';
import { type Client, get, isRetryable, json, key, type Middleware, prefix, put, putIfAbsent, type WatchEvent } from '@conclave/sdk';
import { pause } from '@conclave/sdk/internal';
import { cluster, type TestCluster } from '@conclave/testing';
import { BlockChecklist, captureWarnings, eventually, readBlocks } from '@conclave/testkit';
import { onEveryTarget } from '@conclave/testkit/vitest';
import { afterEach, beforeEach, describe, expect, test } from 'vitest';

onEveryTarget('keys that expire', (target) => {
  test('vanish with their lease, after their writer has closed', async () => {
    const writer = await target.connect();
    await writer.put('expiring/put', '', { ttlSeconds: 2 });
    await putIfAbsent(writer, 'expiring/absent', '', { ttlSeconds: 2 });
    await writer.put('expiring/later', '', { ttlSeconds: 600 });
    await writer.close();
    const { client } = target;
    await eventually('the keys have expired', async () => !(await client.get('expiring/put')) && !(await client.get('expiring/absent')));
    expect(await client.get('expiring/later')).toBeDefined();
  });

  test('are written by one of many racing calls, and the others leave no lease', async () => {
    const { client, namespace } = target;
    const before = new Set(await client.lease.list());
    const results = await Promise.all(Array.from({ length: 20 }, (_, at) => putIfAbsent(namespace, 'race', `${at}`, { ttlSeconds: 600 })));
    const stored = await namespace.get('race');
    expect(results.flatMap((isWritten, at) => (isWritten ? `${at}` : []))).toEqual([stored?.value]);
    expect((await client.lease.list()).filter((id) => !before.has(id))).toEqual([stored?.lease]);
  });

  test('count as written after a lost response', async () => {
    const loseTxn: Middleware = (call, next) => {
      if (call.method === 'Txn') proxy.loseResponse();
      next();
    };
    const { proxy, client } = await target.throughProxy({ namespace: target.space, deadlineMs: 60_000, middleware: [loseTxn] });
    expect(await putIfAbsent(client, 'lost', '', { ttlSeconds: 600 })).toBe(true);
    expect(await client.get('lost')).toBeDefined();
  });

  test('do not make the list of locks ask about every lease', async () => {
    const methods: string[] = [];
    const note: Middleware = ({ method }, next) => {
      methods.push(method);
      next();
    };
    const client = await target.connect({ deadlineMs: 60_000, middleware: [note] });
    const leases = await Promise.all(Array.from({ length: 600 }, () => client.lease.grant({ ttlSeconds: 600, keepAlive: false })));
    await Promise.all(leases.map((lease, at) => client.put(`${target.space}many/${at}`, '', { lease })));
    const held = await lock(client, `${target.space}beside`);
    const { locks } = await operations(client).locks.list();
    await held.release();
    await Promise.all(leases.map((lease) => lease.revoke()));
    expect(locks.map(({ name }) => name)).toContain(`${target.space}beside`);
    expect(methods).not.toContain('LeaseTimeToLive');
  });

  test('are renewed by hand until the server no longer has the lease', async () => {
    const lease = await target.client.lease.grant({ ttlSeconds: 600, keepAlive: false });
    await lease.renew();
    await target.client.lease.revoke(lease.id);
    await expect(lease.renew()).rejects.toMatchObject({ code: 'lease-lost' });
  });
});

describe('in virtual time', () => {
  let store: TestCluster;
  let client: Client;
  let other: Client;
  let warnings: ReturnType<typeof captureWarnings>;
  const exists = async (key: string): Promise<boolean> => (await store.run(other.get(key))) !== undefined;

  beforeEach(async () => {
    warnings = captureWarnings();
    store = await cluster({ size: 3 });
    client = await store.client();
    other = await store.client();
  });

  afterEach(async () => {
    await store.close();
    warnings[Symbol.dispose]();
  });

  /** Returns a client that calls `onTxn` before it sends a transaction. */
  function clientWith(onTxn: () => Promise<unknown>): Promise<Client> {
    const middleware: Middleware = async (call, next) => {
      if (call.method === 'Txn') await onTxn();
      next();
    };
    return store.client({ middleware: [middleware] });
  }

  test('a key expires while its writer stays up, without a warning', async () => {
    await store.run(() => client.space('cooldowns/', json()).put('ada', 1, { ttlSeconds: 60 }));
    await store.advance(59_000);
    expect(await exists('cooldowns/ada')).toBe(true);
    await store.advance(2_000);
    expect(await exists('cooldowns/ada')).toBe(false);
    expect(warnings.codes()).toEqual([]);
  });

  test('a second write starts the time anew, and leaves the earlier lease to its other keys', async () => {
    await store.run(() => client.put('key', '1', { ttlSeconds: 60 }));
    const lease = (await store.run(other.get('key')))?.lease;
    await store.run(() => other.put('guest', '', { lease }));
    await store.advance(40_000);
    await store.run(() => client.put('key', '2', { ttlSeconds: 60, once: true }));
    expect(await exists('guest')).toBe(true);
    await store.advance(59_000);
    expect(await exists('guest')).toBe(false);
    expect(await exists('key')).toBe(true);
    await store.advance(2_000);
    expect(await exists('key')).toBe(false);
  });

  test('a refused attempt writes nothing and does not prolong the key', async () => {
    const attempt = (): Promise<boolean> => store.run(() => putIfAbsent(client, 'cooldown', '', { ttlSeconds: 60 }));
    expect(await attempt()).toBe(true);
    await store.advance(50_000);
    expect(await attempt()).toBe(false);
    expect(await store.run(other.lease.list())).toHaveLength(1);
    await store.advance(11_000);
    expect(await attempt()).toBe(true);
  });

  test('putIfAbsent also writes keys without a time, and under a given lease', async () => {
    const lease = await store.run(client.lease.grant({ ttlSeconds: 10 }));
    expect(await store.run(putIfAbsent(client, 'leased', '', { lease }))).toBe(true);
    expect(await store.run(putIfAbsent(client, 'leased', '', { lease }))).toBe(false);
    expect(await store.run(putIfAbsent(client, 'lasting', ''))).toBe(true);
    expect((await store.run(other.get('leased')))?.lease).toBe(lease.id);
  });

  test('a key that a copy of the request has written counts as written', async () => {
    const writer = await clientWith(async () => other.put('key', '', { lease: (await other.lease.list())[0] }));
    expect(await store.run(putIfAbsent(writer, 'key', '', { ttlSeconds: 60 }))).toBe(true);
    expect(await exists('key')).toBe(true);
  });

  test.each([600, 86_400])(
    'under lost responses, late requests and releases, each true is one write, and no false hides one (%i s)',
    async (ttlSeconds) => {
      const leader = await store.leader();
      const changes = store.record<WatchEvent>(other.watch('seat'));
      const results = new Map<string, boolean | string>();
      const faults = [
        () => store.disconnect(client),
        () => {
          // The request reaches the leader after its connection has broken.
          store.pause(leader);
          store.runtime.timer(20, () => store.disconnect(client));
          store.runtime.timer(300, () => store.resume(leader));
        },
      ];
      for (const [at, fault] of faults.entries()) {
        for (const releaseMs of [undefined, 5, 50, 350]) {
          for (let faultMs = 0; faultMs < 8; faultMs += 0.5) {
            const id = `${at}/${releaseMs}/${faultMs}`;
            let isArmed = false;
            const writer = await clientWith(async () => {
              if (!isArmed) return;
              store.runtime.timer(faultMs, () => fault());
              if (releaseMs !== undefined)
                store.runtime.timer(releaseMs, () => void other.delete('seat').then(() => other.put('seat', 'next')));
            });
            client = writer;
            // With a day, the next key gets a shared lease.
            await store.run(putIfAbsent(writer, id, '', { ttlSeconds }));
            isArmed = true;
            results.set(id, await store.run(putIfAbsent(writer, 'seat', id, { ttlSeconds }).catch(({ outcome }) => outcome)));
            await store.advance(3_000);
            await store.run(other.delete('seat'));
            await store.run(writer.close());
          }
        }
      }
      const allowed: Record<string, number[]> = { true: [1], false: [0], 'not-applied': [0], unknown: [0, 1] };
      for (const [id, result] of results)
        expect(allowed[`${result}`], `${id} is ${result}`).toContain(changes.values.filter(({ value }) => value === id).length);
      // Without a release, only a write that has had no effect stays unknown.
      const hidden = [...results].filter(([id, result]) => id.includes('undefined') && result === 'unknown');
      expect(changes.values.filter(({ value }) => hidden.some(([id]) => id === value))).toEqual([]);
      expect([...results.values()]).toEqual(expect.arrayContaining([true, 'unknown']));
    },
  );

  test('an stm keeps the time of a key with ignoreLease', async () => {
    await store.run(client.put('count', '1', { ttlSeconds: 60 }));
    await store.run(client.stm(async (tx) => tx.put('count', `${Number(await tx.get('count')) + 1}`, { ignoreLease: true })));
    const lease = await store.run(client.lease.grant({ ttlSeconds: 60, keepAlive: false }));
    await store.run(
      client.stm((tx) => {
        tx.put('new', '1', { lease });
        tx.put('new', '2', { ignoreLease: true });
      }),
    );
    expect((await store.run(other.get('count')))?.value).toBe('2');
    expect((await store.run(other.get('new')))?.value).toBe('2');
    await store.advance(61_000);
    expect(await exists('count')).toBe(false);
    expect(await exists('new')).toBe(false);
  });

  test('the list of locks asks about the leases if there are far more keys', async () => {
    const methods: string[] = [];
    const lister = await store.client({ middleware: [({ method }, next) => void (methods.push(method) && next())] });
    await store.run(Promise.all(Array.from({ length: 501 }, (_, at) => client.put(`timed/${at}`, '', { ttlSeconds: 600 }))));
    for (let batch = 0; batch < 100; batch++) {
      const puts = Array.from({ length: 100 }, (_, at) => put(`plain/${batch}/${at}`, ''));
      await store.run(
        client
          .txn()
          .then(...puts)
          .commit(),
      );
    }
    await store.run(lock(client, 'report'));
    expect((await store.run(operations(lister).locks.list())).locks).toMatchObject([{ name: 'report' }]);
    expect(methods).toContain('LeaseTimeToLive');
  });

  describe('with an hour or more', () => {
    const hour = { ttlSeconds: 3_600 };
    const leaseOf = async (key: string): Promise<bigint> => (await store.run(other.get(key)))?.lease ?? 0n;

    test('a sliding expiry costs one lease a minute, and no key ends early', async () => {
      for (let second = 0; second < 119; second++) {
        await store.run(client.namespace('logins/').put(`${second % 10}`, '', hour));
        await store.advance(980);
      }
      expect(await store.run(other.lease.list())).toHaveLength(2);
      await store.advance(3_598_000);
      expect(await exists('logins/8')).toBe(true);
      await store.advance(63_000);
      expect(await exists('logins/8')).toBe(false);
    });

    test('at most 128 keys share a lease', async () => {
      await store.run(Promise.all(Array.from({ length: 257 }, (_, at) => client.put(`${at}`, '', hour))));
      expect(await store.run(other.lease.list())).toHaveLength(3);
    });

    test('other namespaces, other times and shorter times do not share, nor does putIfAbsent with put', async () => {
      await store.run(client.put('a', '', hour));
      await store.run(client.namespace('shop/').put('a', '', hour));
      await store.run(client.put('b', '', { ttlSeconds: 3_601 }));
      for (const key of ['c', 'd']) await store.run(client.put(key, '', { ttlSeconds: 3_599 }));
      for (const key of ['e', 'f']) await store.run(putIfAbsent(client, key, '', hour));
      expect(await store.run(other.lease.list())).toHaveLength(7);
    });

    test('putIfAbsent shares from its second key on, and no key ends early', async () => {
      for (let second = 0; second < 59; second++) {
        await store.run(putIfAbsent(client, `${second}`, '', hour));
        await store.advance(990);
      }
      expect(await store.run(other.lease.list())).toHaveLength(2);
      await store.advance(3_598_000);
      expect(await exists('58')).toBe(true);
      await store.advance(63_000);
      expect(await exists('58')).toBe(false);
    });

    test('a lone cooldown has its exact time each time', async () => {
      for (let round = 0; round < 2; round++) {
        expect(await store.run(putIfAbsent(client, 'reminded', '', hour))).toBe(true);
        expect((await store.run(other.lease.timeToLive(await leaseOf('reminded'))))?.grantedTtlSeconds).toBe(3_600);
        await store.advance(3_602_000);
      }
    });

    test('one of many racing calls of putIfAbsent wins, also beside a shared lease and after a delete', async () => {
      for (const key of ['a', 'b']) await store.run(putIfAbsent(client, key, '', hour));
      for (let round = 0; round < 3; round++) {
        const results = await store.run(Promise.all(Array.from({ length: 10 }, (_, at) => putIfAbsent(client, 'race', `${at}`, hour))));
        const stored = await store.run(other.get('race'));
        expect(results.flatMap((isWritten, at) => (isWritten ? `${at}` : []))).toEqual([stored?.value]);
        await store.run(other.delete('race'));
      }
      expect(await exists('b')).toBe(true);
    });

    test('putIfAbsent goes on after its shared lease was revoked', async () => {
      for (const key of ['a', 'b']) await store.run(putIfAbsent(client, key, '', hour));
      await store.run(other.lease.revoke(await leaseOf('b')));
      expect(await store.run(putIfAbsent(client, 'c', '', hour))).toBe(true);
      expect(await exists('c')).toBe(true);
    });

    test('a failed write leaves the lease to the other keys', async () => {
      await store.run(client.put('a', '', hour));
      await expect(store.run(client.put('b', '', { ...hour, ignoreValue: true }))).rejects.toMatchObject({ code: 'key-not-found' });
      await store.advance(10_000);
      expect(await exists('a')).toBe(true);
    });

    test('writes go on after the lease was revoked, and share again', async () => {
      await store.run(client.put('a', '', hour));
      await store.run(other.lease.revoke(await leaseOf('a')));
      for (const key of ['b', 'c', 'd']) await store.run(client.put(key, '', hour));
      expect(await leaseOf('c')).toBe(await leaseOf('d'));
    });

    test.each([{ deadlineMs: 100 }, { signal: 100 }])(
      'a call that gives up (%j) does not fail one that waits for its grant',
      async (end) => {
        const caller = new AbortController();
        if ('signal' in end) store.runtime.timer(end.signal, () => caller.abort());
        store.isolate(client);
        store.runtime.timer(500, () => store.heal());
        const hasty = client.put('a', '', { ...hour, ...end, signal: caller.signal }).catch((error: unknown) => error);
        await store.run(client.put('b', '', { ...hour, deadlineMs: 30_000 }));
        expect(await hasty).toMatchObject({ outcome: 'not-applied' });
      },
    );
  });

  describe('the patterns of the guide', () => {
    /** Returns a function of the guide that uses this client. */
    function documented<T>(name: string, client: Client): T {
      const block = new BlockChecklist(readBlocks('docs/guides/expiring-keys.md')).containing(`async function ${name}`);
      const code = block.slice(block.indexOf('async function'), block.indexOf('console.log'));
      return compileFunction(`${code}\nreturn ${name};`, [], {
        contextExtensions: [{ client, console, get, isRetryable, key, put, putIfAbsent }],
      })() as T;
    }
    const handlerOf = (client: Client) => documented<(id: string, work: () => Promise<string>) => Promise<unknown>>('handleOnce', client);
    const counterOf = (client: Client) => documented<(user: string) => Promise<number>>('countFailure', client);

    test('50 concurrent requests do the work once, and later ones get its result', async () => {
      let runs = 0;
      const request = () => handlerOf(client)('7', () => pause(store, 1_000).then(() => `result ${++runs}`));
      const results = await store.run(Promise.all(Array.from({ length: 50 }, request)));
      expect(results.filter((result) => result !== undefined)).toEqual(['result 1']);
      expect(await store.run(request())).toBe('result 1');
      await store.advance(3_600_000);
      expect(await store.run(request())).toBe('result 1');
    });

    test('under broken connections and changes of leader, every answer to a request is its stored result', async () => {
      const answers = new Map<string, Set<unknown>>();
      let runs = 0;
      const request = async (by: Client, id: string): Promise<void> => {
        const send = () => handlerOf(by)(id, async () => `result ${++runs}`).catch(() => undefined);
        let answer = await send();
        for (; answer === undefined; answer = await send()) await pause(store, 5_000);
        answers.getOrInsert(id, new Set()).add(answer);
      };
      const requests: Promise<void>[] = [];
      for (let at = 0; at < 150; at++) {
        requests.push(request(client, `${at}`), request(at % 2 === 0 ? client : other, `${at}`));
        if (at % 3 === 0) store.runtime.timer(at % 23, () => store.disconnect(client));
        if (at % 50 === 25) await store.restart(await store.leader());
        await store.advance(30);
      }
      await store.run(Promise.all(requests), { deadlineMs: 300_000 });
      const { kvs } = await store.run(other.list(prefix('cart/results/')));
      expect(answers).toEqual(new Map(kvs.map(({ key, value }) => [key.slice('cart/results/'.length), new Set([value])])));
      expect(runs).toBe(150);
      expect(new Set(kvs.map(({ lease }) => lease)).size).toBeLessThan(50);
    });

    test('a request runs again after its worker has died', async () => {
      void handlerOf(client)('7', () => new Promise(() => store.crash(client)));
      await store.advance(1_000);
      const repeat = () => store.run(handlerOf(other)('7', async () => 'second'));
      expect(await repeat()).toBeUndefined();
      await store.advance(30_000);
      expect(await repeat()).toBe('second');
    });

    test('a worker that outlasts its claim returns the result that was stored first', async () => {
      const slow = handlerOf(client)('7', () => pause(store, 40_000).then(() => 'slow'));
      await store.advance(35_000);
      expect(await store.run(handlerOf(other)('7', async () => 'quick'))).toBe('quick');
      expect(await store.run(slow)).toBe('quick');
    });

    test('the counter is exact with 50 concurrent callers, and ends with its window', async () => {
      const counts = await store.run(Promise.all(Array.from({ length: 50 }, (_, at) => counterOf(at % 2 === 0 ? client : other)('ada'))));
      expect(counts.toSorted((one, next) => one - next)).toEqual(Array.from({ length: 50 }, (_, at) => at + 1));
      await store.advance(50_000);
      expect(await store.run(counterOf(client)('ada'))).toBe(51);
      await store.advance(11_000);
      expect(await store.run(counterOf(client)('ada'))).toBe(1);
    });

    test('the counter opens a new window if the key expires between its read and its write', async () => {
      await store.run(counterOf(other)('ada'));
      await store.advance(59_000);
      const slow = await clientWith(() => pause(store, 2_000));
      expect(await store.run(counterOf(slow)('ada'))).toBe(1);
      await store.advance(61_000);
      expect(await exists('cart/failures/ada')).toBe(false);
    });
  });

  test('the lease of a lost race is revoked although the caller gives up and closes its client', async () => {
    const controller = new AbortController();
    const middleware: Middleware = async (call, next) => {
      if (call.method === 'Txn') {
        await other.put('key', '');
        call.onEnd(() => controller.abort());
      }
      next();
    };
    const hasty = await store.client({ middleware: [middleware] });
    expect(await store.run(putIfAbsent(hasty, 'key', '', { ttlSeconds: 3_600, signal: controller.signal }))).toBe(false);
    await hasty.close();
    expect(await store.run(other.lease.list())).toEqual([]);
  });

  test('a grant that is slower than the TTL still writes the key', async () => {
    for (const member of [1, 2, 3]) store.pause(member);
    store.runtime.timer(1_900, () => {
      for (const member of [1, 2, 3]) store.resume(member);
    });
    await store.run(() => client.put('key', '', { ttlSeconds: 2, deadlineMs: 60_000 }));
    expect(await exists('key')).toBe(true);
  });

  test('a write that arrives after its TTL rejects with an error that can be retried', async () => {
    const slow = await clientWith(() => pause(store, 4_000));
    const error = await store.run(putIfAbsent(slow, 'key', '', { ttlSeconds: 2 })).catch((thrown: unknown) => thrown);
    expect(error).toMatchObject({
      code: 'deadline-exceeded',
      outcome: 'not-applied',
      message: expect.stringContaining('raise ttlSeconds'),
    });
  });

  test('the requests of a write share the deadline of the client', async () => {
    const slow = await store.client({ deadlineMs: 1_000, middleware: [(_, next) => void store.runtime.timer(400, next)] });
    await expect(store.run(putIfAbsent(slow, 'key', '', { ttlSeconds: 60 }))).rejects.toMatchObject({ code: 'deadline-exceeded' });
  });

  test('the caller may reuse its bytes as soon as the call has returned', async () => {
    const bytes = Buffer.from('a');
    await store.run(() => {
      const writes = [client.put('put', bytes, { ttlSeconds: 60 }), putIfAbsent(client, bytes, bytes, { ttlSeconds: 60 })];
      bytes.fill('b');
      return Promise.all(writes);
    });
    expect((await store.run(other.get('put')))?.value).toBe('a');
    expect((await store.run(other.get('a')))?.value).toBe('a');
  });

  test('the lease of a lost race is revoked after an outage', async () => {
    const late: Client = await store.client({
      middleware: [
        async (call, next) => {
          if (call.method === 'Txn') {
            await other.put('key', '');
            call.onEnd(() => store.isolate(late));
          }
          next();
        },
      ],
    });
    expect(await store.run(putIfAbsent(late, 'key', '', { ttlSeconds: 3_600 }))).toBe(false);
    store.heal();
    await store.advance(60_000);
    expect(await store.run(other.lease.list())).toEqual([]);
  });

  test.each<[string, () => Promise<unknown>]>([
    ['cannot be combined with lease', () => putIfAbsent(client, 'key', '', { ttlSeconds: 5, lease: 7 })],
    ['cannot be combined with lease', () => client.put('key', '', { ttlSeconds: 5, lease: 7 })],
    ['or ignoreLease', () => client.put('key', '', { ttlSeconds: 5, ignoreLease: true })],
    ['did you mean "prevKv"', () => client.put('key', '', { ttlSeconds: 5, prevkv: true } as object)],
    ['must be an integer of 1 or more, not 0', () => client.put('key', '', { ttlSeconds: 0 })],
    ['must be an integer of 1 or more, not 1.5', () => putIfAbsent(client, 'key', '', { ttlSeconds: 1.5 })],
    ['did you mean "ttlSeconds"', () => putIfAbsent(client, 'key', '', { ttl: 5 } as object)],
    ['the value of key', () => client.put('key', {} as never, { ttlSeconds: 5 })],
    ['keepAlive must be true or false', () => client.lease.grant({ ttlSeconds: 5, keepAlive: 'false' as never })],
    ['in a transaction cannot have ttlSeconds', () => client.stm((tx) => tx.put('key', '', { ttlSeconds: 5 } as object))],
    [
      'in a transaction cannot have ttlSeconds',
      () =>
        client
          .txn()
          .then(put('key', '', { ttlSeconds: 5 } as object))
          .commit(),
    ],
  ])('a mistake is refused with "%s", and leaves no lease', async (message, call) => {
    await expect(store.run(call)).rejects.toMatchObject({ code: 'invalid-argument', message: expect.stringContaining(message) });
    expect(await store.run(other.lease.list())).toEqual([]);
  });

  test('a heartbeat lasts while it is renewed, also beside a frozen member, and then expires without a warning', async () => {
    const lease = await store.run(client.lease.grant({ ttlSeconds: 10, keepAlive: false }));
    await store.run(client.put('heartbeat', '', { lease }));
    const leader = await store.leader();
    for (const follower of [1, 2, 3].filter((member) => member !== leader)) {
      store.pause(follower);
      for (let step = 0; step < 3; step++) {
        await store.run(() => lease.renew());
        await store.advance(5_000);
      }
      store.resume(follower);
      await store.advance(1_000);
    }
    expect(await exists('heartbeat')).toBe(true);
    await store.advance(6_000);
    expect(await exists('heartbeat')).toBe(false);
    await expect(store.run(() => lease.renew())).rejects.toMatchObject({ code: 'lease-lost' });
    expect(warnings.codes()).toEqual([]);
  });

  test('closing the client leaves a lease without keepalive in the store', async () => {
    const lease = await store.run(client.lease.grant({ ttlSeconds: 60, keepAlive: false }));
    await store.run(client.put('key', '', { lease }));
    await client.close();
    await store.advance(55_000);
    expect(await exists('key')).toBe(true);
  });

  test('a lock on such a lease aborts its signal before the next holder starts', async () => {
    const lease = await store.run(client.lease.grant({ ttlSeconds: 10, keepAlive: false }));
    const { signal } = await store.run(lock(client, 'report', { lease }));
    await store.advance(9_000);
    expect(await store.run(tryLock(other, 'report', () => 'taken'))).toBeUndefined();
    expect(signal.aborted).toBe(false);
    expect(await store.run(lock(other, 'report', () => signal.aborted))).toBe(true);
  });
});
