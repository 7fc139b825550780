// Takes a team through a month with the lines and the roles of the guide "From git to production", on `conclave serve` and on etcd.
import { readFileSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import conclavePlugin from '@conclave/frameworks/fastify';
import { config, type FlagDefaults, flags } from '@conclave/recipes';
import { connect } from '@conclave/sdk';
import { blocksOf, etcdBinary, eventually, launchEtcd, ScratchDir, ServeCluster, systemHas } from '@conclave/testkit';
import Fastify from 'fastify';
import { expect, onTestFinished, test, vi } from 'vitest';
import { z } from 'zod';
import { loadRecipes } from '../../release/upgrade/release.ts';
import { lastRelease } from '../../release/versions.ts';
import { inProcess } from './conclave.ts';

/** Each import waits some seconds for a process to renew its lease. */
const options = { timeout: 600_000 };
const page = 'docs/guides/from-git.md';
const [logins, pipeline, review, emergency, drift, staged, undo, exporting, ...otherBlocks] = blocksOf(page, ['sh']);

/** Runs blocks of the guide within this process, as a shell with `set -e` does. */
class Shell {
  readonly env: Record<string, string> = { COMMIT: '1f3a' };
  readonly #folder: string;
  deploy = async (): Promise<void> => {};

  constructor(folder: string) {
    this.#folder = folder;
  }

  /** Returns the output. @param more - further words for each command */
  async run(block = '', expectedCode = 0, more: readonly string[] = []): Promise<string> {
    let output = '';
    let code: number | null = 0;
    for (const line of block.replaceAll('\\\n', ' ').trim().split('\n')) {
      const [, variable, command = line] = /^(\w+)=\$\((.*)\)$/.exec(line) ?? [];
      const [program, ...words] = [...command.matchAll(/'[^']*'|\S+/g)].map(([word]) => this.#expand(word));
      if (program === 'export') Object.assign(this.env, Object.fromEntries(words.map((word) => word.split(/=(.*)/))));
      else if (program === './deploy.sh') await this.deploy();
      else if (line !== 'set -eu') {
        expect(program).toBe('conclave');
        const ended = await inProcess([...words, ...more, '--timeout', '60s'], { env: this.env }).ended;
        if (variable !== undefined) this.env[variable] = ended.stdout.trim();
        output += ended.stdout + ended.stderr;
        code = ended.code;
        if (code !== 0) break;
      }
    }
    expect(code, output).toBe(expectedCode);
    expect(output).not.toContain('hunter2');
    return output;
  }

  #expand(word: string): string {
    return word
      .replaceAll("'", '')
      .replace(/"\$(\w+)"/, (_, name) => `${this.env[name]}`)
      .replace(/^\w+\.yaml$/, (name) => join(this.#folder, name));
  }
}

async function startCart(url: string, shape: z.ZodRawShape, defaults: FlagDefaults) {
  const client = await connect(url, { deadlineMs: 60_000, log: false, identity: { application: 'cart' } });
  onTestFinished(() => client.close());
  const schema = z.object({ limit: z.number().max(100), login: z.string().optional(), ...shape });
  const settings = await config(client, 'cart', { schema, secret: ['login'], report: true });
  const shop = await flags(client, 'shop', { defaults, report: true });
  await eventually('the report', () => settings.state.isReported);
  return { client, settings, shop };
}

async function followGuide(asRoot: readonly string[]): Promise<void> {
  using dir = new ScratchDir('from-git');
  const shell = new Shell(dir.path);
  const settingsFile = join(dir.path, 'cart.yaml');
  const flagsFile = join(dir.path, 'flags.yaml');
  const edit = (file: string, old: string, now: string) => writeFileSync(file, readFileSync(file, 'utf8').replace(old, now));
  await shell.run(logins, 0, asRoot);
  await shell.run('CART=$(conclave access add cart --namespace production)', 0, asRoot);

  let shape: z.ZodRawShape = { http: z.object({ timeoutMs: z.number() }) };
  let defaults: FlagDefaults = { 'dark-mode': false, 'page-size': 10, 'new-checkout': false };
  let cart: Awaited<ReturnType<typeof startCart>> | undefined;
  await using _last = { [Symbol.asyncDispose]: async () => await cart?.client.close() };
  shell.deploy = async () => {
    const old = cart;
    cart = await startCart(`${shell.env['CART']}`, shape, defaults);
    await old?.settings.close();
    await old?.client.close();
  };
  const serves = (limit: number, hasCheckout: boolean) =>
    eventually(
      `the limit ${limit}, and the checkout ${hasCheckout}`,
      () =>
        cart?.settings.value.limit === limit && cart.shop.boolean('new-checkout', !hasCheckout, { targetingKey: 'bob' }) === hasCheckout,
    );

  // A new project.
  for (const [at, file] of [settingsFile, flagsFile].entries()) writeFileSync(file, `${blocksOf(page, ['yaml'])[at]}\n`);
  await shell.run(pipeline);
  expect(cart?.settings.value).toEqual({ http: { timeoutMs: 800 }, limit: 20 });
  expect(cart?.shop.number('page-size', 0)).toBe(20);
  await shell.run('conclave config set cart login hunter2');

  // A new required setting with its code. A bad value in the same commit is still refused.
  shape = { ...shape, shipping: z.string() };
  edit(settingsFile, 'limit: 20', 'limit: 2500\nshipping: ship.example');
  expect(await shell.run(pipeline, 2)).toContain('line 3: limit');
  edit(settingsFile, '2500', '20');
  expect(await shell.run(pipeline)).toMatch(/shipping: .*\n +new name/);

  // A renamed setting, a removed one and a removed flag.
  shape = { carrier: z.string() };
  writeFileSync(settingsFile, 'carrier: ship.example\nlimit: 20\n');
  edit(flagsFile, '  page-size: 20\n', '');
  defaults = { 'dark-mode': false, 'new-checkout': false };
  expect(await shell.run(review)).toContain('http.timeoutMs: 800 → (none)');
  expect(await shell.run(pipeline)).not.toContain('warning');
  expect(await shell.run(drift)).toMatch(/login is not in the file.* config unset service\/default\/cart login/);

  // An emergency stops the pipeline before the deploy, until both values are in git.
  const running = cart;
  await shell.run(emergency);
  for (const line of `${drift}`.trim().split('\n')) await shell.run(line, 13);
  const withoutAge = (text: string): string => text.replace(/by ada, [^:]+:/, 'by ada:').trim();
  expect(withoutAge(await shell.run(pipeline, 6))).toContain(withoutAge(`${blocksOf(page, ['text'])[0]}`));
  edit(settingsFile, 'limit: 20', 'limit: 5');
  expect(await shell.run(pipeline, 6)).toMatch(/new-checkout was changed outside an import, by ada .*payments fail/);
  expect(cart === running).toBe(true);
  edit(flagsFile, 'percent: 50', 'percent: 0');
  await shell.run(pipeline);
  await serves(5, false);

  // A later change of both.
  edit(settingsFile, 'limit: 5', 'limit: 30');
  edit(flagsFile, 'percent: 0', 'percent: 100');
  expect(await shell.run(pipeline)).not.toContain('warning');
  await serves(30, true);
  expect(cart?.settings.value).toEqual({ carrier: 'ship.example', limit: 30, login: 'hunter2' });

  // A typo and a wrong indentation stop the pipeline before it deletes the real setting.
  const currency = z.string().refine((code) => code !== 'YEN', 'no such currency');
  shape = { ...shape, currency, db: z.object({ host: z.string(), poolSize: z.number().default(2) }) };
  edit(settingsFile, 'limit: 30', 'limit: 30\ncurrency: EUR\ndb:\n  host: a\n  poolSize: 50');
  await shell.run(pipeline);
  for (const [mistake, poolSize] of [['  poolSise', 50] as const, ['poolSize', 51] as const]) {
    edit(settingsFile, `  poolSize: ${poolSize}`, `${mistake}: ${poolSize + 1}`);
    expect(await shell.run(review)).toContain(`db.poolSize: ${poolSize} → (none)`);
    expect(await shell.run(pipeline, 2)).toMatch(/line 6: .*the schema has no name/);
    expect(cart?.settings.value).toMatchObject({ db: { poolSize } });
    edit(settingsFile, mistake, '  poolSize');
    await shell.run(pipeline);
    expect(cart?.settings.value).toMatchObject({ db: { poolSize: poolSize + 1 } });
    expect(cart?.settings.state.issues).toEqual([]);
  }

  // A wrong type for a new setting, which stops the deploy, its correction, and the revert of both.
  const earlierShape = shape;
  shape = { ...shape, retries: z.number().default(1) };
  edit(settingsFile, 'limit: 30', 'limit: 30\nretries: many');
  await expect(shell.run(pipeline)).rejects.toThrow(/has no valid settings.*retries .*expected number/);
  edit(settingsFile, 'many', '3');
  await shell.run(pipeline);
  expect(cart?.settings.value).toMatchObject({ retries: 3 });
  shape = earlierShape;
  edit(settingsFile, '\nretries: 3', '');
  await shell.run(pipeline);

  // A value that only a refinement refuses.
  edit(settingsFile, '30\ncurrency: EUR', '16\ncurrency: YEN');
  expect(await shell.run(pipeline, 12)).toMatch(/currency: no such currency.*taken back/);
  expect(cart?.settings.value).toMatchObject({ limit: 30, currency: 'EUR' });
  edit(settingsFile, '16\ncurrency: YEN', '30\ncurrency: JPY');
  expect(await shell.run(pipeline)).not.toContain('warning');
  expect(cart?.settings.value).toMatchObject({ limit: 30, currency: 'JPY' });

  // The imports of settings are left out from here on, because each takes seconds.
  const withoutSettings = (block = ''): string => block.replaceAll(/^conclave config .*\n/gm, '');
  const ofFlags = withoutSettings(pipeline);

  // A kill switch that is written as `off`, and the commit after it.
  const hasFlag = (name: string, value: unknown) =>
    eventually(`${name} is ${value}`, () => cart?.shop.list({}).find((one) => one.name === name)?.evaluation?.value === value);
  edit(flagsFile, 'dark-mode: true', 'dark-mode: off');
  const refusal = /flags.yaml, line 2: dark-mode: its type is string, but cart declares it as boolean: write false/;
  expect(await shell.run(withoutSettings(review), 2)).toMatch(refusal);
  expect(await shell.run(ofFlags, 2)).toMatch(refusal);
  await hasFlag('dark-mode', true);
  edit(flagsFile, 'off', 'false');
  expect(await shell.run(ofFlags)).not.toContain('warning');
  await hasFlag('dark-mode', false);

  // A new flag with its code, a misspelling of it, and the commit after that.
  const earlierDefaults = defaults;
  defaults = { ...earlierDefaults, 'fee-percent': 2 };
  edit(flagsFile, 'flags:', 'flags:\n  fee-percent: 3');
  expect(await shell.run(ofFlags)).not.toContain('warning');
  edit(flagsFile, 'fee-percent: 3', 'fee-precent: 4');
  expect(await shell.run(ofFlags, 2)).toMatch(/line 2: fee-precent: no application declares it \(did you mean "fee-percent"/);
  await hasFlag('fee-percent', 3);
  edit(flagsFile, 'precent', 'percent');
  await shell.run(ofFlags);
  await hasFlag('fee-percent', 4);
  await hasFlag('fee-precent', undefined);

  // A renamed flag, and the rollback of that commit.
  for (const [old, name] of [['fee-percent', 'surcharge'] as const, ['surcharge', 'fee-percent'] as const]) {
    defaults = { ...earlierDefaults, [name]: 2 };
    edit(flagsFile, old, name);
    expect(await shell.run(ofFlags)).not.toContain('warning');
    await hasFlag(name, 4);
    await hasFlag(old, undefined);
  }

  // A second application is deployed after its flag, while the commit also retires a flag.
  defaults = earlierDefaults;
  edit(flagsFile, 'fee-percent: 4', 'banner: Sale ends soon');
  expect(await shell.run(ofFlags, 2)).toContain('add it to the list "undeclared"');
  const [exemption] = `${blocksOf(page, ['yaml'])[2]}`.split('\n');
  edit(flagsFile, 'flags:', `${exemption}\nflags:`);
  await shell.run(ofFlags);
  await hasFlag('fee-percent', undefined);
  const web = await connect(`${shell.env['CART']}`, { deadlineMs: 60_000, identity: { application: 'web' } });
  await flags(web, 'shop', { defaults: { banner: '' }, report: true });
  edit(flagsFile, `${exemption}\n`, '');
  expect(await shell.run(ofFlags)).not.toContain('warning');

  // That application is retired, and its report must not keep the name from getting another type.
  await web.close();
  defaults = { ...earlierDefaults, banner: false };
  edit(flagsFile, 'Sale ends soon', '{ rollout: { percent: 100 } }');
  const [, deletion] = /if web is retired, run "([^"]+)"/.exec(await shell.run(ofFlags, 2)) ?? [];
  await shell.run(`${deletion} --yes`);
  await shell.run(ofFlags);
  await hasFlag('banner', true);

  // An incident. A kill turns the feature off, whatever its default.
  const worker = await connect(`${shell.env['CART']}`, { deadlineMs: 60_000, identity: { application: 'worker' } });
  const work = await flags(worker, 'shop', { defaults: { refunds: false }, report: true });
  defaults = { ...defaults, payments: true, coupons: false, refunds: true };
  edit(flagsFile, 'flags:', 'undeclared: [chat]\nflags:\n  payments: true\n  coupons: true\n  refunds: true\n  chat: true');
  await shell.run(ofFlags);
  const gets = (name: string, value: boolean) => eventually(`cart gets ${value} for ${name}`, () => cart?.shop.value(name) === value);
  for (const name of ['payments', 'coupons', 'refunds', 'chat']) {
    const lines = [
      'kill shop NAME --dry-run',
      'kill shop NAME',
      'kill shop NAME',
      'show shop NAME',
      'set shop NAME false --dry-run',
      'set shop NAME false',
    ];
    for (const line of lines) {
      const output = await shell.run(`conclave flags ${line.replace('NAME', name)}`);
      if (line !== 'set shop NAME false') expect(output).toMatch(/off for everyone/i);
      if (line.startsWith('set')) expect(output).toContain('is killed, so the value has no effect until');
    }
  }
  expect(await shell.run('conclave flags list shop')).toMatch(/payments +killed by pipeline +off for everyone/);
  for (const name of ['payments', 'coupons', 'refunds']) await gets(name, false);
  expect(work.value('refunds')).toBe(false);
  for (const name of ['payments', 'coupons', 'refunds', 'chat']) await shell.run(`conclave flags revive shop ${name}`);
  await gets('payments', false);
  await gets('refunds', false);

  // The `false` belongs in git too.
  expect(await shell.run(ofFlags, 6)).toContain('payments was changed outside an import');
  await shell.run('conclave flags import shop flags.yaml --yes', 6);
  await shell.run('conclave flags import shop flags.yaml --yes --overwrite');
  await gets('payments', true);
  for (const name of ['payments', 'coupons', 'refunds', 'chat']) edit(flagsFile, `${name}: true`, `${name}: false`);
  await shell.run(ofFlags);
  await gets('payments', false);
  await worker.close();

  // The other sections. Only the soak is shortened.
  edit(settingsFile, 'limit: 30', 'limit: 40\nregion: eu');
  expect(await shell.run(staged?.replace('--soak 1m', '--soak 0s'))).toContain('Stage 2 of 2');
  await serves(40, true);
  await shell.run(undo);
  await serves(30, true);
  edit(flagsFile, 'dark-mode: false', 'dark-mode: { value: false, description: Dark colours }');
  await shell.run('conclave flags import shop flags.yaml --yes');
  for (const file of [settingsFile, flagsFile]) rmSync(file);
  expect(await shell.run(exporting)).toContain('Left out as secret: login.');
  expect(readFileSync(flagsFile, 'utf8')).toContain(`${blocksOf(page, ['yaml'])[3]}`.replace('flags:\n', ''));
  await shell.run(drift);
}

test('the guide has no line that overrides a check, and no block without a test', () => {
  const [settingsBefore, flagsBefore, settingsAfter, flagsAfter] = `${pipeline}`.match(/(?<=\.yaml ).*/g) ?? [];
  expect([flagsBefore, flagsAfter]).toEqual([settingsBefore, settingsAfter]);
  expect(blocksOf(page, ['sh']).join()).not.toMatch(/--force|--overwrite/);
  expect(otherBlocks).toEqual([]);
});

test.runIf(systemHas('posix'))('the pipeline carries a month of changes on conclave serve', options, async () => {
  await using cluster = new ServeCluster();
  await cluster.start(1);
  const { secretFile, address } = cluster.machines[0]!;
  await followGuide(['--secret-file', secretFile, '--url', address]);
});

test.runIf(systemHas('posix') && etcdBinary('3.5', 'etcd') !== undefined)(
  'the pipeline carries a month of changes on etcd 3.5',
  options,
  async () => {
    await using etcd = await launchEtcd({ version: '3.5' });
    await using client = await connect(etcd.address, { deadlineMs: 60_000 });
    await client.users.add('root', { password: 'secret' });
    await client.users.grantRole('root', 'root');
    await client.auth.enable();
    await followGuide(['--url', `etcd://root:secret@${etcd.address}`]);
  },
);

test.runIf(systemHas('posix'))('a month with incidents needs no option for safety, beside the last release', options, async ({ skip }) => {
  const release = (await loadRecipes(lastRelease)) ?? skip('the checkout lacks the last release');
  await using cluster = new ServeCluster();
  await cluster.start(1);
  const machine = cluster.machines[0]!;
  const asRoot = ['--secret-file', machine.secretFile, '--url', machine.address];
  using dir = new ScratchDir('from-git');
  const shell = new Shell(dir.path);
  await shell.run(logins, 0, asRoot);
  await shell.run('CART=$(conclave access add cart --namespace production)', 0, asRoot);
  const url = `${shell.env['CART']}`;

  const schema = z.object({ limit: z.coerce.number().max(100), host: z.string(), login: z.string().optional() });
  const settings = { schema, secret: ['login' as const], env: { CART_LIMIT: 'limit', CART_HOST: 'host' } as const };
  const defaults = { payments: true, 'new-checkout': false };
  const patient = { deadlineMs: 60_000, log: false } as const;
  const startNew = async () => {
    const app = Fastify();
    const shop = { project: 'shop', defaults };
    await app.register(conclavePlugin, {
      name: 'cart',
      url,
      connect: patient,
      settings,
      flags: shop,
      register: false,
      handleSignals: false,
    });
    await app.ready();
    return app;
  };
  const commit = (limit: number, percent: number): void => {
    writeFileSync(join(dir.path, 'cart.yaml'), `limit: ${limit}\nhost: db.example\n`);
    writeFileSync(join(dir.path, 'flags.yaml'), `flags:\n  payments: true\n  new-checkout: { rollout: { percent: ${percent} } }\n`);
  };
  const plainPipeline = 'conclave config import cart cart.yaml --prune --yes\nconclave flags import shop flags.yaml --prune --yes';

  commit(20, 50);
  await shell.run(pipeline);
  await using oldClient = await release.connect(url, patient);
  const old = { settings: await release.config(oldClient, 'cart', { schema }), shop: await release.flags(oldClient, 'shop', { defaults }) };
  await using app = await startNew();
  const { conclave } = app;
  const serve = (limit: number) =>
    eventually(`the limit ${limit}`, () => [old.settings, conclave.settings].every(({ value }) => schema.parse(value).limit === limit));

  // The running code checks changes, and its secret stays out of every output.
  commit(30, 50);
  await shell.run(pipeline);
  await serve(30);
  await shell.run('conclave config set cart login hunter2');
  expect(await shell.run('conclave config show cart\nconclave config history cart')).toContain('login');
  expect(await shell.run('conclave config set cart limit 2500', 2)).toContain('limit');

  // A kill turns the flag off although its default is true, and no import ends it.
  await shell.run('conclave flags kill shop payments');
  await shell.run(plainPipeline);
  await eventually('the kill', () => !conclave.flags.boolean('payments', true) && !old.shop.boolean('payments', true));
  expect([conclave.flags.value('payments'), old.shop.value('payments')]).toEqual([false, false]);
  await shell.run('conclave flags revive shop payments');
  await eventually('the end of the kill', () => conclave.flags.boolean('payments', false) && old.shop.boolean('payments', false));

  // No import undoes an emergency change.
  await shell.run(emergency);
  for (const line of plainPipeline.split('\n')) expect(await shell.run(line, 6)).toContain('by ada');
  await serve(5);
  commit(5, 0);
  await shell.run(plainPipeline);

  // A deploy whose variables are blank gets neither the limit 0 nor an empty host.
  onTestFinished(() => void vi.unstubAllEnvs());
  vi.stubEnv('CART_LIMIT', '');
  await using second = await startNew();
  expect(second.conclave.settings.value).toEqual({ limit: 5, host: 'db.example', login: 'hunter2' });
  vi.stubEnv('CART_HOST', '');
  await expect(startNew()).rejects.toThrow('the variable CART_HOST is empty');
  vi.unstubAllEnvs();

  // In an outage, the service stays ready on its last values. Afterwards it follows the pipeline again.
  await machine.kill();
  await eventually('the outage', () => conclave.health({ requireStore: true }).status === 'down');
  expect(conclave.health().status).toBe('up');
  expect(conclave.flags.boolean('payments', false)).toBe(true);
  await serve(5);
  await machine.start();
  await cluster.whole();
  await eventually('the end of the outage', () => conclave.health({ requireStore: true }).status === 'up');
  commit(40, 100);
  await shell.run(pipeline);
  await serve(40);
  await eventually('the rollout', () =>
    [conclave.flags, old.shop].every((shop) => shop.boolean('new-checkout', false, { targetingKey: 'bob' })),
  );
});
