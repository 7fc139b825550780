import { AsyncLocalStorage } from 'node:async_hooks';
import { compileFunction } from 'node:vm';
import { lock } from '@conclave/recipes';
import {
  isConclaveError,
  isRetryable,
  key,
  type Namespace,
  type Policy,
  type PolicyView,
  put,
  putIfAbsent,
  txn,
  withPolicy,
} from '@conclave/sdk';
import { cluster } from '@conclave/testing';
import { BlockChecklist, readBlocks } from '@conclave/testkit';
import { sleep, type Timer } from '@conclave/wire';
import * as cockatiel from 'cockatiel';
import { describe, expect, expectTypeOf, onTestFinished, test, vi } from 'vitest';

const { bulkhead, circuitBreaker, ConsecutiveBreaker, ConstantBackoff, fallback, handleAll, retry, timeout, TimeoutStrategy, wrap } =
  cockatiel;
const { Aggressive, Cooperative } = TimeoutStrategy;

/** Starts a server that is 50 ms away, and puts the timers and the clock of cockatiel on virtual time. */
async function start() {
  const c = await cluster({ size: 1, delayMs: [50, 50] });
  const client = await c.client();
  const observer = await c.client();
  await c.leader();
  const timers = new Set<Timer>();
  vi.stubGlobal('setTimeout', (callback: () => void, delayMs: number) => {
    const timer: Timer = observer.runtime.timer(delayMs, () => timers.delete(timer) && callback());
    timers.add(timer);
    return timer;
  });
  vi.stubGlobal('clearTimeout', (timer: Timer) => timers.delete(timer));
  const clock = vi.spyOn(Date, 'now').mockImplementation(() => observer.runtime.wall());
  onTestFinished(() => {
    vi.unstubAllGlobals();
    clock.mockRestore();
    return c.close();
  });
  return {
    c,
    client,
    timers,
    timesWritten: async (name = 'k'): Promise<number> => Number((await c.run(observer.get(name)))?.version ?? 0),
    /** Lets a request that is sent now arrive, but not its response. */
    loseAnswers: () => void observer.runtime.timer(70, () => c.isolate(client)),
    /** Leaves the client without a connection. */
    async cutOff(): Promise<void> {
      c.isolate(client);
      c.disconnect(client);
      await c.advance(100);
    },
    failure: (call: Promise<unknown>): Promise<unknown> =>
      c.run(
        call.then(
          () => 'resolved',
          (error: unknown) => error,
        ),
      ),
  };
}

const again = (maxAttempts = Number.POSITIVE_INFINITY) => retry(handleAll, { maxAttempts, backoff: new ConstantBackoff(300) });
const breaker = (failures: number) => circuitBreaker(handleAll, { breaker: new ConsecutiveBreaker(failures), halfOpenAfter: 10_000 });

const policies = {
  'endless retries': () => again(),
  'an aggressive timeout inside a retry': () => wrap(again(20), timeout(420, Aggressive)),
  'a cooperative timeout inside a retry': () => wrap(again(20), timeout(420, Cooperative)),
  'a retry inside a timeout': () => wrap(timeout(3_000, Aggressive), again()),
  'a fallback around everything': () => wrap(fallback(handleAll, 'fine'), bulkhead(2, 3), again(5), breaker(9), timeout(420, Aggressive)),
  'a retry of every result': () => retry(handleAll.orWhenResult(Boolean), { backoff: new ConstantBackoff(10) }),
} satisfies Record<string, () => Policy<unknown>>;

type View = PolicyView<unknown>;
const limited = { deadlineMs: 2_000 };

