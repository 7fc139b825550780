// Tests of trials in virtual time. test/sim has the model with crashes at every step.
import { readFile } from 'node:fs/promises';
import { join } from 'node:path';
import { type Config, type ConfigOptions, config } from '@conclave/recipes';
import { operations, type TrialOptions } from '@conclave/recipes/operations';
import { type Client, prefix } from '@conclave/sdk';
import { cluster } from '@conclave/testing';
import { captureWarnings, ScratchDir } from '@conclave/testkit';
import { describe, expect, test } from 'vitest';
import { z } from 'zod';

const schema = z.object({
  http: z.object({ timeoutMs: z.number().default(1_000), retries: z.number().default(3) }).prefault({}),
  login: z.string().default(''),
});
const layer = 'conclave/config/1/service/default/cart/';
const trialKey = `${layer}.trial/note/by`;
const slow = { 'http.timeoutMs': 50 };
const plan = { stages: [1, '50%', '100%'], soakMs: 30_000 };

type Options = Partial<ConfigOptions<typeof schema>>;

async function fleetOf(size: number, options: Options | ((at: number) => Options) = {}) {
  const warnings = captureWarnings();
  const c = await cluster({ size: 1 });
  const client = await c.client({ identity: { application: 'conclave', host: 'laptop', pid: 1 } });
  const ops = operations(client, { by: 'ada' });
  const processes: { client: Client; settings: Config<z.infer<typeof schema>>; seen: number[] }[] = [];
  const add = async (own: Options = {}) => {
    const pid = 100 + processes.length;
    const connection = await c.client({ identity: { application: 'cart', host: 'web', pid } });
    const settings = await c.run(config(connection, 'cart', { schema, report: true, ...own }));
    const seen: number[] = [];
    settings.select(({ http }) => http.timeoutMs).subscribe((value) => seen.push(value));
    await c.advance(200);
    const added = { client: connection, settings, seen };
    processes.push(added);
    return added;
  };
  for (let at = 0; at < size; at++) await add(typeof options === 'function' ? options(at) : options);
  return {
    c,
    client,
    ops,
    add,
    processes,
    warnings,
    values: () => processes.map(({ settings }) => settings.value.http.timeoutMs),
    async start(own: Partial<TrialOptions> = {}, settings: Record<string, unknown> = slow) {
      const trial = await c.run(ops.trials.start('cart', settings, { ...plan, ...own }));
      await c.advance(1_000);
      return trial;
    },
    changes: async () => (await c.run(ops.config.history('cart'))).changes,
    async [Symbol.asyncDispose]() {
      await c[Symbol.asyncDispose]();
      warnings[Symbol.dispose]();
    },
  };
}

