import { type KeyHistory, type KeyTree, operations } from '@conclave/recipes/operations';
import { isConclaveError, type Namespace, prefix, put } from '@conclave/sdk';
import { eventually } from '@conclave/testkit';
import { onEveryTarget } from '@conclave/testkit/vitest';
import * as fc from 'fast-check';
import { expect, it, vi } from 'vitest';

const noEndOfHistory = 'etcd 3.4 cannot tell when its history has ended, so a slow one seems to have no deleted keys';
const deadlineMs = 60_000;

async function fill(client: Namespace, keys: readonly (string | Uint8Array)[]): Promise<void> {
  const batches = Array.from({ length: Math.ceil(keys.length / 125) }, (_, at) => keys.slice(at * 125, (at + 1) * 125));
  await Promise.all(batches.map((batch) => putAll(client, batch)));
}

/**
 * Puts keys in one txn. Our server, like etcd, times a write out after 7 s, whatever its deadline, and then still applies it. The 336 txns
 * of the large store take about a second of a core, so the last ones time out if a busy machine gives the server only a tenth of one.
 */
async function putAll(client: Namespace, keys: readonly (string | Uint8Array)[]): Promise<void> {
  try {
    await client
      .txn()
      .then(...keys.map((key) => put(key, '')))
      .commit({ deadlineMs });
  } catch (error) {
    if (!isConclaveError(error) || !error.code.startsWith('request-timeout')) throw error;
    // It is not sent again, so a txn that the server has lost fails the test.
    await eventually('the txn that timed out is applied', () => client.get(keys[0]!, { deadlineMs }), deadlineMs);
  }
}

const shown = (tree: KeyTree | undefined): string[] => tree?.entries.map(({ key, count }) => `${key} ${count}`) ?? [];

function expected(keys: readonly string[], root: string): string[] {
  const counts = new Map<string, number>();
  for (const key of keys.filter((one) => one.startsWith(root)).sort((one, other) => Buffer.from(one).compare(Buffer.from(other)))) {
    const entry = key.slice(0, key.indexOf('/', root.length) + 1 || undefined);
    counts.set(entry, (counts.get(entry) ?? 0) + 1);
  }
  return [...counts].map(([key, count]) => `${key} ${count}`);
}

