import { type Comparison, del, get, key, list, type Namespace, prefix, put, range, txn } from '@conclave/sdk';
import { eventually, within } from '@conclave/testkit';
import { onEveryTarget } from '@conclave/testkit/vitest';
import { beforeEach, describe, expect, test } from 'vitest';

onEveryTarget('the SDK', (target) => {
  let client: Namespace;

  beforeEach(() => {
    client = target.namespace;
  });

  describe('keys', () => {
    test('can be written, read and deleted', async () => {
      expect(await client.get('k')).toBeUndefined();
      const { revision, prevKv } = await client.put('k', 'one', { prevKv: true });
      expect(prevKv).toBeUndefined();
      const again = await client.put('k', 'two', { prevKv: true });
      expect(again.revision).toBe(revision + 1n);
      expect(again.prevKv).toMatchObject({ key: 'k', value: 'one', createRevision: revision, version: 1n });
      expect(await client.get('k')).toMatchObject({
        value: 'two',
        createRevision: revision,
        modRevision: revision + 1n,
        version: 2n,
        lease: 0n,
      });
      expect((await client.get('k', { revision }))?.value).toBe('one');
      const deleted = await client.delete('k', { prevKv: true });
      expect(deleted).toMatchObject({ deleted: 1, revision: revision + 2n });
      expect(deleted.prevKvs[0]?.value).toBe('two');
      expect(await client.delete('k')).toMatchObject({ deleted: 0, revision: revision + 2n });
    });

    test('can hold any bytes', async () => {
      const bytes = new Uint8Array(256).map((_, at) => at);
      await client.put(bytes, bytes);
      const stored = await client.get(bytes);
      expect(stored?.keyBytes).toEqual(bytes);
      expect(new Uint8Array(stored?.valueBytes ?? [])).toEqual(bytes);
    });

    test('keep their value with ignoreValue, and their lease with ignoreLease', async () => {
      await expect(client.put('k', '', { ignoreValue: true })).rejects.toMatchObject({ code: 'key-not-found', outcome: 'not-applied' });
      await using lease = await client.lease.grant({ ttlSeconds: 30 });
      await client.put('k', 'v', { lease });
      await client.put('k', 'w', { ignoreLease: true });
      expect(await client.get('k')).toMatchObject({ value: 'w', lease: lease.id });
      await client.put('k', '', { ignoreValue: true });
      expect(await client.get('k')).toMatchObject({ value: 'w', lease: 0n });
    });

    test('can be listed by prefix and range, sorted and limited', async () => {
      for (const [name, value] of [
        ['b', '3'],
        ['a', '1'],
        ['c', '2'],
      ] as const)
        await client.put(`p/${name}`, value);
      await client.put('q', '');
      const names = async (...args: Parameters<typeof client.list>): Promise<string[]> =>
        (await client.list(...args)).kvs.map((kv) => kv.key);
      expect(await names(prefix('p/'))).toEqual(['p/a', 'p/b', 'p/c']);
      expect(await names(range('p/b', 'q'))).toEqual(['p/b', 'p/c']);
      expect(await names(prefix(''))).toEqual(['p/a', 'p/b', 'p/c', 'q']);
      expect(await names(prefix('p/'), { sort: { by: 'key', order: 'descend' } })).toEqual(['p/c', 'p/b', 'p/a']);
      expect(await names(prefix('p/'), { sort: { by: 'value' }, limit: 2 })).toEqual(['p/a', 'p/c']);
      expect(await names(prefix('p/'), { sort: { by: 'createRevision' }, limit: 1 })).toEqual(['p/b']);
      const cut = await client.list(prefix('p/'), { limit: 2, keysOnly: true });
      expect(cut).toMatchObject({ more: true, count: 3 });
      expect(cut.kvs[0]?.value).toBe('');
      expect(await client.list(prefix('p/'), { countOnly: true })).toMatchObject({ kvs: [], count: 3 });
    });

    test('cannot be read at a future revision', async () => {
      const { revision } = await client.put('k', 'v');
      await expect(client.get('k', { revision: revision + 1_000n })).rejects.toMatchObject({ code: 'future-revision', grpcCode: 11 });
    });
  });

  describe('transactions', () => {
    test('run one branch, with all its writes at one revision', async () => {
      await client.put('stock/42', '1');
      const sale = client
        .txn()
        .if(key('stock/42').value.equals('1'))
        .then(put('stock/42', '0'), put('order/7', 'item 42'))
        .else(get('stock/42'));
      const first = await sale.commit();
      if (!first.succeeded) return expect.unreachable();
      const [stock, order] = first;
      expect(stock.revision).toBe(order.revision);
      expect(stock.revision).toBe(first.revision);
      const second = await sale.commit();
      if (second.succeeded) return expect.unreachable();
      expect(second[0]?.value).toBe('0');
    });

    test('can compare value, version, revisions, lease and existence of keys', async () => {
      await using lease = await client.lease.grant({ ttlSeconds: 30 });
      const { revision } = await client.put('k', 'v', { lease });
      const holds = async (...comparisons: readonly Comparison[]) =>
        (
          await client
            .txn()
            .if(...comparisons)
            .commit()
        ).succeeded;
      const k = key('k');
      expect(await holds(k.value.equals('v'), k.version.equals(1), k.createRevision.equals(revision), k.modRevision.equals(revision))).toBe(
        true,
      );
      expect(await holds(k.lease.equals(lease), k.exists(), key('none').missing(), k.value.lessThan('w'), k.value.greaterThan('u'))).toBe(
        true,
      );
      expect(await holds(k.value.notEquals('v'))).toBe(false);
      expect(await holds(key('none').value.notEquals('v'))).toBe(false);
      expect(await holds(key(prefix('')).modRevision.lessThan(revision + 1n))).toBe(true);
      expect(await holds(key(prefix('')).modRevision.lessThan(revision))).toBe(false);
    });

    test('can be nested, and return a result for each operation', async () => {
      await client.put('a', '1');
      const result = await client
        .txn()
        .if(key('a').exists())
        .then(
          put('b', '2'),
          txn()
            .if(key('b').missing())
            .then(list(prefix('')))
            .else(del('a')),
          get('b'),
        )
        .commit();
      if (!result.succeeded) return expect.unreachable();
      const [, nested, read] = result;
      // Conditions see the store before the transaction. Reads see earlier writes of the transaction.
      if (!nested.succeeded) return expect.unreachable();
      expect(nested[0].kvs.map((kv) => kv.key)).toEqual(['a', 'b']);
      expect(read?.value).toBe('2');
    });

    test('reject two writes to the same key', async () => {
      await expect(client.txn().then(put('k', '1'), put('k', '2')).commit()).rejects.toMatchObject({
        code: 'duplicate-key',
        outcome: 'not-applied',
      });
    });
  });

  describe('watches', () => {
    test('deliver puts and deletions with the previous values', async () => {
      const { revision } = await client.put('k', 'one');
      await client.put('k', 'two');
      await client.delete('k');
      const seen: unknown[] = [];
      for await (const event of client.watch('k', { startRevision: revision, prevKv: true })) {
        seen.push([event.type, event.key, event.value, event.revision, event.prevKv?.value, event.isCreation]);
        if (seen.length === 3) break;
      }
      expect(seen).toEqual([
        ['put', 'k', 'one', revision, undefined, true],
        ['put', 'k', 'two', revision + 1n, 'one', false],
        ['delete', 'k', '', revision + 2n, 'two', false],
      ]);
    });

    test('without a start revision deliver writes after their creation, with the filters applied', async () => {
      await client.put('k', 'before');
      const seen: string[] = [];
      let since = 0n;
      const subscription = client.watch(prefix(''), { notifyCreated: true, ignore: 'delete' }).subscribe((event) => {
        if (event.type === 'created') since = event.revision;
        else seen.push(event.value);
      });
      await eventually('the watch is created', () => since > 0n);
      await client.put('k', 'after');
      await client.delete('k');
      await client.put('l', 'last');
      await eventually('two events arrive', () => seen.length === 2);
      expect(seen).toEqual(['after', 'last']);
      subscription.unsubscribe();
    });

    test('share a stream, also 200 of them', async () => {
      const seen = new Set<number>();
      let standing = 0;
      const subscriptions = Array.from({ length: 200 }, (_, at) =>
        client.watch(`k/${at}`, { notifyCreated: true }).subscribe((event) => {
          if (event.type === 'created') standing++;
          else seen.add(at);
        }),
      );
      await eventually('all watches are created', () => standing === 200);
      await Promise.all(Array.from({ length: 200 }, (_, at) => client.put(`k/${at}`, 'v')));
      await eventually('all watches receive an event', () => seen.size === 200);
      for (const subscription of subscriptions) subscription.unsubscribe();
    });

    test('reject an empty range', async () => {
      const loop = (async () => {
        for await (const event of client.watch(range('b', 'a'))) void event;
      })();
      await expect(within('the watch ends', loop)).rejects.toMatchObject({ code: 'watch-range-empty' });
    });

    test('with a slow loop lose no events, and do not delay other calls', async () => {
      const value = 'x'.repeat(1_000);
      const { revision } = await client.put('k', value);
      for (let n = 1; n < 1_000; n += 100)
        await Promise.all(Array.from({ length: Math.min(100, 1_000 - n) }, () => client.put('k', value)));
      const events = client.watch('k', { startRevision: revision, bufferedEventsMax: 10 })[Symbol.asyncIterator]();
      expect((await events.next()).value?.revision).toBe(revision);
      const others = await within('the other calls', Promise.all(Array.from({ length: 50 }, () => client.get('k'))));
      expect(others).toHaveLength(50);
      for (let n = 1n; n < 1_000n; n++) expect((await events.next()).value?.revision).toBe(revision + n);
      await events.return?.();
    });

    test('continue after a restart of the server', async () => {
      const seen: string[] = [];
      let isCreated = false;
      const subscription = client.watch(prefix(''), { notifyCreated: true }).subscribe((event) => {
        if (event.type === 'created') isCreated = true;
        else seen.push(event.value);
      });
      await eventually('the watch is created', () => isCreated);
      await client.put('k', '1');
      await target.server.restart();
      await client.put('k', '2', { deadlineMs: 20_000 });
      await client.put('k', '3');
      await eventually('three events arrive', () => seen.length === 3);
      expect(seen).toEqual(['1', '2', '3']);
      subscription.unsubscribe();
    });

    test('of compacted history reject with the compacted revision', async () => {
      const { revision } = await client.put('k', '1');
      const { revision: last } = await client.put('k', '2');
      await client.compact(last);
      const loop = (async () => {
        for await (const event of client.watch('k', { startRevision: revision })) void event;
      })();
      await expect(within('the watch ends', loop)).rejects.toMatchObject({ code: 'compacted', details: { compactRevision: last } });
      await expect(client.get('k', { revision })).rejects.toMatchObject({ code: 'compacted' });
      await expect(client.compact(last)).rejects.toMatchObject({ code: 'compacted', outcome: 'not-applied' });
    });
  });

  describe('leases', () => {
    test('are renewed until they are revoked, which deletes their keys', async () => {
      const lease = await client.lease.grant({ ttlSeconds: 5 });
      await client.put('k', 'v', { lease });
      const granted = performance.now();
      await eventually('more time passes than the TTL', () => performance.now() - granted > 5_600);
      expect(lease.state).toBe('held');
      expect(await client.lease.timeToLive(lease.id, { keys: true })).toMatchObject({ id: lease.id, grantedTtlSeconds: 5, keys: ['k'] });
      expect(await client.lease.list()).toContain(lease.id);
      await lease.revoke();
      expect(await client.get('k')).toBeUndefined();
      expect(await client.lease.timeToLive(lease.id)).toBeUndefined();
      await lease.revoke();
    });

    test('report their loss when another client revokes them', async () => {
      const lease = await client.lease.grant({ ttlSeconds: 3 });
      const lost = new Promise<void>((resolve) => lease.signal.addEventListener('abort', () => resolve(), { once: true }));
      await client.lease.revoke(lease.id);
      await within('the loss is reported', lost);
      expect(lease.signal.reason).toMatchObject({ code: 'lease-lost' });
    });

    test('that do not exist are rejected by puts', async () => {
      await expect(client.put('k', 'v', { lease: 123_456n })).rejects.toMatchObject({ code: 'lease-not-found', outcome: 'not-applied' });
    });

    test('with a TTL beyond the maximum are rejected', async () => {
      await expect(client.lease.grant({ ttlSeconds: 9_000_000_001 })).rejects.toMatchObject({ code: 'lease-ttl-too-large' });
    });
  });

  describe('clients', () => {
    test('with a namespace only see its keys', async () => {
      await client.put('a', '1');
      const other = await target.connect({ namespace: `${target.space}inner/` });
      await other.put('a', '2');
      expect((await other.list(prefix(''))).kvs.map((kv) => [kv.key, kv.value])).toEqual([['a', '2']]);
      expect((await client.get('inner/a'))?.value).toBe('2');
    });

    test('of the same process can be closed independently', async () => {
      const one = await target.connect();
      const two = await target.connect({ endpoints: `http://${target.server.address}` });
      await one.close();
      expect(await two.get('nothing')).toBeUndefined();
      await expect(one.get('nothing')).rejects.toMatchObject({ code: 'client-closed' });
    });
  });
});