describe('a trial that passes', () => {
  test('widens stage by stage, and ends as one ordinary change that no process sees flicker', async () => {
    await using f = await fleetOf(4);
    const checked: number[] = [];
    const trial = await f.start({ reason: 'faster', check: ({ stage }) => checked.push(stage) });
    expect(f.values()).toEqual([50, 1_000, 1_000, 1_000]);
    expect(trial.state).toMatchObject({ outcome: 'running', stage: 1, phase: 'soaking' });
    expect(trial.state.processes.map(({ state }) => state)).toEqual(['trying', 'waiting', 'waiting', 'waiting']);
    expect(await f.c.run(f.client.get(`${layer}http.timeoutMs`))).toBeUndefined();
    await f.c.advance(31_000);
    expect(f.values()).toEqual([50, 50, 1_000, 1_000]);
    const { outcome, revision, issues } = await f.c.run(trial.result);
    await f.c.advance(1_000);
    expect([outcome, issues]).toEqual(['completed', []]);
    expect(checked).toEqual([1, 1, 1, 2, 2, 2, 3, 3, 3]);
    expect(f.processes.map(({ seen }) => seen)).toEqual(Array(4).fill([1_000, 50]));
    expect(await f.changes()).toMatchObject([{ revision, action: 'set', by: 'ada', reason: 'faster', canUndo: true }]);
    expect(await f.c.run(f.client.get(trialKey))).toBeUndefined();
    expect(await f.c.run(f.ops.config.progress('cart'))).toMatchObject({ accepted: 4, isComplete: true });
    expect(f.warnings.codes()).toEqual([]);
  });

  test('changes and removes several settings together', async () => {
    await using f = await fleetOf(2);
    await f.c.run(f.ops.config.set('cart', 'http.retries', 9));
    const trial = await f.start({ isText: true }, { 'http.timeoutMs': '50', 'http.retries': undefined });
    expect(f.processes.map(({ settings }) => settings.value.http)).toEqual([
      { timeoutMs: 50, retries: 3 },
      { timeoutMs: 1_000, retries: 9 },
    ]);
    await f.c.run(trial.result);
    expect((await f.changes())[0]?.edits.map(({ summary }) => summary)).toEqual(['(none) → 50', '9 → (none)']);
  });

  test('counts only the processes whose value would change, and names those that cannot take part', async () => {
    await using f = await fleetOf(4, (at) => ({ instance: `i${at}` }));
    await f.c.run(f.ops.config.set({ service: 'cart', instance: 'i0' }, 'http.timeoutMs', 7));
    const [report] = (await f.c.run(f.client.list(prefix('conclave/config/1/process/')))).kvs;
    const older = { ...JSON.parse(report?.value ?? ''), instance: 'old', hasTrials: undefined };
    await f.c.run(f.client.put('conclave/config/1/process/default/cart/old', JSON.stringify(older)));
    const { stages, processes } = await f.c.run(f.ops.trials.plan('cart', slow, plan));
    expect(stages.map((stage) => stage.processes)).toEqual([1, 2, 3]);
    expect(processes.map(({ state }) => state)).toEqual(['unaffected', 'waiting', 'waiting', 'waiting', 'unsupported']);
    await f.start();
    expect(f.values()).toEqual([7, 50, 1_000, 1_000]);
  });

  test('leaves out a process between its participants, and names one whose report was deleted and written again', async () => {
    await using f = await fleetOf(4, (at) => ({ instance: `i${at}` }));
    const [first] = (await f.c.run(f.client.list(prefix('conclave/config/1/process/'), { sort: { by: 'createRevision' } }))).kvs;
    await f.c.run(f.client.delete(first?.key ?? ''));
    await f.c.run(f.ops.config.set({ service: 'cart', instance: 'i2' }, 'http.timeoutMs', 7));
    await f.c.run(f.ops.config.set('cart', 'http.retries', 4));
    await f.c.advance(1_000);
    const trial = await f.start({ stages: ['100%'] });
    expect(trial.state.processes.map(({ instance, state }) => `${instance} ${state}`)).toEqual([
      'i1 trying',
      'i2 unaffected',
      'i3 trying',
      'i0 trying',
    ]);
    await f.c.run(f.client.delete('conclave/config/1/instance/default/cart/i2/http.timeoutMs'));
    await f.c.advance(1_000);
    expect(f.values()).toEqual([50, 50, 1_000, 50]);
  });

  test('gives the place of a process that closes or drains to another, which soaks for the whole time', async () => {
    await using f = await fleetOf(4);
    const trial = await f.start();
    await f.c.advance(20_000);
    await f.c.run(f.processes[0]?.settings.close() as Promise<void>);
    await f.c.advance(1_000);
    expect(f.values()).toEqual([1_000, 1_000, 1_000, 50]);
    await f.c.run(f.processes[3]?.client.drain() as Promise<void>);
    await f.c.advance(29_000);
    expect(f.values()).toEqual([1_000, 1_000, 50, 1_000]);
    expect(trial.state.stage).toBe(1);
    expect((await f.c.run(trial.result)).outcome).toBe('completed');
  });

  test('gives the value to the last other process at once if its only participant drains', async () => {
    await using f = await fleetOf(2);
    await f.start();
    await f.c.run(f.processes[0]?.client.drain() as Promise<void>);
    await f.c.advance(1_000);
    expect(f.values()).toEqual([1_000, 50]);
  });

  test('leaves a process that starts meanwhile on the old value, and keeps its value out of the cache', async () => {
    using dir = new ScratchDir('trial');
    const cache = join(dir.path, 'settings.json');
    await using f = await fleetOf(1, { cache });
    await f.c.run(f.ops.config.set('cart', 'http.retries', 4));
    await f.start({ stages: ['100%'] }, { 'http.timeoutMs': 54_321 });
    await f.add();
    await f.c.advance(5_000);
    expect(f.values()).toEqual([54_321, 1_000]);
    await f.c.run(f.processes[0]?.settings.close() as Promise<void>);
    const saved = await readFile(cache, 'utf8');
    expect(saved).toContain('http.retries');
    expect(saved).not.toMatch(/54321|trial/);
  });

  test('is named by why, in the process and in the operations', async () => {
    await using f = await fleetOf(2);
    const { id } = (await f.start({ reason: 'faster' })).state;
    expect(f.processes[0]?.settings.why('http.timeoutMs')).toMatchObject({ layer: 'service', trial: id, by: 'ada', reason: 'faster' });
    expect(f.processes[1]?.settings.why('http.timeoutMs')).toBeUndefined();
    expect(await f.c.run(f.ops.config.why('cart', 'http.timeoutMs'))).toMatchObject({
      trial: { id, settings: [{ path: 'http.timeoutMs', value: 50 }], runBy: { host: 'laptop' } },
    });
    expect((await f.c.run(f.ops.config.why('cart', 'http.retries'))).trial).toBeUndefined();
    expect(await f.c.run(f.ops.config.list())).toMatchObject({ services: [{ settings: 0 }], problems: [] });
  });
});

