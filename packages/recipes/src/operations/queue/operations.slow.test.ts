import { type QueueConsumeOptions, queue } from '@conclave/recipes/kit';
import { operations, type QueueItemInfo, type QueueItemState, withoutSecrets } from '@conclave/recipes/operations';
import { connect, type Namespace, prefix, put, range } from '@conclave/sdk';
import { onEveryTarget } from '@conclave/testkit/vitest';
import { describe, expect, test } from 'vitest';
import { notedCluster } from '../../../test/noted-cluster.ts';

const root = 'conclave/queue/1/mails/';
const forever = (): Promise<never> => new Promise(() => undefined);

async function start() {
  const noted = await notedCluster();
  const { store, client, other } = noted;
  const ops = operations(other, { by: 'ada' });
  const mails = await queue<unknown>(other, 'mails');
  const began: string[] = [];
  const join = async (body: (id: string) => unknown = () => undefined, options: QueueConsumeOptions = {}) =>
    await (await queue(client, 'mails')).consume(options, ({ id }) => began.push(id) && body(id));
  const items = async (state: QueueItemState) => (await ops.queues.items('mails', { state })).items;
  const first = async (state: QueueItemState) => (await items(state))[0] as QueueItemInfo;
  const findings = async () => (await ops.doctor.check()).findings.filter(({ area }) => area === 'queues');
  const wait = (ms: number) => new Promise<void>((resolve) => store.runtime.timer(ms, resolve));
  const run = (work: () => Promise<void>) => store.run(work, { deadlineMs: 3_600_000 });
  return { ...noted, ops, queues: ops.queues, mails, began, join, items, first, findings, wait, run };
}

