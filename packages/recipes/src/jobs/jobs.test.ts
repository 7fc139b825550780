// Tests of once() and schedule(), which run work once in a fleet.
import { type Lock, type OnceResult, once, type Schedule, schedule } from '@conclave/recipes';
import { type Client, prefix } from '@conclave/sdk';
import { cluster, Random } from '@conclave/testing';
import { proofSize, repetitions } from '@conclave/testkit';
import { onEveryTarget } from '@conclave/testkit/vitest';
import { beforeAll, expect, test } from 'vitest';

onEveryTarget('once()', (target) => {
  let clients: Client[];

  beforeAll(async () => {
    clients = await Promise.all([1, 2, 3].map(() => target.connect()));
  });

  test('runs the body in one of many processes, and resolves in all of them when it ends', async () => {
    const order: string[] = [];
    const body = async (): Promise<void> => {
      order.push('begun');
      await (clients[0] as Client).get('anything');
      order.push('ended');
    };
    const asked = clients.flatMap((client) =>
      [1, 2].map(() => once(client, 'migrations/42', { keepSeconds: 86_400 }, body).finally(() => order.push('resolved'))),
    );
    const results = await Promise.all(asked);
    expect(order).toEqual(['begun', 'ended', ...results.map(() => 'resolved')]);
    expect(results.filter(({ ran }) => ran)).toHaveLength(1);
    expect(new Set(results.map(({ token }) => token)).size).toBe(1);
    expect(await once(clients[1] as Client, 'migrations/42', { keepSeconds: 86_400 }, body)).toEqual({
      ran: false,
      token: results[0]?.token,
    });
    expect((await once(clients[1] as Client, 'migrations', { keepSeconds: 86_400 }, body)).ran).toBe(true);
  });

  test('rejects in the process whose run fails, and the next one runs the body with a higher token', async () => {
    const [one, other] = clients as [Client, Client];
    const tokens: bigint[] = [];
    const failing = once(one, 'fails', { keepSeconds: 86_400, ttlSeconds: 5 }, (held) => {
      tokens.push(held.token);
      throw new Error('no such table');
    });
    await expect(failing).rejects.toThrow('no such table');
    const { ran, token } = await once(other, 'fails', { keepSeconds: 86_400 }, (held) => void tokens.push(held.token));
    expect([ran, token]).toEqual([true, tokens[1]]);
    expect(tokens[1]).toBeGreaterThan(tokens[0] as bigint);
    expect(await other.list(prefix('conclave/once/queue/'))).toMatchObject({ count: 0 });
  });

  test('runs again when its mark is deleted, and never when the mark is put by hand', async () => {
    const [client] = clients as [Client];
    await once(client, 'import/7', { keepSeconds: 86_400 }, () => undefined);
    await client.delete('conclave/once/done/import%2F7');
    expect((await once(client, 'import/7', { keepSeconds: 86_400 }, () => undefined)).ran).toBe(true);
    await client.put('conclave/once/done/import%2F8', 'by hand');
    expect((await once(client, 'import/8', { keepSeconds: 86_400 }, () => undefined)).ran).toBe(false);
  });
});

test('once() runs the body in the next process when the first one dies', async () => {
  await using c = await cluster({ seed: 3 });
  await c.run(async () => {
    const dying = await c.client();
    const next = await c.client();
    const tokens: bigint[] = [];
    const stuck = once(dying, 'import', { keepSeconds: 86_400 }, (held) => {
      tokens.push(held.token);
      return new Promise(() => undefined);
    });
    stuck.catch(() => undefined);
    await c.until(() => tokens.length === 1);
    const asked = once(next, 'import', { keepSeconds: 86_400 }, (held) => void tokens.push(held.token));
    await c.advance(60_000);
    expect(tokens).toHaveLength(1);
    c.crash(dying);
    expect(await asked).toEqual({ ran: true, token: tokens[1] });
    expect(tokens[1]).toBeGreaterThan(tokens[0] as bigint);
  });
});