describe('a stage fails', () => {
  const isSlow = ({ http }: z.infer<typeof schema>): boolean => http.timeoutMs === 50;

  test.each<[string, Options, string]>([
    ['refuses the value', { schema: schema.refine((value) => !isSlow(value), 'too short') }, 'refuses the value: too short'],
    ['fails verify', { verify: (value) => !isSlow(value) }, 'fails verify: it returned false'],
    ['hangs in verify', { verify: () => new Promise(() => undefined) }, 'fails verify: it did not end within 10 s'],
    [
      'stops answering',
      { schema: schema.refine(async (value) => !isSlow(value) || (await new Promise(() => undefined))) },
      'has not answered for 20 s',
    ],
  ])('if a process %s, and the journal says so', async (_, options, reason) => {
    await using f = await fleetOf(3, options);
    const earlier = await f.c.run(f.ops.config.set('cart', 'http', { timeoutMs: 900 }));
    const end = await f.c.run((await f.start()).result);
    await f.c.advance(1_000);
    expect(end).toMatchObject({ outcome: 'failed', stage: 1, revision: '0', failedProcess: { process: { pid: 100 }, reason } });
    expect(end.message).toBe(`the trial ${end.id} failed at stage 1 of 3: cart on web, pid 100 ${reason}`);
    expect(f.values()).toEqual([900, 900, 900]);
    expect(f.processes.slice(1).map(({ seen }) => seen)).toEqual(Array(2).fill([1_000, 900]));
    expect(await f.changes()).toMatchObject([
      { action: 'trial-failed', reason: end.message, canUndo: false, edits: [{ name: 'http.timeoutMs', summary: 'tried 50' }] },
      { revision: earlier.revision, canUndo: true },
    ]);
    expect(await f.c.run(f.processes[1]?.settings.history() as Promise<unknown>)).toMatchObject([{ path: 'http' }]);
  });

  test('if verify begins to fail while all processes have the value, and all drop it within a second', async () => {
    let isHarmed = false;
    await using f = await fleetOf(5, (at) => ({ verify: (value) => !(isHarmed && at === 3 && isSlow(value)) }));
    const trial = await f.start({ stages: ['100%'] });
    expect(trial.state.phase).toBe('soaking');
    expect(f.values()).toEqual(Array(5).fill(50));
    isHarmed = true;
    while (!f.values().includes(1_000) && trial.state.outcome === 'running') await f.c.advance(50);
    await f.c.advance(1_000);
    expect(f.values()).toEqual(Array(5).fill(1_000));
    expect(await f.c.run(trial.result)).toMatchObject({ outcome: 'failed', failedProcess: { process: { pid: 103 } } });
  });

  test('if a process is cut off, which then drops the value by itself, also with a soak shorter than its lease', async () => {
    await using f = await fleetOf(2);
    const trial = await f.start({ soakMs: 2_000 });
    f.c.isolate(f.processes[0]?.client as never);
    expect(await f.c.run(trial.result)).toMatchObject({ stage: 1, message: expect.stringContaining('pid 100 has ended without closing') });
    expect(f.processes.map(({ seen }) => seen)).toEqual([[1_000, 50, 1_000], [1_000]]);
  });

  test('if every process that gets the value closes', async () => {
    await using f = await fleetOf(10);
    for (const { settings, client } of f.processes) settings.select(isSlow).subscribe((is) => is && void client.close());
    expect((await f.c.run((await f.start()).result)).message).toContain('has closed, like 3 other processes');
    expect(f.processes.filter(({ seen }) => seen.includes(50))).toHaveLength(4);
  });

  test('if no participant is left', async () => {
    await using f = await fleetOf(1);
    const trial = await f.start();
    await f.c.run(f.processes[0]?.client.close() as Promise<void>);
    expect(await f.c.run(trial.result)).toMatchObject({ outcome: 'failed', message: expect.stringContaining('no other can take part') });
  });

  test("as soon as the operator's check fails", async () => {
    await using f = await fleetOf(4);
    const trial = await f.start({ check: ({ stage }) => stage < 2 || new Error('errors at 9%') });
    await f.c.advance(41_000);
    expect(trial.state).toMatchObject({
      outcome: 'failed',
      stage: 2,
      message: expect.stringContaining('the check has failed: errors at 9%'),
    });
    expect(f.values()).toEqual([1_000, 1_000, 1_000, 1_000]);
  });
});

