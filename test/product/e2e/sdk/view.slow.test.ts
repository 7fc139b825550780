import {
  allKeys,
  type Client,
  connect,
  fromKey,
  isConclaveError,
  key,
  type Namespace,
  prefix,
  put,
  range,
  type View,
  type ViewChange,
  type ViewResync,
} from '@conclave/sdk';
import { etcdBinary, eventually, heldTimers, launchCluster, type TcpProxy, testTargets, within } from '@conclave/testkit';
import { onEveryTarget } from '@conclave/testkit/vitest';
import { beforeEach, describe, expect, test } from 'vitest';

/** Returns the content of a view, sorted by key. */
const contentOf = (view: View): string[] => [...view.values()].map((kv) => `${kv.key}=${kv.value}@${kv.modRevision}`).sort();

const shown = (change: ViewChange | ViewResync): string =>
  change.type === 'resync'
    ? 'resync'
    : `${change.type} ${(change.kv ?? change.old).key} ${change.old?.value ?? '-'}>${change.kv?.value ?? '-'}`;

onEveryTarget('views', (target) => {
  let proxy: TcpProxy;
  /** Directly connected to the server. */
  let writer: Namespace;
  /** Connected through the proxy. */
  let reader: Client;

  beforeEach(async () => {
    const proxied = await target.throughProxy({ namespace: target.space });
    proxy = proxied.proxy;
    reader = proxied.client;
    writer = target.namespace;
  });

  /** Connects a client whose periodic checks never run, so that they cannot make up for a missing reaction. */
  const withoutLongTimers = () => target.connect({ endpoints: proxy.address, namespace: target.space, runtime: heldTimers(2_000) });

  const listed = async (target = prefix('a/')): Promise<string[]> =>
    (await writer.list(target)).kvs.map((kv) => `${kv.key}=${kv.value}@${kv.modRevision}`).sort();

  describe('a view', () => {
    test('has the keys of its target, and follows their changes', async () => {
      await writer.put('a/1', 'one');
      await writer.put('b/1', 'not in it');
      await using view = await reader.view(prefix('a/'));
      expect(view.state).toEqual({ state: 'synced' });
      expect(view.get('a/1')).toMatchObject({ key: 'a/1', value: 'one', version: 1n });
      expect(view.get('a/2')).toBeUndefined();
      expect(view.size).toBe(1);
      const seen: string[] = [];
      view.changes().subscribe((change) => seen.push(shown(change)));
      await writer.put('a/2', 'two');
      await writer.put('a/1', 'uno');
      const { revision } = await writer.delete('a/2');
      await view.reach({ atLeast: revision });
      expect(seen).toEqual(['added a/2 ->two', 'changed a/1 one>uno', 'removed a/2 two>-']);
      expect(contentOf(view)).toEqual(await listed());
      expect(view.revision).toBe(revision);
      expect(() => view.get('b/1')).toThrow(expect.objectContaining({ code: 'invalid-argument' }));
    });

    test('loads several pages at one revision', async () => {
      const names = Array.from({ length: 2_500 }, (_, at) => `a/${at}`);
      while (names.length > 0) {
        await writer
          .txn()
          .then(...names.splice(0, 100).map((name) => put(name, 'v')))
          .commit();
      }
      let writes = 0;
      const writing = (async () => {
        for (; writes < 50; writes++) await writer.put(`a/${writes}`, 'w');
      })();
      await using view = await reader.view(prefix('a/'));
      expect(view.size).toBe(2_500);
      expect([...view.values()].filter(({ modRevision }) => modRevision > view.revision)).toEqual([]);
      await writing;
      await view.reach({ maxStaleMs: 0 });
      expect(contentOf(view)).toEqual(await listed());
    });

    test('can follow a key, all keys or a range, also before any key exists', async () => {
      for (const [target, inside] of [
        ['k', 'k'],
        [allKeys(), 'x'],
        [range('c', 'e'), 'd'],
        [fromKey('y'), 'z'],
      ] as const) {
        await using view = await reader.view(target);
        const { revision } = await writer.put(inside, 'v');
        expect(await view.get(inside, { atLeast: revision })).toMatchObject({ value: 'v', modRevision: revision });
      }
    });

    test('becomes stale when the connection breaks, and catches up when it is back', async () => {
      await writer.put('a/1', 'one');
      await writer.put('a/2', 'two');
      await using view = await reader.view(prefix('a/'));
      const states: string[] = [];
      const seen: string[] = [];
      view.status().subscribe((status) => states.push(status.state === 'stale' ? status.reason : status.state));
      view.changes().subscribe((change) => seen.push(shown(change)));
      await proxy.refuse();
      await eventually('the view becomes stale', () => view.state.state === 'stale');
      await writer.put('a/3', 'three');
      await writer.delete('a/1');
      expect(view.get('a/1')?.value).toBe('one');
      await proxy.accept();
      await eventually('the view is synced', () => view.state.state === 'synced');
      expect(contentOf(view)).toEqual(await listed());
      expect(seen).toEqual(['added a/3 ->three', 'removed a/1 one>-']);
      expect(states).toEqual(['synced', 'disconnected', 'synced']);
    });

    test('is synced again after a reconnect without any changes', async () => {
      await writer.put('a/1', 'one');
      await using prompt = await withoutLongTimers();
      await using view = await prompt.view(prefix('a/'));
      for (let n = 0; n < 3; n++) {
        proxy.cut();
        await eventually('the view becomes stale', () => view.state.state === 'stale');
        await eventually('the view is synced', () => view.state.state === 'synced');
      }
    });

    test('becomes stale when the server is silent, and catches up when it responds again', async () => {
      await using view = await reader.view(prefix('a/'), { staleAfterMs: 1_000 });
      proxy.silence();
      await eventually('the view becomes stale', () => view.state.state === 'stale' && view.state.reason === 'silent');
      await writer.put('a/1', 'one');
      proxy.heal();
      await eventually('the view is synced', () => view.state.state === 'synced');
      expect(contentOf(view)).toEqual(await listed());
    });

    test('catches up after a compaction while disconnected, with one resync and all deletions', async () => {
      for (let n = 0; n < 20; n++) await writer.put(`a/${n}`, 'before');
      await using view = await reader.view(prefix('a/'), { indexes: { value: (kv) => kv.value } });
      const states: string[] = [];
      const seen: (ViewChange | ViewResync)[] = [];
      view.status().subscribe((status) => states.push(status.state === 'stale' ? status.reason : status.state));
      view.changes().subscribe((change) => seen.push(change));
      await proxy.refuse();
      await eventually('the view becomes stale', () => view.state.state === 'stale');
      for (let n = 0; n < 5; n++) await writer.delete(`a/${n}`);
      for (let n = 5; n < 10; n++) await writer.put(`a/${n}`, 'after');
      await writer.put('a/new', 'after');
      await writer.put('a/passing', '');
      const { revision } = await writer.delete('a/passing');
      await writer.compact(revision);
      await proxy.accept();
      await eventually('the view is synced', () => view.state.state === 'synced');
      expect(contentOf(view)).toEqual(await listed());
      expect(view.by('value', 'before')).toHaveLength(10);
      expect(view.by('value', 'after')).toHaveLength(6);
      expect(seen[0]).toMatchObject({ type: 'resync', revision: view.revision });
      expect(seen.filter(({ type }) => type === 'resync')).toHaveLength(1);
      const changes = seen
        .slice(1)
        .map((change) => shown(change))
        .sort();
      const removed = Array.from({ length: 5 }, (_, n) => `removed a/${n} before>-`);
      const changed = Array.from({ length: 5 }, (_, n) => `changed a/${n + 5} before>after`);
      expect(changes).toEqual([...removed, ...changed, 'added a/new ->after'].sort());
      expect(states).toEqual(['synced', 'disconnected', 'compacted', 'synced']);
      const { revision: later } = await writer.put('a/0', 'again');
      expect(await view.get('a/0', { atLeast: later })).toMatchObject({ value: 'again' });
    });

    test('emits every change once while the connection breaks repeatedly', async () => {
      await using view = await reader.view(prefix('a/'));
      const model = new Map<string, string>();
      view.changes().subscribe((change) => {
        if (change.type === 'resync') throw new Error('nothing was compacted');
        const { key: name } = change.kv ?? change.old;
        expect(model.get(name)).toBe(change.old?.value);
        if (change.kv === undefined) model.delete(name);
        else model.set(name, change.kv.value);
      });
      let budget = 500;
      proxy.cutEvery(() => {
        budget += 137;
        return budget;
      });
      for (let n = 0; n < 300 || proxy.cuts < 8; n++) {
        if (n % 7 === 3) await writer.delete(`a/${(n * 5) % 40}`);
        else await writer.put(`a/${(n * 3) % 40}`, `${n}`);
      }
      proxy.behave();
      await view.reach({ maxStaleMs: 0, deadlineMs: 20_000 });
      expect(contentOf(view)).toEqual(await listed());
      expect(new Map([...view.values()].map((kv) => [kv.key, kv.value]))).toEqual(model);
    });

    test('reach() resolves after all changes up to the revision were emitted, also to a slow subscriber', async () => {
      await using view = await reader.view(prefix('a/'));
      let emitted = 0;
      view.changes().subscribe(() => {
        for (const end = performance.now() + 1; performance.now() < end;);
        emitted++;
      });
      const { revision } = await writer
        .txn()
        .then(...Array.from({ length: 100 }, (_, at) => put(`a/${at}`, 'v')))
        .commit();
      await view.reach({ atLeast: revision });
      expect(emitted).toBe(100);
    });

    test('can wait for earlier writes, also to keys outside its target', async () => {
      await using view = await reader.view(prefix('a/'));
      for (let n = 0; n < 10; n++) {
        await writer.put('a/k', `${n}`);
        expect((await view.get('a/k', { maxStaleMs: 0 }))?.value).toBe(`${n}`);
        const { revision } = await writer.put('elsewhere', `${n}`);
        expect(await view.reach({ atLeast: revision })).toBeGreaterThanOrEqual(revision);
      }
    });

    test('waits for a future revision until the deadline or an abort', async () => {
      await using view = await reader.view(prefix('a/'));
      const { revision } = await writer.put('a/k', 'now');
      await expect(view.get('a/k', { atLeast: revision + 1_000n, deadlineMs: 200 })).rejects.toMatchObject({ code: 'deadline-exceeded' });
      const controller = new AbortController();
      const waiting = view.get('a/k', { atLeast: revision + 1_000n, signal: controller.signal });
      controller.abort();
      await expect(waiting).rejects.toMatchObject({ code: 'cancelled' });
      const coming = view.get('a/k', { atLeast: revision + 1n });
      await writer.put('b/other', 'v');
      expect((await within('the read', coming))?.value).toBe('now');
    });

    test('completes when it is closed, and when its client is closed', async () => {
      const view = await reader.view(prefix('a/'));
      const other = await reader.view(prefix('b/'));
      let ends = 0;
      view.changes().subscribe({ complete: () => ends++ });
      view.status().subscribe({ complete: () => ends++ });
      const waiting = expect(view.reach({ atLeast: 1n << 40n })).rejects.toMatchObject({ code: 'view-closed' });
      await view.close();
      await waiting;
      expect(ends).toBe(2);
      expect(view.state).toEqual({ state: 'closed' });
      expect(() => view.get('a/k')).toThrow(expect.objectContaining({ code: 'view-closed' }));
      expect(other.state).toEqual({ state: 'synced' });
      await reader.close();
      expect(other.state).toEqual({ state: 'closed' });
      await expect(reader.view('k')).rejects.toMatchObject({ code: 'client-closed' });
    });
  });

  describe('a view of several targets', () => {
    test('shows all targets at one revision, under writes and broken connections', async () => {
      const names = ['a/x', 'b/x', 'c'];
      const writeAll = (n: number) =>
        writer
          .txn()
          .if(key('never').missing())
          .then(...names.map((name) => put(name, `${n}`)))
          .commit();
      await writeAll(0);
      await using view = await reader.view([prefix('a/'), prefix('b/'), 'c']);
      const cuts: string[][] = [];
      view.changes().subscribe(() => cuts.push(names.map((name) => view.get(name)?.value ?? '')));
      let budget = 800;
      proxy.cutEvery(() => (budget += 211));
      let last = 0;
      for (let n = 1; n <= 100 || proxy.cuts < 4; n++) {
        last = n;
        await writeAll(n);
        // Also changes only one of the ranges.
        await writer.put('a/y', `${n}`);
      }
      proxy.behave();
      await view.reach({ maxStaleMs: 0, deadlineMs: 20_000 });
      expect(names.map((name) => view.get(name)?.value)).toEqual([`${last}`, `${last}`, `${last}`]);
      for (const cut of cuts) expect(new Set(cut).size).toBe(1);
      expect(cuts.length).toBeGreaterThanOrEqual(4 * last);
    });

    test('emits a change of one target without waiting for the others', async () => {
      await using prompt = await withoutLongTimers();
      await using view = await prompt.view([prefix('a/'), prefix('b/')]);
      const seen: string[] = [];
      view.changes().subscribe((change) => seen.push(shown(change)));
      for (let n = 0; n < 5; n++) {
        await writer.put('a/k', `${n}`);
        await eventually('the change arrives', () => seen.length === n + 1);
      }
    });

    test('reloads all targets together when the history of one is compacted', async () => {
      await writer.put('a/1', 'v');
      await writer.put('b/1', 'v');
      await using view = await reader.view([prefix('a/'), prefix('b/')]);
      const seen: string[] = [];
      view.changes().subscribe((change) => seen.push(shown(change)));
      await proxy.refuse();
      await eventually('the view becomes stale', () => view.state.state === 'stale');
      await writer.delete('a/1');
      const { revision } = await writer.put('b/2', 'v');
      await writer.compact(revision);
      await proxy.accept();
      await eventually('the view is synced', () => view.state.state === 'synced');
      expect(seen).toEqual(['resync', 'removed a/1 v>-', 'added b/2 ->v']);
    });
  });
});

