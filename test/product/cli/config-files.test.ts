// Tests of `conclave config export` and `import`, within this process. The tests of the operations cover the rules.
import { readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { beforeEach, expect, test } from 'vitest';
import { inProcess, wordsOf } from './conclave.ts';
import { setUpStore } from './set-up-store.ts';

const { url, client, scratch } = await setUpStore('config-files');
let tests = 0;
beforeEach(() => void tests++);

const run = (line: string, stdin = '') => inProcess([...wordsOf(line), '--namespace', `test-${tests}`], { url, stdin }).ended;
const failed = (code: number, text: string) => ({ code, stderr: expect.stringContaining(text) });

test.each(['shared', 'environment/prod', 'cart', 'cart --instance cart-7'])('exports and imports the layer %s', async (layer) => {
  const file = join(scratch.path, `${tests}.json`);
  expect(await run(`config import ${layer} - --yes`, 'b: [1]\na: {c: x}')).toMatchObject({ code: 0 });
  expect((await run(`config export ${layer}`)).stdout).toBe('a:\n  c: x\nb:\n  - 1\n');
  await run(`config export ${layer} --output ${file}`);
  expect(readFileSync(file, 'utf8')).toBe((await run(`config export ${layer} --json`)).stdout);
  expect(await run(`config import ${layer} ${file} --prune --dry-run --exit-code`)).toMatchObject({ code: 0 });
});

test.each([
  ['', /deletes 1 of them:\n {2}a: 1 → 2\n {2}b: 1 → \(none\)\n {2}password: \(secret\) → \(secret\)/],
  [' --json', /"path": ?"b",\s*"action": ?"delete",\s*"old": ?"1"/],
])('shows values and deletions, and no secret, in a dry run%s', async (option, expected) => {
  await run('config import cart - --yes', 'a: 1\nb: 1\npassword: hunter2');
  const ended = await run(`config import cart - --prune --dry-run --exit-code${option}`, 'a: 2\npassword: hunter3');
  expect(ended).toMatchObject({ code: 13, stdout: expect.stringMatching(expected) });
  expect(ended.stdout + ended.stderr).not.toContain('hunter');
});

test('refuses a reference to a variable, unless it is forced or already stored', async () => {
  const file = `password: \${DB}`;
  const refused = await run('config import cart - --yes', file);
  expect(refused).toMatchObject({ code: 2, stderr: expect.stringMatching(/password refers to a variable.*--force/) });
  expect(await run('config import cart - --yes --force', file)).toMatchObject({ code: 0 });
  expect(await run('config import cart - --yes', file)).toMatchObject({ code: 0 });
});

test('reads a file however it was saved', async () => {
  const file = join(scratch.path, 'windows.yaml');
  writeFileSync(file, Buffer.from('\ufeffa: |\r\n  ä\r\n  b\r\n', 'utf16le'));
  await run(`config import cart ${file} --yes`);
  expect((await run('config export cart')).stdout).toBe('a: "ä\\nb\\n"\n');
});

test.each([
  ['', 'a: 1', failed(7, 'pass --yes')],
  [' --exit-code', 'a: 1', failed(2, '--exit-code needs --dry-run')],
  [' --yes', 'a: 1\na: 2', failed(2, 'the input, line 2')],
  [' --yes --stages 1', 'a: 1', failed(2, 'no process of cart reports')],
])('writes nothing after "import%s" of %j', async (options, text, expected) => {
  expect(await run(`config import cart -${options}`, text)).toMatchObject(expected);
  expect(await run('config export cart')).toMatchObject({ code: 3 });
});

test('keeps the names of settings in its errors, also those that options of the SDK have', async () => {
  await run('config import cart - --yes', 'deadlineMs: 1\ntls: {servername: a}');
  expect(await run('config import cart - --prune --yes', '# empty')).toMatchObject(failed(2, 'deadlineMs, tls.servername'));
});

test('"config get" answers as "config why" does, and a service may still be called get', async () => {
  await run('config import get - --yes', 'limit: 725');
  const { stdout } = await run('config why get limit --json');
  expect(await run('config get get limit --json')).toMatchObject({ code: 0, stdout });
  const afterDashes = inProcess(['config', '--namespace', `test-${tests}`, '--', 'get'], { url });
  expect(await afterDashes.ended).toMatchObject({ code: 0, stdout: expect.stringContaining('725') });
  expect(await run('config get')).toMatchObject({ code: 2 });
});

test('an undo after a pipeline says that it reverts only the prune, and names the command for the rest', async () => {
  await run('config import cart - --yes --reason first', 'a: 1\nb: 1');
  await run('config import cart - --yes --reason second', 'a: 2');
  expect(await run('config undo cart --dry-run')).toMatchObject({ code: 0, stdout: expect.not.stringContaining('prune') });
  await run('config import cart - --prune --yes --reason second', 'a: 2');
  expect((await run('config undo cart --dry-run')).stdout).toContain('prune');
  const { stdout } = await run('config undo cart --yes');
  expect(stdout).toContain('Only this import is undone');
  await run(`${/changes undo \d+/.exec(stdout)?.[0]} --yes`);
  expect((await run('config export cart')).stdout).toBe('a: 1\nb: 1\n');
});

test('an undo says why a change by another client is unknown after a compaction', async () => {
  const { revision } = await client.put(`test-${tests}/conclave/config/1/service/default/cart/a`, '1');
  expect(await run(`changes undo ${revision} --dry-run`)).toMatchObject({ code: 0 });
  await run('put unrelated x');
  await run('compact --yes');
  expect(await run(`changes undo ${revision} --yes`)).toMatchObject(failed(3, 'compacted'));
});

test('reports drift, and does not prune, while an imported setting that looks secret is missing from the file', async () => {
  await run('config import cart - --yes', 'a: 1\nauthorization: {admins: [eve]}');
  const drift = () => run('config import cart - --prune --dry-run --exit-code', 'a: 1');
  expect(await drift()).toMatchObject({ code: 13, stderr: expect.stringMatching(/config unset.*config set --secret/s) });
  expect(await run('config import cart - --prune --yes', 'a: 1')).toMatchObject(failed(6, 'nothing was written'));
  await run('config set --secret cart authorization.admins ["eve"]');
  expect(await drift()).toMatchObject({ code: 0 });
});

test('without --env, changes the environment in which the service has reported', async () => {
  const report = (environment: string) => run(`put conclave/config/1/schema/${environment}/cart/1`, '{"schema":{},"layers":[]}');
  const set = async (value: number) => (await run(`config set cart limit ${value}`)).stdout;
  expect(await set(1)).toContain('service/default/cart');
  await report('prod');
  expect(await set(2)).toContain('service/prod/cart');
  await report('test');
  expect(await run('config set cart limit 3')).toMatchObject(failed(2, 'default, prod, test: name one with --env'));
});