describe('a trial ends', () => {
  test('by itself if its runner is cut off', async () => {
    await using f = await fleetOf(2);
    const trial = await f.start();
    f.c.isolate(f.client);
    await f.c.advance(11_000);
    expect(f.values()).toEqual([1_000, 1_000]);
    f.c.heal();
    expect((await f.c.run(trial.result)).outcome).toBe('interrupted');
    expect(await f.changes()).toMatchObject([{ action: 'trial-interrupted' }]);
  });

  type Fleet = Awaited<ReturnType<typeof fleetOf>>;
  test.each<[string, (f: Fleet) => Promise<unknown>, number]>([
    ['a change of the path', ({ ops }) => ops.config.set('cart', 'http.timeoutMs', 70), 70],
    ['a put by another client', ({ client }) => client.put(`${layer}http.timeoutMs`, '70'), 70],
    ['a change of a parent', ({ ops }) => ops.config.set('cart', 'http', { timeoutMs: 70 }), 70],
    ['a change of a lower layer', ({ ops }) => ops.config.set({ layer: 'shared' }, 'http.timeoutMs', 70), 70],
    ['a deletion by another client', ({ client }) => client.delete('conclave/config/1/shared/http.timeoutMs'), 1_000],
    ['the removal of a value that only the trial sets', ({ ops }) => ops.config.unset('cart', 'http.timeoutMs'), 900],
    ['a change that the schema refuses', ({ client }) => client.put(`${layer}http.timeoutMs.x`, '1'), 900],
  ])('with %s, in the processes even if the runner does not see it', async (_, change, value) => {
    await using f = await fleetOf(2);
    await f.c.run(f.ops.config.set({ layer: 'shared' }, 'http.timeoutMs', 900));
    const trial = await f.start();
    f.c.isolate(f.client);
    const other = await f.c.client();
    await f.c.run(change({ ...f, client: other, ops: operations(other) }));
    await f.c.advance(500);
    expect(f.processes[0]?.seen).toEqual([1_000, 900, 50, value]);
    f.c.heal();
    expect((await f.c.run(trial.result)).outcome).toBe('superseded');
    await f.c.advance(1_000);
    expect(f.values()).toEqual([value, value]);
  });

  test('not with a change of another path', async () => {
    await using f = await fleetOf(1);
    const trial = await f.start();
    await f.c.run(f.ops.config.set('cart', 'http.retries', 5));
    await f.c.advance(500);
    expect(f.processes[0]?.settings.value.http).toEqual({ timeoutMs: 50, retries: 5 });
    expect((await f.c.run(trial.result)).outcome).toBe('completed');
  });

  test('when another operator aborts or promotes it, with one entry in the journal for each', async () => {
    await using f = await fleetOf(2);
    const { trials } = operations(await f.c.client(), { by: 'bob' });
    const first = await f.start();
    await f.c.run(trials.abort('cart', { reason: 'not today' }));
    expect(await f.c.run(first.result)).toMatchObject({
      outcome: 'aborted',
      message: expect.stringContaining('bob has ended it: not today'),
    });
    const second = await f.start();
    await expect(f.c.run(trials.promote('cart', { id: first.state.id }))).rejects.toThrow(`has no trial ${first.state.id}`);
    const { revision } = await f.c.run(trials.promote('cart'));
    expect(await f.c.run(second.result)).toMatchObject({ outcome: 'completed', revision });
    expect(f.processes.map(({ seen }) => seen)).toEqual([
      [1_000, 50, 1_000, 50],
      [1_000, 50],
    ]);
    expect((await f.changes()).map(({ action, by }) => `${action} ${by}`)).toEqual(['set bob', 'trial-aborted bob']);
    expect((await f.changes())[0]?.reason).toBe(`the trial ${second.state.id} was promoted at stage 1 of 3`);
  });

  test('as completed if it was promoted and changed again while its runner was paused', async () => {
    await using f = await fleetOf(2);
    const { trials, config: settings } = operations(await f.c.client());
    const trial = await f.start();
    f.c.pause(f.client);
    const { revision } = await f.c.run(trials.promote('cart'));
    await f.c.run(settings.set('cart', 'http.timeoutMs', 70));
    f.c.resume(f.client);
    expect(await f.c.run(trial.result)).toMatchObject({ outcome: 'completed', revision });
    expect((await f.changes()).map(({ action }) => action)).toEqual(['set', 'set']);
  });

  test('when it is closed, or its client', async () => {
    await using f = await fleetOf(1);
    const first = await f.start();
    await f.c.run(first.close());
    expect(first.state.outcome).toBe('aborted');
    const second = await f.start();
    await f.c.run(f.client.close());
    expect((await f.c.run(second.result)).outcome).toBe('interrupted');
    await f.c.advance(500);
    expect(f.processes[0]?.seen).toEqual([1_000, 50, 1_000, 50, 1_000]);
  });
});

