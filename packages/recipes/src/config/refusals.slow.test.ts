// The cases of DESIGN.md on each server, for a service's own role and for one that may only read.
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { type Config, type ConfigOptions, config } from '@conclave/recipes';
import { operations } from '@conclave/recipes/operations';
import { type Client, type ConnectOptions, del, prefix, put } from '@conclave/sdk';
import { captureWarnings, eventually, ScratchDir } from '@conclave/testkit';
import { onEveryTarget } from '@conclave/testkit/vitest';
import { beforeAll, beforeEach, expect, test, vi } from 'vitest';
import { z } from 'zod';

const schema = z.object({
  host: z.string().default('localhost'),
  port: z.number().default(1),
  password: z.string().min(4),
  limit: z.number().default(10),
});
const stricter = schema.extend({ limit: z.number().max(20).default(10) });
const good = { host: 'old', port: 5432, password: 'old-secret', limit: 50 };
const copies = 'conclave/last-good/1/default/cart/';
const patienceMs = 60_000;
const refused = { code: 'invalid-value', outcome: 'not-applied' };

type Role = 'cart' | 'reader' | 'old';

onEveryTarget('settings that are refused', (target) => {
  let root: Client;
  const logins = new Map<Role, NonNullable<ConnectOptions['credentials']>>();

  beforeAll(async () => {
    const { client } = target;
    await client.users.add('root', { password: 'secret' });
    await client.users.grantRole('root', 'root');
    await client.auth.enable();
    root = await target.connect({ credentials: { username: 'root', password: 'secret' }, deadlineMs: patienceMs });
    logins.set('cart', (await operations(root).access.add('cart')).credentials!);
    // The second is the role that 0.9.0 gave to a service, as far as it matters here.
    for (const [username, type, start] of [
      ['reader', 'read', 'conclave/'],
      ['old', 'readwrite', 'conclave/config/1/'],
    ] as const) {
      await root.roles.add(username);
      await root.roles.grantPermission(username, { type, target: prefix(start) });
      await root.users.add(username, { password: 'secret' });
      await root.users.grantRole(username, username);
      logins.set(username, { username, password: 'secret' });
    }
  });

  beforeEach(async () => {
    vi.unstubAllEnvs();
    for (const start of ['conclave/config/', copies]) await root.delete(prefix(start));
    await write(good);
  });

  async function write(values: object, layer = 'service/default/cart'): Promise<void> {
    const writes = Object.entries(values).map(([path, value]) => {
      const key = `conclave/config/1/${layer}/${path}`;
      return value === undefined ? del(key) : put(key, JSON.stringify(value));
    });
    const transaction = root.txn().then(...writes);
    await transaction.commit();
  }

  async function compact(): Promise<void> {
    await root.compact((await root.put('unrelated', '')).revision);
  }

  async function start(options: Partial<ConfigOptions> = {}, role: Role = 'cart', application = 'server'): Promise<Config<unknown>> {
    const client = await target.connect({ credentials: logins.get(role)!, deadlineMs: patienceMs, identity: { application } });
    return await config(client, 'cart', { schema, ...options });
  }

  /** Runs a process until it has saved its copy. */
  async function runOnce(options: Partial<ConfigOptions> = {}, application?: string): Promise<void> {
    const { revision } = await root.list(prefix(copies));
    await using _ = await start(options, 'cart', application);
    await eventually(
      'the save',
      async () => (await root.list(prefix(copies), { minModRevision: revision + 1n })).kvs.length > 0,
      patienceMs,
    );
  }

  const isCopied = (text: string) =>
    eventually(
      `a copy has ${text}`,
      async () => (await root.list(prefix(copies))).kvs.some(({ value }) => value.includes(text)),
      patienceMs,
    );
  const refuses = (settings: Config<unknown>) =>
    eventually('the refusal', () => settings.state.issues.some(({ code }) => code === 'invalid-value'), patienceMs);
  const gets = (settings: Config<unknown>, values: object) => vi.waitFor(() => expect(settings.value).toMatchObject(values), patienceMs);

  async function expectStarts(values: object, options: Partial<ConfigOptions> = {}): Promise<void> {
    for (const role of ['cart', 'reader'] as const) {
      await using settings = await start(options, role);
      expect(settings.value, role).toEqual(values);
      expect(settings.state.isSynced, role).toBe(true);
    }
  }

  async function expectRefusedStarts(options: Partial<ConfigOptions>, message = ''): Promise<void> {
    for (const role of ['cart', 'reader'] as const)
      await expect(start(options, role), role).rejects.toMatchObject({ ...refused, message: expect.stringContaining(message) });
  }

  test('a bad write holds up later ones, also after a compaction, and the correction brings them all', async () => {
    const running = [await start(), await start({}, 'reader')];
    await isCopied('old-secret');
    await write({ host: 'new', port: 'x' });
    await write({ password: 'new-secret' });
    await compact();
    await expectStarts(good);
    for (const settings of running) {
      await refuses(settings);
      expect(settings.value).toEqual(good);
    }
    await write({ port: 5433 });
    for (const settings of running) await gets(settings, { host: 'new', port: 5433, password: 'new-secret' });
    await isCopied('new-secret');
    expect((await root.list(prefix(copies))).kvs).toMatchObject([{ value: expect.not.stringContaining('old-secret') }]);
  });

  test('a bad write while nothing runs leaves new processes with the copy', async () => {
    await runOnce({ report: false });
    await write({ limit: 60, port: 'x' });
    await compact();
    await expectStarts(good);
  });

  test.for([
    ['change', 'abc'],
    ['deletion', undefined],
  ])('a refused %s of a secret leaves the old secret in use', async ([, password]) => {
    await runOnce({ secret: ['password'] });
    await write({ host: 'new', password });
    await compact();
    await expectStarts(good, { secret: ['password'] });
  });

  test.for(['cart', 'reader'] as const)('a process of %s that was cut off during a refusal catches up with the copy', async (role) => {
    const { proxy, client } = await target.throughProxy({ credentials: logins.get(role)!, identity: { application: 'server' } });
    const away = await config(client, 'cart', { schema });
    await start();
    await proxy.refuse();
    proxy.cut();
    await write({ limit: 60 });
    await isCopied('"60"');
    await write({ limit: 70, port: 'x' });
    await compact();
    await proxy.accept();
    await gets(away, { limit: 60, port: 5432 });
  });

  test('a worker that accepts what the server refuses has a copy of its own', async () => {
    await write({ limit: 20 });
    await runOnce({ schema: stricter });
    await write({ limit: 21 });
    await runOnce({}, 'worker');
    await write({ port: 'x' });
    await expectStarts({ ...good, limit: 20 }, { schema: stricter });
    expect((await start({}, 'cart', 'worker')).value).toEqual({ ...good, limit: 21 });
  });

  test('code that is rolled back starts with its copy, after a value that only the new schema takes', async () => {
    await runOnce();
    const next = await start({ schema: schema.extend({ limit: z.number().or(z.literal('none')) }) });
    await write({ limit: 'none' });
    await gets(next, { limit: 'none' });
    await expectStarts(good);
  });

  test('a changed schema that refuses the store does not start, and the doctor offers no undo of what others accept', async () => {
    const running = await start();
    await eventually('the report', () => running.state.isReported, patienceMs);
    await isCopied('old-secret');
    await expectRefusedStarts({ schema: stricter }, 'limit');
    const findings = async () => (await operations(root).doctor.check()).findings.filter(({ area }) => area === 'settings');
    const finding = { code: 'setting-stops-start', cure: expect.stringContaining('schema'), command: 'conclave config history cart' };
    await vi.waitFor(async () => expect(await findings()).toMatchObject([finding]), patienceMs);
    await write({ limit: 20 });
    expect(await findings()).toEqual([]);
  });

  test('a stored value below an empty variable is an ordinary refusal', async () => {
    vi.stubEnv('CART_HOST', '');
    const options = { schema: schema.extend({ host: z.string().optional() }), env: { CART_HOST: 'host' } };
    await write({ host: undefined });
    const running = await start(options);
    await isCopied('old-secret');
    await write({ host: 'new' });
    await refuses(running);
    expect(running.state.issues).toMatchObject([{ layer: 'service', path: 'host', reason: expect.stringContaining('CART_HOST') }]);
    await expectStarts({ ...good, host: '' }, options);
  });

  test.for(['shared', 'environment/default'])('a name in %s that a strict schema lacks is left out', async (layer) => {
    await write({ ofOthers: 1 }, layer);
    await expectStarts(good, { schema: schema.strict() });
  });

  test('a key whose name is no path is left out with a warning', async () => {
    await write({ 'other/host': 'new' });
    await expectStarts(good);
    expect((await start()).state.issues).toMatchObject([{ code: 'unknown-setting' }]);
  });

  test("a name in the service's layer that a strict schema lacks stops the start", async () => {
    await write({ ofWorker: 1 });
    await expectRefusedStarts({ schema: schema.strict() }, 'two services');
  });

  test('two versions that differ only in a refine share a copy, so the one that refuses it does not start', async () => {
    await runOnce();
    await expectRefusedStarts({ schema: schema.refine(({ limit }) => limit < 50) }, 'the schema refuses that too');
  });

  test('a pod with a new name finds the copy, and an instance with settings has its own', async () => {
    await write({ limit: 7 }, 'instance/default/cart/special');
    await runOnce({ instance: 'pod-1' });
    await runOnce({ instance: 'special' });
    await write({ port: 'x' });
    await expectStarts(good, { instance: 'pod-2' });
    await expectStarts({ ...good, limit: 7 }, { instance: 'special' });
  });

  test('an instance whose first key is bad starts again only if it was running then', async () => {
    await runOnce({ instance: 'down' });
    await write({ limit: 'x' }, 'instance/default/cart/down');
    await expectRefusedStarts({ instance: 'down' });
    await start({ instance: 'up' });
    await write({ limit: 'x' }, 'instance/default/cart/up');
    await eventually('the second copy', async () => (await root.list(prefix(copies))).count === 2, patienceMs);
    await expectStarts(good, { instance: 'up' });
  });

  test.for(['reader', 'old'] as const)(
    'the role %s runs without a copy, and warns of that only while it refuses the store',
    async (role) => {
      using dir = new ScratchDir('refusals');
      const cache = join(dir.path, 'settings.json');
      using warnings = captureWarnings();
      await (await start({ cache }, role)).close();
      const running = await start({}, role);
      await write({ limit: 60 });
      await gets(running, { limit: 60 });
      expect(warnings.all).toEqual([]);
      await write({ port: 'x' });
      await eventually('the warning', () => warnings.all.some(({ message }) => message.includes(`permission for ${copies}`)), patienceMs);
      await expect(start({}, role)).rejects.toMatchObject(refused);
      const cached = await start({ cache }, role);
      await refuses(cached);
      expect(cached.value).toEqual(good);
      expect(cached.state.isSynced).toBe(false);
      expect((await root.list(prefix(copies))).count).toBe(0);
    },
  );

  test('a trial during a refusal passes only if it corrects the store', async () => {
    const running = await start({ report: true });
    await eventually('the report', () => running.state.isReported, patienceMs);
    await write({ limit: 60, port: 'x' });
    await refuses(running);
    const outcomeOf = async (values: Record<string, unknown>): Promise<string> =>
      (await (await operations(root).trials.start('cart', values, { stages: [1], soakMs: 0 })).result).outcome;
    expect(await outcomeOf({ host: 'new' })).toBe('failed');
    expect(running.value).toEqual(good);
    expect(await outcomeOf({ port: 5433 })).toBe('completed');
    await gets(running, { host: 'old', port: 5433, limit: 60 });
  });

  test('new content of a secret file applies during a refusal, and stays out of the copy', async () => {
    using dir = new ScratchDir('refusals');
    const file = join(dir.path, 'password');
    writeFileSync(file, 'first-of-file');
    const running = await start({ secretFiles: { password: file } });
    await isCopied('5432');
    await write({ port: 'x' });
    await refuses(running);
    writeFileSync(file, 'second-of-file');
    await gets(running, { password: 'second-of-file', port: 5432 });
    await running.close();
    expect((await root.list(prefix(copies))).kvs).toMatchObject([{ value: expect.not.stringContaining('of-file') }]);
  });

  test('settings that exceed a request together run without a copy', async () => {
    using warnings = captureWarnings();
    const running = await start({ schema: schema.loose() });
    await isCopied('old-secret');
    for (const path of ['one', 'two']) await write({ [path]: 'x'.repeat(1_000_000) });
    await eventually('the old copy is gone', async () => (await root.list(prefix(copies))).count === 0, patienceMs);
    expect(warnings.all).toEqual([]);
    await write({ port: 'x' });
    await refuses(running);
    await eventually('the warning', () => warnings.all.some(({ message }) => message.includes('size of a request')), patienceMs);
  });
});