const clusters = [
  { kind: 'conclave', name: 'conclave-server', skip: testTargets()[0]?.skip },
  { kind: 'etcd', name: 'etcd 3.5', skip: etcdBinary('3.5', 'etcd') === undefined ? 'ETCD_BIN_DIR does not hold it' : undefined },
] as const;

describe.each(clusters)('on a cluster of $name', ({ kind, skip }) => {
  test.skipIf(skip !== undefined)(
    'a view continues after the loss of the leader',
    async () => {
      await using cluster = await launchCluster({ kind });
      await using client = await connect({ endpoints: cluster.endpoints });
      await using view = await client.view([prefix('a/'), prefix('b/')]);
      const model = new Map<string, string>();
      view.changes().subscribe((change) => {
        if (change.type === 'resync') throw new Error('nothing was compacted');
        const { key: name } = change.kv ?? change.old;
        expect(model.get(name)).toBe(change.old?.value);
        if (change.kv === undefined) model.delete(name);
        else model.set(name, change.kv.value);
      });
      await (await cluster.leader()).kill();
      for (let n = 0; n < 30; n++) {
        await client.put(`${n % 2 === 0 ? 'a' : 'b'}/${n % 10}`, `${n}`, { deadlineMs: 20_000 }).catch(ignoreUnknown);
      }
      await view.reach({ maxStaleMs: 0, deadlineMs: 20_000 });
      const { kvs } = await client.list(allKeys());
      expect(new Map(kvs.map((kv) => [kv.key, kv.value]))).toEqual(model);
      expect(new Map([...view.values()].map((kv) => [kv.key, kv.value]))).toEqual(model);
    },
    60_000,
  );
});

/** Ignores errors with an unknown outcome, because the write may have been applied before the leader was killed. */
function ignoreUnknown(error: unknown): void {
  if (!isConclaveError(error) || error.outcome !== 'unknown') throw error;
}
