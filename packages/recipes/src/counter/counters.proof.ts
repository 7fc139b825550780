// Processes count, draw ids, share a rate and meet at barriers on a real etcd, and are killed and paused meanwhile.
import { type ChildProcess, spawn } from 'node:child_process';
import { createInterface } from 'node:readline';
import { counter, latch } from '@conclave/recipes/kit';
import { connect } from '@conclave/sdk';
import { etcdBinary, eventually, launchEtcd, proofSize } from '@conclave/testkit';
import { expect, test } from 'vitest';

/** Real etcd with processes that run one program, and report to this one. */
async function launchFleet<Message>(body: string) {
  const etcd = await launchEtcd({ version: etcdBinary('3.5', 'etcd') === undefined ? '3.4' : '3.5' });
  const client = await connect({ endpoints: etcd.address, deadlineMs: 60_000 });
  const children = [] as ChildProcess[];
  const said = [] as (Message & { readonly by: number })[];
  const start = (): number => {
    const by = children.length;
    // The write is synchronous, so that a kill loses nothing that was said.
    const program = `
      import { writeSync } from 'node:fs';
      import * as kit from '@conclave/recipes/kit';
      import { connect } from '@conclave/sdk';
      const client = await connect({ endpoints: '${etcd.address}', deadlineMs: 60_000, log: false });
      process.stdin.resume().on('end', () => process.exit());
      const [name, say] = ['p${by}', (message) => writeSync(1, JSON.stringify(message) + '\\n')];
      const pause = (ms) => new Promise((resolve) => setTimeout(resolve, ms));
      ${body}`;
    const child = spawn(process.execPath, ['--input-type=module', '-e', program], { stdio: ['pipe', 'pipe', 'inherit'] });
    createInterface(child.stdout).on('line', (line) => said.push({ ...JSON.parse(line), by }));
    children.push(child);
    return by;
  };
  const signal = (by: number, name: NodeJS.Signals): void => void children[by]?.kill(name);
  /** Waits until a process has said several things from now on. */
  const hears = async (by: number, count: number): Promise<void> => {
    const from = said.length;
    await eventually(`process ${by} goes on`, () => said.slice(from).filter((one) => one.by === by).length >= count, 120_000);
  };
  /** Pauses one of three processes and kills another, round after round. Resolves with the number of processes that were started. */
  const disturb = async (count: number): Promise<number> => {
    let paused = start();
    let killed = start();
    let spared = start();
    for (let round = 0; round < proofSize(1, 20); round++) {
      await Promise.all([paused, killed, spared].map((by) => hears(by, count)));
      signal(paused, 'SIGSTOP');
      signal(killed, 'SIGKILL');
      await hears(spared, count);
      signal(paused, 'SIGCONT');
      await hears(paused, count);
      [paused, killed, spared] = [spared, paused, start()];
    }
    await hears(spared, count);
    await stop();
    return children.length;
  };
  const stop = async (): Promise<void> => {
    for (const child of children) child.kill('SIGKILL');
    await eventually('the processes have ended', () => children.every(({ stdout }) => stdout?.readableEnded));
  };
  const dispose = async (): Promise<void> => {
    await stop();
    await client.close();
    await etcd[Symbol.asyncDispose]();
  };
  return { client, said, start, signal, hears, disturb, stop, [Symbol.asyncDispose]: dispose };
}

test('no addition is lost or counted twice, and no id repeats, while processes are paused and killed', async () => {
  await using fleet = await launchFleet<{ value: number; id: number }>(`
    const [sold, orders] = [await kit.counter(client, 'sold'), await kit.ids(client, 'orders', { batch: 3 })];
    for (const limit = { timeoutMs: 120_000 }; ; await pause(10)) say({ id: await orders.next(limit), value: await sold.add(1, limit) });`);
  const started = await fleet.disturb(20);
  const { said } = fleet;
  expect([new Set(said.map(({ id }) => id)).size, new Set(said.map(({ value }) => value)).size]).toEqual([said.length, said.length]);
  const unsaid = (await (await counter(fleet.client, 'sold')).get()) - said.length;
  expect(unsaid).toBeGreaterThanOrEqual(0);
  expect(unsaid).toBeLessThanOrEqual(started);
});

