// Tests for known defects of npm etcd3, behind a proxy that breaks connections.
import { lock, tryLock } from '@conclave/recipes';
import { type Client, connect, isConclaveError, key, prefix, put } from '@conclave/sdk';
import { Random } from '@conclave/testing';
import { eventually, heldTimers, TcpProxy, within } from '@conclave/testkit';
import { onEveryTarget } from '@conclave/testkit/vitest';
import { beforeEach, describe, expect, test } from 'vitest';

onEveryTarget('clients behind a faulty network', (target) => {
  let direct: Client;

  beforeEach(() => {
    direct = target.client;
  });

  const events = 2_000;
  let written: Promise<{ readonly first: bigint; readonly events: number }> | undefined;

  /** Writes 2,000 events at consecutive revisions, on the first call only. */
  function history(): Promise<{ readonly first: bigint; readonly events: number }> {
    written ??= (async () => {
      const { revision } = await direct.put('history/first', '');
      for (let n = 1; n < events; n += 100) {
        const rest = Math.min(100, events - n);
        await Promise.all(Array.from({ length: rest }, (_, at) => direct.put(`history/${n + at}`, 'x'.repeat(100))));
      }
      return { first: revision, events };
    })();
    return written;
  }

  describe('a watch loses and repeats no events', () => {
    // Up to more bytes than the largest response with history, so that the watch advances, but mostly far less.
    const budgets = (seed: number, most: number): (() => number) => {
      const random = new Random(seed);
      return () => 1 + Math.floor(random.next() ** 3 * most);
    };

    test.each([1, 2, 3, 4])(
      'when the connection is cut while it reads history (seed %i)',
      async (seed) => {
        const { first, events } = await history();
        const faults = await target.throughProxy();
        const { proxy, client } = faults;
        proxy.cutEvery(budgets(seed, 250_000));
        const revisions: bigint[] = [];
        const loop = (async () => {
          for await (const event of client.watch(prefix('history/'), { startRevision: first }))
            if (revisions.push(event.revision) === events) return;
        })();
        await within('all events', loop);
        expect(proxy.cuts).toBeGreaterThan(0);
        expect(revisions).toEqual(Array.from({ length: events }, (_, at) => first + BigInt(at)));
      },
      90_000,
    );

    test('when the connection is cut repeatedly during live events', async () => {
      const faults = await target.throughProxy();
      const { proxy, client } = faults;
      const observed: string[] = [];
      let isReady = false;
      const subscription = client.watch(prefix('live/'), { notifyCreated: true }).subscribe((event) => {
        if (event.type === 'created') isReady = true;
        else observed.push(event.value);
      });
      await eventually('the watch is created', () => isReady);
      proxy.cutEvery(budgets(5, 60_000));
      // Writes until there were enough cuts, because fast writes may end before the watch has reconnected.
      const cuts = 8;
      let writes = 0;
      for (; writes < 1_500 || (proxy.cuts < cuts && writes < 50_000); writes += 10) {
        await Promise.all(Array.from({ length: 10 }, (_, at) => direct.put(`live/${at}`, `${writes + at}`)));
      }
      await eventually('all events arrive', () => observed.length >= writes).finally(() => subscription.unsubscribe());
      expect(proxy.cuts).toBeGreaterThanOrEqual(cuts);
      // The values of each key must arrive in order, and the last one must equal the store.
      const { kvs } = await direct.list(prefix('live/'));
      for (let at = 0; at < 10; at++) {
        const own = observed.filter((text) => Number(text) % 10 === at).map(Number);
        expect(own).toEqual(Array.from({ length: writes / 10 }, (_, n) => n * 10 + at));
        expect(kvs.find((kv) => kv.key === `live/${at}`)?.value).toBe(`${writes - 10 + at}`);
      }
    });
  });

  test('a write whose response is lost is applied once, and has an unknown outcome', async () => {
    const faults = await target.throughProxy();
    const { proxy, client } = faults;
    for (let n = 0; n < 20; n++) {
      await client.get('warm-up');
      proxy.loseResponse();
      const error = await client.put(`once/${n}`, 'v').catch((reason: unknown) => reason);
      expect(error).toMatchObject({ outcome: 'unknown' });
      await eventually('the write is applied', async () => (await direct.get(`once/${n}`)) !== undefined);
      expect((await direct.get(`once/${n}`))?.version).toBe(1n);
    }
    expect(proxy.cuts).toBe(20);
  });

  test('an applied transaction whose response is lost is not reported as failed', async () => {
    const faults = await target.throughProxy();
    const { proxy, client } = faults;
    for (let n = 0; n < 20; n++) {
      await client.get('warm-up');
      proxy.loseResponse();
      const name = `create/${n}`;
      const answer = await client
        .txn()
        .if(key(name).missing())
        .then(put(name, 'mine'))
        .commit()
        .catch((reason: unknown) => reason);
      expect(answer).toMatchObject({ outcome: 'unknown' });
      await eventually('the transaction is applied', async () => (await direct.get(name))?.value === 'mine');
    }
  });

  test('a read whose response is lost is repeated', async () => {
    const faults = await target.throughProxy();
    const { proxy, client } = faults;
    await direct.put('read', 'me');
    for (let n = 0; n < 20; n++) {
      proxy.loseResponse();
      expect((await client.get('read'))?.value).toBe('me');
    }
    expect(proxy.cuts).toBe(20);
  });

  test('reads continue when one of two endpoints becomes silent', async () => {
    await using quiet = await TcpProxy.to(target.server.address);
    await using fine = await TcpProxy.to(target.server.address);
    // A read must not wait for its deadline of 5 s before it turns to the other endpoint.
    const runtime = heldTimers(4_000);
    await using client = await connect({ endpoints: [quiet.address, fine.address], runtime });
    await direct.put('read', 'me');
    await eventually('the client is connected to both', () => quiet.accepted > 0 && fine.accepted > 0);
    quiet.silence();
    const reads = await within('the reads', Promise.all(Array.from({ length: 40 }, () => client.get('read'))));
    expect(reads.map((kv) => kv?.value)).toEqual(Array.from({ length: 40 }, () => 'me'));
    runtime.release();
  });

  test('a counter with conditional writes stays correct when responses are lost', async () => {
    const faults = await target.throughProxy();
    const { proxy, client } = faults;
    await direct.put('counter', '0');
    let certain = 0;
    let doubtful = 0;
    for (let n = 0; n < 60; n++) {
      if (n % 3 === 0) proxy.loseResponse(2);
      try {
        const stored = await client.get('counter');
        const next = put('counter', String(Number(stored?.value) + 1));
        const { succeeded } = await client
          .txn()
          .if(key('counter').modRevision.equals(stored?.modRevision ?? 0))
          .then(next)
          .commit();
        if (succeeded) certain++;
      } catch (error) {
        if (!isConclaveError(error) || error.outcome !== 'unknown') throw error;
        doubtful++;
      }
    }
    const total = Number((await direct.get('counter'))?.value);
    expect(doubtful).toBeGreaterThan(0);
    expect(total).toBeGreaterThanOrEqual(certain);
    expect(total).toBeLessThanOrEqual(certain + doubtful);
  });

  test.each([3, 6])('the loss of a lease of %i s is reported before it expires on the server', async (ttlSeconds) => {
    const faults = await target.throughProxy();
    const { proxy, client } = faults;
    const lease = await client.lease.grant({ ttlSeconds });
    const { revision } = await client.put(`leased/${ttlSeconds}`, 'v', { lease });
    const order: string[] = [];
    lease.signal.addEventListener('abort', () => order.push('reported'));
    await using watch = direct.watch(`leased/${ttlSeconds}`, { startRevision: revision + 1n });
    watch.subscribe(() => order.push('expired'));
    // The first renewal is due after a third of the TTL.
    await new Promise((resolve) => setTimeout(resolve, lease.ttlSeconds * 400));
    proxy.silence();
    await eventually('the lease expires', () => order.includes('expired'));
    expect(order).toEqual(['reported', 'expired']);
    expect(lease.signal.reason).toMatchObject({ code: 'lease-lost' });
  });

  test('a lock waits for holders in other programs, also when responses are lost', async () => {
    const faults = await target.throughProxy();
    const { proxy, client } = faults;
    for (let nth = 1; nth <= 4; nth++) {
      const name = `lock/${nth}`;
      // Same key as from etcd's Go mutex and `etcdctl lock`.
      await using foreign = await direct.lease.grant({ ttlSeconds: 30 });
      const theirs = `${name}/${foreign.id.toString(16)}`;
      await direct.put(theirs, '', { lease: foreign });
      expect(await tryLock(client, name)).toBeUndefined();
      await expect(lock(client, name, { timeoutMs: 50 })).rejects.toMatchObject({ code: 'lock-timeout' });
      proxy.loseResponse(nth);
      const waiting = lock(client, name);
      await eventually('the contender is queued', async () => (await direct.list(prefix(`${name}/`))).count === 2);
      expect((await direct.get(theirs))?.version).toBe(1n);
      const { revision } = await direct.delete(theirs);
      const held = await within('the lock', waiting);
      expect(held.token).toBeLessThan(revision);
      expect((await direct.get(held.key))?.createRevision).toBe(held.token);
      // The loss of the lock is reported.
      await direct.delete(held.key);
      await eventually('the loss is noticed', () => !held.isHeld);
      expect(held.signal.reason).toMatchObject({ code: 'lock-lost' });
    }
  });
});
