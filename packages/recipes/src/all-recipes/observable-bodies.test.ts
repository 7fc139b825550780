// Tests of bodies that return an Observable or a generator, in virtual time.
import { discover, lead, lock, once, schedule, tryLock } from '@conclave/recipes';
import { queue, readLock, semaphore, shards, writeLock } from '@conclave/recipes/kit';
import type { Client } from '@conclave/sdk';
import {
  BehaviorSubject,
  concatMap,
  defer,
  EMPTY,
  fromEvent,
  map,
  NEVER,
  Observable,
  of,
  Subject,
  take,
  takeUntil,
  throwError,
} from 'rxjs';
import { describe, expect, test } from 'vitest';
import { notedCluster } from '../../test/noted-cluster.ts';

type Body = (held: { readonly signal: AbortSignal }) => never;
type Start = (client: Client, body: Body) => Promise<unknown>;

const forGood = { keepSeconds: Number.POSITIVE_INFINITY };
const calls: Record<string, Start> = {
  lock: (client, body) => lock(client, 'work', body),
  tryLock: (client, body) => tryLock(client, 'work', body),
  readLock: (client, body) => readLock(client, 'work', body),
  writeLock: (client, body) => writeLock(client, 'work', body),
  semaphore: (client, body) => semaphore(client, 'work', { limit: 1 }, body),
  once: async (client, body) => (await once(client, 'work', forGood, body)).result,
};
const loops: Record<string, Start> = {
  lead: (client, body) => lead(client, 'work', body),
  schedule: async (client, body) => await (await schedule(client, 'work', '0 3 29 2 *', body)).run(),
  shards: (client, body) => shards(client, 'work', 1, { settleMs: 0 }, body),
  async consume(client, body) {
    const items = await queue(client, 'work');
    await items.add(1);
    await items.consume(body);
  },
};
const withoutPlace: Record<string, Start> = {
  call: async (client, body) => await (await discover(client, 'cart', { fixed: [{ address: 'cart:80' }] })).call(body),
  stm: (client, body) => client.stm(body as never),
};
const fixed: Record<string, Start> = {
  'a fixed lock': (_, body) => lock(undefined, 'work', { fixed: true }, body),
  'a fixed call': async (_, body) => await (await discover(undefined, 'cart', { fixed: [{ address: 'cart:80' }] })).call(body),
};

const sleep = ({ runtime }: Client, delayMs: number) => new Promise<void>((resolve) => runtime.timer(delayMs, resolve));

/** Runs a body for two seconds. */
async function running(start: Start, body: (held: { readonly signal: AbortSignal }, client: Client) => unknown) {
  const scene = await notedCluster();
  const { store, client, other } = scene;
  const ended = start(client, (held) => body(held, client) as never).catch((error: unknown) => error);
  await store.advance(2_000);
  const loseLeases = () => store.run(async () => await Promise.all((await other.lease.list()).map((id) => other.lease.revoke(id))));
  return { ...scene, ended, loseLeases };
}

/** Returns an Observable that never ends, and the list of what happens to it. */
function endless() {
  const events: string[] = [];
  const source = new Observable(() => {
    events.push('subscribed');
    return () => void events.push('unsubscribed');
  });
  return { events, source };
}

describe.each(Object.entries({ ...calls, ...withoutPlace, ...fixed }))('the result of %s', (_, start) => {
  test.for<[string, (client: Client) => unknown, unknown]>([
    ['is the last value', (client) => of(1, 2).pipe(concatMap((value) => sleep(client, 100).then(() => value))), 2],
    ['is the last value if the body is async', async () => of(1, 2), 2],
    ['is undefined without a value', () => EMPTY, undefined],
    ['is the last value of a Subject with operators', () => new BehaviorSubject(1).pipe(take(1), map(String)), '1'],
    ['is the error of the Observable', () => throwError(() => new RangeError('no')), new RangeError('no')],
  ])('%s', async ([, body, result]) => {
    await using s = await running(start, (_held, client) => body(client));
    expect(await s.store.run(s.ended)).toEqual(result);
    expect(s.warnings).toEqual([]);
  });

  test.for<[string, (client: Client) => unknown]>([
    ['a Subject', () => new Subject()],
    ['a watch', (client) => client.watch('a')],
    ['another object with subscribe', () => ({ subscribe: () => expect.fail('it was subscribed to') })],
    ['an iterator', () => [1].values()],
  ])('is %s that the body returns', async ([, create]) => {
    let returned: unknown;
    await using s = await running(start, (_held, client) => (returned = create(client)));
    expect(await s.store.run(s.ended)).toBe(returned);
  });

  test('is an error if the body returns a generator', async () => {
    async function* work() {
      yield 1;
    }
    await using s = await running(start, () => work());
    expect(await s.store.run(s.ended)).toMatchObject({ code: 'invalid-argument', message: expect.stringContaining('generator') });
  });
});

describe.each(Object.entries({ ...calls, ...loops, ...withoutPlace }))('a body of %s', (_, start) => {
  test('stays subscribed until the client has closed', async () => {
    const { events, source } = endless();
    await using s = await running(start, () => source);
    void s.client.drain().catch(() => undefined);
    await s.store.advance(20_000);
    expect(events).toEqual(['subscribed']);
    await s.store.run(s.client.close());
    await s.store.advance(1);
    expect(events).toEqual(['subscribed', 'unsubscribed']);
  });

  test('is refused if it is a generator', async () => {
    await using s = await notedCluster();
    const generator = async function* () {
      yield 1;
    };
    await expect(s.store.run(start(s.client, generator as never))).rejects.toMatchObject({ code: 'invalid-argument' });
  });
});

