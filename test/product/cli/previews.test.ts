// Tests of what dry runs, questions and the history say about a change, and of the commands that they suggest.
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { register, rollout } from '@conclave/recipes';
import { shards } from '@conclave/recipes/kit';
import { connect } from '@conclave/sdk';
import { launchServer, ScratchDir } from '@conclave/testkit';
import { beforeAll, beforeEach, expect, test } from 'vitest';
import { inProcess, wordsOf } from './conclave.ts';

let server: Awaited<ReturnType<typeof launchServer>>;
let tests = 0;
beforeAll(async () => {
  server = await launchServer();
  return () => server[Symbol.asyncDispose]();
});
beforeEach(() => void tests++);

const url = (): string => `etcd://${server.address}/test-${tests}`;
const run = (line: string) => inProcess(wordsOf(line), { url: url() }).ended;
const long = 'x'.repeat(100);
const users = Array.from({ length: 40 }, (_, at) => `user${at}`).join(',');
const db = ['config set cart db.host main', 'config set cart db.password hunter2'];
const flag = 'flags create shop dark --when country=at';

test.each<[string, readonly string[], RegExp]>([
  [
    'config set cart db {"pool":2} --dry-run --force',
    db,
    /db.host: main → \(none\).*db.password: \(secret\) → \(none\).*"pool":2.*deletes db.host, db.password/s,
  ],
  ['config set cart db {"pool":2}', db, /nothing was written: db.password.*--force/],
  ['config set cart db {"pool":2} --dry-run', db, /would be refused: db.password/],
  ['config set cart db {"pool":2} --force', db, /deleted db.host, db.password/],
  ['config set cart db.host spare --dry-run', db, /cart.\n {2}db.host: main → spare\nIt cannot/],
  ['config unset cart db --dry-run --json', db, /"old": ?"main"/],
  ['config set cart login hunter2 --secret --dry-run', [], /login: \(none\) → \(secret\)/],
  ['config set cart db {"password":"hunter2"} --dry-run', ['config set cart db {"host":"a","password":"hunter2"}'], /deletes db.host\./],
  ['config history cart', [...db, 'config set cart db {"pool":2} --force'], /db.host: main → \(none\).*"pool":2/],
  ['config history cart', [...db, 'config unset cart db.password'], /db.password: \(secret\) → \(none\)/],
  ['config history cart', [`config set cart a ${long}1`, `config set cart a ${long}2`], /x1 → …x+2/],
  ['config undo cart', [`config set cart a {"b":"${long}","c":1}`, `config set cart a {"b":"${long}"}`], /c \(none\) → 1/],
  ['flags history shop', [flag, 'flags set shop dark --when country=at,br --yes'], /country is "at".* → .*one of "at", "br"/],
  [
    'flags undo shop',
    [`flags create shop dark --users ${users},ada`, `flags set shop dark --users ${users},bob --yes`],
    /adds "ada".*removes "bob"/,
  ],
  ['flags set shop dark --when country=br', [flag], /country is "at".*country is "br"/s],
  ['flags remove shop dark', [flag], /country is "at"/],
  ['flags revive shop dark --dry-run', [flag, 'flags kill shop dark'], /country is "at"/],
  ['flags describe shop dark new --dry-run', [`${flag} --description old`], /Before +old\n +After +new/],
  ['put a new --dry-run', ['put a old'], /Before +old\n +After +new/],
  ['put db/password hunter2 --dry-run', ['put db/password hunter2'], /Before +\(secret\)\n +After +\(secret\)/],
  ['undelete a --dry-run', ['put a old', 'del a --yes'], /After +old/],
  ['semaphores reset exports --dry-run', ['semaphores set exports 3'], /set to 3/],
  [
    'flags rollout shop dark 5 --namespace test/',
    [`${flag} --namespace test/`, 'flags kill shop dark --namespace test/'],
    /conclave --namespace test\/ flags revive shop dark/,
  ],
])('"%s" shows the change, and no secret (%#)', async (line, before, expected) => {
  for (const one of before) expect(await run(one)).toMatchObject({ code: 0 });
  const { stdout, stderr } = await run(line);
  expect(stdout + stderr).toMatch(expected);
  expect(stdout + stderr).not.toContain('hunter2');
});

test('the dry run of an import shows the changes of rules and of shared rules', async () => {
  using dir = new ScratchDir('previews');
  const file = join(dir.path, 'flags.json');
  const write = (names: string[]): void =>
    writeFileSync(
      file,
      JSON.stringify({ flags: { dark: rollout({ users: names }) }, $evaluators: { staff: { in: [{ var: 'name' }, names] } } }),
    );
  write(['ada']);
  await run(`flags import shop ${file}`);
  write(['ada', 'bob']);
  const { stdout } = await run(`flags import shop ${file} --dry-run`);
  expect(stdout).toMatch(/dark: .*the user "ada".* → .*the users "ada", "bob"/);
  expect(stdout).toMatch(/staff: .*"bob"/);
});

test('a service or group that has stopped is shown with the exit code 3, and its list with 0', async () => {
  await using client = await connect(url());
  const running = [
    await register(client, 'cart', { address: '127.0.0.1:8001', drainMs: 0 }),
    await shards(client, 'tenants', [], () => {}),
  ];
  const lines = ['services cart', 'shards tenants'];
  for (const line of lines) expect((await run(line)).code).toBe(0);
  for (const one of running) await one.close();
  for (const line of lines)
    await expect.poll(() => run(line), { timeout: 20_000 }).toMatchObject({ code: 3, stdout: expect.stringContaining('was stopped') });
  for (const line of ['services', 'shards']) expect((await run(line)).code).toBe(0);
});

test('a name that a running member has does not bring the advice to remove that member', async () => {
  const { stderr } = await run('members add default http://127.0.0.1:2390 --dry-run');
  expect(stderr).toContain('That member is running');
  expect(stderr).not.toContain('members remove');
});
