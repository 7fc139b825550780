// Tests of the commands for users, leases, backups and certificates, within this process. cluster.proof.ts has those with faults.
import { X509Certificate } from 'node:crypto';
import { chmodSync, chownSync, mkdirSync, readdirSync, readFileSync, rmSync, statSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { startServer, verifyBackup } from '@conclave/server';
import { ScratchDir, systemHas } from '@conclave/testkit';
import { onEveryTarget } from '@conclave/testkit/vitest';
import { expect, test } from 'vitest';
import { inProcess, type RunOptions } from './conclave.ts';
import { refuse } from './refuse.ts';

const failed = (code: number, text: string) => ({ code, stderr: expect.stringContaining(text) });

onEveryTarget('the commands for administration', (target) => {
  const start = (words: readonly string[], options: RunOptions = {}) =>
    inProcess([...words, '--timeout', '60s'], { url: target.server.address, ...options });
  const run = (line: string, options?: RunOptions) => start(line.split(' '), options).ended;
  const json = async (line: string) => JSON.parse((await run(`${line} --json`)).stdout);

  test('a healthy store passes, and its quota is known', async () => {
    expect(await run('doctor')).toMatchObject({ code: 0, stdout: expect.stringContaining('All is well.'), stderr: '' });
    expect(await json('status')).toMatchObject({ health: 'healthy', quotaBytes: 2 ** 31, members: [{ name: 'default', role: 'leader' }] });
    expect(await run('members remove default --yes')).toMatchObject(failed(2, 'only voting member'));
    expect(await run('defrag m9 --yes')).toMatchObject(failed(3, 'The members are default.'));
  });

  test('lists, follows and revokes leases', async () => {
    const watching = start(['leases', '--watch']);
    await watching.until('There is no lease.');
    const lease = await target.client.lease.grant({ ttlSeconds: 600 });
    await target.client.put('held/\x1b[2J', '', { lease });
    const id = lease.id.toString(16);
    await watching.until('held/\\u001b[2J');
    expect(await json('leases')).toMatchObject({ count: 1, leases: [{ id, grantedTtlSeconds: 600, keys: ['held/\x1b[2J'] }] });
    expect(await run(`leases revoke ${id}`)).toMatchObject(failed(7, 'deletes 1 key'));
    expect((await run(`leases revoke ${id} --dry-run`)).code).toBe(0);
    expect(await target.client.get('held/\x1b[2J')).toBeDefined();
    expect((await run(`leases revoke ${id} --yes`)).code).toBe(0);
    expect(await run(`leases ${id}`)).toMatchObject(failed(3, 'there is no lease'));
    expect(await run('leases zz')).toMatchObject(failed(2, 'not an id in hex'));
    watching.signal('SIGINT');
    expect((await watching.ended).code).toBe(0);
  });

  test('compacts only after a yes, and only what exists', async () => {
    const { revision } = await target.client.put('a', '1');
    await target.client.put('a', '2');
    expect((await run('compact')).code).toBe(7);
    expect(await run('compact 99999 --yes')).toMatchObject(failed(2, 'does not exist yet'));
    expect(await json('compact --keep 1 --yes')).toEqual({ compactRevision: `${revision}`, isChanged: true });
    expect(await json('compact --keep 1 --yes')).toEqual({ compactRevision: `${revision}`, isChanged: false });
    expect((await target.client.get('a', { revision }))?.value).toBe('1');
  });

  test('saves a private backup, and replaces a file only after a yes', async () => {
    using dir = new ScratchDir('backup');
    const file = join(dir.path, 'a.db');
    const { revision } = await target.client.put('a', '3');
    writeFileSync(file, 'earlier');
    expect(await run(`backup ${file}`)).toMatchObject(failed(7, 'It replaces that file'));
    expect(await json(`backup ${file} --yes`)).toMatchObject({ revision: `${revision}` });
    expect(readdirSync(dir.path)).toEqual(['a.db']);
    if (systemHas('posix')) expect(statSync(file).mode & 0o777).toBe(0o600);
    writeFileSync(file, (await run('backup -')).bytes);
    expect((await verifyBackup(file)).revision).toBe(Number(revision));
    expect(await run('backup -', { isOutputClosed: true })).toMatchObject(failed(141, 'the output is incomplete'));
    expect(await run(`backup ${dir.path}/no/a.db`)).toMatchObject(failed(1, 'no such file or folder'));
    expect(await run(`backup ${dir.path}`)).toMatchObject(failed(2, 'is a folder'));

    const { revision: latest } = await target.client.put('gone', '').then(() => target.client.delete('gone'));
    await target.client.compact(latest, { physical: true });
    expect((await run(`backup ${file} --yes`)).stdout).toContain(`verified up to revision ${latest}.`);
  });

  test('grants and revokes keys, prefixes and ranges', async () => {
    await run('roles add __proto__ --dry-run');
    expect((await run('roles add __proto__ --yes')).code).toBe(0);
    expect((await run('roles add __proto__')).code).toBe(6);
    const granted = [['a'], ['', '--prefix'], ['b', '--to', 'd'], ['x', '--to', ''], ['ä/', '--prefix']];
    for (const keys of granted) await start(['roles', 'grant', '__proto__', 'read', ...keys]).ended;
    expect(await run('roles grant __proto__ write a')).toMatchObject(failed(7, 'in place of read'));
    expect((await run('roles __proto__')).stdout.match(/(?<= read +)\S.*/g)).toEqual([
      'all keys',
      'the key "a"',
      'the keys from "b" to before "d"',
      'the keys from "x" on',
      'the prefix "ä/"',
    ]);
    expect(await run('roles revoke __proto__ ä/ --yes')).toMatchObject(failed(3, 'It has read for the prefix "ä/"'));
    for (const keys of granted) await start(['roles', 'revoke', '__proto__', ...keys, '--yes']).ended;
    expect((await target.client.roles.get('__proto__')).permissions).toEqual([]);
    expect((await run('roles remove __proto__ --yes')).code).toBe(0);
  });

  test('adds users, turns authentication on, tells a user what it lacks, and turns it off', async () => {
    const as = (user: string) => ({ env: { ETCDCTL_USER: user, CONCLAVE_PASSWORD: 'pä ss' } });
    await run('roles add shop');
    await run('roles grant shop readwrite shop/ --prefix');
    expect(await run('users add cart --role shpo', { stdin: 'x' })).toMatchObject(failed(3, 'did you mean "shop"'));
    expect(await run('users add cart')).toMatchObject(failed(2, 'the password is empty'));
    expect(await run('users add cart', { stdin: 'x'.repeat(73) })).toMatchObject(failed(2, '72 bytes'));
    expect(await run('auth enable --yes')).toMatchObject(failed(3, 'no user "root"'));
    await run('users add cart --role shop', { stdin: Buffer.from('\ufeffpä ss\r\n', 'utf16le') });
    await run('users add root', { stdin: 'pä ss\n' });
    expect(await run('users password cart', { stdin: 'other' })).toMatchObject(failed(7, 'replaces the password'));
    for (const line of ['users password cart', 'users grant cart root', 'users add eve'])
      expect(await run(`${line} --dry-run --yes`, { stdin: 'other' })).toMatchObject(failed(0, 'Dry run'));
    expect(await json('auth')).toMatchObject({ isEnabled: false });
    expect((await run('auth enable --yes')).code).toBe(0);
    expect(await json('auth')).toMatchObject({ isEnabled: true });

    expect(await run('doctor', as('cart'))).toMatchObject({
      code: 9,
      stdout: expect.stringMatching(/jobs +skipped +the user may read no keys/),
    });
    for (const line of ['users', 'defrag --yes', 'backup -'])
      expect(await run(line, as('cart')), line).toMatchObject(failed(5, 'role root'));
    for (const line of ['status', 'doctor', 'backup -']) expect(await run(line), line).toMatchObject(failed(5, 'requires a login'));
    expect((await run('jobs', as('cart'))).stderr.match(/^warning/gm)).toHaveLength(1);
    expect(
      await inProcess(['lock', 'x', '--timeout', '60s', '--', 'true'], { url: target.server.address, ...as('cart') }).ended,
    ).toMatchObject(failed(5, 'readwrite x/ --prefix'));
    for (const line of ['changes undo 2', 'jobs forget a', 'config undo cart', 'flags undo shop'])
      expect(await run(line, as('cart')), line).toMatchObject(failed(5, 'grant read permission'));
    await run('roles grant shop read theirs/ --prefix', as('root'));
    const stdin = '{"key":"shop/a","value":""}\n{"key":"theirs/a","value":""}';
    expect(await run('import -', { ...as('cart'), stdin })).toMatchObject(failed(5, 'the store refuses "theirs/a"'));
    expect(await run('users remove root --yes', as('root'))).toMatchObject(failed(2, 'root must stay'));
    expect((await run('status', as('nobody'))).stderr).toMatch(/^error: .*refused the login.*\n$/);
    expect((await run('auth disable --yes', as('root'))).code).toBe(0);
    expect(await json('users')).toEqual({
      users: [
        { name: 'cart', roles: ['shop'] },
        { name: 'root', roles: ['root'] },
      ],
    });
  });
});

test('a downgrade of Conclave is refused with the way to roll back', async () => {
  await using server = await startServer({ listen: 'http://127.0.0.1:0' });
  const run = (line: string) => inProcess([...line.split(' '), '--timeout', '60s'], { url: server.endpoints.join() }).ended;
  expect(await run('members downgrade 3.7.0-format1 --yes')).toMatchObject(failed(2, 'Conclave has no downgrade'));
  expect((await run('members downgrade --cancel --yes')).stdout).toContain('No downgrade was in progress.');
});

test('certs issues certificates within the life of their authority, and never overwrites one', async () => {
  using dir = new ScratchDir('certs');
  const run = (line: string) => inProcess(line.split(' ').map((word) => word.replace('@', `${dir.path}/`))).ended;
  const read = (name: string) => new X509Certificate(readFileSync(join(dir.path, `${name}.pem`)));
  await run('certs authority @ca --days 10');
  expect((await run('certs issue @m1 --authority @ca --host 10.0.0.1 --host ::1 --host m1.example --host 64:ff9b::10.0.0.1')).code).toBe(0);
  expect(read('m1').subjectAltName).toContain('64:FF9B:0:0:0:0:A00:1');
  const authority = read('ca');
  const member = read('m1');
  expect([member.verify(authority.publicKey), member.checkIssued(authority), member.ca]).toEqual([true, true, false]);
  expect([member.subject, member.validTo, member.checkIP('::1'), member.checkHost('m1.example')]).toEqual([
    'CN=m1',
    authority.validTo,
    '::1',
    'm1.example',
  ]);
  if (systemHas('posix')) expect(statSync(join(dir.path, 'm1.key')).mode & 0o777).toBe(0o600);
  expect((await run('certs authority @ca')).code).toBe(6);
  expect((await run('certs issue @ca --authority @ca --yes')).code).toBe(6);
  expect((await run('certs issue @m1 --authority @ca')).code).toBe(7);
  expect(await run('certs issue @m2 --authority @m1')).toMatchObject(failed(2, 'not the certificate of an authority'));
  expect(await run('certs issue @m2 --authority @ca --host 10.0.0.2:2379')).toMatchObject(failed(2, 'without a scheme or port'));
  expect([read('ca').raw, read('m1').raw]).toEqual([authority.raw, member.raw]);
});

test('certs writes to a file system without modes', async () => {
  using dir = new ScratchDir('certs');
  refuse('chmod');
  await inProcess(['certs', 'authority', join(dir.path, 'ca')]).ended;
  expect(readdirSync(dir.path).sort()).toEqual(['ca.key', 'ca.pem']);
});

test('certs renews both files or neither, and keeps their owner and group', async () => {
  using dir = new ScratchDir('certs');
  const key = join(dir.path, 'm1.key');
  const cert = join(dir.path, 'm1.pem');
  const issue = () => inProcess(['certs', 'issue', join(dir.path, 'm1'), '--authority', join(dir.path, 'ca'), '--yes']).ended;
  await inProcess(['certs', 'authority', join(dir.path, 'ca')]).ended;
  await issue();
  // Only root can give a file away.
  if (systemHas('root')) chownSync(key, 1234, 5678);
  chmodSync(key, 0o640);
  const { uid, gid, mode } = statSync(key);
  expect((await issue()).code).toBe(0);
  expect(statSync(key)).toMatchObject({ uid, gid, mode });

  const earlier = readFileSync(key, 'utf8');
  rmSync(cert);
  mkdirSync(cert);
  expect(await issue()).toMatchObject(failed(1, 'it is a folder'));
  expect([readFileSync(key, 'utf8'), readdirSync(dir.path).length]).toEqual([earlier, 4]);
});