/** Each write raises the version of its key once. */
const writes = {
  put: (view, name) => view.put(name, 'v', limited),
  'put with once': (view, name) => view.put(name, 'v', { ...limited, once: true }),
  'put with a TTL': (view, name) => view.put(name, 'v', { ...limited, ttlSeconds: 3_600 }),
  putIfAbsent: async (view, name) => expect(await putIfAbsent(view, name, 'v', limited)).toBe(true),
  txn: (view, name) => view.txn().then(put(name, 'v')).commit(limited),
  stm: (view, name) => view.stm(async (tx) => tx.put(name, `${await tx.get(name)}`), limited),
  'stm with once': (view, name) => view.stm(async (tx) => tx.put(name, `${await tx.get(name)}`), { ...limited, once: true }),
} satisfies Record<string, (view: View, name: string) => Promise<unknown>>;

describe.for(Object.entries(policies))('with %s', ([, create]) => {
  test.for(Object.entries(writes))('%s is applied once at most under faults, as its outcome says', async ([, write]) => {
    const { c, client, cutOff, timesWritten } = await start();
    const faults = [async () => c.disconnect(client), async () => c.isolate(client), cutOff];
    const outcomes = new Map<string, string>();
    for (const [at, fault] of faults.entries()) {
      for (let faultMs = 0; faultMs <= 320; faultMs += 40) {
        const name = `k/${at}/${faultMs}`;
        if (faultMs === 0) await fault();
        const written = write(withPolicy<unknown>(client, create()), name).then(
          () => outcomes.set(name, 'applied'),
          (error: unknown) => outcomes.set(name, isConclaveError(error) ? error.outcome : `${error}`),
        );
        await c.advance(faultMs);
        if (faultMs > 0) await fault();
        await c.advance(2_500);
        c.heal();
        await c.run(written);
        await c.advance(20_000);
      }
    }
    const allowed: Record<string, number[]> = { applied: [1], 'not-applied': [0], unknown: [0, 1] };
    const seen = new Set<string>();
    for (const [name, outcome] of outcomes) {
      const count = await timesWritten(name);
      expect(allowed[outcome], `${name} is ${outcome}`).toContain(count);
      seen.add(`${outcome} ${count}`);
    }
    expect([...seen]).toEqual(expect.arrayContaining(['applied 1', 'unknown 1']));
  });
});