describe('the operations on a queue', () => {
  test('a pause lets running items finish, accepts new ones at no cost to consumers, and ends', async () => {
    await using it = await start();
    const { queues, mails, began, wait, calls } = it;
    await it.run(async () => {
      for (let at = 0; at < 3; at++) await it.join(() => wait(1_000));
      await mails.add(0, { id: 'running' });
      await wait(100);
      await queues.pause('mails', { reason: 'moving' });
      await mails.add(1, { id: 'a' });
      await wait(130_000);
      calls.length = 0;
      for (const id of ['b', 'c', 'd']) await mails.add(1, { id });
      await wait(70_000);
      it.store.stepWall(it.other, 900_000);
      expect(calls).toEqual([]);
      expect(began).toEqual(['running']);
      expect(await mails.counts()).toEqual({ waiting: 4, delayed: 0, running: 0, dead: 0 });
      expect(await it.findings()).toMatchObject([{ code: 'queue-paused', command: 'conclave queues resume mails' }]);
      await expect(queues.resume('mails', { ifRevision: 1 })).rejects.toMatchObject({ code: 'conflict' });
      await expect(queues.pause('mail')).rejects.toMatchObject({ code: 'invalid-argument' });
      await queues.resume('mails');
      await wait(3_000);
      expect(began.toSorted()).toEqual(['a', 'b', 'c', 'd', 'running']);
      expect(it.warnings).toEqual([]);
    });
  });

  test('a change of all dead letters takes those that were seen, and the journal has their number', async () => {
    await using it = await start();
    const { queues, mails, wait } = it;
    await it.run(async () => {
      await it.join(() => Promise.reject(new Error('no paper')), { maxAttempts: 1 });
      for (const id of ['a', 'b', 'again']) await mails.add(0, { id });
      await wait(5_000);
      const seenAt = await queues.get('mails');
      await queues.retryItem('mails', 'again');
      await mails.add(0, { id: 'new' });
      await wait(5_000);
      await expect(queues.discard('mails', { seenAt: 1_000_000 })).rejects.toMatchObject({ code: 'conflict' });
      expect((await queues.discard('mails', { seenAt })).count).toBe(2);
      expect(await queues.retry('mails', { seenAt })).toEqual({ revision: '0', count: 0 });
      expect((await it.items('dead')).map(({ id }) => id)).toEqual(['again', 'new']);
      expect((await it.ops.changes.list({ kind: 'queue' })).changes[0]?.edits[0]?.summary).toBe('2 dead letters');
      expect((await queues.retry('mails', { seenAt: await queues.get('mails') })).count).toBe(2);
    });
  });

  test.each([
    { isCompacted: false, left: ['new', 'reused'] },
    { isCompacted: true, left: ['moved', 'new', 'reused'] },
  ])('a purge takes the items that were seen, also a moved one unless the history is gone: %o', async ({ isCompacted, left }) => {
    await using it = await start();
    const { queues, mails } = it;
    await it.run(async () => {
      for (const id of ['a', 'reused']) await mails.add(0, { id });
      await mails.add(0, { id: 'moved', delayMs: 60_000 });
      const seenAt = await queues.get('mails');
      await queues.runItem('mails', 'moved');
      const { revision } = await queues.removeItem('mails', 'reused');
      for (const id of ['new', 'reused']) await mails.add(0, { id });
      if (isCompacted) await it.other.compact(BigInt(revision));
      expect((await queues.purge('mails', { seenAt })).count).toBe(4 - left.length);
      expect((await it.items('waiting')).map(({ id }) => id)).toEqual(left);
    });
  });

  test('no item is claimed after the revision of a pause', async () => {
    await using it = await start();
    await it.run(async () => {
      for (let at = 0; at < 200; at++) await it.mails.add(at);
      const tokens: bigint[] = [];
      for (let at = 0; at < 4; at++) await (await queue(it.client, 'mails')).consume(({ token }) => tokens.push(token));
      const { revision } = await it.queues.pause('mails');
      await it.wait(5_000);
      expect(tokens.length).toBeGreaterThan(0);
      expect(tokens.filter((token) => token > BigInt(revision))).toEqual([]);
      await it.ops.changes.undo(revision);
      await it.wait(20_000);
      expect(tokens).toHaveLength(200);
    });
  });

  test('runs, removes and retries single items, and refuses those that have moved on', async () => {
    await using it = await start();
    const { queues, mails, first, wait } = it;
    const refusal = (state: string) => ({ code: 'conflict', details: { state } });
    await it.run(async () => {
      for (const id of ['bad', 'hang', 'x/y']) await mails.add(id, { id, priority: 5 });
      await mails.add('late', { id: 'late', delayMs: 3_600_000 });
      const seen = await first('waiting');
      await queues.runItem('mails', await first('delayed'));
      await queues.removeItem('mails', 'x/y', { reason: 'cancelled' });
      await it.join((id) => (id === 'bad' ? Promise.reject(new Error('no paper')) : id === 'hang' && forever()), { maxAttempts: 1 });
      await wait(1_000);
      expect(it.began).toEqual(['late', 'bad', 'hang']);
      await expect(queues.removeItem('mails', seen)).rejects.toMatchObject(refusal('dead'));
      await expect(queues.removeItem('mails', 'hang')).rejects.toMatchObject(refusal('running'));
      await expect(queues.runItem('mails', 'late')).rejects.toMatchObject(refusal('gone'));
      const dead = await first('dead');
      expect(dead).toMatchObject({ id: 'bad', attempts: 1, error: 'Error: no paper', value: '"bad"' });
      const both = await Promise.allSettled([queues.retryItem('mails', dead), queues.retryItem('mails', dead)]);
      expect(both.map(({ status }) => status).sort()).toEqual(['fulfilled', 'rejected']);
      expect(await mails.counts()).toEqual({ waiting: 1, delayed: 0, running: 1, dead: 0 });
      expect((await it.other.list(prefix(`${root}values/`))).count).toBe(2);
      expect((await it.ops.changes.list({ recordedOnly: true })).changes).toMatchObject([
        { action: 'retry', by: 'ada', canUndo: false, edits: [{ name: 'bad', summary: 'was a dead letter' }] },
        { action: 'remove', reason: 'cancelled', edits: [{ name: 'x/y' }] },
        { action: 'run' },
      ]);
    });
  });

  test('finds an item by its id in every state, and after it has moved', async () => {
    await using it = await start();
    const find = (id: string) => it.queues.items('mails', { id, state: 'dead' });
    await it.run(async () => {
      for (const id of ['dead', 'running', 'waiting', 'eu/moved']) await it.mails.add(id, { id });
      await it.mails.add('delayed', { id: 'delayed', delayMs: 3_600_000 });
      await it.join((id) => (id === 'dead' ? Promise.reject(new Error('no paper')) : forever()), { maxAttempts: 1 });
      await it.wait(1_000);
      await it.queues.runItem('mails', 'eu/moved');
      for (const state of ['dead', 'running', 'delayed'] as const)
        expect(await find(state)).toMatchObject({ state, items: await it.items(state), next: null });
      expect([...(await find('eu/moved')).items, ...(await find('waiting')).items]).toEqual(await it.items('waiting'));
      expect((await find('moved')).items).toEqual([]);
    });
  });

  test('shows a hung consumer, also after it has lost its item with its lease', async () => {
    await using it = await start();
    await it.run(async () => {
      await it.mails.add(1);
      await it.join(forever, { timeLimitMs: 5_000 });
      await it.wait(1_000);
      expect(await it.findings()).toEqual([]);
      await it.wait(15_000);
      const item = await it.first('running');
      expect(item).toMatchObject({ isHung: true, consumer: { running: 1, isFull: true } });
      await it.other.delete(`${root}consumers/${item.consumer?.id}`);
      await it.wait(3_000);
      expect(await it.first('running')).toMatchObject({ consumer: null });
      expect((await it.queues.get('mails')).queue?.consumers).toMatchObject([{ running: 0, abandoned: 1, isFull: true, isHung: true }]);
      expect(await it.findings()).toMatchObject([{ code: 'consumer-hung' }]);
    });
  });

  test('names the latest error in the finding of dead letters, where a secret can be hidden', async () => {
    await using it = await start();
    const evidence = async () => withoutSecrets(await it.findings())[0]?.evidence;
    const fail = async (id: string): Promise<void> => {
      await it.mails.add(1, { id });
      await it.wait(1_000);
    };
    await it.run(async () => {
      await it.join((id) => Promise.reject(new Error(id === 'login' ? 'wrong password=hunter2' : `<${id}> is away`)), { maxAttempts: 1 });
      for (const id of ['ada', 'eve', 'bob']) await fail(id);
      expect(await evidence()).toEqual([expect.any(String), expect.stringMatching(/^the latest error, at \S+Z: Error: <bob> is away$/)]);
      await fail('login');
      expect(await evidence()).toEqual([expect.any(String), '(secret)']);
    });
  });

  test('hides a secret before it cuts a value, and shows other bytes as text', async () => {
    await using it = await start();
    await it.run(async () => {
      await it.mails.add({ pin: 1234, text: 'x'.repeat(5_000) });
      await it.mails.add('😀'.repeat(5_000));
      await it.mails.add(1, { id: 'binary' });
      await it.other.put(`${root}values/binary`, Uint8Array.of(0xff, 0x41));
      expect(await it.items('waiting')).toMatchObject([
        { value: '(secret)' },
        { value: `"${'😀'.repeat(499)}`, isCut: true, valueBytes: 20_002 },
        { value: '\ufffdA' },
      ]);
      await expect(it.queues.items('mails', { after: 'junk' })).rejects.toMatchObject({ code: 'invalid-argument' });
    });
  });
});

