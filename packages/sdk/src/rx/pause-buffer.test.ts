import { StatusResponse } from '@conclave/protocol';
import { type Codec, isConclaveError, prefix, put, text, type WatchOptions } from '@conclave/sdk';
import { cluster } from '@conclave/testing';
import { ScriptedWatches, scriptedClient } from '@conclave/testkit';
import { sleep } from '@conclave/wire';
import type { Observable } from 'rxjs';
import { describe, expect, onTestFinished, test } from 'vitest';

const revisions = (from: number, to: number): number[] => Array.from({ length: to - from + 1 }, (_, at) => from + at);

describe.for(['plain', 'typed', 'typed, with slow decoding'] as const)('a paused watch that is %s', (kind) => {
  async function start(options: Pick<WatchOptions, 'signal'> = {}) {
    const { client, runtime, script } = await scriptedClient();
    script.onCall = (call) => call.reply(StatusResponse.encode({ version: '3.5.30' }));
    const slow: Codec<string> = {
      encode: (value) => value,
      decode: () => new Promise((resolve) => void runtime.timer(10, () => resolve('decoded'))),
    };
    const given = { startRevision: 1, ...options };
    const watch =
      kind === 'plain' ? client.watch(prefix('k'), given) : client.space('k', kind === 'typed' ? text() : slow).watch(undefined, given);
    const server = (): ScriptedWatches => new ScriptedWatches(script.stream);
    return {
      client,
      runtime,
      script,
      watch,
      server,
      /** Subscribes, and returns the revisions and the end that the subscriber gets. */
      follow(handle: (revision: number) => void = () => {}) {
        const seen: (number | string)[] = [];
        const changes: Observable<{ readonly revision: bigint }> = watch;
        const subscription = changes.subscribe({
          next: ({ revision }) => {
            seen.push(Number(revision));
            handle(Number(revision));
          },
          error: (error: unknown) => seen.push(isConclaveError(error) ? error.code : 'another error'),
          complete: () => seen.push('complete'),
        });
        return { seen, subscription };
      },
      /** Lets the server start the watches of its last stream, and send each these revisions in one response. */
      async send(sent: readonly number[]): Promise<void> {
        await runtime.advance(0);
        const events = sent.map((revision) => ({ revision }));
        for (let n = 0; n < server().creates().length; n++) {
          server().created(n);
          await runtime.advance(0);
        }
        for (const n of server().creates().keys()) server().events(events, { n });
        await runtime.advance(0);
      },
    };
  }

  /** Returns a subscriber that has paused at the first of three events. */
  async function holding(options: Pick<WatchOptions, 'signal'> = {}) {
    const world = await start(options);
    const follower = world.follow((revision) => revision === 1 && world.watch.pause());
    await world.send([1, 2, 3]);
    await world.runtime.runUntil(() => follower.seen.length > 0);
    return { ...world, ...follower };
  }

  /** Returns a subscriber whose held events are followed by an error of the server. */
  async function holdingError(options: Pick<WatchOptions, 'signal'> = {}) {
    const world = await start(options);
    const follower = world.follow((revision) => revision === 1 && world.watch.pause());
    await world.send([]);
    world.server().events([{ revision: 1 }, { revision: 2 }]);
    world.server().cancel('', 9);
    await world.runtime.advance(1_000);
    return { ...world, ...follower };
  }

  test('holds the rest of a response until it is resumed', async () => {
    const { runtime, watch, seen } = await holding();
    await runtime.advance(1_000);
    expect(seen).toEqual([1]);
    watch.resume();
    expect(seen).toEqual([1, 2, 3]);
  });

  test('keeps its stream paused until the held events are delivered', async () => {
    const { runtime, script, watch, follow, send } = await start();
    const { seen } = follow(() => watch.pause());
    await send([1, 2, 3]);
    await runtime.advance(1_000);
    for (const count of [2, 3]) {
      watch.resume();
      expect(seen).toHaveLength(count);
      expect(script.stream.isPaused).toBe(true);
    }
    watch.resume();
    expect(script.stream.isPaused).toBe(false);
  });

  test('does not call a handler within itself if it resumes', async () => {
    const { runtime, watch, follow, send } = await start();
    let depth = 0;
    let depthMax = 0;
    const { seen } = follow((revision) => {
      depthMax = Math.max(depthMax, ++depth);
      watch.pause();
      if (revision > 1) watch.resume();
      depth--;
    });
    await send(revisions(1, 20_000));
    await runtime.advance(300_000);
    watch.resume();
    expect(seen).toEqual(revisions(1, 20_000));
    expect(depthMax).toBe(1);
  });

  test('delivers an error of the server after the held events', async () => {
    const { watch, seen } = await holdingError();
    expect(seen).toEqual([1]);
    watch.resume();
    expect(seen).toEqual([1, 2, 'compacted']);
  });

  describe.for([
    { holds: 'events', hold: holding },
    { holds: 'events and an error', hold: holdingError },
  ])('and holds $holds', ({ hold }) => {
    test.for([
      { how: 'unsubscribing', last: [] },
      { how: 'an abort', last: ['cancelled'] },
      { how: 'closing it', last: ['complete'] },
      { how: 'closing the client', last: ['complete'] },
    ] as const)('ends at once by $how', async ({ how, last }) => {
      const controller = new AbortController();
      const { client, runtime, script, watch, seen, subscription } = await hold({ signal: controller.signal });
      const ends = {
        unsubscribing: () => subscription.unsubscribe(),
        'an abort': () => controller.abort(),
        'closing it': () => watch.close(),
        'closing the client': () => client.close(),
      };
      void ends[how]();
      expect(seen).toEqual([1, ...last]);
      watch.resume();
      await runtime.advance(5_000);
      expect(seen).toEqual([1, ...last]);
      expect(script.streams.filter(({ isEnded }) => !isEnded)).toEqual([]);
    });
  });

  /** Returns a subscriber that has paused at revision 2, although the server has reported progress beyond revision 3. */
  async function askedForProgress() {
    const world = await start();
    const follower = world.follow((revision) => revision === 2 && world.watch.pause());
    await world.send([1]);
    const results: unknown[] = [];
    world.watch.requestProgress().then(
      (revision) => results.push(revision),
      (error: unknown) => results.push(error),
    );
    await world.send([]);
    await world.runtime.runUntil(() => world.server().progressRequests() > 0);
    world.server().events([{ revision: 2 }, { revision: 3 }]);
    world.server().streamProgress(7);
    await world.runtime.advance(1_000);
    return { ...world, ...follower, results };
  }

  test('reports progress only after the held events', async () => {
    const { runtime, watch, seen, results } = await askedForProgress();
    expect(results).toEqual([]);
    watch.resume();
    await runtime.advance(0);
    expect(seen).toEqual([1, 2, 3]);
    expect(results).toEqual([7n]);
  });

  test.for([
    { code: 'cancelled', closes: true },
    { code: 'deadline-exceeded', closes: false },
  ])('rejects a request for progress with $code if the held events are not delivered', async ({ code, closes }) => {
    const { runtime, watch, results } = await askedForProgress();
    if (closes) watch.close();
    await runtime.advance(5_000);
    expect(results).toMatchObject([{ code }]);
  });

  test('leaves no rejection unhandled if one signal ends it and its request for progress', async () => {
    const controller = new AbortController();
    const { signal } = controller;
    const { runtime, watch, server, follow, send } = await start({ signal });
    follow((revision) => revision === 2 && watch.pause());
    await send([1]);
    const asked = watch.requestProgress({ signal }).catch((error: unknown) => error);
    await send([]);
    await runtime.runUntil(() => server().progressRequests() > 0);
    server().events([{ revision: 2 }, { revision: 3 }]);
    server().streamProgress(7);
    controller.abort();
    expect(await runtime.run(asked)).toMatchObject({ code: 'cancelled' });
  });

  test('is closed with its client like one that was never paused, once it has resumed', async () => {
    const seenAtClose = async (wasPaused: boolean): Promise<(number | string)[]> => {
      const { client, runtime, watch, server, follow, send } = await start();
      const { seen } = follow();
      await send([]);
      if (wasPaused) watch.pause();
      watch.resume();
      server().events([{ revision: 1 }, { revision: 2 }]);
      await runtime.advance(1);
      await runtime.run(client.close());
      await runtime.advance(1_000);
      return seen;
    };
    expect(await seenAtClose(false)).toEqual([1, 2, 'complete']);
    expect(await seenAtClose(true)).toEqual([1, 2, 'complete']);
  });

  // Only a slow decoder lets an error arrive before the pause stops the stream.
  test.runIf(kind.includes('slow'))('goes on for others after a finalizer has thrown', async () => {
    const { runtime, watch, server, follow, send } = await start();
    follow((revision) => revision === 1 && watch.pause()).subscription.add(() => {
      throw new Error('a mistake');
    });
    const { seen } = follow();
    await send([]);
    server().events([{ revision: 1 }, { revision: 2 }]);
    server().cancel('', 9);
    server().events([{ revision: 1 }, { revision: 2 }], { n: 1 });
    await runtime.advance(1_000);
    expect(() => watch.resume()).toThrow('a mistake');
    expect(seen).toEqual([1, 2]);
  });
});