test('a fleet stays within the bound of its rate limit while processes are paused and killed', async () => {
  const limit = 10;
  const perMs = 200;
  const batch = 4;
  await using fleet = await launchFleet<{ before: number; after: number }>(`
    const mails = await kit.rateLimit(client, 'mail', { limit: ${limit}, perMs: ${perMs}, batch: ${batch} });
    const now = () => Number(process.hrtime.bigint()) / 1e6;
    for (;;) {
      const before = now();
      await mails.take();
      say({ before, after: now() });
    }`);
  await fleet.disturb(15);
  const takes = fleet.said.toSorted((one, other) => one.after - other.after);
  for (const { before: from } of takes) {
    const processes = new Set<number>();
    const excesses = takes
      .filter(({ before }) => before >= from)
      // The extra token allows for the rounding of the system time at the starts.
      .map(({ after, by }, at) => at + 1 - (limit * (1 + (after - from) / perMs) + processes.add(by).size * batch + 1));
    expect(Math.max(...excesses)).toBeLessThanOrEqual(0);
  }
});

test('a barrier names a participant that is killed or paused, and goes on with its replacement', async () => {
  await using fleet = await launchFleet<{ code?: string; message?: string }>(`
    // A stall of the machine must not cost the two witnesses their places.
    for (const ttlSeconds = ['p0', 'p1'].includes(name) ? 600 : 3; ; ) {
      const step = await kit.barrier(client, 'step', { parties: 3, participant: name, ttlSeconds }).catch(() => undefined);
      for (let code; step !== undefined && code !== 'barrier-lost'; await pause(20))
        await step.wait().then(() => say({}), (error) => say({ code: (code = error.code), message: error.message }));
    }`);
  const { said, start, signal, hears } = fleet;
  const first = start();
  const second = start();
  let victim = start();
  for (let round = 0; round < proofSize(2, 20); round++) {
    // A stall can make the victim lose its place before the signal.
    const from = said.length;
    const isKilled = round % 2 === 0;
    await Promise.all([first, second, victim].map((by) => hears(by, 5)));
    signal(victim, isKilled ? 'SIGKILL' : 'SIGSTOP');
    const isTold = (by: number): boolean =>
      said.slice(from).some((one) => one.by === by && one.code === 'participant-lost' && one.message?.includes(`"p${victim}"`));
    await eventually('the others are told', () => isTold(first) && isTold(second), 120_000);
    if (isKilled) victim = start();
    else {
      signal(victim, 'SIGCONT');
      await eventually(
        'the paused one is told',
        () => said.slice(from).some(({ by, code }) => by === victim && code === 'barrier-lost'),
        120_000,
      );
    }
  }
  await hears(victim, 5);
  await fleet.stop();
  // Both are in every round but the last, unless a victim's lease outlived the start of its replacement.
  const [one, other] = [first, second].map((own) => said.filter(({ by, code }) => by === own && code === undefined).length) as [
    number,
    number,
  ];
  expect(Math.abs(one - other)).toBeLessThanOrEqual(1 + proofSize(2, 20));
});

test('a latch names participants that are killed or paused, and opens when both have counted', async () => {
  await using fleet = await launchFleet(`
    const loaded = await kit.latch(client, 'loaded', { count: 2, ttlSeconds: 3 });
    const join = () => loaded.join(name).catch((error) => (error.code === 'participant-lost' ? join() : Promise.reject(error)));
    const own = await join();
    process.on('SIGCONT', () => own.countDown().then(() => own.countDown()).then(() => say({})));
    say({});`);
  const killed = fleet.start();
  const paused = fleet.start();
  await Promise.all([fleet.hears(killed, 1), fleet.hears(paused, 1)]);
  const loaded = await latch(fleet.client, 'loaded', { count: 2 });
  fleet.signal(killed, 'SIGKILL');
  fleet.signal(paused, 'SIGSTOP');
  // The losses are reported by one or two waits, depending on when the leases expire.
  for (let told = ''; ![killed, paused].every((by) => told.includes(`"p${by}"`));) {
    const error = await loaded.wait({ timeoutMs: 120_000 }).catch((reason: unknown) => reason);
    expect(error).toMatchObject({ code: 'participant-lost' });
    told += String(error);
  }
  fleet.signal(paused, 'SIGCONT');
  await fleet.hears(paused, 1);
  await expect(loaded.wait({ timeoutMs: 200 })).rejects.toMatchObject({ code: 'latch-timeout' });
  await Promise.all([loaded.wait({ timeoutMs: 120_000 }), loaded.countDown(`p${killed}`)]);
});