test.each(Array.from({ length: repetitions(1, 6) }, (_, seed) => seed + 1))(
  'once() completes a single run despite crashes, partitions and new leaders (seed %i)',
  async (seed) => {
    await using c = await cluster({ size: 3, seed, delayMs: [1, 10] });
    const random = new Random(seed);
    await c.run(async () => {
      for (let round = 0; round < 5; round++) {
        const clients = await Promise.all([1, 2, 3, 4].map(() => c.client()));
        const runs: { readonly token: bigint; isEnded: boolean }[] = [];
        const ask = (client: Client): Promise<OnceResult> =>
          once(client, `job ${round}`, { keepSeconds: 86_400, ttlSeconds: 5 }, async (held) => {
            const run = { token: held.token, isEnded: false };
            runs.push(run);
            await new Promise<void>((resolve) => client.runtime.timer(random.below(4_000), resolve));
            held.assertHeld();
            run.isEnded = true;
          });
        const asked = new Map(clients.map((client) => [client, Promise.allSettled([ask(client)])]));
        let blows = 0;
        for (let step = 0; step < 6; step++) {
          await c.advance(random.below(3_000));
          const client = random.pick([...asked.keys()]);
          const fault = random.pick(['crash', 'isolate', 'disconnect', 'move the leader', 'heal']);
          if (fault === 'crash' && asked.size > 1) {
            c.crash(client);
            asked.delete(client);
            blows++;
          } else if (fault === 'isolate') {
            c.isolate(client);
            blows++;
          } else if (fault === 'disconnect') c.disconnect(client);
          else if (fault === 'move the leader') await c.moveLeader();
          else if (fault === 'heal') c.heal();
        }
        c.heal();
        const results = (await Promise.all(asked.values())).flat();
        const done = await once(await c.client(), `job ${round}`, { keepSeconds: 86_400 }, () =>
          expect.fail('it runs although it is done'),
        );
        runs.sort((one, other) => (one.token < other.token ? -1 : 1));
        // Only the last run completes. Faults interrupted the earlier ones.
        expect(runs.at(-1)).toEqual({ token: done.token, isEnded: true });
        expect(runs.length - 1).toBeLessThanOrEqual(blows);
        expect(new Set(runs.map(({ token }) => token)).size).toBe(runs.length);
        for (const result of results) {
          if (result.status === 'fulfilled') expect(result.value.token).toBe(done.token);
          else expect(result.reason).toMatchObject({ code: 'lock-lost' });
        }
        expect(results.filter((result) => result.status === 'fulfilled' && result.value.ran).length).toBeLessThanOrEqual(1);
      }
    });
  },
);

test('once() remembers a run for keepSeconds', async () => {
  await using c = await cluster({ seed: 4 });
  await c.run(async () => {
    const client = await c.client();
    let runs = 0;
    const run = (): Promise<unknown> => once(client, 'report', { keepSeconds: 60 }, () => void runs++);
    await run();
    await c.advance(59_000);
    await run();
    expect(runs).toBe(1);
    await c.advance(90_000);
    await run();
    expect(runs).toBe(2);
    c.crash(client);
    const other = await c.client();
    await once(other, 'report', { keepSeconds: 86_400 }, () => void runs++);
    expect(runs).toBe(2);
    await c.advance(200_000);
    await once(other, 'report', { keepSeconds: 86_400 }, () => void runs++);
    expect(runs).toBe(3);
  });
});

test('schedule() completes each due run once in the fleet, also when processes die or are paused', async () => {
  const everyMs = 10_000;
  const times = repetitions(20, proofSize(60, 1_000));
  await using c = await cluster({ seed: 5 });
  const schedules = async (): Promise<void> => {
    const runs: { readonly at: number; readonly token: bigint; isEnded: boolean }[] = [];
    const clients: Client[] = [];
    const start = async (): Promise<void> => {
      const client = await c.client();
      clients.push(client);
      const body = async (held: Lock, dueAt: Date): Promise<void> => {
        const run = { at: dueAt.getTime(), token: held.token, isEnded: false };
        runs.push(run);
        await new Promise<void>((resolve) => client.runtime.timer(2_000, resolve));
        held.assertHeld();
        run.isEnded = true;
      };
      await schedule(client, 'often', '*/10 * * * * *', body, { missed: 'all', ttlSeconds: 5 });
    };
    for (let count = 0; count < 5; count++) await start();
    const wall = (): number => (clients[0] as Client).runtime.wall();
    const first = Math.floor(wall() / everyMs) + 1;
    while (wall() < (first + times) * everyMs) {
      // During runs, kills or pauses one process after the other. Pauses exceed the TTL.
      await c.advance(everyMs - (wall() % everyMs) + 1_000);
      const count = runs.length;
      const unlucky = clients.shift() as Client;
      if (count % 4 === 1) {
        c.crash(unlucky);
        await start();
      } else {
        clients.push(unlucky);
        if (count % 4 !== 3) continue;
        c.pause(unlucky);
        await c.advance(12_000);
        c.resume(unlucky);
      }
    }
    await c.advance(2 * everyMs);
    const ended = runs.filter(({ isEnded }) => isEnded).map(({ at }) => at / everyMs);
    expect(ended).toEqual(ended.map((_, at) => first + at));
    expect(ended.length).toBeGreaterThanOrEqual(times);
    // Only interrupted runs are started again, with a higher token.
    expect(runs.length).toBeGreaterThan(ended.length);
    runs.reduce((before, run) => {
      expect([run.token > before.token, run.at - before.at]).toEqual([true, before.isEnded ? everyMs : 0]);
      return run;
    });
  };
  await c.run(schedules, { deadlineMs: Number.POSITIVE_INFINITY });
});

