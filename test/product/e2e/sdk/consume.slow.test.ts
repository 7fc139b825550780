import { spawn } from 'node:child_process';
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import {
  type Client,
  type ConsumeBody,
  type ConsumeOptions,
  connect,
  type Delivery,
  del,
  key,
  type Metrics,
  type Namespace,
  type Operation,
  prefix,
  put,
} from '@conclave/sdk';
import { Random } from '@conclave/testing';
import { eventually, TcpProxy, within } from '@conclave/testkit';
import { onEveryTarget } from '@conclave/testkit/vitest';
import { beforeAll, beforeEach, describe, expect, test } from 'vitest';

const ignore = (): void => {};
const unmeasured: Omit<Metrics, 'watchEvents'> = {
  callEnded: ignore,
  callRepeated: ignore,
  watchesResumed: ignore,
  viewResynced: ignore,
  leaseRenewed: ignore,
  leaseLost: ignore,
  endpointChanged: ignore,
  observe: () => ignore,
};

const shown = (delivery: Delivery): string =>
  delivery.type === 'resync'
    ? `${delivery.reason}: ${delivery.kvs.map((kv) => `${kv.key}=${kv.value}`).join(' ')}`
    : delivery.events.map(({ type, key, value }) => `${type} ${key} ${value}`.trim()).join(', ');