test('a secret value shows nowhere', async () => {
  await using f = await fleetOf(1, { verify: ({ login }) => login !== 'hunter2' || new Error(`${login} is wrong`) });
  const first = await f.start({ secret: true }, { login: 'opensesame' });
  const kv = await f.c.run(f.client.get(trialKey));
  expect(f.processes[0]?.settings.value.login).toBe('opensesame');
  expect((await f.c.run(f.ops.config.findSecrets([kv as never]))).keys).toEqual([trialKey]);
  expect((await f.c.run(f.ops.config.get('cart', { reveal: true }))).trial?.settings[0]?.value).toBe('opensesame');
  const shown = [kv?.value, first.state, await f.c.run(f.ops.config.get('cart'))];
  await f.c.run(first.result);
  const second = await f.c.run((await f.start({}, { login: 'hunter2' })).result);
  expect(second.outcome).toBe('failed');
  const others = await f.c.run(f.client.list(prefix('conclave/')));
  const { true: copies = [], false: rest = [] } = Object.groupBy(others.kvs, ({ key }) => `${key.startsWith('conclave/last-good/')}`);
  // The copy has the stored value, but never a tried one.
  expect(copies).toMatchObject([{ value: expect.not.stringContaining('hunter2') }]);
  const texts = rest.filter(({ key }) => key !== `${layer}login`).map(({ value }) => value);
  expect(JSON.stringify([shown, second, texts, await f.changes()])).not.toMatch(/hunter2|opensesame/);
});