describe('a retry', () => {
  test('repeats a write that did not reach the store', async () => {
    const { c, client, cutOff, timesWritten } = await start();
    await cutOff();
    const written = withPolicy(client, again()).put('k', 'v');
    await c.advance(20_000);
    c.heal();
    await c.run(written);
    expect(await timesWritten()).toBe(1);
  });

  test('repeats a read whose response is lost', async () => {
    const { c, client, loseAnswers } = await start();
    await c.run(client.put('k', 'v'));
    loseAnswers();
    const read = withPolicy(client, wrap(again(), timeout(200, Aggressive))).get('k');
    await c.advance(20_000);
    c.heal();
    expect(await c.run(read)).toMatchObject({ value: 'v' });
  });

  test('stops at an unknown outcome, which its circuit breaker counts once', async () => {
    const { client, loseAnswers, failure, timers } = await start();
    const circuit = breaker(2);
    loseAnswers();
    expect(await failure(withPolicy(client, wrap(again(), circuit)).delete('k', { deadlineMs: 200 }))).toMatchObject({
      outcome: 'unknown',
    });
    expect(timers.size).toBe(0);
    expect(circuit.state).toBe(cockatiel.CircuitState.Closed);
  });

  test('stops when the client is closed', async () => {
    const { c, client, failure, timers } = await start();
    await c.run(client.close());
    expect(await failure(withPolicy(client, again()).get('k'))).toMatchObject({ code: 'client-closed' });
    expect(timers.size).toBe(0);
  });

  test.for([Aggressive, Cooperative])('lets a circuit breaker count an unknown outcome behind a timeout (%s)', async (strategy) => {
    const { client, loseAnswers, failure, timers } = await start();
    const circuit = circuitBreaker(cockatiel.handleWhen(isRetryable), { breaker: new ConsecutiveBreaker(1), halfOpenAfter: 10_000 });
    const limit = timeout(5_000, strategy);
    const onTimeout = vi.fn();
    limit.onTimeout(onTimeout);
    loseAnswers();
    const view = withPolicy(client, wrap(again(), circuit, limit));
    expect(await failure(view.put('k', 'v', { deadlineMs: 200 }))).toMatchObject({ outcome: 'unknown' });
    expect(circuit.state).toBe(cockatiel.CircuitState.Open);
    expect(onTimeout).not.toHaveBeenCalled();
    expect(timers.size).toBe(0);
  });

  test('counts no further failure when it wakes after the call was cancelled', async () => {
    const { c, client, cutOff, failure } = await start();
    await cutOff();
    const circuit = circuitBreaker(cockatiel.handleWhen(isRetryable), { breaker: new ConsecutiveBreaker(2), halfOpenAfter: 10_000 });
    const controller = new AbortController();
    const read = withPolicy(client, wrap(again(), circuit)).get('k', { deadlineMs: 100, signal: controller.signal });
    await c.advance(200);
    controller.abort();
    expect(await failure(read)).toMatchObject({ code: 'cancelled' });
    await c.advance(1_000);
    expect(circuit.state).toBe(cockatiel.CircuitState.Closed);
  });

  test('ends at once when the client is closed during its backoff, or with a write in flight', async () => {
    const { c, client, failure } = await start();
    const view = withPolicy(client, wrap(fallback(handleAll, 'fine'), retry(handleAll, { backoff: new ConstantBackoff(600_000) })));
    const errors: unknown[] = [];
    view.get('k', { revision: 999 }).catch((error: unknown) => errors.push(error));
    await c.advance(1_000);
    const written = view.put('k', 'v');
    await c.advance(70);
    void client.close();
    expect(await failure(written)).toMatchObject({ code: 'client-closed', outcome: 'unknown' });
    await c.advance(1_000);
    expect(errors).toMatchObject([{ code: 'client-closed', outcome: 'not-applied' }]);
  });

  test('stops within a circuit breaker that has let it wait while half open', async () => {
    const { c, client, failure, loseAnswers, timers, timesWritten } = await start();
    const circuit = breaker(1);
    await failure(withPolicy(client, circuit).put('other', 'v', { lease: 1234n }));
    await c.advance(10_000);
    const view = withPolicy(client, wrap(circuit, again()));
    const trial = view.get('k');
    void trial.then(loseAnswers);
    expect(await failure(view.put('k', 'v', { deadlineMs: 200 }))).toMatchObject({ outcome: 'unknown' });
    await c.advance(10_000);
    expect(timers.size).toBe(0);
    expect(await timesWritten()).toBe(1);
  });

  test('sends the bytes that the call was given, although the caller has reused them', async () => {
    const { c, client, cutOff } = await start();
    await cutOff();
    const view = withPolicy(client, again());
    const bytes = Buffer.from('a');
    const nested = txn().if(key(bytes).exists()).then(put('nested', bytes)).else(put('nested', bytes));
    const written = Promise.all([view.put(bytes, bytes), view.txn().then(nested).commit()]);
    bytes.write('b');
    await c.advance(8_000);
    c.heal();
    await c.run(written);
    expect((await c.run(client.get('a')))?.value).toBe('a');
    expect((await c.run(client.get('nested')))?.value).toBe('a');
  });

  test('does not send a write under a lease that was lost meanwhile', async () => {
    const { c, client, cutOff, failure } = await start();
    const lease = await c.run(client.lease.grant({ ttlSeconds: 3 }));
    await cutOff();
    expect(
      await failure(
        withPolicy(client, again(1))
          .txn()
          .then(put('k', 'v', { lease }))
          .commit(),
      ),
    ).toMatchObject({ code: 'lease-lost' });
  });
});