/** Writes waiting entries from a position on, and raises their tail as adds would. */
async function backlog(space: Namespace, from: number, size: number): Promise<void> {
  for (let at = from; at < from + size; at += 100) {
    const puts = Array.from({ length: 100 }, (_, rank) => put(`waiting/0/${`${at + rank}`.padStart(15, '0')}.00/${at + rank}`, '{}'));
    await space
      .txn()
      .then(...puts)
      .commit();
  }
  await Promise.all(Array.from({ length: from + size }, () => space.put('tails/0', '')));
}

/** Writes 3,000 entries, and returns their ids. */
async function park(space: Namespace, keyOf: (id: string, at: number) => string): Promise<string[]> {
  const ids = Array.from({ length: 3_000 }, (_, at) => `item-${1_000 + at}`);
  for (let from = 0; from < ids.length; from += 100)
    await space
      .txn()
      .then(...ids.slice(from, from + 100).map((id, at) => put(keyOf(id, from + at), '{}')))
      .commit();
  return ids;
}

const laterKey = (id: string, dueMs: number): string => `waiting/later/${`${dueMs}`.padStart(15, '0')}/${id}`;

onEveryTarget('a long queue', (target) => {
  /** Connects operations that add up the keys in the ranges of their reads, which is the work of etcd whatever their limits. */
  async function counting() {
    let visited = 0;
    const add = <Result>(result: Result): Result => {
      for (const one of Array.isArray(result) ? result : [result]) visited += one?.count ?? 1;
      return result;
    };
    const observed = <Part extends object>(part: Part): Part =>
      new Proxy(part, {
        get(real, name) {
          const member = Reflect.get(real, name, real);
          if (typeof member !== 'function') return member;
          return (...given: unknown[]) => {
            const result = member.apply(real, given);
            if (name === 'list' || name === 'commit') return result.then(add);
            return ['namespace', 'txn', 'if', 'then'].includes(String(name)) ? observed(result) : result;
          };
        },
      });
    const client = await connect({ endpoints: target.server.address });
    await target.namespace.delete(prefix('conclave/queue/'));
    const ops = operations(observed(client.namespace(target.space)));
    const visits = async (read: () => Promise<unknown>): Promise<number> => {
      visited = 0;
      await read();
      return visited;
    };
    const idsOf = async (state: QueueItemState): Promise<string[]> => {
      const ids: string[] = [];
      for (let after: string | undefined; ;) {
        const { items, next } = await ops.queues.items('mails', { state, after, limit: 100 });
        ids.push(...items.map(({ id }) => id));
        if (next === null) return ids;
        after = next;
      }
    };
    const page = (state: QueueItemState) => visits(() => ops.queues.items('mails', { state }));
    return { ops, space: target.namespace.namespace(root), visits, page, idsOf, [Symbol.asyncDispose]: () => client.close() };
  }

  test('has a page of waiting items that visits only the start of the backlog', async () => {
    await using it = await counting();
    await backlog(it.space, 300, 1_500);
    const visited = await it.page('waiting');
    expect(visited).toBeGreaterThan(25);
    expect(visited).toBeLessThan(400);
    expect(await it.idsOf('waiting')).toEqual(Array.from({ length: 1_500 }, (_, at) => `${300 + at}`));
  });

  test('has a page of delayed items that visits only those that are due next', async () => {
    await using it = await counting();
    const nowMs = Date.now();
    const ids = await park(it.space, (id, at) => laterKey(id, nowMs + at * 60_000));
    expect(await it.page('delayed')).toBeLessThan(400);
    expect(await it.idsOf('delayed')).toEqual(ids);
  });

  test.for([
    ['dead', (id: string) => `dead/${id}`],
    ['delayed', (id: string) => laterKey(id, 9e12)],
  ] as const)('has a page of %s items in one heap that visits about 500 of them, once they were counted', async ([state, keyOf]) => {
    await using it = await counting();
    const ids = await park(it.space, keyOf);
    await it.ops.queues.list();
    expect(await it.page(state)).toBeLessThan(600);
    expect(await it.idsOf(state)).toEqual(ids);
    // The range hints are now outdated.
    await it.space.delete(range(keyOf('item-1000'), keyOf('item-1490')));
    await it.space.put(keyOf('first'), '{}');
    expect(await it.idsOf(state)).toEqual(['first', ...ids.slice(490)]);
  });

  test('is only counted by repeated lists and checks, which still notice other queues come and go', async () => {
    await using it = await counting();
    const names = async () => (await it.ops.queues.list()).queues.map(({ name }) => name);
    const keyOf = (name: string): string => `conclave/queue/1/${name}/added`;
    await park(it.space, (id) => `dead/${id}`);
    await park(it.space, (id) => `values/${id}`);
    for (const name of ['a', 'b', 'c']) await target.namespace.put(keyOf(name), '{}');
    const first = await it.visits(names);
    expect(first).toBeGreaterThan(3_000);
    expect(first).toBeLessThan(9_100);
    expect(await it.visits(names)).toBeLessThan(3_100);
    expect(await it.visits(() => it.ops.doctor.check())).toBeLessThan(3_100);
    expect(await it.visits(() => it.ops.queues.get('mails'))).toBeLessThan(3_200);
    expect((await it.ops.queues.get('mails')).queue?.lastFailure).toMatchObject({ isLatest: false });
    await target.namespace.delete(keyOf('b'));
    for (const name of ['0', 'mails-eu', 'z']) await target.namespace.put(keyOf(name), '{}');
    expect(await names()).toEqual(['0', 'a', 'c', 'mails', 'mails-eu', 'z']);
  });
});
