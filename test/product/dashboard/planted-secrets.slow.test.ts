// Plants secrets in every recipe, and in settings in each way to mark them. Searches every command, feed and webhook message.
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { dashboard } from '@conclave/dashboard';
import { startWebhook } from '@conclave/dashboard/internal';
import { type ConfigOptions, config } from '@conclave/recipes';
import { operations } from '@conclave/recipes/operations';
import { connect, prefix } from '@conclave/sdk';
import { startServer } from '@conclave/server';
import { captureWarnings, eventually, ScratchDir } from '@conclave/testkit';
import { expect, onTestFinished, test, vi } from 'vitest';
import { z } from 'zod';
import { calls } from '../../../packages/dashboard/src/calls.ts';
import { feeds } from '../../../packages/dashboard/src/feeds.ts';
import { inProcess } from '../cli/conclave.ts';
import { commandPaths, linesOf, plannedLines, plantEverywhere, planted, plantedUrl, withoutStoredText } from './planted-store.ts';

const token = 'a-token-of-some-length';
const target = { layer: 'service', environment: 'default', service: 'cart' } as const;
/** Longer than the reason of a failure, which is cut. */
const secret = `${planted}-${'x'.repeat(600)}`;
const copies = 'conclave/last-good/1/';
const stages = { stages: [1], soakMs: 0 };

