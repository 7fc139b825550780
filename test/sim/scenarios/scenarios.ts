import { campaign, config, flags, type Held, lead, lock, once, register, schedule, tryLock, unlock } from '@conclave/recipes';
import { barrier, counter, ids, latch, queue, rateLimit, readLock, semaphore, shards, writeLock } from '@conclave/recipes/kit';
import { runCoordinator } from '@conclave/recipes/node-cron';
import { operations } from '@conclave/recipes/operations';
import { type Client, type Lease, prefix } from '@conclave/sdk';
import { expect } from 'vitest';
import { z } from 'zod';
import type { Scenario, ScenarioRun } from './scenario-run.ts';

const ttlSeconds = 3;
const soon = { timeoutMs: 500 };

type Body = (held: Held) => Promise<void>;
type Take = (client: Client, options: { ttlSeconds: number } | { lease: Lease }, body: Body) => Promise<unknown>;

const takeLock: Take = (client, options, body) => lock(client, 'a', options, body);
const takePermit: Take = (client, options, body) => semaphore(client, 'a', { ...options, limit: 1 }, body);
const probeLock = (other: Client): Promise<unknown> => lock(other, ['a', 'b'], soon, async () => undefined);
const probePermit = (other: Client): Promise<unknown> => semaphore(other, 'a', { ...soon, limit: 1 }, async () => undefined);
const probeElection = async (other: Client): Promise<unknown> => (await campaign(other, 'a', soon)).resign();

function bodyOf(run: ScenarioRun, name: string): (held: { readonly signal: AbortSignal }) => Promise<void> {
  return ({ signal }) => run.work(name, signal);
}

/** Makes the calls at the same time, and waits for all, also if one rejects. */
async function together(run: ScenarioRun, calls: readonly (() => Promise<unknown>)[]): Promise<void> {
  const steps = calls.map((call) => run.step(call));
  await Promise.allSettled(steps);
  await Promise.all(steps);
}

function atOnce(name: string, takes: readonly Take[], probe = probeLock): Scenario {
  const play = (run: ScenarioRun): Promise<void> =>
    together(
      run,
      takes.map((take, at) => () => take(run.client, { ttlSeconds }, bodyOf(run, `call ${at}`))),
    );
  return { name, hasBody: true, play, probe };
}

/** Takes two turns on a lease that lives on. */
function onLease(name: string, kind: 'session' | 'lease', take: Take, probe = probeLock): Scenario {
  async function play(run: ScenarioRun): Promise<void> {
    const { client } = run;
    const options =
      kind === 'session'
        ? { session: await run.need(() => client.session({ ttlSeconds })) }
        : { lease: await run.need(() => client.lease.grant({ ttlSeconds })) };
    for (const turn of ['first', 'second']) await run.step(() => take(client, options as { lease: Lease }, bodyOf(run, turn)));
  }
  return { name, hasBody: true, play, probe };
}

async function valuesUnder(client: Client, root: string): Promise<string[]> {
  return (await client.list(prefix(root))).kvs.map(({ value }) => value);
}

/** Makes each change in turn, and records what `read` returns after it. Reads once more when the last copies have arrived. */
async function change(run: ScenarioRun, read: () => Promise<unknown>, changes: readonly (() => Promise<unknown>)[]): Promise<void> {
  for (const one of changes) {
    await run.step(one);
    await run.see(read);
  }
  await run.see(read);
}

function registration(name: string, isShared: boolean): Scenario {
  async function play(run: ScenarioRun): Promise<void> {
    const { client, other } = run;
    const options = isShared ? { session: await run.need(() => client.session({ ttlSeconds })) } : { ttlSeconds };
    const instance = await run.need(() => register(client, 'cart', { ...options, id: 'one', address: 'one:80', drainMs: 10 }));
    const read = async (): Promise<unknown> => (await valuesUnder(other, 'conclave/services/')).map((text) => JSON.parse(text).version);
    await change(run, read, [() => instance.update({ version: '1' }), () => instance.update({ version: '2' }), () => instance.close()]);
  }
  const probe = async (other: Client): Promise<void> => expect(await valuesUnder(other, 'conclave/services/')).toEqual([]);
  return { name, skipsDuplicates: isShared, play, probe };
}

