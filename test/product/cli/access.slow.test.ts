// Tests of `conclave access`, within this process. The tests of the roles themselves lie beside their operations.
import { execFile } from 'node:child_process';
import { readFileSync, statSync } from 'node:fs';
import { join } from 'node:path';
import { buffer } from 'node:stream/consumers';
import { parseEnv, promisify } from 'node:util';
import { lock, register } from '@conclave/recipes';
import { connect } from '@conclave/sdk';
import { startServer } from '@conclave/server';
import { etcdBinary, readBlocks, ScratchDir, systemHas } from '@conclave/testkit';
import { onEveryTarget } from '@conclave/testkit/vitest';
import { afterAll, beforeAll, describe, expect, test } from 'vitest';
import { sectionOfUsers } from '../../docs/shell-blocks.ts';
import { CertificateFiles } from '../../network/tls/certificate-files.ts';
import { inProcess } from './conclave.ts';

const failed = (code: number, text: string) => ({ code, stderr: expect.stringContaining(text) });
const runAt = (url: string, line: string) => inProcess([...line.split(' '), '--timeout', '60s'], { url }).ended;

async function lockThrough(url: string, name: string): Promise<void> {
  await using client = await connect(url.trim());
  await lock(client, name, async () => {});
}

onEveryTarget('conclave access', (target) => {
  const rootUrl = (path = ''): string => `etcd://root:secret@${target.server.address}${path}`;
  const run = (line: string) => runAt(rootUrl(), line);

  test('warns while authentication is off', async () => {
    const added = await runAt(target.server.address, 'access add early --read-only');
    expect(added).toMatchObject({ code: 0, stderr: expect.stringContaining('authentication is off') });
  });

  describe('with authentication', () => {
    beforeAll(async () => {
      await target.client.users.add('root', { password: 'secret' });
      await target.client.users.grantRole('root', 'root');
      await target.client.auth.enable();
    });

    test('runs every line of the guide without a warning', async () => {
      using dir = new ScratchDir('access');
      const blocks = readBlocks('docs/guides/access.md', ['sh']).filter(({ section }) => section !== sectionOfUsers);
      const lines = blocks.flatMap(({ code }) => code.trim().split('\n'));
      expect(lines.length).toBeGreaterThan(5);
      for (const line of lines) {
        const words = line.replace('conclave ', '').replace('--files ', `--files ${dir.path}/`);
        const ended = await run(/remove|--finish/.test(line) ? `${words} --yes` : words);
        expect(ended, line).toMatchObject({ code: 0, stderr: expect.not.stringContaining('warning') });
      }
      expect((await run('access')).stdout).toMatch(/^cart +service +prod +orders +cart\.2$/m);
    });

    test('prints only the URL, which leads into the namespace of the command', async () => {
      const { stdout } = await runAt(rootUrl('/shop/eu'), 'access add @acme/web');
      expect(stdout).toMatch(/^etcd:\/\/%40acme%2Fweb:cvpw1_[\w-]{43}@127\.0\.0\.1:\d+\/shop\/eu\n$/);
      await lockThrough(stdout, '@acme/web/7');
      await expect(lockThrough(stdout.replace('/shop/eu', ''), '@acme/web/7')).rejects.toMatchObject({ code: 'permission-denied' });
    });

    test('asks before it takes a permission away, and never prints the password again', async () => {
      const { stdout: url } = await run('access add mail --shared outbox');
      expect(await run('access add mail')).toMatchObject(failed(7, 'readwrite on the prefix "outbox/"'));
      await lockThrough(url, 'outbox');
      expect(await run('access add mail --yes')).toMatchObject({ code: 0, stdout: '' });
      await lockThrough(url, 'mail');
      await expect(lockThrough(url, 'outbox')).rejects.toMatchObject({ code: 'permission-denied' });
    });

    test('names the author and the user of a change', async () => {
      const { stdout: url } = await run('access add linus --operator');
      await runAt(url.trim(), 'counters set sold 1 --by ken --yes');
      expect((await run('changes')).stdout).toContain('ken (user linus)');
    });

    test('refuses a rollout in stages without the permission, also if its first stage needs no write', async () => {
      await run('flags create shop dark --percent 1');
      const line = 'flags rollout shop dark --stages 1%,2% --soak 0s';
      const reader = (await run('access add viewer --read-only')).stdout.trim();
      expect(await runAt(reader, line)).toMatchObject(failed(5, 'the user may not roll out dark: grant'));
      expect(await runAt((await run('access add releaser --operator')).stdout.trim(), line)).toMatchObject({ code: 0 });
    });

    test('warns about a user of the same name, which keeps its wider role', async () => {
      await inProcess(['users', 'add', 'legacy', '--role', 'root'], { url: rootUrl(), stdin: 'secret' }).ended;
      expect((await run('access add legacy --read-only')).stderr).toContain('users remove legacy');
    });

    test('gives a generated password the cheapest hash where the server takes one, and never the empty password', async () => {
      const url = (await run('access add cheap')).stdout.trim();
      await lockThrough(url, 'cheap/1');
      const credentials = { username: 'cheap', password: '' };
      await expect(connect({ endpoints: target.server.address, credentials })).rejects.toMatchObject({ code: 'authentication-failed' });
      await using root = await connect(rootUrl());
      const member = root.maintenance.at(target.server.address);
      const isOld = (await member.status()).version.startsWith('3.4.');
      // Hashes that etcd makes itself begin with $2a$.
      expect(/cheap..\$2b\$04\$/s.test((await buffer(member.snapshot())).toString('latin1'))).toBe(!isOld);
    });

    test('suggests no removal of a user that may serve another namespace', async () => {
      const production = await run('access add till --read-only --namespace production');
      expect(production.stderr).not.toContain('another');
      const staging = await run('access add till --read-only --namespace staging');
      expect(staging.stderr).toContain('belongs to another service or namespace');
      expect(staging.stderr).not.toMatch(/remove|warning/);
      expect((await run('access add till --read-only')).stderr).not.toContain('remove');
      expect((await run('access add legacy --read-only --namespace staging')).stderr).toMatch(/perhaps for another namespace\n$/);
    });

    test('names the processes that still use a login before it removes that', async () => {
      const start = (url: string, host: string) => connect(url.trim(), { identity: { application: 'post', host, pid: 7 } });
      const oldUrl = (await run('access add post')).stdout;
      await using holder = await start(oldUrl, 'old-holder');
      await using instance = await start(oldUrl, 'old-instance');
      await using updated = await start((await run('access rotate post')).stdout, 'updated');
      await using own = await lock(updated, 'post/1');
      const planOf = async (line: string): Promise<string> => {
        const { stdout, stderr } = await run(`${line} --dry-run`);
        return stdout + stderr;
      };
      expect(await planOf('access rotate post --finish')).toMatch(/No process was seen to log in as post\..*Not seen are/s);

      await using held = await lock(holder, 'post/2');
      await register(instance, 'post', { address: 'old-instance:80', drainMs: 0 });
      const earlier = JSON.stringify({ kind: 'lock', application: 'post', host: 'earlier-release', pid: 8 });
      const lease = await updated.lease.grant({ ttlSeconds: 60 });
      await updated.put(`post/3/${lease.id.toString(16)}`, earlier, { lease });
      const plan = await planOf('access rotate post --finish');
      expect(plan).toMatch(/still log in as post,.*old-instance +7.*old-holder +7.*is unknown.*earlier-release +8/s);
      expect(plan).not.toContain('updated');
      expect(await planOf('access remove post')).toContain('updated');
      await Promise.all([held.release(), own.release()]);
      expect((await run('access rotate post --finish --yes')).stderr).toMatch(/need a working URL.*old-instance +7/s);
    });

    test('asks before it replaces a file, and adds no user without a yes', async () => {
      using dir = new ScratchDir('access');
      await run(`access add export --read-only --files ${dir.path}`);
      const before = readFileSync(join(dir.path, 'export.env'), 'utf8');
      expect(await run(`access rotate export --files ${dir.path}`)).toMatchObject(failed(7, 'This replaces'));
      expect(readFileSync(join(dir.path, 'export.env'), 'utf8')).toBe(before);
      await run(`access rotate export --files ${dir.path} --yes`);
      expect(readFileSync(join(dir.path, 'export.env'), 'utf8')).toContain('ETCDCTL_USER=export.2\n');
    });

    test('says how to go on with a rotation that has begun', async () => {
      await run('access add audit --read-only');
      await run('access rotate audit');
      expect(await run('access rotate audit')).toMatchObject({ stderr: expect.stringMatching(/--finish.*users remove audit\.2/s) });
      expect(await run('access rotate audit --finish')).toMatchObject(failed(7, 'removes the user audit, and keeps audit.2'));
    });

    test.each([
      ['access add web --dry-run', 0, 'Dry run'],
      ['access add root', 2, 'is reserved'],
      ['access add web --operator --read-only', 2, 'not both'],
      ['access add web --operator --env prod', 2, 'take no --env'],
      ['access add web --files package.json/secrets', 1, 'cannot write to package.json/secrets'],
      ['access add web --namespace shop:', 2, 'does not end with a slash'],
      ['access rotate eraly', 3, 'did you mean "early"'],
      ['access remove web --yes', 3, '"web" has no access'],
    ])('adds no user for "%s"', async (line, code, text) => {
      const before = (await run('users')).stdout;
      expect(await run(line)).toMatchObject(failed(code, text));
      expect((await run('users')).stdout).toBe(before);
    });
  });
});