test.for(['plain', 'typed'])('subscribers of a %s watch that pause it run one at a time, and each gets all events', async (kind) => {
  const c = await cluster({ size: 1, delayMs: [1, 3] });
  onTestFinished(() => c.close());
  const client = await c.client();
  const slow: Codec<string> = { encode: (value) => value, decode: (data) => sleep(client.runtime, 3).then(() => `${Buffer.from(data)}`) };
  const watch =
    kind === 'plain' ? client.watch(prefix('k'), { startRevision: 1 }) : client.space('k', slow).watch(undefined, { startRevision: 1 });
  for (const batch of revisions(0, 19))
    await c.run(
      client
        .txn()
        .then(...revisions(1, 10).map((n) => put(`k${10 * batch + n}`, '')))
        .commit(),
    );
  let running = 0;
  let runningMax = 0;
  const seen = [true, true, false].map((isSlow) => {
    const numbers: number[] = [];
    const changes: Observable<{ readonly key: string }> = watch;
    changes.subscribe(async ({ key }) => {
      numbers.push(Number(key.replace('k', '')));
      if (!isSlow) return;
      watch.pause();
      runningMax = Math.max(runningMax, ++running);
      await sleep(client.runtime, 50);
      running--;
      watch.resume();
    });
    return numbers;
  });
  await c.advance(3_000);
  c.disconnect(client);
  await c.advance(60_000);
  expect(seen).toEqual(seen.map(() => revisions(1, 200)));
  expect(runningMax).toBe(1);
});