async function shopWith(path: string, options: Partial<ConfigOptions> = {}) {
  const warnings = captureWarnings();
  const server = await startServer({ listen: '127.0.0.1:0' });
  const url = server.endpoints[0] ?? '';
  const client = await connect(url);
  const board = dashboard(client, { token, readOnly: true });
  const posted: string[] = [];
  const fetching = vi.spyOn(globalThis, 'fetch').mockImplementation(async (_, init) => {
    posted.push(init?.body as string);
    return new Response();
  });
  const stopWebhook = await startWebhook(client, { url: 'https://chat.example/hook', name: 'shop' });
  onTestFinished(async () => {
    await stopWebhook();
    fetching.mockRestore();
    board.close();
    await client.close();
    await server.close();
    warnings[Symbol.dispose]();
  });
  const text = z.string().refine((value) => !value.endsWith('bad'), { error: ({ input }) => `${input} is refused` });
  const schema = z
    .object({ login: text.default(''), apiKey: text.default(''), limit: z.number().default(1) })
    .refine(({ limit }) => limit !== 13, { error: ({ input }) => `unlucky with ${Object(input)[path]}` });
  const verify = (settings: z.infer<typeof schema>): void => {
    if (settings.limit === 2 || Object(settings)[path].endsWith('wrong')) throw new Error(`no entry for ${Object(settings)[path]}`);
  };
  await config(client, 'cart', { schema, report: true, verify, ...options } as ConfigOptions<typeof schema>);
  const ops = operations(client, { by: 'ada' });
  await eventually('the process reports', async () => (await ops.config.progress(target)).total === 1);

  const post = (route: string, body: object): Promise<Response> =>
    board.fetch(
      new Request(`http://127.0.0.1:2390/?route=${route}`, {
        method: 'POST',
        headers: { 'content-type': 'application/json', 'x-conclave-token': token },
        body: JSON.stringify(body),
      }),
    );

  /** Returns the lines of a feed up to its first value or error. */
  const feedText = async (name: string, subject: object): Promise<string> => {
    const response = await post('watch', { feeds: [{ name, subject }] });
    let lines = '';
    for await (const chunk of response.body ?? []) {
      lines += Buffer.from(chunk).toString();
      if (/"feed":0.*\n/.test(lines)) break;
    }
    return lines;
  };

  /** Returns each output by the way to get it. */
  async function everything(): Promise<Map<string, string>> {
    const found = new Map<string, string>();
    const { kvs } = await client.list(prefix(''));
    const named = { name: 'cart', project: 'cart', target, path, folder: { key: '', keyBase64: null }, key: 'cart', text: 'cart' };
    const settingFeeds = ['settings', 'trialProcesses', 'progress', 'settingHistory'];
    for (const name of Object.keys(feeds)) found.set(`feed ${name}`, await feedText(name, settingFeeds.includes(name) ? target : named));
    for (const { key } of kvs) found.set(`feed key ${key}`, await feedText('key', { key, keyBase64: null, isWhole: true }));
    for (const [name] of Object.entries(calls).filter(([, { need }]) => need === 'read'))
      for (const given of [named, { ...named, text: undefined }, { ...named, key: `conclave/config/1/service/default/cart/${path}` }])
        found.set(`call ${name} ${JSON.stringify(given)}`, await (await post(name, given)).text());
    const lines = [
      'doctor',
      'apps',
      'apps cart',
      'changes',
      'config',
      'config show cart',
      `config get cart ${path}`,
      `config why cart ${path}`,
    ];
    lines.push('config history cart', 'config progress cart', 'config export cart', 'get --prefix conclave/');
    lines.push('config show shared', 'leases', `tree ${copies}`);
    for (const { key } of kvs.filter((one) => one.key.startsWith(copies)))
      lines.push(`get ${key}`, `history ${key}`, `put ${key} other --dry-run`, `del ${key} --dry-run`);
    for (const line of lines.flatMap((one) => [one, `${one} --json`])) {
      const { stdout, stderr, code } = await inProcess(line.split(' '), { url }).ended;
      expect(code, `usage of ${line}: ${stderr}`).not.toBe(2);
      found.set(`conclave ${line}`, stdout + stderr);
    }
    return found.set('webhook', posted.join());
  }

  /** Returns all versions of the reports and of the journal. */
  async function stored(): Promise<Map<string, string>> {
    const found = new Map<string, string>();
    const { revision } = await client.list('none');
    for (let at = 1n; at <= revision; at++)
      for (const { key, value, modRevision } of (await client.list(prefix('conclave/'), { revision: at })).kvs)
        if (/^conclave\/(?:journal|config\/1\/(?:schema|process))\//.test(key)) found.set(`${key} at ${modRevision}`, value);
    return found;
  }

  const set = async (name: string, value: unknown, own: { secret?: boolean } = {}) => {
    const { revision } = await ops.config.set(target, name, value, own).catch((error) => {
      expect(error).toMatchObject({ code: 'not-accepted', message: expect.not.stringContaining(planted) });
      return error.details;
    });
    return await ops.config.wait(target, { revision });
  };
  const tried = async (settings: Record<string, unknown>, own: object = {}): Promise<string> => {
    const trial = await ops.trials.start(target, settings, { ...stages, ...own });
    return await trial.result.then(JSON.stringify, (error: Error) => error.message);
  };
  /** Resolves with the last good copy, once it has a text. */
  const copyWith = async (text: string): Promise<string> => {
    const read = async (): Promise<string> => (await client.list(prefix(copies))).kvs[0]?.value ?? '';
    await eventually('the copy is saved', async () => (await read()).includes(text));
    return await read();
  };
  return { url, client, ops, set, tried, post, feedText, everything, stored, copyWith, posted, warnings };
}

const leaksIn = (found: Map<string, string>): string[] => [...found].filter(([, text]) => text.includes(planted)).map(([way]) => way);

test.each([
  { way: 'in the code', path: 'login', options: { secret: ['login'] as ['login'] }, mark: {} },
  { way: 'by its name', path: 'apiKey', options: {}, mark: {} },
  { way: 'by an operator', path: 'login', options: {}, mark: { secret: true } },
])('a secret that is marked $way is neither shown nor stored', async ({ path, options, mark }) => {
  const shop = await shopWith(path, options);
  expect(await shop.set(path, `${planted}-bad`, mark)).toMatchObject({ refused: 1 });
  await shop.set(path, secret);
  const ofOther = await shop.tried({ limit: 2 });
  expect(ofOther).toContain('fails verify: no entry for …');
  const check = () => Promise.reject(new Error(`the probe saw ${secret}`));
  const ends = [ofOther, await shop.tried({ limit: 3 }, { check }), await shop.tried({ limit: 13 })];
  ends.push(await shop.tried({ [path]: `${planted}-wrong` }), await shop.tried({ [path]: `${planted}-bad` }));
  expect(ends.join()).not.toContain(planted);
  expect(await shop.set('limit', 13)).toMatchObject({ refused: 1 });
  await shop.copyWith(secret);
  await shop.set(path, `${planted}-next`);
  await eventually('the webhook has posted the changes', () => shop.posted.join().includes('set setting limit'));
  const found = await shop.everything();
  expect(found.get('feed changes')).toContain('no entry for');
  expect(found.get(`conclave config why cart ${path}`)).toContain('(secret) in 1 process');
  expect(found.get('conclave get --prefix conclave/')).toContain(copies);
  expect(leaksIn(found)).toEqual([]);
  expect(leaksIn(await shop.stored())).toEqual([]);
  expect(JSON.stringify(shop.warnings.all)).not.toContain(planted);
});

test('the last good copy is masked even without a secret, and has no value of a file, a variable or a secret file', async () => {
  using dir = new ScratchDir('planted');
  const file = join(dir.path, 'cart.json');
  const mounted = join(dir.path, 'key');
  writeFileSync(file, JSON.stringify({ login: `${planted}-file` }));
  writeFileSync(mounted, `${planted}-mounted`);
  vi.stubEnv('CART_LOGIN', `${planted}-variable`);
  onTestFinished(() => void vi.unstubAllEnvs());
  const shop = await shopWith('login', { file, secretFiles: { apiKey: mounted }, env: { CART_LOGIN: 'login' } });
  await shop.set('limit', 4_711);
  expect(await shop.copyWith('4711')).not.toContain(planted);
  // An export has all secrets, and says so. It leaves out the copy like any key with a lease.
  expect(await inProcess(['export'], { url: shop.url }).ended).toMatchObject({ code: 0, stdout: expect.not.stringContaining(copies) });
  const ofCopy = [...(await shop.everything())].filter(([way]) => way.includes(copies));
  expect(ofCopy.length).toBeGreaterThan(1);
  expect(ofCopy.filter(([, text]) => text.includes('digest')).map(([way]) => way)).toEqual([]);
});

test('a mark that was made in another environment keeps the value out of reports', async () => {
  const shop = await shopWith('login');
  await shop.client.put('conclave/config/1/service/default/cart/login', JSON.stringify(secret));
  await shop.ops.config.set({ service: 'cart', environment: 'staging' }, 'login', 'other', { secret: true, force: true });
  expect(await shop.tried({ limit: 2 })).toContain('no entry for …');
  expect(await shop.set('limit', 13)).toMatchObject({ refused: 1 });
  expect(leaksIn(await shop.stored())).toEqual([]);
});

test('a message that was reported before the mark is shown without the value', async () => {
  const shop = await shopWith('login');
  await shop.set('login', `${planted}-bad`);
  await shop.set('login', `${planted}-bad`, { secret: true });
  expect(leaksIn(await shop.everything())).toEqual([]);
});

test('a process takes an earlier value out of its report once the path is marked', async () => {
  const shop = await shopWith('login');
  await shop.set('login', `${planted}-bad`);
  await shop.set('login', 'another', { secret: true });
  const { kvs } = await shop.client.list(prefix('conclave/config/1/process/'));
  expect(kvs.map(({ value }) => value).join()).not.toContain(planted);
});

test('a value that nobody has marked stays in the messages', async () => {
  const shop = await shopWith('login');
  const { processes } = await shop.set('login', 'plain-bad');
  expect(processes[0]?.issues).toEqual([{ path: 'login', reason: 'plain-bad is refused' }]);
  await shop.set('login', 'plain');
  expect(await shop.tried({ limit: 2 })).toContain('no entry for plain');
});

test('every command has a line that meets a planted secret, unless it shows no stored text', () => {
  const covered = [
    ...Object.keys(linesOf({ revision: '1', lease: '1', token: '1' })),
    ...Object.keys(plannedLines),
    ...withoutStoredText,
    'watch',
  ];
  expect(covered.toSorted()).toEqual([...commandPaths.keys()].toSorted());
});

test('no command, feed or webhook message shows a secret of any recipe', async () => {
  const shop = await shopWith('apiKey');
  await shop.set('apiKey', secret);
  const ids = await plantEverywhere(shop.url, shop.ops);
  const found = new Map<string, string>();

  const names = ['shop', 'broker', 'mails', 'tenants', 'api-key', `${plantedUrl}/mails`];
  const { kvs } = await shop.client.list(prefix(''));
  const about = { project: 'shop', target, path: 'apiKey', folder: { key: '', keyBase64: null }, key: 'dsn', id: ids.lease };
  const subjects = [
    {},
    target,
    { kind: 'queues' },
    ...names.map((name) => ({ ...about, name, text: name, state: 'dead', context: { targetingKey: 'ada' } })),
  ];
  for (const [at, subject] of subjects.entries()) {
    for (const name of Object.keys(feeds)) found.set(`feed ${name} ${at}`, await shop.feedText(name, subject));
    for (const [name, { need }] of Object.entries(calls))
      if (need === 'read') found.set(`call ${name} ${at}`, await (await shop.post(name, subject)).text());
  }
  for (const { key } of kvs) found.set(`feed key ${key}`, await shop.feedText('key', { key, keyBase64: null, isWhole: true }));
  const hasValue = (name: string): boolean => subjects.some((_, at) => found.get(`feed ${name} ${at}`)?.includes('"value":'));
  expect(Object.keys(feeds).filter((name) => !hasValue(name))).toEqual([]);

  const run = async (line: string, stdin: string): Promise<number | null> => {
    const { stdout, stderr, code } = await inProcess(['--timeout', '60s', ...line.split(' ')], { url: shop.url, stdin }).ended;
    found.set(`conclave ${line}`, `${found.get(`conclave ${line}`) ?? ''}${stdout}${stderr}`);
    return code;
  };
  const all = Object.entries(linesOf(ids)).flatMap(([path, lines]) =>
    lines.map((given) => {
      const [rest = '', stdin = ''] = given.split(' < ');
      return { path, rest, line: `${path} ${rest}`.trim(), stdin, options: commandPaths.get(path)?.options ?? {} };
    }),
  );
  const changes = all.filter(({ options }) => '--dry-run' in options);
  for (const { path, rest, line, stdin, options } of all) {
    const harmless = '--dry-run' in options ? `${line} --dry-run` : line;
    // A line that finds nothing to show would prove nothing.
    const code = await run(harmless, stdin);
    expect.soft([2, 3], `${harmless}: ${found.get(`conclave ${harmless}`)}`).not.toContain(code);
    // These fail: with an unknown option, and with a name that resembles one with a secret.
    await run(`${path} --pasword=${planted} ${rest}`.trim(), stdin);
    if (rest !== '') await run(harmless.replace(`${path} `, `${path} ${plantedUrl.replace(planted, 'hunter3')}/`), stdin);
  }
  for (const [path, rest] of Object.entries(plannedLines))
    await run([path, rest, '--dry-run' in (commandPaths.get(path)?.options ?? {}) && '--dry-run'].filter(Boolean).join(' '), '');
  const watching = inProcess(['watch', '--prefix', '', '--from', '1', '--timeout', '60s'], { url: shop.url });
  await watching.until('db/password');
  watching.signal('SIGINT');
  found.set('conclave watch', watching.stdout + watching.stderr);
  // Without a terminal, a command shows its question and fails. One that asks nothing makes its change.
  for (const { line, stdin, options } of changes) if ('-y, --yes' in options) await run(line, stdin);
  for (const { line, stdin } of changes) await run(`${line} --yes`, stdin);
  for (const line of ['changes --limit 200', 'doctor', 'apps shop']) await run(line, '');

  await shop.ops.counters.set('last', 1);
  await eventually('the webhook has posted all changes', () => shop.posted.join().includes('counter last'));
  await eventually('the webhook has posted a finding', () => shop.posted.join().includes('dead letter'));
  found.set('webhook', shop.posted.join('\n'));
  const leaks = [...found].flatMap(([way, text]) => text.match(new RegExp(`.{0,60}${planted}`))?.map((place) => `${way}: ${place}`) ?? []);
  expect(leaks).toEqual([]);
});
