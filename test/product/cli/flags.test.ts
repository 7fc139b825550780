// Tests of what the command says about declared flags, imports and plain values.

import { once } from 'node:events';
import { readFileSync } from 'node:fs';
import { type AddressInfo, createConnection, createServer, type Socket } from 'node:net';
import { join } from 'node:path';
import { flags } from '@conclave/recipes';
import { connect, prefix } from '@conclave/sdk';
import { launchServer, ScratchDir } from '@conclave/testkit';
import { beforeAll, beforeEach, expect, onTestFinished, test } from 'vitest';
import { hasTerminal, inProcess, inTerminal } from './conclave.ts';

let server: Awaited<ReturnType<typeof launchServer>>;
let tests = 0;
beforeAll(async () => {
  server = await launchServer();
  return () => server[Symbol.asyncDispose]();
});
beforeEach(() => void tests++);

const url = (): string => `etcd://${server.address}/test-${tests}`;
const run = (line: string, stdin = '') => inProcess(line.split(' '), { url: url(), stdin }).ended;

test('lists the applications that declare a flag, and where the code and the store differ', async () => {
  await using client = await connect(url(), { identity: { application: 'cart' } });
  await flags(client, 'shop', { defaults: { dark: false, size: 20 }, report: true });
  const listed = async (): Promise<string> => (await run('flags list shop')).stdout;
  await expect.poll(listed, { timeout: 60_000 }).toMatch(/dark in shop: it does not exist.* cart \(boolean\)/);
  for (const name of ['dark', 'size', 'old']) await run(`flags create shop ${name}`);
  const all = await listed();
  expect(all).toMatch(/DECLARED BY\nshop +dark .* cart\n/);
  expect(all).toMatch(/differ:\n {2}old in shop: no application declares it.*\n {2}size in shop: its type is boolean.* cart \(number\)/);
  expect((await run('flags show shop size')).stdout).toMatch(/Declared by +cart\nIn the code +its type is boolean/);
  expect(JSON.parse((await run('flags show shop dark --json')).stdout)).not.toHaveProperty('mismatches');
});

test('the preview of an import shows both values and sentences, and deletions', async () => {
  await run('flags import shop -', 'flags: { size: 20, dark: { rollout: { users: [ada] } }, old: blue }');
  const { stdout } = await run('flags import shop - --prune --dry-run', 'flags: { size: 30, dark: true }');
  expect(stdout).toMatch(/size: 20 → 30\n +Before +20 for everyone.*\n +After +30 for everyone/);
  expect(stdout).toMatch(/dark: .*\n +Before +On for the user "ada".*\n +After +On for everyone/);
  expect(stdout).toMatch(/old: removed.*\n +Before .*"blue"/);
});

test('--exit-code tells whether a file differs, and needs --dry-run', async () => {
  const file = 'flags: { dark: true }';
  expect((await run('flags import shop - --exit-code', file)).code).toBe(2);
  expect((await run('flags import shop - --dry-run --exit-code', file)).code).toBe(13);
  expect((await run('flags import shop - --dry-run', file)).code).toBe(0);
  await run('flags import shop -', file);
  expect((await run('flags import shop - --dry-run --exit-code', file)).code).toBe(0);
  expect((await run('flags import shop - --dry-run --exit-code', 'flags: { dark: false }')).code).toBe(13);
});

test('an import stops at changes by hand, and with --overwrite warns of those that it replaces', async () => {
  await run('flags import shop -', 'flags: { dark: true, size: 20, gone: 1, raw: 1, kept: true }');
  await run('flags rollout shop dark 5 --by bob --reason incident-7');
  await run('flags remove shop gone --by eve --yes');
  await run('flags describe shop kept stays');
  await run('put conclave/flags/1/shop/flag/raw {}');
  const file = 'flags: { dark: true, size: 30, gone: 1, raw: 1, kept: true }';
  const { manualChanges } = JSON.parse((await run('flags import shop - --dry-run --json', file)).stdout);
  expect(manualChanges).toMatchObject([
    { name: 'dark', by: 'bob', reason: 'incident-7' },
    { name: 'gone', by: 'eve', reason: null },
    { name: 'raw', at: null },
  ]);
  expect((await run('flags import shop - --yes', file)).code).toBe(6);
  const { code, stderr } = await run('flags import shop - --yes --overwrite', file);
  expect(code).toBe(0);
  expect(stderr).toMatch(/warning: the flag dark was changed outside an import, by bob at .* \(incident-7\).*put it into the file/);
  expect(stderr).toMatch(/the flag gone was changed.*to keep it, delete the flag from the file/);
  expect((await run('flags import shop - --yes', 'flags: { dark: false }')).stderr).toBe('');
});