onEveryTarget('consumers with a durable cursor', (target) => {
  let root: Client;
  let client: Namespace;
  /** Counts the events that the client received. */
  let events = 0;

  beforeAll(async () => {
    const watchEvents = (count: number): void => {
      events += count;
    };
    root = await target.connect({ metrics: { ...unmeasured, watchEvents } });
  });
  beforeEach(() => {
    client = root.namespace(target.space);
  });

  /** Starts a consumer that can be stopped, and records its deliveries. */
  function running(options: Partial<ConsumeOptions> = {}, body?: ConsumeBody) {
    const controller = new AbortController();
    const given: string[] = [];
    const done = client.consume(prefix('in/'), { cursor: 'cursor', signal: controller.signal, ...options }, (delivery, signal) => {
      given.push(shown(delivery));
      return body?.(delivery, signal);
    });
    done.catch(() => {});
    const stop = async (): Promise<void> => {
      controller.abort();
      await within('the consumer ends', done);
    };
    return { given, done, stop };
  }

  const cursor = async (): Promise<bigint> => BigInt(((await client.get('cursor'))?.value ?? '0').split(' ')[0] ?? '0');

  describe('a consumer', () => {
    test('starts with the existing keys, receives each change, and continues where it stopped', async () => {
      await client.put('in/a', '1');
      const first = running();
      await eventually('the first delivery arrives', () => first.given.length === 1);
      await client.put('in/a', '2');
      await client.txn().then(put('in/b', '1'), del('in/a')).commit();
      await eventually('both changes are delivered', () => first.given.length === 3);
      await first.stop();
      await client.put('in/c', '1');
      const { revision } = await client.put('in/c', '2');
      const second = running();
      await eventually('the cursor reaches the last change', async () => (await cursor()) === revision);
      await second.stop();
      expect(first.given[0]).toBe('started: in/a=1');
      expect(first.given[1]).toBe('put in/a 2');
      expect(first.given[2]?.split(', ').sort()).toEqual(['delete in/a', 'put in/b 1']);
      expect(second.given).toEqual(['put in/c 1', 'put in/c 2']);
    });

    test("with start: 'now' receives only later changes, also after a restart without any", async () => {
      await client.put('in/a', '1');
      const first = running({ start: 'now' });
      await eventually('the cursor is stored', async () => (await cursor()) > 0n);
      await first.stop();
      await client.put('in/a', '2');
      const second = running({ start: 'now' });
      await eventually('a delivery arrives', () => second.given.length === 1);
      await second.stop();
      expect(first.given).toEqual([]);
      expect(second.given).toEqual(['put in/a 2']);
    });

    test('receives limited batches that never split a revision', async () => {
      const first = running({ start: 'now' });
      await eventually('the cursor is stored', async () => (await cursor()) > 0n);
      await first.stop();
      for (let nth = 0; nth < 7; nth++) await client.put(`in/${nth}`, '');
      await client
        .txn()
        .then(...Array.from({ length: 5 }, (_, nth) => put(`in/t${nth}`, '')))
        .commit();
      let isOpen = false;
      const before = events;
      const second = running({ eventsMax: 3 }, async () => {
        await eventually('the test releases the consumer', () => isOpen);
        return undefined;
      });
      await eventually('the first delivery arrives', () => second.given.length === 1);
      await client.put('in/last', '');
      // Waits for the whole history, which arrives in several messages.
      await eventually('all events arrive', () => events === before + 13);
      isOpen = true;
      await eventually('the last event is delivered', () => second.given.at(-1)?.endsWith('put in/last') === true);
      await second.stop();
      const sizes = second.given.map((one) => one.split(', ').length);
      expect(sizes.reduce((sum, size) => sum + size, 0)).toBe(13);
      expect(Math.max(...sizes)).toBe(5);
      expect(sizes.filter((size) => size === 5)).toHaveLength(1);
    });

    test('receives a resync with all keys if the history after its cursor was compacted', async () => {
      await client.put('in/kept', '1');
      await client.put('in/gone', '1');
      const first = running();
      await eventually('the first delivery arrives', () => first.given.length === 1);
      await first.stop();
      await client.delete('in/gone');
      await client.put('in/kept', '2');
      const { revision } = await client.put('in/new', '1');
      await client.compact(revision);
      const second = running();
      await eventually('a delivery arrives', () => second.given.length === 1);
      await client.put('in/new', '2');
      await eventually('the next change is delivered', () => second.given.length === 2);
      await second.stop();
      expect(second.given).toEqual(['compacted: in/kept=2 in/new=1', 'put in/new 2']);
    });

    test('writes nothing if its body throws, and delivers the event again', async () => {
      await client.put('in/a', '1');
      const first = running({}, () => {
        throw new Error('no');
      });
      await expect(first.done).rejects.toThrow('no');
      const second = running({}, () => Array.from({ length: 200 }, (_, nth) => put(`out/${nth}`, '')));
      await expect(second.done).rejects.toMatchObject({ code: 'too-many-operations', outcome: 'not-applied' });
      expect((await client.list(prefix('out/'))).count).toBe(0);
      const third = running();
      await eventually('the event is delivered again', () => third.given.length === 1);
      await third.stop();
      expect(third.given).toEqual(['started: in/a=1']);
    });

    test('rejects when another consumer uses its cursor, or when its guard fails', async () => {
      const first = running();
      await eventually('the cursor is stored', async () => (await cursor()) > 0n);
      const second = running();
      await client.put('in/a', '1');
      const ended = await Promise.race([first.done, second.done].map((done) => done.catch((error: unknown) => error)));
      expect(ended).toMatchObject({ code: 'cursor-moved', outcome: 'not-applied' });
      await Promise.allSettled([first.stop(), second.stop()]);
      await client.put('in/a', '2');
      const guarded = running({ guards: [key('permit').exists()] }, () => [put('out', 'x')]);
      await expect(guarded.done).rejects.toMatchObject({ code: 'guard-failed' });
      expect(await client.get('out')).toBeUndefined();
    });

    test('rejects if its operations exceed the request limit, like a transaction with once()', async () => {
      await client.put('in/a', '1');
      const tooLarge = put('out', Buffer.alloc(3 << 20));
      const refused = { code: 'request-too-large', outcome: 'not-applied' };
      const { given, done } = running({}, () => [tooLarge]);
      await expect(within('the consumer ends', done)).rejects.toMatchObject(refused);
      expect(given).toHaveLength(1);
      await expect(within('the transaction ends', client.txn().then(tooLarge).once('large').commit())).rejects.toMatchObject(refused);
    });

    test('rejects invalid options', async () => {
      const body = (): undefined => undefined;
      await expect(client.consume(prefix('in/'), { cursor: 'in/cursor' }, body)).rejects.toMatchObject({ code: 'invalid-argument' });
      await expect(client.consume(prefix('in/'), { cursor: 'c', eventsMax: 0 }, body)).rejects.toMatchObject({ code: 'invalid-argument' });
      await client.put('not-a-cursor', 'x');
      await expect(client.consume(prefix('in/'), { cursor: 'not-a-cursor' }, body)).rejects.toMatchObject({ code: 'invalid-argument' });
      const aborted = client.consume(prefix('in/'), { cursor: 'c', signal: AbortSignal.abort() }, body);
      await expect(aborted).resolves.toBeUndefined();
    });

    test('rejects when its client closes', async () => {
      const short = await target.connect({ namespace: target.space });
      const done = short.consume(prefix('in/'), { cursor: 'cursor' }, () => undefined);
      const ended = expect(done).rejects.toMatchObject({ code: 'client-closed' });
      await eventually('the cursor is stored', async () => (await cursor()) > 0n);
      await short.close();
      await ended;
    });
  });

  describe('every event takes effect once', () => {
    /** Counts the events of each key, which reveals lost and repeated effects. */
    const counting =
      (store: Namespace): ConsumeBody =>
      async (delivery) => {
        const operations: Operation[] = [];
        const events = delivery.type === 'events' ? delivery.events : [];
        for (const event of events) {
          const name = `out/${event.key}`;
          operations.push(put(name, `${Number((await store.get(name))?.value ?? '0') + 1}`));
        }
        return operations;
      };

    const write = async (count: number): Promise<Map<string, number>> => {
      const random = new Random(7);
      const expected = new Map<string, number>();
      for (let nth = 0; nth < count; nth++) {
        const name = `in/${Math.floor(random.next() * 10)}`;
        await client.put(name, `${nth}`);
        expected.set(`out/${name}`, (expected.get(`out/${name}`) ?? 0) + 1);
      }
      return expected;
    };

    const lastWritten = async (): Promise<bigint> => {
      const { kvs } = await client.list(prefix('in/'), { sort: { by: 'modRevision', order: 'descend' }, limit: 1 });
      return kvs[0]?.modRevision ?? 0n;
    };

    const counted = async (): Promise<Map<string, number>> =>
      new Map((await client.list(prefix('out/'))).kvs.map((kv) => [kv.key, Number(kv.value)]));

    test('when connections break, responses are lost, and the consumer ends repeatedly', async () => {
      const began = running({ start: 'now' });
      await eventually('the cursor is stored', async () => (await cursor()) > 0n);
      await began.stop();
      const expected = await write(200);
      const random = new Random(11);
      let runs = 0;
      await using proxy = await TcpProxy.to(target.server.address);
      let last = await lastWritten();
      while ((await cursor()) < last) {
        runs++;
        expect(runs).toBeLessThan(400);
        await using faulty = await connect({ endpoints: proxy.address, namespace: target.space });
        const left = Math.floor(random.next() * 12);
        let deliveries = 0;
        const { promise: fell, resolve: fall } = Promise.withResolvers<void>();
        const count = counting(faulty);
        proxy.loseResponse(1 + Math.floor(random.next() * 30));
        const done = faulty.consume(prefix('in/'), { cursor: 'cursor' }, async (delivery, signal) => {
          const operations = await count(delivery, signal);
          // Ends the consumer at a random time before, during or after the write.
          if (++deliveries > left) setTimeout(() => fall(), Math.floor(random.next() * 4));
          return operations;
        });
        const ended = done.catch(() => {});
        let isOver = false;
        await Promise.race([fell, ended, eventually('the cursor reaches the last change', async () => isOver || (await cursor()) >= last)]);
        // Stops the polling above.
        isOver = true;
        await faulty.close();
        await ended;
        proxy.behave();
        // The number of faults depends on timing, so the test goes on with more events until there were enough.
        if ((runs > 12 && proxy.cuts > 6) || (await cursor()) < last) continue;
        for (const [name, more] of await write(50)) expected.set(name, (expected.get(name) ?? 0) + more);
        last = await lastWritten();
      }
      expect(runs).toBeGreaterThan(12);
      expect(proxy.cuts).toBeGreaterThan(6);
      expect(await counted()).toEqual(expected);
    });

    test('when the process is killed repeatedly', async () => {
      const began = running({ start: 'now' });
      await eventually('the cursor is stored', async () => (await cursor()) > 0n);
      await began.stop();
      const scratch = join('.cache', 'consume');
      mkdirSync(scratch, { recursive: true });
      const dir = mkdtempSync(join(scratch, 'run-'));
      try {
        writeFileSync(join(dir, 'consumer.mjs'), consumerProgram);
        const expected = await write(250);
        const last = await lastWritten();
        let kills = 0;
        for (let before = await cursor(); before < last; before = await cursor()) {
          expect(kills).toBeLessThan(20);
          const argv = [join(dir, 'consumer.mjs'), target.server.address, target.space];
          const child = spawn(process.execPath, argv, { stdio: 'inherit' });
          const exited = new Promise((resolve) => child.once('exit', resolve));
          try {
            await eventually('the cursor advances', async () => (await cursor()) >= before + 60n || (await cursor()) >= last);
          } finally {
            if (child.kill('SIGKILL')) kills++;
            await exited;
          }
        }
        expect(kills).toBeGreaterThan(2);
        expect(await counted()).toEqual(expected);
      } finally {
        rmSync(dir, { recursive: true, force: true });
      }
    });
  });
});

const consumerProgram = `import { connect, prefix, put } from '@conclave/sdk';
const [address, namespace] = process.argv.slice(2);
const client = await connect({ endpoints: address, namespace });
await client.consume(prefix('in/'), { cursor: 'cursor' }, async (delivery) => {
  const operations = [];
  for (const { key } of delivery.events) {
    const stored = await client.get('out/' + key);
    operations.push(put('out/' + key, String(Number(stored?.value ?? '0') + 1)));
  }
  return operations;
});
`;