describe('errors of a policy', () => {
  test('an open circuit is unavailable', async () => {
    const { client, failure } = await start();
    const view = withPolicy(client, wrap(again(3), breaker(1)));
    const cause = expect.any(cockatiel.BrokenCircuitError);
    expect(await failure(view.put('k', 'v', { lease: 1234n }))).toMatchObject({ code: 'unavailable', outcome: 'not-applied', cause });
  });

  test('a full bulkhead is too-many-requests, and a call that has ended has freed its slot', async () => {
    const { c, client, failure } = await start();
    const view = withPolicy(client, bulkhead(1));
    const twice = view.put('k', 'v').then(() => view.put('k', 'v'));
    const cause = expect.any(cockatiel.BulkheadRejectedError);
    expect(await failure(view.get('k'))).toMatchObject({ code: 'too-many-requests', outcome: 'not-applied', cause });
    await c.run(twice);
  });

  test.for([
    { strategy: Aggressive, cause: expect.any(cockatiel.TaskCancelledError) },
    { strategy: Cooperative, cause: expect.objectContaining({ name: 'AbortError' }) },
  ])('a timeout ($strategy) is deadline-exceeded, and unknown only for a write in flight', async ({ strategy, cause }) => {
    const { client, failure, cutOff } = await start();
    const view = withPolicy(client, timeout(70, strategy));
    expect(await failure(view.put('k', 'v'))).toMatchObject({ code: 'deadline-exceeded', outcome: 'unknown', cause });
    expect(await failure(view.get('k'))).toMatchObject({ code: 'deadline-exceeded', outcome: 'not-applied', cause });
    await cutOff();
    expect(await failure(view.put('k', 'v'))).toMatchObject({ code: 'deadline-exceeded', outcome: 'not-applied', cause });
  });

  test('a write that times out in the queue of a bulkhead is never sent', async () => {
    const { c, client, failure, timesWritten } = await start();
    const slots = bulkhead(1, 1);
    const first = withPolicy(client, slots).put('first', 'v');
    expect(await failure(withPolicy(client, wrap(timeout(20, Aggressive), slots)).put('k', 'v'))).toMatchObject({ outcome: 'not-applied' });
    await c.run(first);
    await c.advance(1_000);
    expect(await timesWritten()).toBe(0);
  });

  test('a write behind a cancelled call in a bulkhead is sent', async () => {
    const { c, client, timesWritten } = await start();
    const view = withPolicy(client, bulkhead(1, 10));
    const leaving = new AbortController();
    void view.put('first', 'v');
    void view.put('second', 'v', { signal: leaving.signal }).catch(() => undefined);
    const behind = view.put('k', 'v');
    leaving.abort();
    await c.run(behind);
    expect(await timesWritten()).toBe(1);
  });

  test.each([{ deadlineMs: 1_000 }, {}])(
    'a write that is stranded in a bulkhead ends with its deadline (%j), and is never sent',
    async (limit) => {
      const { c, client, failure, timesWritten } = await start();
      const slots = bulkhead(1, 10);
      const view = withPolicy(client, slots);
      const occupant = Promise.withResolvers<void>();
      void slots.execute(() => occupant.promise);
      expect(await failure(view.put('k', 'old', limit))).toMatchObject({ code: 'deadline-exceeded', outcome: 'not-applied' });
      occupant.resolve();
      await c.run(view.put('k', 'new'));
      await c.advance(1_000);
      expect(await timesWritten()).toBe(1);
    },
  );

  test('a write that has waited in a bulkhead has its whole deadline for the attempt', async () => {
    const { c, client, timesWritten } = await start();
    const view = withPolicy(client, bulkhead(1, 10));
    await c.run(view.get('k'));
    await c.run(Promise.all([view.put('first', 'v'), view.put('k', 'v', { deadlineMs: 250 })]));
    expect(await timesWritten()).toBe(1);
  });

  test('any other error is refused', async () => {
    const { client, failure } = await start();
    const cause = new Error('not today');
    const policy: Policy = {
      execute() {
        throw cause;
      },
    };
    expect(await failure(withPolicy(client, policy).put('k', 'v'))).toMatchObject({ code: 'refused', outcome: 'not-applied', cause });
  });
});