test('an import that creates a project says so, and names a similar one', async () => {
  const first = await run('flags import shop -', 'flags: { dark: true }');
  expect(first).toMatchObject({ stdout: expect.stringContaining('in the new project shop'), stderr: '' });
  expect((await run('flags import shop -', 'flags: { size: 1 }')).stdout).not.toContain('new project');
  const { stdout, stderr } = await run('flags import shops - --dry-run --json', 'flags: { dark: true }');
  expect(JSON.parse(stdout)).toMatchObject({ isNewProject: true, similarProject: 'shop' });
  expect(stderr).toContain('the project shops is new, and shop exists');
});

test('a login that may not read the journal can add flags, and needs --overwrite to replace one', async () => {
  await using guarded = await launchServer();
  await using client = await connect(guarded.address);
  await client.roles.add('ci');
  for (const start of ['conclave/flags/1/shop/', 'conclave/flag-changes/1/shop/'])
    await client.roles.grantPermission('ci', { type: 'readwrite', target: prefix(start) });
  for (const name of ['ci', 'root']) {
    await client.users.add(name, { password: 'secret' });
    await client.users.grantRole(name, name);
  }
  await client.auth.enable();
  const importing = (stdin: string, more = '') =>
    inProcess(`flags import shop - --yes${more}`.split(' '), { url: `etcd://ci:secret@${guarded.address}`, stdin }).ended;
  expect((await importing('flags: { dark: true }')).code).toBe(0);
  expect((await importing('flags: { dark: false }')).stderr).toMatch(/nothing was written.*conclave\/journal.*overwrite/);
  expect(await importing('flags: { dark: false }', ' --overwrite')).toMatchObject({
    code: 0,
    stderr: expect.stringContaining('may not read the journal'),
  });
  expect((await importing('flags: { dark: true }', ' --protect-manual')).stderr).toMatch(/nothing was written.*conclave\/journal/);
});

test('an import warns if it removes a declared flag or changes its type, and not if it changes its value', async () => {
  await run('flags import shop -', 'flags: { dark: true, size: 20, old: true }');
  await using client = await connect(url(), { identity: { application: 'cart' } });
  await flags(client, 'shop', { defaults: { dark: true, size: 20 }, report: true });
  await expect.poll(async () => (await run('flags list shop')).stdout, { timeout: 60_000 }).toContain('cart');
  const { stderr } = await run('flags import shop - --prune --dry-run', 'flags: { dark: { rollout: { values: { on: a, off: b } } } }');
  expect(stderr).toContain('dark is declared by cart, and the import changes its type from boolean to string');
  expect(stderr).toContain('size is declared by cart, and the import removes it');
  expect((await run('flags import shop - --prune --dry-run', 'flags: { dark: false, size: 5 }')).stderr).not.toContain('warning');
});

test('a dry run and an export name a killed flag', async () => {
  await run('flags import shop -', 'flags: { dark: true }');
  await run('flags kill shop dark --yes');
  expect((await run('flags import shop - --dry-run', 'flags: { dark: true }')).stderr).toContain('dark is killed, and stays so');
  expect((await run('flags export shop')).stderr).toContain('dark is killed, so the file disables it');
});

const definitionOf = async (name: string): Promise<unknown> =>
  JSON.parse((await run(`flags show shop ${name} --json`)).stdout).flags[0].definition;

test.each(['30', '-5', '-0.5', '0.50', '1e3', '007', '0x1f', 'true', 'False', '"on"', 'blue', '1.2.3', '"30"', '"true"', '""'])(
  'set reads the value %s as a file does',
  async (value) => {
    await run('flags import shop -', `flags:\n  imported: ${value}`);
    expect(await run(`flags set shop size ${value}`)).toMatchObject({ code: 0, stdout: expect.stringContaining('Created size') });
    expect(await definitionOf('size')).toEqual(await definitionOf('imported'));
  },
);