describe.each(Object.entries({ ...calls, ...loops }))('the Observable of %s', (_, start) => {
  test('is given up when the place is lost', async () => {
    const { events, source } = endless();
    await using s = await running(start, () => source);
    await s.loseLeases();
    await s.store.advance(5_000);
    expect(events.slice(0, 2)).toEqual(['subscribed', 'unsubscribed']);
    expect(s.warnings.filter((line) => /FAILED|STUCK/.test(line))).toEqual([]);
  });

  test('is not subscribed to if the place was lost before the body resolved', async () => {
    const { events, source } = endless();
    let count = 0;
    await using s = await running(start, (_held, client) => (++count === 1 ? sleep(client, 20_000).then(() => source) : NEVER));
    await s.loseLeases();
    await s.store.advance(25_000);
    expect(events).toEqual([]);
  });

  test('may finish its work while the client closes', async () => {
    const events: string[] = [];
    await using s = await running(start, ({ signal }, client) =>
      fromEvent(signal, 'abort').pipe(
        take(1),
        concatMap(() => sleep(client, 1_000)),
        map(() => events.push('finished')),
      ),
    );
    await s.store.run(s.client.close());
    expect(events).toEqual(['finished']);
  });
});

test.for(Object.entries(calls))('%s rejects if its place is lost before its Observable has ended', async ([, start]) => {
  await using s = await running(start, () => NEVER);
  await s.loseLeases();
  expect(await s.store.run(s.ended)).toMatchObject({ code: expect.stringMatching(/-lost$/), outcome: 'unknown' });
});

test('a lock that its body has released does not cut the Observable short', async () => {
  await using s = await notedCluster();
  const rest = () => sleep(s.client, 1_000).then(() => 'done');
  expect(await s.store.run(lock(s.client, 'work', (held) => defer(() => held.release()).pipe(concatMap(rest))))).toBe('done');
});

test('a read lock notices a nested call within its Observable', async () => {
  await using s = await running(calls['readLock']!, (_, client) => defer(() => lock(client, 'work')));
  expect(await s.store.run(s.ended)).toMatchObject({ code: 'lock-nested' });
});

test('an item stays in its queue until its Observable has completed, and is retried after an error', async () => {
  let attempts = 0;
  const done = new Subject<void>();
  await using s = await running(loops['consume']!, () => (++attempts === 1 ? throwError(() => new Error('no')) : done.pipe(take(1))));
  const items = await queue(s.other, 'work');
  await s.store.until(() => attempts === 2);
  expect(await s.store.run(items.counts())).toMatchObject({ running: 1 });
  done.next();
  await s.store.advance(1_000);
  expect(await s.store.run(items.counts())).toEqual({ waiting: 0, delayed: 0, running: 0, dead: 0 });
});

test('once records nothing if its Observable fails', async () => {
  await using s = await running(calls['once']!, () => throwError(() => new Error('no')));
  expect(await s.store.run(once(s.other, 'work', forGood, () => of(1)))).toMatchObject({ ran: true, result: 1 });
});

test('an attempt that has passed its time limit does not overlap with the next', async () => {
  await using s = await notedCluster();
  const events: string[] = [];
  const items = await queue(s.client, 'work');
  await s.store.run(items.add(1));
  const work = async () => {
    events.push('begins');
    await sleep(s.client, 10_000);
    events.push('ends');
  };
  await s.store.run(items.consume({ timeLimitMs: 100, retries: 1, concurrency: 2 }, () => defer(work)));
  await s.store.advance(60_000);
  expect(events).toEqual(['begins', 'ends', 'begins', 'ends']);
});

test('a leader whose Observable takes its time is not taken for one that returns at once', async () => {
  await using s = await running(loops['lead']!, (_, client) => defer(() => sleep(client, 500)));
  await s.store.advance(10_000);
  expect(s.warnings).toEqual([]);
});

test('an unhealthy leader gives up its Observable only when it resigns', async () => {
  const { events, source } = endless();
  let isHealthy = true;
  let signal: AbortSignal | undefined;
  await using s = await running(
    (client, body) => lead(client, 'work', { health: () => of(isHealthy) }, body),
    (leadership) => {
      signal = leadership.signal;
      return source;
    },
  );
  isHealthy = false;
  await s.store.until(() => signal?.aborted === true);
  await s.store.advance(4_000);
  expect(events).toEqual(['subscribed']);
  await s.store.advance(2_000);
  expect(events).toEqual(['subscribed', 'unsubscribed']);
});

test('lead subscribes to the Observable of onError', async () => {
  const alerts: unknown[] = [];
  const onError = (error: unknown) => defer(async () => alerts.push(error));
  await using _ = await running(
    (client, body) => lead(client, 'work', { onError }, body),
    () => throwError(() => 'no'),
  );
  expect(alerts).toEqual(['no']);
});

test('a shard that ends at its signal causes no warning when its group closes', async () => {
  await using s = await running(loops['shards']!, ({ signal }) => NEVER.pipe(takeUntil(fromEvent(signal, 'abort'))));
  await s.store.run(s.client.drain());
  expect(s.warnings).toEqual([]);
});