describe('a fallback', () => {
  test('replaces the result of a failed read, but not that of a write', async () => {
    const { client, failure, cutOff, c } = await start();
    await cutOff();
    const view = withPolicy(client, wrap(fallback(handleAll, 'cached' as const), again(1)));
    const read = await c.run(view.list('k'));
    expectTypeOf<'cached'>().toExtend<typeof read>();
    expect(read).toBe('cached');
    expect(await failure(view.put('k', 'v'))).toMatchObject({ code: 'unavailable', outcome: 'not-applied' });
  });

  test('does not stand in for a write that an open circuit has kept back', async () => {
    const { client, failure } = await start();
    const circuit = breaker(1);
    circuit.isolate();
    const view = withPolicy(client, wrap(fallback(handleAll, undefined), circuit));
    expect(await failure(view.put('k', 'v'))).toMatchObject({ code: 'refused', outcome: 'not-applied' });
  });
});

describe('the option signal', () => {
  test('ends a call at once while its retry sleeps', async () => {
    const { c, client, failure, timesWritten } = await start();
    const controller = new AbortController();
    const view = withPolicy(client, retry(handleAll, { backoff: new ConstantBackoff(600_000) }));
    const written = view.put('k', 'v', { lease: 1234n, signal: controller.signal });
    await c.advance(1_000);
    controller.abort('enough');
    expect(await failure(written)).toMatchObject({ code: 'cancelled', outcome: 'not-applied', cause: 'enough' });
    expect(await timesWritten()).toBe(0);
  });

  test('leaves a write in flight unknown, and does not count as an outage', async () => {
    const { c, client, failure } = await start();
    const controller = new AbortController();
    const circuit = circuitBreaker(cockatiel.handleWhen(isRetryable), { breaker: new ConsecutiveBreaker(1), halfOpenAfter: 10_000 });
    const written = withPolicy(client, circuit).put('k', 'v', { signal: controller.signal });
    await c.advance(70);
    controller.abort('enough');
    expect(await failure(written)).toMatchObject({ code: 'cancelled', outcome: 'unknown', cause: 'enough' });
    expect(circuit.state).toBe(cockatiel.CircuitState.Closed);
  });
});

describe('an stm', () => {
  test('rejects with the error of its body, without a retry', async () => {
    const { client, failure } = await start();
    const error = new Error('not enough');
    const body = vi.fn(() => Promise.reject(error));
    expect(await failure(withPolicy(client, again()).stm(body))).toBe(error);
    expect(body).toHaveBeenCalledTimes(1);
  });

  test('times out during a slow body, whose writes are never committed', async () => {
    const { c, client, failure, timesWritten } = await start();
    const written = withPolicy(client, timeout(100, Aggressive)).stm(async (tx) => {
      await sleep(client.runtime, 100_000);
      tx.put('k', 'v');
    });
    expect(await failure(written)).toMatchObject({ code: 'deadline-exceeded', outcome: 'not-applied' });
    await c.advance(200_000);
    expect(await timesWritten()).toBe(0);
  });
});

test('an open circuit costs no lock, and stops no watch', async () => {
  const { c, client } = await start();
  const circuit = breaker(1);
  const view = withPolicy(client, circuit);
  circuit.isolate();
  const held = await c.run(lock(client, 'report'));
  const changes = c.record(client.watch('k'));
  await c.advance(60_000);
  await c.run(client.put('k', 'v'));
  await c.advance(1_000);
  expect(held.signal.aborted).toBe(false);
  expect(changes.values).toHaveLength(1);
  await expect(lock(view as unknown as Namespace, 'other')).rejects.toThrow('pass the client, not the result of withPolicy');
});

test('a call that has waited in a bulkhead runs in the context of its caller', async () => {
  const { c, client } = await start();
  const view = withPolicy(client, bulkhead(1, 1));
  const user = new AsyncLocalStorage<string>();
  const asked = ['ada', 'grace'].map((name) => user.run(name, () => view.stm(() => user.getStore())));
  expect(await c.run(Promise.all(asked))).toEqual(['ada', 'grace']);
});