test('a secret stays out of the reason of a check, and its path stays secret after the failure', async () => {
  await using f = await fleetOf(1);
  const trial = await f.start({ secret: true, check: () => new Error('refused: opensesame') }, { login: 'opensesame' });
  const end = await f.c.run(trial.result);
  expect(end.outcome).toBe('failed');
  await f.c.run(f.ops.config.set('cart', 'login', 'hunter2'));
  expect(JSON.stringify([end, await f.changes()])).not.toMatch(/hunter2|opensesame/);
});

describe('a trial is refused before anything is written', () => {
  test.each<[string, Record<string, unknown>, Partial<TrialOptions>, string]>([
    ['cart', slow, { stages: [] }, 'there must be 1 to 20 stages'],
    ['cart', slow, { stages: [0.25] }, '"0.25" is not a stage'],
    ['cart', slow, { stages: ['101%'] }, '"101%" is not a stage'],
    ['cart', slow, { stages: ['50%', 3, '25%'] }, 'the stage 25% cannot follow 50%'],
    ['cart', slow, { stages: ['100%', 3] }, 'the stage 3 cannot follow 100%'],
    ['cart', slow, { stages: [25, '100%'] }, 'only 1 can take part: write a share with a percent sign'],
    ['cart', slow, { stages: [1, 25, 100] }, 'the stage 25 is a number of processes'],
    ['cart', slow, { soakMs: -1 }, 'soakMs must be'],
    ['cart', {}, {}, '1 to 50 settings'],
    ['cart', { ...slow, http: {} }, {}, 'overlap'],
    ['cart', { 'http.timeoutMs': 'soon' }, {}, 'expected number'],
    ['cart', { 'http.timeoutMs': 900 }, {}, 'would change in no process'],
    ['cart', { login: 'x'.repeat(200_000) }, {}, '128 KiB'],
    ['mail', slow, {}, 'start the service with the option report'],
  ])('for %s with %#', async (service, settings, options, message) => {
    await using f = await fleetOf(1);
    const { revision } = await f.c.run(f.ops.config.set('cart', 'http.timeoutMs', 900));
    await expect(f.c.run(f.ops.trials.start(service, settings, { ...plan, ...options }))).rejects.toThrow(message);
    const { kvs } = await f.c.run(f.client.list(prefix(layer), { minModRevision: BigInt(revision) + 1n }));
    expect(kvs).toEqual([]);
  });

  test('for another layer, and while the service has a trial', async () => {
    await using f = await fleetOf(1);
    await expect(f.c.run(f.ops.trials.start({ layer: 'shared' }, slow, plan))).rejects.toThrow('the layer of one service');
    const both = [f.ops.trials.start('cart', slow, plan), f.ops.trials.start('cart', { 'http.retries': 1 }, plan)];
    const results = await f.c.run(Promise.allSettled(both));
    expect(results.flatMap((one) => (one.status === 'rejected' ? one.reason : []))).toMatchObject([
      { code: 'conflict', message: expect.stringContaining('already has the trial') },
    ]);
  });
});

test('verify needs the option report', async () => {
  await expect(config(undefined, 'cart', { schema, fixed: {}, verify: () => true })).rejects.toThrow('pass report: true');
});
