import {
  del,
  type Namespace,
  prefix,
  put,
  type WatchCreated,
  type WatchEvent,
  type WatchOptions,
  type WatchProgress,
  type WatchResync,
} from '@conclave/sdk';
import { eventually, type TcpProxy, within } from '@conclave/testkit';
import { onEveryTarget } from '@conclave/testkit/vitest';
import { beforeEach, describe, expect, test } from 'vitest';

type Emitted = WatchEvent | WatchCreated | WatchProgress | WatchResync;

const shown = (emitted: Emitted): string => {
  if (emitted.type === 'resync') return `resync ${emitted.scope}`;
  if (!('kv' in emitted)) return emitted.type;
  const { type, key, value, isSynthesised } = emitted;
  return `${isSynthesised ? '~' : ''}${type} ${key}${type === 'put' ? `=${value}` : ''}`;
};

onEveryTarget('watches after a compaction', (target) => {
  let proxy: TcpProxy;
  /** Directly connected to the server. */
  let writer: Namespace;
  /** Connected through the proxy. */
  let reader: Namespace;

  beforeEach(async () => {
    const proxied = await target.throughProxy({ namespace: target.space });
    proxy = proxied.proxy;
    reader = proxied.client;
    writer = target.namespace;
  });

  /** Returns the keys in the store with their values and mod revisions. */
  const listed = async (): Promise<string[]> =>
    (await writer.list(prefix('a/'))).kvs.map((kv) => `${kv.key}=${kv.value}@${kv.modRevision}`).sort();

  /** Compacts the whole history. Returns the compacted revision. */
  const forget = async (): Promise<bigint> => {
    const { revision } = await writer.put('elsewhere', '');
    await writer.compact(revision);
    return revision;
  };

  /** Keeps a copy of the keys by a list and the events of a watch. Records whether revisions ever decrease. */
  async function copyOf(options: WatchOptions = {}) {
    const { kvs } = await writer.list(prefix('a/'));
    const copy = new Map(kvs.map((kv) => [kv.key, `${kv.value}@${kv.modRevision}`]));
    const seen: Emitted[] = [];
    const record = { seen, error: undefined as unknown, wentBack: false, content: () => [...copy].map(([k, v]) => `${k}=${v}`).sort() };
    let last = 0n;
    reader.watch(prefix('a/'), { notifyCreated: true, onCompacted: 'relist', ...options }).subscribe({
      next: (emitted) => {
        seen.push(emitted);
        record.wentBack ||= emitted.revision < last;
        last = emitted.revision;
        if (emitted.type === 'resync' && emitted.scope === 'everything') copy.clear();
        if (emitted.type === 'put') copy.set(emitted.key, `${emitted.value}@${emitted.kv.modRevision}`);
        if (emitted.type === 'delete') copy.delete(emitted.key);
      },
      error: (error: unknown) => {
        record.error = error;
      },
    });
    await eventually('the watch is created', () => seen.some(({ type }) => type === 'created'));
    return record;
  }

  const isEqual = async ({ content }: { content: () => string[] }): Promise<boolean> => `${content()}` === `${await listed()}`;

  describe('a watch that was disconnected', () => {
    test('receives the difference once for each key, then continues', async () => {
      for (let n = 0; n < 20; n++) await writer.put(`a/${n}`, 'before');
      const record = await copyOf({ prevKv: true });
      // The watch knows these keys only from events.
      await writer.put('a/live', 'came');
      await writer.put('a/gone', 'came');
      const { revision: deletedAt } = await writer.delete('a/gone');
      await eventually('the deletion arrives', () => record.seen.at(-1)?.revision === deletedAt);
      expect(record.seen.slice(1).map(shown)).toEqual(['put a/live=came', 'put a/gone=came', 'delete a/gone']);

      await proxy.refuse();
      for (let n = 0; n < 5; n++) await writer.delete(`a/${n}`);
      await writer.put('a/9', 'twice');
      for (let n = 5; n < 10; n++) await writer.put(`a/${n}`, 'after');
      await writer.delete('a/live');
      await writer.delete('a/5');
      await writer.put('a/5', 'again');
      await writer.txn().then(put('a/new', 'after'), del('a/6')).commit();
      await writer.put('a/passing', '');
      await writer.delete('a/passing');
      await forget();
      // Written at the revision of the list. The watch must start after it, or it would repeat this event.
      await writer.put('a/last', 'after');
      const before = record.seen.length;
      await proxy.accept();
      await eventually('the copy equals the store', () => isEqual(record));
      const { revision: later } = await writer.put('a/0', 'later');
      await eventually('the next event arrives', () => record.seen.at(-1)?.revision === later);

      const after = record.seen.slice(before);
      expect(after.map(shown).sort()).toEqual(
        [
          'resync difference',
          ...[7, 8, 9].map((n) => `~put a/${n}=after`),
          '~put a/5=again',
          '~put a/new=after',
          '~put a/last=after',
          ...[0, 1, 2, 3, 4, 6, 'live'].map((n) => `~delete a/${n}`),
          'put a/0=later',
        ].sort(),
      );
      expect(after.map(shown)[0]).toBe('resync difference');
      expect(after.map(shown).at(-1)).toBe('put a/0=later');
      expect(record.wentBack).toBe(false);
      const resync = after[0] as WatchResync;
      const synthesised = after.filter((emitted): emitted is WatchEvent => 'kv' in emitted && emitted.isSynthesised);
      expect(new Set(synthesised.map(({ revision }) => revision))).toEqual(new Set([resync.revision]));
      expect(synthesised.filter(({ prevKv }) => prevKv !== undefined)).toEqual([]);
      const mods = synthesised.map(({ kv }) => kv.modRevision);
      expect(mods).toEqual([...mods].sort((one, other) => Number(one - other)));
      expect(record.error).toBeUndefined();
    });

    test('reads several pages despite repeated cuts and further compactions', async () => {
      const names = Array.from({ length: 2_300 }, (_, n) => `a/${n}`);
      const writeAll = async (value: string): Promise<void> => {
        for (let at = 0; at < names.length; at += 100)
          await writer
            .txn()
            .then(...names.slice(at, at + 100).map((name) => put(name, value)))
            .commit();
      };
      await writeAll('0');
      const record = await copyOf();
      for (let round = 1; round <= 3; round++) {
        await proxy.refuse();
        await writeAll(`${round}`);
        await writer.delete(`a/${round}`);
        await forget();
        await proxy.accept();
        // Cuts the connection in the middle of successive pages.
        let cuts = 3;
        proxy.cutEvery(() => (cuts-- > 0 ? 50_000 : Number.POSITIVE_INFINITY));
        // Compacts the revision of the list before all pages are read.
        for (let n = 0; n < 3; n++) {
          await writer.put('a/busy', `${round}.${n}`);
          await forget();
        }
        await eventually('the copy equals the store', () => isEqual(record));
        proxy.behave();
      }
      expect(proxy.cuts).toBeGreaterThanOrEqual(3);
      expect(record.seen.filter(({ type }) => type === 'resync').length).toBeGreaterThanOrEqual(3);
      expect(record.wentBack).toBe(false);
      expect(record.error).toBeUndefined();
      // The events of each key must have increasing revisions.
      const lastOf = new Map<string, bigint>();
      for (const emitted of record.seen) {
        if (!('kv' in emitted)) continue;
        expect(emitted.kv.modRevision).toBeGreaterThan(lastOf.get(emitted.key) ?? 0n);
        lastOf.set(emitted.key, emitted.kv.modRevision);
      }
    });

    test('does not repeat events from before the cut', async () => {
      const record = await copyOf();
      const { revision } = await writer.put('a/1', 'first');
      await eventually('the event arrives', () => record.seen.at(-1)?.revision === revision);
      await proxy.refuse();
      await forget();
      await proxy.accept();
      const { revision: later } = await writer.put('a/2', 'later');
      await eventually('the next event arrives', () => record.seen.at(-1)?.revision === later);
      expect(record.seen.map(shown).filter((one) => !one.startsWith('resync'))).toEqual(['created', 'put a/1=first', 'put a/2=later']);
    });

    test('applies its filters to the difference', async () => {
      await writer.put('a/kept', '1');
      await writer.put('a/gone', '1');
      const puts = await copyOf({ ignore: 'delete' });
      const deletes = await copyOf({ ignore: 'put' });
      await writer.put('a/live', '1');
      await eventually('the put arrives', () => puts.seen.length === 2);
      const { revision } = await writer.delete('a/kept');
      await eventually('the deletion arrives', () => deletes.seen.at(-1)?.revision === revision);
      await proxy.refuse();
      await writer.delete('a/gone');
      await writer.delete('a/live');
      await writer.put('a/new', '1');
      await forget();
      await proxy.accept();
      for (const { seen } of [puts, deletes]) await eventually('the resync arrives', () => seen.some(({ type }) => type === 'resync'));
      await writer.put('a/end', '1');
      await writer.delete('a/end');
      await eventually('the last put arrives', () => puts.seen.map(shown).join().includes('a/end'));
      await eventually('the last deletion arrives', () => deletes.seen.map(shown).join().includes('a/end'));
      expect(puts.seen.map(shown).filter((one) => !one.includes('a/end'))).toEqual([
        'created',
        'put a/live=1',
        'resync difference',
        '~put a/new=1',
      ]);
      expect(deletes.seen.map(shown).filter((one) => !one.includes('a/end'))).toEqual([
        'created',
        'delete a/kept',
        'resync difference',
        '~delete a/gone',
        '~delete a/live',
      ]);
    });

    test('catches up when it shares a stream with others, and when its loop is slow', async () => {
      await writer.put('a/gone', '1');
      const records = await Promise.all([copyOf(), copyOf(), copyOf({ progressNotify: true })]);
      const slow: string[] = [];
      const { promise: held, resolve: release } = Promise.withResolvers<void>();
      const loop = (async () => {
        for await (const event of reader.watch(prefix('a/'), { startRevision: 1, bufferedEventsMax: 2, onCompacted: 'relist' })) {
          slow.push(shown(event));
          await held;
          if (slow.at(-1) === 'put a/end=1') return;
        }
      })();
      await proxy.refuse();
      await writer.delete('a/gone');
      for (let n = 0; n < 10; n++) await writer.put(`a/${n}`, '1');
      await forget();
      await proxy.accept();
      await Promise.all(records.map((record) => eventually('the copy equals the store', () => isEqual(record))));
      for (const record of records) expect(record.seen.filter(({ type }) => type === 'resync')).toHaveLength(1);
      await writer.put('a/end', '1');
      release();
      await within('the last event', loop);
      expect(slow.filter((one) => one.includes('a/end'))).toEqual(['put a/end=1']);
      const puts = slow.filter((one) => /put a\/\d/.test(one));
      expect(new Set(puts).size).toBe(10);
      expect(puts).toHaveLength(10);
    });
  });

  describe('a watch that starts', () => {
    test('in compacted history receives all existing keys, after a resync of everything', async () => {
      await writer.put('a/old', '1');
      await writer.put('a/gone', '1');
      const { revision } = await writer.put('a/1', '1');
      await writer.delete('a/gone');
      await forget();
      const seen: string[] = [];
      const watch = reader.watch(prefix('a/'), { startRevision: revision, onCompacted: 'relist' });
      watch.subscribe((emitted) => seen.push(shown(emitted)));
      await eventually('all keys arrive', () => seen.length === 3);
      expect(seen).toEqual(['resync everything', '~put a/old=1', '~put a/1=1']);
      // Further compactions only cause a difference.
      await proxy.refuse();
      await writer.delete('a/old');
      await forget();
      await proxy.accept();
      await eventually('the difference arrives', () => seen.length === 5);
      expect(seen.slice(3)).toEqual(['resync difference', '~delete a/old']);
    });

    test('at the compacted revision receives the remaining history', async () => {
      await writer.put('a/1', '1');
      const { revision } = await writer.put('a/2', '2');
      await writer.compact(revision);
      const seen: string[] = [];
      reader.watch(prefix('a/'), { startRevision: revision, onCompacted: 'relist' }).subscribe((emitted) => seen.push(shown(emitted)));
      await eventually('the event arrives', () => seen.length === 1);
      expect(seen).toEqual(['put a/2=2']);
    });

    test('after a list receives the difference to the listed keys', async () => {
      await writer.put('a/1', '1');
      await writer.put('a/2', '2');
      const { revision } = await writer.list(prefix('a/'));
      const seen: string[] = [];
      reader
        .watch(prefix('a/'), { startRevision: revision + 1n, notifyCreated: true, onCompacted: 'relist' })
        .subscribe((emitted) => seen.push(shown(emitted)));
      await eventually('the watch is created', () => seen.length === 1);
      await proxy.refuse();
      await writer.delete('a/1');
      await forget();
      await proxy.accept();
      await eventually('the difference arrives', () => seen.length === 3);
      expect(seen.slice(1)).toEqual(['resync difference', '~delete a/1']);
    });

    test('at a future revision receives no earlier events', async () => {
      const { revision } = await writer.put('a/1', '1');
      const seen: string[] = [];
      reader
        .watch(prefix('a/'), { startRevision: revision + 3n, notifyCreated: true, onCompacted: 'relist' })
        .subscribe((emitted) => seen.push(shown(emitted)));
      await eventually('the watch is created', () => seen.length === 1);
      for (let n = 2; n <= 5; n++) await writer.put(`a/${n}`, `${n}`);
      await eventually('both events arrive', () => seen.length === 3);
      expect(seen).toEqual(['created', 'put a/4=4', 'put a/5=5']);
    });
  });
});