test.each([
  ['size big --yes', /has the type number.*type string: pass a number/],
  ['dark 1 --yes', 'pass true or false'],
  ['color 30 --yes', `'"30"'`],
  ['size 30 --percent 5', 'not both'],
  ['fresh off', 'pass true or false'],
  ['color ', 'it is empty'],
  ['color null', 'not a boolean, a number or a text'],
  ['color {"a":1}', '--file'],
  ['size 12345678901234567890', 'too large'],
  ['size --file - --yes', 'must be an object'],
])('set refuses "%s", and writes nothing', async (words, message) => {
  const file = 'flags: { size: 20, dark: true, color: blue }';
  await run('flags import shop -', file);
  const { code, stderr } = await run(`flags set shop ${words}`, 'true');
  expect(stderr).toMatch(message);
  expect(code).toBe(2);
  expect((await run('flags import shop - --dry-run --exit-code', file)).code).toBe(0);
});

test('a value replaces another without a question, as a change by hand that can be undone', async () => {
  await run('flags import shop -', 'flags: { size: 20 }');
  expect(JSON.parse((await run('flags set shop size 20 --json')).stdout)).toEqual({ revision: '0' });
  expect(JSON.parse((await run('flags set shop size 40 --dry-run --json')).stdout).definition.variants).toEqual({ fixed: 40 });
  expect((await run('flags set shop size 30 --by bob')).code).toBe(0);
  expect((await run('flags history shop size')).stdout).toMatch(/bob .*20.* → .*30/);
  expect((await run('flags import shop - --protect-manual --yes', 'flags: { size: 20 }')).stderr).toContain('made by hand');
  await run('flags undo shop size --yes');
  expect(await definitionOf('size')).toMatchObject({ variants: { fixed: 20 } });
  expect((await run('flags set shop sise 30')).stderr).toContain('sise is new, and size exists');
});

test.each([
  ['{ rollout: { users: [ada] } }', 'Its targeting is dropped'],
  ['{ state: DISABLED, variants: { on: true }, defaultVariant: on }', 'becomes enabled'],
])('a value replaces the flag %s only after a confirmation', async (flag, reason) => {
  await run('flags import shop -', `flags: { dark: ${flag} }`);
  const before = await definitionOf('dark');
  expect(await run('flags set shop dark true --json')).toMatchObject({ code: 7, stdout: '', stderr: expect.stringContaining(reason) });
  expect(await definitionOf('dark')).toEqual(before);
  await run('flags set shop dark true --yes');
  expect((await run('flags list shop')).stdout).toMatch(/enabled +always on/);
});

test('a value revives no killed flag, also if that was removed', async () => {
  await run('flags set shop size 20');
  await run('flags kill shop size');
  expect((await run('flags set shop size big')).stderr).toContain('has the type number');
  expect((await run('flags set shop size 30')).stderr).toContain('size is killed');
  await run('flags remove shop size --yes');
  expect((await run('flags set shop size 40')).code).toBe(0);
  expect((await run('flags list shop')).stdout).toContain('callers get the default in their code; always 40 once revived');
});

test('a short export is YAML only for a YAML file, and the default export stays that of flagd', async () => {
  using dir = new ScratchDir('export');
  await run('flags import shop -', 'flags: { dark: { rollout: { users: [ada], percent: 25 } }, word: "off" }');
  const exported = async (name: string, ...more: string[]): Promise<string> => {
    await inProcess(['flags', 'export', 'shop', '--yes', '--output', join(dir.path, name), ...more], { url: url() }).ended;
    return readFileSync(join(dir.path, name), 'utf8');
  };
  for (const name of ['a.yaml', 'b.YML'])
    expect(await exported(name, '--short')).toBe('flags:\n  dark:\n    rollout:\n      users: [ada]\n      percent: 25\n  word: "off"\n');
  const short = { flags: { dark: { rollout: { users: ['ada'], percent: 25 } }, word: 'off' } };
  expect(JSON.parse(await exported('c.json', '--short'))).toEqual(short);
  expect(JSON.parse((await run('flags export shop --short')).stdout)).toEqual(short);
  expect(JSON.parse(await exported('d.yaml'))).toHaveProperty('$schema');
});

/** Stores a flag that is on, and the reports of its applications. */
async function declare(reports: Readonly<Record<string, object>>): Promise<void> {
  await run('flags set shop pay true');
  await using client = await connect(url());
  for (const [application, more] of Object.entries(reports))
    await client.put(`conclave/flag-reports/1/shop/${application}`, JSON.stringify({ flags: { pay: 'boolean' }, ...more }));
}

