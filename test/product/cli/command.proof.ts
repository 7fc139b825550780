// Runs the built command as a process: with TLS and users, in a terminal, under signals, and in bash.
import { readdirSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { campaign, lock } from '@conclave/recipes';
import { allKeys, connect, prefix } from '@conclave/sdk';
import { CertificateAuthority, etcdBinary, eventually, freePort, launchEtcd, launchServer, ScratchDir, TcpProxy } from '@conclave/testkit';
import { onEveryTarget } from '@conclave/testkit/vitest';
import { describe, expect, test } from 'vitest';
import { conclave, hasTerminal, inTerminal, shell, shellInTerminal, start } from './conclave.ts';
import { processOn, storeOf } from './small-shop.ts';

const fails = (code: number, message: string) => ({ code, stderr: expect.stringContaining(message) });

test('names a store that is down in one message', async () => {
  const url = `127.0.0.1:${await freePort()}`;
  const { code, stdout, stderr } = await conclave(['locks', '--timeout', '1s'], { url: `etcd://ada:hunter2@${url}` });
  expect({ code, stdout }).toEqual({ code: 4, stdout: '' });
  expect(stderr).toBe(`error: cannot reach the store at ${url}: connection refused\n`);
  expect(stderr).not.toContain('hunter2');
});

test('loads only two small files of another package for the help', async () => {
  const { stdout, stderr } = await conclave(['--help'], { env: { NODE_DEBUG: 'esm' } });
  expect(stdout).toMatch(/^.*\n\nUsage\n/);
  expect(stderr).toContain('packages/cli/dist/main.js');
  expect(new Set(stderr.match(/(node_modules\/|packages\/(?!cli\/))[\w/@.-]+\.js/g))).toEqual(
    new Set(['packages/wire/dist/nearest.js', 'packages/wire/dist/text.js']),
  );
});

describe.each(['conclave-server', '3.5', '3.4'] as const)('on %s', (version) => {
  test.skipIf(version !== 'conclave-server' && etcdBinary(version, 'etcd') === undefined)('connects with TLS and a user', async () => {
    using dir = new ScratchDir('tls');
    const save = (name: string, content: string | Buffer): string => {
      writeFileSync(join(dir.path, name), content);
      return join(dir.path, name);
    };
    const authority = new CertificateAuthority('shop');
    const own = authority.issue('store', ['127.0.0.1']);
    const ada = authority.issue('ada');
    const ca = save('ca.pem', authority.pem);
    const cert = save('ada.pem', ada.cert);
    const key = save('ada.key', ada.key);
    const tls = { certFile: save('store.pem', own.cert), keyFile: save('store.key', own.key), clientCaFile: ca };
    const flags = ['--bcrypt-cost', '4'];
    await using server = await (version === 'conclave-server' ? launchServer({ tls, flags }) : launchEtcd({ version, tls, flags }));
    await using root = await connect(server.clientUrl, { tls: { ca, cert, key } });
    await lock(root, 'app/42');
    await root.put('app/a', '1');
    for (const role of ['root', 'app']) await root.roles.add(role);
    await root.roles.grantPermission('app', { type: 'readwrite', target: prefix('app/') });
    for (const [user, role] of [
      ['root', 'root'],
      ['ada', 'app'],
      ['bob', 'app'],
    ] as const) {
      await root.users.add(user, { password: 'hunter2' });
      await root.users.grantRole(user, role);
    }
    await root.auth.enable();

    const env = {
      ETCDCTL_ENDPOINTS: server.clientUrl,
      ETCDCTL_CACERT: ca,
      ETCDCTL_CERT: cert,
      ETCDCTL_KEY: key,
      ETCDCTL_COMMAND_TIMEOUT: '60s',
    };
    const url = `etcd://bob@${server.address}/app?ca=${ca}&cert=${cert}&key=${key}&deadlineMs=60000`;
    const passwordFile = save('password', Buffer.from('\ufeffhunter2\r\n', 'utf16le'));
    const one = { code: 0, stdout: '1\n' };
    expect(await conclave(['get', 'app/a'], { env })).toMatchObject(one);
    expect(await conclave(['get', 'a', '--password-file', passwordFile], { url })).toMatchObject(one);
    expect(await conclave(['get', 'a'], { url, env: { CONCLAVE_PASSWORD: 'wrong' } })).toMatchObject(fails(5, 'refused the login'));
    expect(await conclave(['get', 'other'], { env })).toMatchObject(fails(5, 'needs the permission read on the key "other"'));
    expect(await conclave(['locks'], { env: { ...env, ETCDCTL_USER: 'bob', ETCDCTL_PASSWORD: 'hunter2' } })).toMatchObject({
      ...fails(0, 'warning: the user may read only some keys'),
      stdout: expect.stringContaining('app/42'),
    });
    if (!hasTerminal) return;
    const asking = inTerminal(['get', 'a'], { url });
    await asking.until('Password of bob: ');
    asking.type('hunter2\r');
    expect(await asking.ended).toMatchObject({ code: 0, stdout: 'Password of bob: \r\n1\r\n' });
  });
});

onEveryTarget('the command', (target) => {
  const fileOf = (keys: number): string =>
    Array.from({ length: keys }, (_, at) => `{"key":"k${`${at}`.padStart(6, '0')}","value":"${'v'.repeat(200)}"}\n`).join('');

  test('says exactly what an interrupted import has written, and finishes it in a second run', async () => {
    const stdin = fileOf(5_000);
    const stored = async () => (await target.namespace.list(allKeys(), { countOnly: true })).count;
    await using proxy = await TcpProxy.to(target.server.address);
    const importing = start(['import', '-', '--timeout', '60s'], { url: `etcd://${proxy.address}/${target.space}`, stdin });
    // The proxy holds the import until it has the signal.
    const first = target.namespace.watch('k000000').subscribe(() => proxy.silence());
    await eventually('the import has begun', async () => (await stored()) > 0);
    importing.signal('SIGINT');
    first.unsubscribe();
    proxy.heal();
    const { signal, stderr } = await importing.ended;
    const count = await stored();
    expect(signal).toBe('SIGINT');
    expect(stderr).toContain(`The first ${count} of 5000 are done, up to "k${`${count - 1}`.padStart(6, '0')}"`);
    expect(JSON.parse((await conclave(['import', '-', '--json'], { ...storeOf(target), stdin })).stdout)).toEqual({
      added: 5_000 - count,
      changed: 0,
      unchanged: count,
    });
  });

  // The behaviour of the remaining tests does not depend on the server.
  if (target.name !== 'conclave-server') return;
  const withTerminal = test.runIf(hasTerminal);

  test('leaves the earlier file when an export is interrupted, and says so when its reader goes', async () => {
    using dir = new ScratchDir('export');
    const file = join(dir.path, 'keys.jsonl');
    await conclave(['import', '-'], { ...storeOf(target), stdin: fileOf(5_000) });
    writeFileSync(file, 'earlier');
    await using proxy = await TcpProxy.to(target.server.address);
    // No connection lasts for a page of keys, so the export cannot finish.
    proxy.cutEvery(() => 50_000);
    const exporting = start(['export', '-o', file, '--yes', '--timeout', '10m'], { url: `etcd://${proxy.address}/${target.space}` });
    await eventually('the export has begun', () => readdirSync(dir.path).length === 2);
    exporting.signal('SIGTERM');
    expect(await exporting.ended).toMatchObject(fails(143, `Nothing was written to ${file}`));
    expect([readdirSync(dir.path), readFileSync(file, 'utf8')]).toEqual([['keys.jsonl'], 'earlier']);
    expect(await shell('conclave export | head -c 10', storeOf(target))).toMatchObject({
      ...fails(141, 'The output is incomplete'),
      stdout: '{"format":',
    });
  });

  withTerminal('asks in a terminal, and keeps a key that was written while it asked', async () => {
    await target.namespace.put('a/1', '');
    for (const [answer, code] of [
      ['\r', 7],
      ['\x03', 130],
      ['y\r', 6],
    ] as const) {
      const asking = inTerminal(['del', 'a/', '--prefix'], storeOf(target));
      await asking.until('[y/N]');
      await target.namespace.put('a/2', '');
      asking.type(answer);
      expect((await asking.ended).code).toBe(code);
    }
    expect((await target.namespace.list(allKeys())).count).toBe(2);
  });

  withTerminal('redraws a list in a terminal, and says while the store does not answer', async () => {
    await using proxy = await TcpProxy.to(target.server.address);
    const first = await campaign(await processOn(target), 'mailer', { value: 'web-3' });
    const watching = inTerminal(['leaders', '--watch'], { url: `etcd://${proxy.address}/${target.space}`, env: { NO_COLOR: '1' } });
    const screen = (): string => watching.stdout.split('\x1b[J').at(-1) ?? '';
    await watching.until('web-3');
    await proxy.refuse();
    await watching.until('warning: the store does not answer');
    await first.resign();
    await campaign(await processOn(target), 'mailer', { value: 'web-4' });
    await proxy.accept();
    await eventually('the new leader is shown', () => /^ELECTION.*NEW LEADER.*mailer +web-4/s.test(screen()));
    watching.type('\x03');
    expect((await watching.ended).code).toBe(0);
  });

  withTerminal('completes commands, options and names in bash', async () => {
    await target.namespace.put('app/a b:$(id)', '1');
    await target.namespace.put('app/\x1b[2J', '2');
    const bash = shellInTerminal(
      `exec bash --noprofile --rcfile <(conclave completion bash; echo 'PS1="ready> " HISTFILE=') -i`,
      storeOf(target),
    );
    await bash.until('ready> ');
    // Names come only within 2 s, so a busy machine may need another attempt.
    await eventually('the name is completed', async () => {
      const from = bash.stdout.length;
      bash.type('conclave hist\t--rev\tap\t\t\x01printf "<%s>" \x05; echo "$((6*7))"\r');
      await eventually('the line has run', () => bash.stdout.includes('42\r\n', from));
      return bash.stdout.includes('<conclave><history><--reveal><app/a b:$(id)>');
    });
    bash.type('exit\r');
    expect((await bash.ended).code).toBe(0);
  });
});