function limit(name: string, options: { readonly strict: true } | { readonly batch: number }): Scenario {
  async function play(run: ScenarioRun): Promise<void> {
    const rule = { limit: 4, perMs: 3_600_000, ...options };
    const mine = await run.need(() => rateLimit(run.client, 'a', rule));
    for (const turn of [1, 2]) await run.step(() => mine.take(1, { timeoutMs: 5_000 }).then(() => run.work(`mine ${turn}`)));
    await run.step(() => mine.close());
    const theirs = await rateLimit(run.other, 'a', rule);
    const takeOne = (): Promise<boolean> =>
      theirs.take(1, soon).then(
        () => true,
        () => false,
      );
    let taken = 2;
    while (await run.step(takeOne)) taken++;
    expect(taken).toBeLessThanOrEqual(rule.limit);
  }
  return { name, play };
}

const turns: readonly Scenario[] = [
  atOnce('calls that wait for one lock', [takeLock, takeLock, takeLock]),
  atOnce('locks of several names', [
    (client, options, body) => lock(client, ['a', 'b'], options, body),
    (client, options, body) => lock(client, ['b', 'a'], options, body),
  ]),
  atOnce('read and write locks', [
    (client, options, body) => writeLock(client, 'a', options, (held) => body(held).then(() => held.downgrade())),
    (client, options, body) => readLock(client, 'a', options, body),
    (client, options, body) => writeLock(client, 'a', options, body),
  ]),
  atOnce('a semaphore', [takePermit, takePermit], probePermit),
  onLease('a lock on a session', 'session', takeLock),
  onLease('a lock on a lease', 'lease', takeLock),
  onLease('tryLock on a session', 'session', (client, options, body) => tryLock(client, 'a', options, body)),
  onLease('a read lock on a session', 'session', (client, options, body) => readLock(client, 'a', options, body)),
  onLease('a permit on a session', 'session', takePermit, probePermit),
  {
    name: 'a lock whose lease is reused',
    hasBody: true,
    async play(run) {
      await run.step(() => lock(run.client, 'a', { ttlSeconds }, bodyOf(run, 'first')));
      await run.step(() => tryLock(run.client, 'b', { ttlSeconds }, bodyOf(run, 'second')));
      await run.step(() => lock(run.client, 'kept', { ttlSeconds }));
    },
    probe: probeLock,
  },
  {
    name: 'a lock of an owner',
    async play(run) {
      const owner = 'checkout';
      const take = async (seconds: number): Promise<unknown> => await lock(run.client, ['a', 'b'], { owner, ttlSeconds: seconds });
      for (const seconds of [ttlSeconds, ttlSeconds, ttlSeconds + 1]) await run.step(() => take(seconds));
      await run.step(() => unlock(run.client, ['a', 'b'], { owner }));
    },
    // The lock rightly outlives a client that ends.
    probe: (other) => lock(other, ['a', 'b'], { timeoutMs: 15_000 }, async () => undefined),
  },
  {
    name: 'a lock that another client holds',
    hasBody: true,
    async play(run) {
      const held = await lock(run.other, 'a');
      run.time.timer(4_000, () => void held.release());
      await run.step(() => lock(run.client, 'a', { ttlSeconds }, bodyOf(run, 'waiter')));
    },
    probe: probeLock,
  },
  {
    name: 'a campaign on a session',
    async play(run) {
      const session = await run.need(() => run.client.session({ ttlSeconds }));
      const leadership = await run.need(() => campaign(run.client, 'a', { session, value: 'one' }));
      const changes = [() => leadership.proclaim('two'), () => leadership.proclaim('three')];
      await change(run, () => valuesUnder(run.other, 'a/'), changes);
      await run.step(() => leadership.resign());
    },
    probe: probeElection,
  },
  {
    name: 'lead',
    hasBody: true,
    async play(run) {
      const stopping = new AbortController();
      const body = (held: Held): Promise<void> => run.work('leader', held.signal).then(() => stopping.abort());
      await run.step(() => lead(run.client, 'a', { ttlSeconds, signal: stopping.signal }, body));
    },
    probe: probeElection,
  },
];