onEveryTarget('operations on keys', (target) => {
  it('gives the true tree page by page, for any names', async () => {
    const name = fc.string({ unit: fc.constantFrom('a', 'b', '/', '0', '.', ' ', '\t', 'é', '~', '\x7f'), minLength: 1, maxLength: 5 });
    let round = 0;
    await fc.assert(
      fc.property(fc.uniqueArray(name, { maxLength: 300, size: 'max' }), fc.constantFrom('', 'a', 'a/', '/'), async (keys, root) => {
        const client = target.namespace.namespace(`${round++}:`);
        await fill(client, keys);
        const all: string[] = [];
        for (let after: string | undefined; ;) {
          const page = await operations(client).keys.tree(root, { after, limit: 60 });
          expect(page.count).toBe(keys.filter((key) => key.startsWith(root)).length);
          all.push(...shown(page));
          after = page.entries.at(-1)?.key;
          if (!page.hasMore) break;
        }
        expect(all).toEqual(expected(keys, root));
      }),
      { seed: 22, numRuns: 8 },
    );
  });

  it('counts each key of a large store only a few times', async () => {
    const keys = Array.from({ length: 42_000 }, (_, at) => `tenant-${`${at % 140}`.padStart(4, '0')}/${at}`);
    await fill(target.namespace, keys);
    const client = target.namespace;
    const list = vi.spyOn(client, 'list');
    expect(shown(await operations(client).keys.tree(''))).toEqual(expected(keys, ''));
    const counted = list.mock.settledResults.reduce((sum, { value }) => sum + value.count, 0);
    expect(counted).toBeGreaterThanOrEqual(keys.length);
    // Asking for the first key after each folder would count each key 70 times.
    expect(counted / keys.length).toBeLessThan(15);
    await target.namespace.delete(prefix('tenant-'));
  });

  it('keeps the counts of a tree current, and refills a page that was deleted', async () => {
    const client = target.namespace;
    await fill(client, ['a/1', 'a/2', 'b', 'c/1', 'd/1', 'd/2']);
    let tree: KeyTree | undefined;
    await using feed = operations(client).keys.watchTree('', { limit: 2 });
    feed.subscribe((now) => (tree = now));
    const until = (count: number, ...entries: string[]) =>
      eventually(entries.join(), () => tree?.count === count && shown(tree).join() === entries.join());
    await until(6, 'a/ 2', 'b 1');
    await fill(client, ['a/2', 'a/3', 'd/3']);
    await until(8, 'a/ 3', 'b 1');
    await client.delete(prefix('a/'));
    await client.delete('b');
    await until(4, 'c/ 1', 'd/ 3');
    expect(tree?.hasMore).toBe(false);
  });

  it('searches all names, and the values that are not secret', async () => {
    const { keys } = operations(target.namespace);
    await fill(target.namespace, ['menu/Soup', 'menu/salad', 'z/soups', new Uint8Array([0xff, ...Buffer.from('soup')])]);
    await keys.put('today', 'leek soup');
    await keys.put('db/password', 'soup');
    expect((await keys.search('SOUP')).keys).toEqual([
      { key: 'menu/Soup', keyBase64: null },
      { key: 'z/soups', keyBase64: null },
      { key: '\ufffdsoup', keyBase64: '/3NvdXA=' },
    ]);
    expect(await keys.search('soup', { values: true, after: 'menu/Soup', limit: 1 })).toMatchObject({
      keys: [{ key: 'today' }],
      hasMore: true,
    });
    expect((await keys.search('soup', { values: true, prefix: 'db/' })).keys).toEqual([]);
  });

  it('shows the history across deletions, undeletes, and hides secrets', async ({ skip }) => {
    skip(target.name === 'etcd 3.4', noEndOfHistory);
    const { keys } = operations(target.namespace);
    const values = ({ versions }: KeyHistory) => versions.map(({ value, isDeleted }) => (isDeleted ? 'deleted' : value));
    const first = await keys.put('soup', 'leek', { ifRevision: 0 });
    await keys.put('soup', new Uint8Array([0xff]));
    await keys.delete('soup');
    expect(await keys.delete('soup')).toEqual({ revision: '0' });
    expect((await keys.deleted('')).keys).toMatchObject([{ key: 'soup', sizeBytes: 1 }]);
    await keys.undelete('soup');
    await expect(keys.undelete('soup')).rejects.toMatchObject({ code: 'conflict' });
    await expect(keys.undelete('sop')).rejects.toMatchObject({ code: 'invalid-argument' });
    expect((await keys.deleted('')).keys).toEqual([]);
    await keys.restore('soup', first.revision);
    expect(values(await keys.history('soup'))).toEqual(['leek', '/w==', 'deleted', '/w==', 'leek']);
    expect(values(await keys.history('soup', { sinceCreation: true }))).toEqual(['leek', '/w==']);
    expect(await keys.history('soup', { limit: 3 })).toMatchObject({ hasMore: true, isCompacted: false });
    await expect(keys.put('soup', 'pea', { ifRevision: first.revision })).rejects.toMatchObject({ code: 'conflict' });

    await keys.put('db/password', 'hunter2');
    expect((await keys.history('db/password')).versions).toMatchObject([{ value: null, hidden: 'secret' }]);
    expect(values(await keys.history('db/password', { reveal: true }))).toEqual(['hunter2']);
  });

  it('keeps the lease of a key, and does not bring back a key whose lease has ended', async ({ skip }) => {
    skip(target.name === 'etcd 3.4', noEndOfHistory);
    const { keys } = operations(target.namespace);
    const lease = await target.namespace.lease.grant({ ttlSeconds: 60 });
    await target.namespace.put('held', 'a', { lease });
    await keys.put('held', 'b');
    await lease.revoke();
    expect(await target.namespace.get('held')).toBeUndefined();
    expect((await keys.deleted('')).keys).toEqual([]);
    await expect(keys.undelete('held')).rejects.toThrow('had a lease');
  });

  it('undeletes a key that was written before the last compaction, and says when the deletion is compacted', async () => {
    const { keys } = operations(target.namespace);
    await keys.put('gone', 'a');
    await keys.delete('gone');
    await keys.put('old', 'a');
    const { revision } = await keys.put('other', 'a');
    await target.client.compact(BigInt(revision));
    await keys.delete('old');
    await keys.undelete('old');
    expect(await keys.history('old')).toMatchObject({ versions: [{ value: 'a' }, { isDeleted: true }, { value: 'a' }], isCompacted: true });
    await expect(keys.undelete('gone')).rejects.toThrow('from a backup');
  });
});