test('options count also if they are inherited', async () => {
  const { c, client } = await start();
  const lease = await c.run(client.lease.grant({ ttlSeconds: 60 }));
  class Owned {
    readonly #lease = lease;
    get lease() {
      return this.#lease;
    }
  }
  const view = withPolicy(client, again());
  await c.run(view.put('k', 'v', new Owned()));
  await c.run(putIfAbsent(view, 'other', 'v', new Owned()));
  expect((await c.run(client.get('k')))?.lease).toBe(lease.id);
  expect((await c.run(client.get('other')))?.lease).toBe(lease.id);
  await expect(view.put('k', 'v', Object.create({ signal: AbortSignal.abort() }))).rejects.toMatchObject({ code: 'cancelled' });
});

test('a view of a namespace keeps its prefix and its policy', async () => {
  const { c, client, failure, timesWritten } = await start();
  const circuit = breaker(1);
  const view = withPolicy(client.namespace('shop/'), circuit).namespace('eu/');
  await c.run(view.put('k', 'v'));
  expect(await timesWritten('shop/eu/k')).toBe(1);
  circuit.isolate();
  expect(await failure(view.txn().if(key('k').exists()).then(put('k', 'w')).once('id').commit())).toMatchObject({ code: 'unavailable' });
});

test('rejects arguments of the wrong kind', async () => {
  const { client, failure } = await start();
  const view = withPolicy(client, again());
  expect(() => withPolicy(client, handleAll as never)).toThrow('needs a policy of cockatiel');
  expect(() => withPolicy(again() as never, again())).toThrow('needs a client or a namespace first');
  expect(() => withPolicy(view as never, again())).toThrow('has a policy already');
  expect(await failure(view.put('k', 'v', 60 as never))).toMatchObject({ code: 'invalid-argument' });
  const cyclic: Record<string, unknown> = {};
  cyclic['self'] = cyclic;
  expect(await failure(withPolicy(client, again(0)).put('k', cyclic as never))).toMatchObject({ code: 'invalid-argument' });
  expect(await failure(putIfAbsent(client, 'k', cyclic as never))).toMatchObject({ code: 'invalid-argument' });
});

describe('the policy of the manual', () => {
  function documented(client: Namespace): PolicyView {
    const block = new BlockChecklist(readBlocks('docs/guides/connections.md')).containing("from 'cockatiel';");
    const code = block.slice(block.indexOf('const transient'), block.indexOf('await store'));
    const imports = { ...cockatiel, isRetryable, withPolicy, client };
    return compileFunction(`${code}\nreturn store;`, [], { contextExtensions: [imports] })() as PolicyView;
  }

  test('stops calling the store after five failures', async () => {
    const { client, failure, timesWritten } = await start();
    const store = documented(client);
    for (let call = 0; call < 5; call++)
      expect(await failure(store.put('k', 'v', { deadlineMs: 90 }))).toHaveProperty('outcome', 'unknown');
    expect(await failure(store.put('k', 'v'))).toMatchObject({ code: 'unavailable', outcome: 'not-applied' });
    expect(await timesWritten()).toBe(5);
  });

  test("does not open its circuit for a caller's mistakes", async () => {
    const { client, failure } = await start();
    const store = documented(client);
    for (let call = 0; call < 6; call++)
      expect(await failure(store.put('k', 'v', { lease: 1234n }))).toHaveProperty('code', 'lease-not-found');
  });

  test('admits 20 calls at once', async () => {
    const { c, client, failure, timesWritten } = await start();
    const store = documented(client);
    const admitted = Promise.all(Array.from({ length: 20 }, () => store.put('k', 'v')));
    expect(await failure(store.put('k', 'v'))).toHaveProperty('code', 'too-many-requests');
    await c.run(admitted);
    expect(await timesWritten()).toBe(20);
  });
});