const jobs: readonly Scenario[] = [
  {
    name: 'once',
    hasBody: true,
    async play(run) {
      const call = (): Promise<unknown> => once(run.client, 'a', { keepSeconds: 86_400, ttlSeconds }, bodyOf(run, 'migration'));
      await together(run, [call, call]);
      await run.step(call);
    },
    probe: async (other) => expect(await once(other, 'a', { ...soon, keepSeconds: 86_400 }, () => undefined)).toMatchObject({ ran: false }),
  },
  {
    name: 'a schedule that catches up',
    hasBody: true,
    async play(run) {
      // The first run outlasts the other due times, so one turn with the lock does them all.
      await run.need(() =>
        schedule(run.client, 'a', '7-10 0 * * * *', { ttlSeconds, missed: 'all' }, ({ signal }, dueAt) =>
          run.work(dueAt.toISOString(), signal, dueAt.getUTCSeconds() === 7 ? 3_500 : 50),
        ),
      );
      await run.sleep(8_000);
    },
  },
  {
    name: 'a schedule with retries',
    hasBody: true,
    async play(run) {
      const options = { ttlSeconds, retries: 2, retryDelayMs: 100 };
      await run.need(() =>
        schedule(run.client, 'a', '7 0 * * * *', options, async ({ signal }, _, { attempt }) => {
          await run.work(`attempt ${attempt}`, signal);
          throw new Error('the report failed');
        }),
      );
      await run.sleep(5_000);
    },
  },
  {
    name: 'a schedule that is paused, resumed and run by hand',
    hasBody: true,
    async play(run) {
      const body = ({ signal }: Held): Promise<void> => run.work('by hand', signal);
      const job = await run.need(() => schedule(run.client, 'a', '0 3 * * *', { ttlSeconds }, body));
      const read = async (): Promise<boolean> => job.state.pause !== null;
      await change(run, read, [() => job.pause(), () => job.resume(), () => job.run()]);
      await run.sleep(1_000);
    },
  },
  {
    name: 'the coordinator of node-cron',
    hasBody: true,
    async play(run) {
      const coordinator = runCoordinator(run.client);
      for (const id of ['a:1', 'a:1', 'a:2'])
        await run.step(async () => {
          if (!(await coordinator.shouldRun(id, 5_000))) return;
          // A task of node-cron has no signal, so nothing can abort it.
          await run.work(id);
          coordinator.onComplete(id);
        });
    },
    probe: async (other) => expect(await runCoordinator(other).shouldRun('a:1', 5_000)).toBe(false),
  },
  {
    name: 'a queue',
    hasBody: true,
    async play(run) {
      const mails = await queue<string>(run.client, 'a');
      await run.step(() => mails.add('good'));
      await run.need(() =>
        mails.consume({ ttlSeconds, maxAttempts: 2, retryDelayMs: 100 }, async ({ value, attempt, signal }) => {
          await run.work(`${value} ${attempt}`, signal);
          if (value === 'bad') throw new Error('the mail bounced');
        }),
      );
      await run.step(() => mails.add('named', { id: 'named' }));
      await run.step(() => mails.add('bad'));
      await run.sleep(3_000);
      await run.see(() => mails.counts());
    },
  },
  {
    name: 'shards',
    hasBody: true,
    async play(run) {
      const options = { ttlSeconds, settleMs: 10 };
      const group = await run.need(() =>
        shards(run.client, 'a', ['x', 'y'], options, async ({ item, signal }) => {
          if (!signal.aborted) await new Promise((resolve) => signal.addEventListener('abort', resolve));
          await run.work(item, signal);
        }),
      );
      await run.sleep(2_000);
      await run.see(async () => group.state.owned);
      await run.step(() => group.close());
    },
    async probe(other) {
      const hold = ({ signal }: { signal: AbortSignal }): Promise<void> =>
        new Promise((resolve) => signal.addEventListener('abort', () => resolve()));
      const group = await shards(other, 'a', ['x', 'y'], { settleMs: 10 }, hold);
      await new Promise<void>((resolve) => void other.runtime.timer(1_000, resolve));
      expect(group.state.owned).toEqual(['x', 'y']);
    },
  },
];