test.each([
  ['skip', []],
  ['last', [4]],
  ['all', [2, 3, 4]],
] as const)('of what was due while no process was there it runs with missed: %s', async (missed, expected) => {
  await using c = await cluster({ seed: 6 });
  await c.run(
    async () => {
      const minutes: number[] = [];
      const begin = async (): Promise<[Client, Schedule]> => {
        const client = await c.client();
        const body = (_: Lock, dueAt: Date): void => void minutes.push(dueAt.getUTCMinutes());
        return [client, await schedule(client, 'hourly', '1-4 * * * *', body, { missed })];
      };
      const [client, running] = await begin();
      await c.advance(3_600_000 - (client.runtime.wall() % 3_600_000) + 61_000);
      expect([minutes.at(-1), running.next.getUTCMinutes()]).toEqual([1, 2]);
      expect((await running.runs())[0]).toMatchObject({ dueAt: expect.any(Date), endedAt: expect.any(Date), error: undefined });
      await running.close();
      await client.close();
      minutes.length = 0;
      await c.advance(300_000);
      await using _again = (await begin())[1];
      await c.advance(1_000);
      expect(minutes).toEqual(expected);
    },
    { deadlineMs: 7_200_000 },
  );
});

test('schedule() continues after a failed run', async () => {
  await using c = await cluster();
  await c.run(async () => {
    const client = await c.client();
    const controller = new AbortController();
    let runs = 0;
    const body = (): void => {
      if (++runs === 1) throw new Error('no paper');
    };
    const printing = await schedule(client, 'a/b', '*/10 * * * * *', body, { signal: controller.signal });
    await c.until(() => runs === 2);
    await client.put('conclave/schedule/runs/a%2Fb', 'not by us');
    await c.until(() => runs === 3);
    await c.advance(100);
    expect(await printing.runs()).toHaveLength(1);
    controller.abort();
    await c.advance(60_000);
    expect(runs).toBe(3);
    await schedule(client, 'other', '*/10 * * * * *', () => void runs++);
    await client.close();
    await c.advance(60_000);
    expect(runs).toBe(3);
  });
});

test('once() and schedule() reject invalid arguments', async () => {
  await using c = await cluster();
  const client = await c.client();
  await expect(c.run(once(client, 'x', { keepSeconds: 86_400 }, {} as never))).rejects.toThrow('once needs a function to run');
  await expect(c.run(once(client, '', { keepSeconds: 86_400 }, () => undefined))).rejects.toMatchObject({ code: 'invalid-argument' });
  await expect(c.run(once(client, 'x', { keepSeconds: 0.5 }, () => undefined))).rejects.toThrow('keepSeconds must be a whole number');
  const planned = (...given: unknown[]): Promise<unknown> =>
    c.run((schedule as (...all: unknown[]) => Promise<unknown>)(client, 'x', ...given));
  await expect(planned('61 * * * *', () => undefined)).rejects.toThrow('61');
  await expect(planned('0 0 31 2 *', () => undefined)).rejects.toThrow('"0 0 31 2 *" never runs');
  await expect(planned('0 3 * * *', () => undefined, { timezone: 'Nowhere' })).rejects.toThrow('Nowhere');
  await expect(planned('0 3 * * *', { missed: 'last' })).rejects.toThrow('needs a function');
});

test.each(['5 minutes', '30s', 'every hour', '@every 1h30m', '60000'])(
  'the pattern %j is refused with a hint at intervalMs',
  async (text) => {
    await using c = await cluster();
    const client = await c.client();
    await expect(c.run(schedule(client, 'x', text, () => undefined))).rejects.toThrow('{ intervalMs: ');
  },
);
