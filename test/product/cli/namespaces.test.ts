// Runs the commands of root on a store whose logins are all in namespaces.
import { operations } from '@conclave/recipes/operations';
import { connect } from '@conclave/sdk';
import { startServer } from '@conclave/server';
import { afterAll, beforeAll, expect, test } from 'vitest';
import { inProcess } from './conclave.ts';

const server = await startServer({ listen: 'http://127.0.0.1:0', bcryptCost: 4, log: false });
const rootUrl = `etcd://root:secret@${server.endpoints[0]}`;
const start = (line: string, url = rootUrl, stdin = '') => inProcess([...line.split(' '), '--timeout', '60s'], { url, stdin });
const run = (line: string, url?: string, stdin?: string) => start(line, url, stdin).ended;
const both = 'in the namespaces "production/", "staging/"';
let readerUrl: string;

beforeAll(async () => {
  await using client = await connect({ endpoints: server.endpoints, deadlineMs: 60_000 });
  const production = operations(client.namespace('production/'), { client });
  const { credentials } = await production.access.add('grace', { kind: 'read-only' });
  readerUrl = `etcd://grace:${credentials?.password}@${server.endpoints[0]}/production`;
  await production.flags.import('shop', { flags: { dark: true } });
  await operations(client.namespace('staging/'), { client }).access.add('grace', { kind: 'read-only' });
  await client.users.add('root', { password: 'secret' });
  await client.users.grantRole('root', 'root');
  await client.auth.enable();
}, 120_000);
afterAll(() => server.close());

test.for([
  ['access list', 0, both],
  ['doctor', 0, both],
  ['services --json', 0, both],
  ['jobs nightly', 3, both],
  ['get greeting', 3, both],
  ['access remove grace --yes', 3, `but has access ${both}`],
  ['access list --namespace staging', 0, 'in the namespace "production/"'],
  ['doctor --namespace staging', 0, 'in the namespace "production/"'],
  ['flags list --namespace staging --json', 0, 'in the namespace "production/"'],
] as const)('"%s" names the other namespaces with logins', async ([line, code, text]) => {
  expect(await run(line)).toMatchObject({ code, stderr: expect.stringContaining(text) });
});

test('a watch names the other namespaces while it runs', async () => {
  await start('services --watch').until(both);
});

test.for(['flags list --namespace production', 'alarms', 'tree'])('"%s" names no other namespace', async (line) => {
  expect(await run(line)).toMatchObject({ code: 0, stderr: '' });
});

test('a user without the role root hears of no other namespace', async () => {
  expect(await run('services', readerUrl)).toMatchObject({ code: 0, stderr: '' });
});

test('names the user of a second namespace, and the access that a removal leaves', async () => {
  const { stdout: url } = await run('access add ada --operator --namespace production');
  expect((await run('access add ada --operator --namespace staging')).stderr).toContain('log in as "ada.2"');
  expect((await run('access remove ada --yes --namespace staging')).stderr).toContain('still has access in the namespace "production/"');
  expect((await run('put a b', url.trim())).code).toBe(0);
  expect((await run('access remove ada --yes --namespace production')).stderr).not.toContain('still has');
});

test('names a user that was made by hand, which a removal of access leaves', async () => {
  await run('roles add flags');
  await run('users add pat --role flags', rootUrl, 'password');
  expect(await run('access remove pat --yes')).toMatchObject({ code: 3, stderr: expect.stringContaining('users remove pat') });
});

test('a webhook with a read-only login suggests a command whose login works', async () => {
  const line = 'ui --port 0 --webhook-file -';
  const hook = `http://${server.endpoints[0]}/hook`;
  const { code, stderr } = await run(line, readerUrl, hook);
  expect(code).toBe(5);
  const { stdout: url } = await run(/"conclave (access add .*?)"/.exec(stderr)?.[1] ?? '');
  await start(line, url.trim(), hook).until('Ctrl-C');
});