const values: readonly Scenario[] = [
  {
    name: 'a barrier',
    async play(run) {
      const mine = await run.need(() => barrier(run.client, 'a', { parties: 2, participant: 'mine', ttlSeconds }));
      const theirs = await barrier(run.other, 'a', { parties: 2, participant: 'theirs' });
      const limit = { timeoutMs: 5_000 };
      for (let round = 0; round < 2; round++) await together(run, [() => mine.wait(limit), () => theirs.wait(limit)]);
      await expect(theirs.wait(soon)).rejects.toThrow();
      await run.step(() => mine.close());
      await theirs.close();
    },
    probe: async (other) => (await barrier(other, 'a', { parties: 2, participant: 'mine', ...soon })).close(),
  },
  {
    name: 'a latch',
    async play(run) {
      const done = await run.need(() => latch(run.client, 'a', { count: 2, ttlSeconds }));
      const participant = await run.need(() => done.join('one'));
      const read = async (): Promise<number> => (await operations(run.other).barriers.list()).barriers.length;
      await change(run, read, [() => participant.countDown(), () => done.countDown('two'), () => done.wait(soon), () => done.remove()]);
    },
  },
  {
    name: 'a counter',
    async play(run) {
      const sold = await counter(run.client, 'a');
      await change(run, () => sold.get(), [() => sold.add(1), () => sold.add(-1), () => sold.add(5)]);
    },
  },
  {
    name: 'ids',
    async play(run) {
      const orders = await ids(run.client, 'a', { batch: 1 });
      for (let turn = 0; turn < 4; turn++) {
        const id = await run.need(() => orders.next());
        taken.set(run.other, [...(taken.get(run.other) ?? []), id]);
      }
    },
    async probe(other) {
      const all = [...(taken.get(other) ?? []), await (await ids(other, 'a')).next()];
      expect(all).toEqual([...new Set(all)].sort((one, next) => one - next));
    },
  },
  limit('a rate limit', { batch: 1 }),
  limit('a strict rate limit', { strict: true }),
  registration('a registration', false),
  // A key that a session holds is protected only against copies of unanswered requests.
  registration('a registration on a shared session', true),
  {
    name: 'a key that a session holds',
    skipsDuplicates: true,
    async play(run) {
      const session = await run.need(() => run.client.session({ ttlSeconds }));
      const held = session.hold('a/key', 'one');
      await change(run, () => valuesUnder(run.other, 'a/'), [() => held.placed(), () => held.release()]);
    },
    probe: async (other) => expect(await valuesUnder(other, 'a/')).toEqual([]),
  },
  {
    name: 'settings',
    async play(run) {
      const schema = z.object({ size: z.number().default(0) });
      const settings = await run.need(() => config(run.client, 'cart', { schema }));
      const set = (size: number | undefined) => () => settings.set('size', size, { layer: 'service' });
      await change(run, async () => settings.value.size, [set(1), set(2), set(undefined)]);
    },
  },
  {
    name: 'flags',
    async play(run) {
      const shop = await run.need(() => flags(run.client, 'shop'));
      const flag = { state: 'ENABLED', variants: { on: true, off: false }, defaultVariant: 'on' } as const;
      await run.need(() => shop.set('a', flag));
      const changes = [() => shop.kill('a'), () => shop.revive('a'), () => shop.set('a', undefined)];
      await change(run, async () => JSON.stringify(shop.export()), changes);
    },
  },
  {
    name: 'changes of an operator',
    async play(run) {
      // Leaves out `keys.put`, which is a plain write of the store and no recipe: its duplicate brings a deleted key back.
      const { counters, semaphores } = operations(run.client);
      const read = (): Promise<unknown> =>
        Promise.all(
          ['conclave/counter/', 'conclave/semaphores/1/limits/'].map(async (root) => (await valuesUnder(run.other, root)).length),
        );
      await change(run, read, [
        () => run.need(() => counters.set('a', 5)),
        () => counters.remove('a'),
        () => run.need(() => semaphores.setLimit('a', 2)),
        () => semaphores.resetLimit('a'),
      ]);
    },
  },
];

/** Ids that a scenario has taken, by the client that probes it. */
const taken = new WeakMap<Client, readonly number[]>();

/** Scenarios of the sweeps, at least one for each recipe. */
export const scenarios: readonly Scenario[] = [...turns, ...jobs, ...values];