describe('conclave access over TLS', () => {
  const files = new CertificateFiles();
  const root = files.pair('root');
  afterAll(() => files[Symbol.dispose]());

  async function secureServer(options: { readonly trustedCaFile?: string } = {}) {
    const server = await startServer({ listen: 'https://127.0.0.1:0', ...files.pair('server'), bcryptCost: 4, log: false, ...options });
    const address = server.endpoints[0]?.replace('https://', '');
    await using client = await connect(`etcd://${address}?ca=${files.caFile}&cert=${root.certFile}&key=${root.keyFile}`);
    await client.users.add('root', { password: 'secret' });
    await client.users.grantRole('root', 'root');
    await client.auth.enable();
    return Object.assign(server, { rootUrl: `etcd://root:secret@${address}` });
  }

  test('puts the authority into the URL, and leaves out a key that lies beside it', async () => {
    await using server = await secureServer();
    const mixed = files.write('mixed.pem', `${readFileSync(root.keyFile)}${files.authority.pem}`.replaceAll('\n', '\r\n'));
    const { stdout } = await runAt(server.rootUrl, `access add cart --cacert ${mixed}`);
    expect(stdout).toContain(`?ca=${Buffer.from(files.authority.pem.replace(/-----.*-----/g, ''), 'base64').toString('base64url')}\n`);
    await lockThrough(stdout, 'cart');

    const [, inline] = stdout.trim().split('?');
    const rotated = await runAt(`${server.rootUrl}?${inline}`, 'access rotate cart');
    await lockThrough(rotated.stdout, 'cart');
  });

  test('warns if the server also requires a client certificate', async () => {
    await using server = await secureServer({ trustedCaFile: files.caFile });
    const words = ['access', 'add', 'ada', '--read-only', '--cacert', files.caFile, '--cert', root.certFile, '--key', root.keyFile];
    const { stderr } = await inProcess(words, { url: server.rootUrl }).ended;
    expect(stderr).toMatch(/the URL does not work by itself: .*requires a client certificate/);
  });

  const etcdctl = etcdBinary('3.5', 'etcdctl');
  test.runIf(etcdctl !== undefined)('writes private files with which etcdctl 3.5 connects', async () => {
    await using server = await secureServer();
    await runAt(server.rootUrl, `access add cart --cacert ${files.caFile} --files ${files.path}`);
    const path = join(files.path, 'cart.env');
    if (systemHas('posix')) expect(statSync(path).mode & 0o777).toBe(0o600);
    const put = (key: string) =>
      promisify(execFile)(etcdctl!, ['put', key, '1', '--command-timeout=60s'], { env: parseEnv(readFileSync(path, 'utf8')) });
    expect((await put('cart/a')).stdout).toBe('OK\n');
    await expect(put('billing/a')).rejects.toThrow('permission denied');
  });
});