test('a kill takes the report of an older release as unknown, and keeps its JSON', async () => {
  await declare({ old: {}, odd: { defaults: { pay: 'true' } }, web: { defaults: { pay: false } } });
  expect((await run('flags kill shop pay --dry-run')).stdout).toContain('it is off for everyone');
  const { stdout, stderr, code } = await run('flags kill shop pay --json');
  expect(stderr).toBe('');
  expect(JSON.parse(stdout)).toEqual({ revision: expect.stringMatching(/^[1-9]/) });
  expect(code).toBe(0);
});

test('an import says that a killed flag stays off', async () => {
  await declare({ cart: { defaults: { pay: true } } });
  expect((await run('flags kill shop pay')).stderr).toBe('');
  const warning = 'pay is killed, and stays so until you revive it: it is off for everyone';
  expect((await run('flags import shop - --yes --overwrite', 'flags: { pay: false }')).stderr).toContain(warning);
  expect((await run('flags import shop - --yes', 'flags: { pay: false }')).stderr).toBe('');
});

test('an import that disables a flag warns only if its default is true', async () => {
  const file = 'flags: { pay: { state: DISABLED, variants: { on: true, off: false }, defaultVariant: "off" } }';
  await declare({ web: { defaults: { pay: false } } });
  expect((await run('flags import shop - --dry-run', file)).stderr).not.toContain('disables');
  await declare({ cart: { defaults: { pay: true } } });
  expect((await run('flags import shop - --dry-run', file)).stderr).toContain(
    'disables pay, so callers get the default in their code (cart',
  );
});

test('a preview says that a killed flag is off, and the history that a disabled one gives the default', async () => {
  await run(
    'flags import shop -',
    'flags: { pay: true, old: { state: DISABLED, variants: { on: true, off: false }, defaultVariant: "off" } }',
  );
  await run('flags kill shop pay');
  expect((await run('flags set shop pay false --dry-run')).stdout).toContain('Off for everyone while the flag is killed');
  expect((await run('flags history shop')).stdout).toContain('Everyone gets the default');
});

test.for(['create shop pay --percent 5', 'set shop pay --percent 5 --yes', 'set shop pay true', 'revive shop pay'])(
  'the kill of a removed flag is listed, and "flags %s" works',
  async (line) => {
    for (const step of ['set shop pay true', 'kill shop pay', 'remove shop pay --yes']) await run(`flags ${step}`);
    expect((await run('flags')).stdout).toMatch(/pay +killed.* off for everyone; the flag is removed/);
    expect((await run('flags eval shop pay')).stdout).toMatch(/pay +false/);
    expect((await run(`flags ${line}`)).code).toBe(0);
  },
);

test('a kill reads no report before its write, and ends although the store then hangs', async () => {
  await declare({ cart: { defaults: { pay: true } } });
  const [host, port] = server.address.split(':');
  const sockets: Socket[] = [];
  // Passes nothing on from the first request for a report.
  let isHung = false;
  const proxy = createServer((socket) => {
    const store = createConnection(Number(port), host);
    sockets.push(socket, store);
    for (const end of [socket, store]) end.on('error', () => end.destroy());
    store.pipe(socket);
    socket.on('data', (chunk: Buffer) => {
      isHung ||= chunk.includes('flag-reports');
      if (!isHung) store.write(chunk);
    });
  });
  await once(proxy.listen(0, '127.0.0.1'), 'listening');
  onTestFinished(() => {
    for (const socket of sockets) socket.destroy();
    proxy.close();
  });
  const through = url().replace(server.address, `127.0.0.1:${(proxy.address() as AddressInfo).port}`);
  const { stdout, stderr, code } = await inProcess(['flags', 'kill', 'shop', 'pay'], { url: through }).ended;
  expect(stdout).toMatch(/^Killed pay in shop.*\nUntil it is revived, it is off for everyone/);
  expect(stderr).toBe('');
  expect(code).toBe(0);
  expect((await run('flags list shop')).stdout).toContain('killed by');
});

