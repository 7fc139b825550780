import { type QueueConsumeOptions, queue } from '@conclave/recipes/kit';
import { operations, type QueueItemInfo, type QueueItemState } from '@conclave/recipes/operations';
import { connect, type ListResult, type Namespace, type Operation, prefix, put } from '@conclave/sdk';
import { onEveryTarget } from '@conclave/testkit/vitest';
import { describe, expect, test } from 'vitest';
import { notedCluster } from '../../test/noted-cluster.ts';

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
      expect(await mails.counts()).toEqual({ waiting: 0, delayed: 1, running: 1, dead: 0 });
      expect((await it.other.list(prefix(`${root}values/`))).count).toBe(2);
      expect((await it.ops.changes.list({ recordedOnly: true })).changes).toMatchObject([
        { action: 'retry', by: 'ada', canUndo: false, edits: [{ name: 'bad', summary: 'was a dead letter' }] },
        { action: 'remove', reason: 'cancelled', edits: [{ name: 'x/y' }] },
        { action: 'run' },
      ]);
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

onEveryTarget('a page of waiting items', (target) => {
  test('makes the store visit only the start of a backlog, and pages without gaps', async () => {
    await backlog(target.namespace.namespace(root), 300, 1_500);
    let visited = 0;
    await using client = await connect({ endpoints: target.server.address });
    const space = client.namespace(target.space);
    // Adds up the keys in the ranges of all reads, which is the work of etcd whatever their limits.
    const counting = (inner: Namespace): Namespace =>
      new Proxy(inner, {
        get(real, name) {
          if (name === 'namespace') return (path: string) => counting(real.namespace(path));
          if (name !== 'txn') return Reflect.get(real, name, real);
          const commit = async (reads: readonly Operation[]) => {
            const result = await real
              .txn()
              .then(...reads)
              .commit();
            for (const one of result.responses as readonly (ListResult | undefined)[]) visited += one?.count ?? 1;
            return result;
          };
          // biome-ignore lint/suspicious/noThenProperty: stands for a transaction
          return () => ({ then: (...reads: Parameters<typeof commit>[0]) => ({ commit: () => commit(reads) }) });
        },
      });
    const { queues } = operations(counting(space));
    const page = await queues.items('mails');
    expect(visited).toBeGreaterThan(25);
    expect(visited).toBeLessThan(400);
    expect(JSON.stringify(page).length).toBeLessThan(15_000);
    const ids = page.items.map(({ id }) => Number(id));
    for (let { next } = page; next !== null; ) {
      const more = await queues.items('mails', { after: next, limit: 100 });
      ids.push(...more.items.map(({ id }) => Number(id)));
      next = more.next;
    }
    expect(ids).toEqual(Array.from({ length: 1_500 }, (_, at) => 300 + at));
  });
});