test('a user who may not read the reports can kill a flag', async () => {
  await using own = await launchServer();
  await using client = await connect(own.address);
  await (await flags(client, 'shop')).set('pay', true);
  await client.roles.add('oncall');
  for (const start of ['flags/', 'flag-changes/', 'journal/'])
    await client.roles.grantPermission('oncall', { type: 'readwrite', target: prefix(`conclave/${start}`) });
  for (const name of ['oncall', 'root']) {
    await client.users.add(name, { password: 'secret' });
    await client.users.grantRole(name, name);
  }
  await client.auth.enable();
  const { stdout, stderr, code } = await inProcess(['flags', 'kill', 'shop', 'pay'], { url: `etcd://oncall:secret@${own.address}` }).ended;
  expect(stdout).toContain('Killed pay in shop');
  expect(stderr).toBe('');
  expect(code).toBe(0);
});

test.runIf(hasTerminal)('a kill during the question stops the write of a value', async () => {
  await run('flags create shop dark --percent 10');
  const asking = inTerminal(['flags', 'set', 'shop', 'dark', 'true'], { url: url() });
  await asking.until('[y/N]');
  await run('flags kill shop dark');
  asking.type('y\r');
  expect((await asking.ended).stdout).toContain('nothing was written');
  expect((await run('flags list shop')).stdout).toContain('off for everyone; 10% once revived');
});

test('lists show a plain value as text', async () => {
  await run('flags import shop -', 'flags: { size: 725, label: "725", odd: "$& \\e[2J\\u202e" }');
  const { stdout } = await run('flags shop');
  expect(stdout).toMatch(/size +enabled +always 725 /);
  expect(stdout).toMatch(/label +enabled +always "725" /);
  expect(stdout).toContain(String.raw`always "$& \u001b[2J\u202e"`);
  expect((await run('flags show shop odd')).stdout).toContain(String.raw`"$& \u001b[2J\u202e" for everyone.`);
});

test('a rollout of 0.8.0 is no drift and no change by hand, and an import upgrades it', async () => {
  const file = 'flags: { beta: { rollout: { when: { id: 42, roles: { not: guest }, teams: { contains: 7 } } } } }';
  await run('flags import shop -', file);
  const current = (await definitionOf('beta')) as { targeting: { if: unknown[] } };
  const shown = async (): Promise<unknown> => [
    (await run('flags export shop --short')).stdout,
    JSON.parse((await run('flags show shop beta --json')).stdout).flags[0].audience,
  ];
  const before = await shown();
  const and = [{ in: [{ var: 'id' }, [42]] }, { '!': [{ in: [{ var: 'roles' }, ['guest']] }] }, { in: [7, { var: ['teams', ''] }] }];
  const old = JSON.stringify({ ...current, targeting: { if: current.targeting.if.with(0, { and }) } });
  await run('flags set shop beta --file - --yes', old);
  expect(await shown()).toEqual(before);
  expect((await run('flags import shop - --dry-run --exit-code', file)).code).toBe(0);
  expect((await run('flags import shop -', file)).stdout).toContain('Upgraded the rule of beta');
  expect(await definitionOf('beta')).toEqual(current);
  expect((await run('flags import shop -', `{"flags":{"beta":${old}}}`)).stdout).toContain('nothing was changed');
  await run('flags set shop beta --file - --yes', old);
  expect((await run('flags import shop - --yes', file.replace('42', '43'))).code).toBe(0);
});

test('a removal, an undo, an import and a revival say that they turn a feature on, and where', async () => {
  const turnsOn = 'This turns pay on for everyone, where the default in the code is true: cart declares true.';
  const warningsOf = async (line: string, stdin?: string): Promise<string> => (await run(line, stdin)).stderr;
  await declare({ web: { defaults: { pay: false } } });
  await run('flags set shop pay false --yes');
  expect(await warningsOf('flags remove shop pay --dry-run')).not.toContain('turns');
  await declare({ cart: { defaults: { pay: true } } });
  await run('flags set shop pay true --yes');
  expect(await warningsOf('flags remove shop pay --yes')).not.toContain('turns');

  await run('flags set shop pay false');
  expect(await warningsOf('flags undo shop pay --dry-run')).toContain(turnsOn);
  expect(await warningsOf('flags import shop - --prune --dry-run', 'flags: { other: 1 }')).toContain(turnsOn);
  expect(await warningsOf('flags remove shop pay --yes --json')).toContain(turnsOn);

  await run('flags set shop pay true');
  await run('flags kill shop pay');
  expect((await run('flags undo shop pay --dry-run')).stdout).toContain('This turns pay on. On for everyone.');
  expect(await warningsOf('flags remove shop pay --yes')).not.toContain('turns');
  expect(await warningsOf('flags revive shop pay')).toContain(turnsOn);
});
