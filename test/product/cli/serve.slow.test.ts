/** Bad input to `conclave serve`, and its verbs. The cases in which it keeps running are in serve.proof.ts. */
import { execFile } from 'node:child_process';
import {
  chmodSync,
  chownSync,
  existsSync,
  lstatSync,
  mkdirSync,
  readdirSync,
  readFileSync,
  renameSync,
  rmSync,
  writeFileSync,
} from 'node:fs';
import { writeFile } from 'node:fs/promises';
import { createServer } from 'node:net';
import { join } from 'node:path';
import { buffer } from 'node:stream/consumers';
import { promisify } from 'node:util';
import { connect } from '@conclave/sdk';
import { restoreBackup, startServer } from '@conclave/server';
import { newSecret, openSecretFile } from '@conclave/server/internal/secret';
import { freePorts, ScratchDir, systemHas } from '@conclave/testkit';
import { silentLog, systemRuntime } from '@conclave/wire';
import { Encrypter, generateHybridIdentity, generateIdentity, identityToRecipient } from 'age-encryption';
import { beforeEach, describe, expect, onTestFinished, test, vi } from 'vitest';
import { ownDataDir, stateFileIn } from '../../../packages/server/src/serve/state/data-dir.ts';
import type { StoredMember } from '../../../packages/server/src/serve/state/state-file.ts';
import { type Ended, inProcess, shell } from './conclave.ts';
import { refuse } from './refuse.ts';

let folder: string;
let data: string;
let port: number;
let address: string;

beforeEach(async () => {
  const scratch = new ScratchDir('serve');
  folder = scratch.path;
  data = join(folder, 'data');
  port = await freePorts(3);
  address = `127.0.0.1:${port}`;
  writeFileSync(join(folder, 'secret'), newSecret(0), { mode: 0o600 });
  return () => scratch[Symbol.dispose]();
});

const stateFile = () => stateFileIn(data, systemRuntime());

function serve(...more: string[]): Promise<Ended> {
  return inProcess(['serve', '--secret-file', join(folder, 'secret'), '--data-dir', data, '--advertise', address, ...more]).ended;
}

function verb(...words: string[]): Promise<Ended> {
  return inProcess(['serve', ...words, '--data-dir', data]).ended;
}

function contentsOf(path: string): object {
  const files = readdirSync(path, { recursive: true, withFileTypes: true }).filter((entry) => entry.isFile());
  return Object.fromEntries(files.map(({ parentPath, name }) => [join(parentPath, name), readFileSync(join(parentPath, name), 'base64')]));
}

/** Gives the data dir a member of the cluster `c1`. */
async function storeMember(member: Partial<StoredMember> = {}): Promise<void> {
  await (await startServer({ dataDir: join(data, 'member-1'), log: false })).close();
  const stored = { clusterId: 'c1', id: 'a', hasLog: true, ...member };
  await stateFile().write({ generation: 1, diskId: 'd', predecessors: [], damagedAt: [], member: stored });
}

describe('serve', () => {
  test.each([
    [['--peers', ''], /list of peers is empty/],
    [['--peers', 'https://a.example'], /not the address of a machine/],
    [['--peers', '127.0.0.2,127.0.0.3'], /is not in the list of peers/],
    [['--peers-file', '/missing/peers'], /--peers-file \/missing\/peers/],
    [['--peers', '127.0.0.2', '--peers-file', 'peers'], /not both/],
    [['--backup-command', 'true'], /needs --backup-dir/],
    [['--backup-recipient', 'age1'], /needs --backup-dir/],
    [['--backup-interval', '1ms'], /between 1s and 7d/],
    [['--', '--initial-cluster', 'a=http://a:1'], /serve sets --initial-cluster itself/],
    [['--', '--peer-auto-tls'], /serve sets --peer-auto-tls itself/],
    [['--', '--cert-file', '/missing/cert', '--key-file', '/missing/key'], /cannot use --cert-file/],
    [['--', '--quota'], /not defined: -quota/],
  ])('refuses %j, and creates no data dir', async (words, message) => {
    const { code, stderr } = await serve(...words);
    expect(stderr).toMatch(message);
    expect(code).toBe(2);
    expect(existsSync(data)).toBe(false);
  });

  test('refuses a typed secret, and does not show it', async () => {
    writeFileSync(join(folder, 'secret'), 'correct-horse-battery-staple\n');
    const { stderr } = await serve();
    expect(stderr).toContain('conclave secret');
    expect(stderr).not.toContain('horse');
    expect(existsSync(data)).toBe(false);
  });

  test.runIf(systemHas('posix')).each(['missing', 'empty'])(
    'advises a command that mends a secret file that is %s, and destroys no secret',
    async (kind) => {
      const file = join(folder, 'secret');
      rmSync(file);
      if (kind === 'empty') writeFileSync(file, '');
      const advice = /"(conclave secret .*?)FILE"/.exec((await serve()).stderr)?.[1];
      for (const count of [1, 2]) {
        await shell(`${advice}'${file}'`);
        expect(openSecretFile(silentLog, file)()).toHaveLength(count);
      }
    },
  );

  test.each([0, 1, 2])('names the port that is in use, %i above its own', async (offset) => {
    const other = createServer();
    await new Promise<void>((resolve) => other.listen(port + offset, '127.0.0.1', resolve));
    onTestFinished(() => void other.close());
    expect((await serve()).stderr).toContain(`cannot listen at port ${port + offset}: another process listens there`);
    expect(existsSync(data)).toBe(false);
  });

  test('refuses a backup folder that it cannot write to', async () => {
    const { stderr } = await serve('--backup-dir', join(folder, 'secret'));
    expect(stderr).toContain(join(folder, 'secret'));
    expect(existsSync(data)).toBe(false);
  });

  test('leaves a data dir of conclave-server alone, and names the way to move it', async () => {
    await (await startServer({ dataDir: data, log: false })).close();
    const before = contentsOf(data);
    expect((await serve()).stderr).toContain(`"conclave serve restore ${data} --bump-revision 0"`);
    expect(contentsOf(data)).toEqual(before);
  });

  test('leaves a data dir of etcd alone', async () => {
    mkdirSync(join(data, 'member'), { recursive: true });
    expect((await serve()).stderr).toContain('has the data of etcd');
    expect(readdirSync(data)).toEqual(['member']);
  });

  test('leaves the data dir of another machine alone', async () => {
    await storeMember({ address: 'b.example' });
    const before = contentsOf(data);
    expect((await serve()).stderr).toContain(`has the data of the member b.example, but this machine is ${address}`);
    expect(contentsOf(data)).toEqual(before);
  });
});

describe('serve restore', () => {
  test('keeps the old data, and records the old cluster as its predecessor', async () => {
    await storeMember();
    const before = contentsOf(join(data, 'member-1'));
    const { stdout } = await verb('restore', '--yes', '--json');
    expect(JSON.parse(stdout).revision).toBeGreaterThan(1_000_000_000);
    expect(await stateFile().read()).toMatchObject({ generation: 2, predecessors: ['c1'] });
    expect(contentsOf(join(data, 'member-1'))).toEqual(before);
  });

  test('refuses the data of a learner', async () => {
    await storeMember({ isLearner: true });
    expect((await verb('restore', '--yes')).stderr).toContain('was still catching up');
  });

  test('finds the data whose serve.json is damaged, and warns that its cluster is not known', async () => {
    await storeMember();
    const path = join(data, 'serve.json');
    writeFileSync(path, readFileSync(path, 'utf8').replace('c1', 'c2'));
    expect(await stateFile().open()).toMatchObject({ generation: 2, formerCluster: '' });
    const { stdout, stderr } = await verb('restore', '--yes', '--json');
    expect(JSON.parse(stdout)).toMatchObject({ source: join(data, 'member-1') });
    expect(stderr).toContain('old members will not stop by themselves');
  });

  test('names the data that a reset has set aside', async () => {
    await storeMember();
    await verb('reset', '--yes');
    expect((await verb('restore', '--yes')).stderr).toContain(`name ${join(data, 'member-1')}`);
  });

  test('keeps the member if the backup is damaged', async () => {
    await storeMember();
    const before = await stateFile().read();
    expect((await verb('restore', join(folder, 'secret'), '--yes')).code).toBe(1);
    expect(await stateFile().read()).toEqual(before);
  });
});

describe('serve restore from backups', () => {
  const high = 4e15;

  /** Saves a backup with two keys at revision 6 in `folder`, under a name with these facts. */
  async function saveBackup(cluster: string, daysAgo: number, revision = 6): Promise<string> {
    await using server = await startServer({ listen: address, log: false });
    await using client = await connect({ endpoints: server.endpoints, log: false });
    for (const key of 'abca') await client.put(key, '');
    await client.delete('b');
    const time = new Date(Date.now() - daysAgo * 86_400_000).toISOString().replaceAll(':', '-');
    const path = join(folder, `conclave-${time}-${cluster.padStart(16, '0')}-r${revision}.db`);
    await writeFile(path, client.maintenance.at(address).snapshot());
    return path;
  }

  async function revisionAfter(...words: string[]): Promise<number> {
    return JSON.parse((await verb('restore', ...words, '--yes', '--json')).stdout).revision;
  }

  test.each(['--dry-run', '--yes'])('describes its source with %s', async (flag) => {
    await saveBackup('c1', 3);
    const { stdout, stderr } = await verb('restore', folder, flag);
    expect(stdout).toMatch(/cluster c1, and was written at .*\(3d.* ago.*2 keys at revision 6.*Logins return/s);
    expect(stderr).not.toContain('warning');
    expect(existsSync(data)).toBe(flag === '--yes');
  });

  async function storeMemberAt(revision: number): Promise<void> {
    await storeMember();
    await using server = await startServer({ dataDir: join(data, 'member-1'), listen: address, log: false });
    await using client = await connect({ endpoints: server.endpoints, log: false });
    for (let at = 1; at < revision; at++) await client.put('own', '');
  }

  test('warns that this machine has newer data, and names a source that keeps it', async () => {
    const file = await saveBackup('c1', 1);
    await storeMemberAt(7);
    const warning = /newer\s+data.*1\s+key\s+at\s+revision\s+7\b.*member-1/s;
    expect((await verb('restore', folder, '--dry-run')).stdout).toMatch(warning);
    expect((await verb('restore', file, '--dry-run', '--json')).stderr).toMatch(warning);
    expect(await verb('restore', '--dry-run')).toMatchObject({ code: 0, stdout: expect.not.stringContaining('newer') });
    expect((await verb('restore', file, '--yes')).stdout).toMatch(warning);
    const undone = await verb('restore', join(data, 'member-1'), '--yes', '--json');
    expect(JSON.parse(undone.stdout).content.revision).toBe(7);
    expect(undone.stderr).toMatch(/comes\s+from\s+an\s+earlier\s+restore/);
  });

  test('does not warn of data that the backup has too', async () => {
    const file = await saveBackup('c1', 1);
    await storeMemberAt(6);
    expect(await verb('restore', file, '--dry-run')).toMatchObject({ code: 0, stdout: expect.not.stringContaining('newer') });
  });

  test('restores over damaged data, and says that it could not be compared', async () => {
    const file = await saveBackup('c1', 1);
    await storeMemberAt(7);
    writeFileSync(join(data, 'member-1', 'member', 'state', 'data.mdb'), Buffer.alloc(65_536, 7));
    const result = await verb('restore', file, '--yes');
    expect(result).toMatchObject({ code: 0, stdout: expect.stringContaining('may be newer') });
    expect(result.stdout).not.toContain('--salvage');
  });

  test('warns before tokens first jump to 15 digits, unless the bump is given', async () => {
    const file = await saveBackup('c1', 1);
    const planOf = async (...words: string[]): Promise<string> => (await verb('restore', ...words, '--dry-run')).stdout;
    expect(await planOf(file)).toMatch(/15 digits.*--bump-revision/s);
    expect((await verb('restore', file, '--dry-run', '--json')).stderr).toContain('15 digits');
    expect(await planOf(file, '--bump-revision', '1000')).not.toContain('15 digits');
    await revisionAfter(file, '--bump-revision', '1000');
    expect((await verb('restore', '--yes')).stdout).toContain('15 digits');
    expect(await planOf(file)).not.toContain('15 digits');
  });

  test('fails a dry run whose source is unreadable, after the plan', async () => {
    writeFileSync(join(folder, 'broken.db'), 'not a backup');
    const { code, stdout } = await verb('restore', join(folder, 'broken.db'), '--dry-run', '--json');
    expect(JSON.parse(stdout).content.problem).toContain('is not a backup');
    expect(code).toBe(1);
  });

  test('describes a data dir without changing it, and warns that it has no keys', async () => {
    await storeMember();
    const before = contentsOf(data);
    const { stdout, stderr } = await verb('restore', '--dry-run', '--json');
    expect(JSON.parse(stdout).content).toMatchObject({ clusterId: expect.any(String), revision: 1, keys: 0 });
    expect(stderr).toContain('the source has no keys');
    expect(contentsOf(data)).toEqual(before);
  });

  test.each(['a member', 'a reset'])('asks for a file if another cluster has the latest backup, in a data dir with %s', async (kind) => {
    await storeMember();
    if (kind === 'a reset') await verb('reset', '--yes');
    const own = await saveBackup('c1', 2);
    await saveBackup('d', 1);
    const before = contentsOf(data);
    expect(await verb('restore', folder, '--yes')).toMatchObject({
      code: 2,
      stderr: expect.stringContaining(`"conclave serve restore ${own}"`),
    });
    expect(contentsOf(data)).toEqual(before);
    expect((await verb('restore', own, '--yes')).code).toBe(0);
  });

  test('names the other clusters of the folder, unless the latest backup is of its own', async () => {
    await saveBackup('d', 2);
    await saveBackup('c1', 1);
    expect((await verb('restore', folder, '--yes')).stderr).toContain('backups of other clusters (d)');
    expect(await verb('restore', folder, '--yes')).toMatchObject({ code: 0, stderr: '' });
  });

  test('takes no older backup in the place of a compressed one', async () => {
    await saveBackup('c1', 2);
    const latest = await saveBackup('c1', 1);
    renameSync(latest, `${latest}.gz`);
    expect((await verb('restore', folder, '--yes')).stderr).toContain(`${latest}.gz, was renamed or compressed. Unpack it`);
  });

  test('goes above a restore on a disk that is lost', async () => {
    const file = await saveBackup('c1', 1);
    const first = await revisionAfter(file);
    rmSync(data, { recursive: true });
    expect(await revisionAfter(file)).toBeGreaterThan(first);
  });

  test('goes above the other backups of the folder', async () => {
    await saveBackup('d', 1, high);
    expect(await revisionAfter(await saveBackup('c1', 2))).toBe(high + 1e9);
  });

  test.each(['with', 'without'])('goes above data that was set aside, and passes over damaged data, %s links', async (links) => {
    if (links === 'without') refuse('symlink');
    const file = await saveBackup('c1', 1);
    await storeMember();
    writeFileSync(join(data, 'member-1/member/state/data.mdb'), Buffer.alloc(16_384, 1));
    await restoreBackup(file, { dataDir: join(data, 'member-2'), bumpRevision: high });
    expect(await revisionAfter(file)).toBe(high + 6 + 1e9);
  });

  test('takes an explicit bump as it is, and goes above it after a reset and the loss of that data', async () => {
    const file = await saveBackup('c1', 1);
    expect(await revisionAfter(file, '--bump-revision', `${9e14}`)).toBe(9e14 + 6);
    expect(await revisionAfter(file, '--bump-revision', '0')).toBe(6);
    await verb('reset', '--yes');
    rmSync(join(data, 'member-1'), { recursive: true });
    expect(await revisionAfter(file)).toBeGreaterThan(9e14 + 6);
  });
});

describe('serve reset', () => {
  test('refuses a folder that does not exist', async () => {
    await storeMember();
    const before = await stateFile().read();
    expect((await verb('reset', '--yes', '--backup-dir', join(folder, 'typo'))).stderr).toContain('cannot read --backup-dir');
    expect(await stateFile().read()).toEqual(before);
    data = join(folder, 'typo');
    expect((await verb('reset', '--yes')).stderr).toContain('cannot read --data-dir');
  });

  test('gives the cluster up without making its members stop', async () => {
    await storeMember();
    expect((await verb('reset', '--yes')).stdout).toContain(join(data, 'member-1'));
    expect(await stateFile().read()).toEqual({
      generation: 2,
      diskId: expect.stringMatching(/^[\da-f]{32}$/),
      damagedAt: [],
      predecessors: [],
      abandoned: ['c1'],
    });
  });
});

describe.runIf(systemHas('root'))('as root', () => {
  function ownersBelow(path: string): readonly string[] {
    const stats = readdirSync(path, { recursive: true, encoding: 'utf8' }).map((name) => lstatSync(join(path, name)));
    return [...new Set(stats.map(({ uid, gid }) => `${uid}:${gid}`))];
  }

  test.each(['restore', 'reset'])('serve %s gives its files to the owner of the data dir', async (name) => {
    await storeMember();
    chownSync(data, 1234, 5678);
    expect((await verb(name, '--yes')).code).toBe(0);
    expect(ownersBelow(data)).toEqual(['1234:5678']);
  });

  test('serve restore advises a command that gives the files away, if it cannot', async () => {
    data = join(folder, 'the data');
    await storeMember();
    chownSync(data, 1234, 5678);
    vi.stubEnv('PATH', folder);
    const { stderr } = await verb('restore', '--yes').finally(() => vi.unstubAllEnvs());
    expect((await shell(/"(chown .*?)"/.exec(stderr)?.[1] ?? 'false')).code).toBe(0);
    expect(ownersBelow(data)).toEqual(['1234:5678']);
    expect(await stateFile().read()).toMatchObject({ generation: 2, member: { hasLog: true } });
  });

  test('serve reset advises a user who may not read the data dir to take it over', async () => {
    await storeMember();
    for (const path of [folder, data]) chmodSync(path, 0o755);
    const resetAsUser = (): Promise<unknown> => {
      const script = `const { reset } = await import('@conclave/server/internal/serve'); process.setuid(1234); await reset(process.argv[1]);`;
      return promisify(execFile)(process.execPath, ['--input-type=module', '-e', script, data]);
    };
    await expect(resetAsUser()).rejects.toThrow(`give ${data} to this user with "chown -R"`);
    await shell(`chown -R 1234 '${data}'`);
    await resetAsUser();
  });

  test('serve restore gives a new data dir to the owner of the folder above, also if it fails', async () => {
    const home = join(folder, 'home');
    mkdirSync(home);
    chownSync(home, 1234, 5678);
    data = join(home, 'conclave', 'data');
    expect((await verb('restore', join(folder, 'secret'), '--yes')).code).toBe(1);
    expect(ownersBelow(home)).toEqual(['1234:5678']);
  });
});

test.each(['restore', 'reset'])('serve %s changes nothing without an answer, or while serve runs', async (name) => {
  await storeMember();
  const before = await stateFile().read();
  expect((await verb(name)).stderr).toContain('pass --yes');
  const lock = await ownDataDir(data);
  onTestFinished(() => lock.close());
  expect((await verb(name, '--yes')).stderr).toContain('stop "conclave serve" on this machine first');
  expect(await stateFile().read()).toEqual(before);
});

describe('an encrypted backup', async () => {
  const identity = await generateIdentity();
  const hybrid = await generateHybridIdentity();
  const stranger = await generateIdentity();
  const recipient = await identityToRecipient(identity);
  const name = 'conclave-2026-01-01T00-00-00.000Z-00000000000000c1-r2.db.age';

  /** Writes a backup of several chunks of age, and returns its folder. */
  async function save(change = (bytes: Buffer): Buffer => bytes): Promise<string> {
    await using server = await startServer({ listen: address, log: false });
    await using client = await connect({ endpoints: server.endpoints, log: false });
    await client.put('a', 'x'.repeat(200_000));
    const encrypter = new Encrypter();
    encrypter.addRecipient(recipient);
    encrypter.addRecipient(await identityToRecipient(hybrid));
    const bytes = await encrypter.encrypt(await buffer(client.maintenance.at(address).snapshot()));
    mkdirSync(join(folder, 'backups'));
    writeFileSync(join(folder, 'backups', name), change(Buffer.from(bytes)));
    return join(folder, 'backups');
  }

  function restoreWith(source: string, identities: string | Buffer): Promise<Ended> {
    writeFileSync(join(folder, 'identity'), identities);
    return verb('restore', source, '--identity-file', join(folder, 'identity'), '--yes');
  }

  test.each([
    ['is empty', ''],
    ['is a private key', identity],
    ['is mistyped', recipient.slice(0, -1)],
    ['is an SSH key', 'ssh-ed25519 AAAA'],
    ['key 2 of --backup-recipient is not a key', `${recipient},keys.txt`],
  ])('is refused at the start with "%s"', async (message, key) => {
    const { code, stderr } = await serve('--backup-dir', join(folder, 'backups'), '--backup-recipient', key);
    expect(stderr).toContain(message);
    expect(stderr.toUpperCase()).not.toContain(identity);
    expect(code).toBe(2);
    expect(readdirSync(folder)).toEqual(['secret']);
  });

  test.each([
    ['comments and several keys', `# public key: age1\n${stranger}\n\n${identity}\n`],
    ['UTF-16 and CRLF', Buffer.from(`\ufeff# created\r\n${identity}\r\n`, 'utf16le')],
    ['lower case and spaces', ` ${identity.toLowerCase()} `],
    ['a post-quantum key', hybrid],
  ])('is restored with an identity file that has %s', async (_, identities) => {
    const source = await save();
    expect(await restoreWith(source, identities)).toMatchObject({ code: 0, stdout: expect.stringMatching(/1 key at revision 2/) });
    expect(readdirSync(source)).toEqual([name]);
    expect(readdirSync(data).sort()).toEqual(['LOCK', 'member-1', 'serve.json']);
  });

  test.each([
    ['no key in --identity-file opens', stranger],
    ['is a public key', recipient],
    ['line 2 of --identity-file is not a valid private key', `#\n${identity.slice(0, -1)}`],
    ['has no key', '# nothing'],
    ['is itself encrypted', '-----BEGIN AGE ENCRYPTED FILE-----'],
    ['is itself encrypted', Buffer.from('age-encryption.org/v1\n\xff\xfe', 'latin1')],
  ])('is refused with "%s", and no data dir is made', async (message, identities) => {
    const { code, stderr } = await restoreWith(await save(), identities);
    expect(stderr).toContain(message);
    expect(stderr).not.toContain(identity.slice(20, 40));
    expect(code).not.toBe(0);
    expect(existsSync(data)).toBe(false);
  });

  test.each<[string, (bytes: Buffer) => Buffer]>([
    ['is cut in its header', (bytes) => bytes.subarray(0, 60)],
    ['is cut after a chunk', (bytes) => bytes.subarray(0, bytes.indexOf('\n--- ') + 49 + 16 + 65_552)],
    ['lacks its last byte', (bytes) => bytes.subarray(0, -1)],
    ['has a flipped bit', (bytes) => bytes.fill(bytes[100_000]! ^ 1, 100_000, 100_001)],
  ])('that %s is refused, and the data stays', async (_, change) => {
    await storeMember();
    const before = contentsOf(data);
    expect(await restoreWith(await save(change), identity)).toMatchObject({
      code: 1,
      stderr: expect.stringMatching(/cut short or changed/),
    });
    expect(contentsOf(data)).toEqual(before);
  });

  test('is opened by the first of two identity files, from standard input', async () => {
    writeFileSync(join(folder, 'other'), stranger);
    const words = ['serve', 'restore', await save(), '--identity-file', '-', '--identity-file', join(folder, 'other')];
    const { stdout } = await inProcess([...words, '--data-dir', data, '--dry-run'], { stdin: identity }).ended;
    expect(stdout).toContain('1 key at revision 2');
    expect(existsSync(data)).toBe(false);
  });

  test('is named as such without an identity', async () => {
    const source = join(await save(), name);
    expect(await verb('restore', source, '--dry-run')).toMatchObject({ code: 2, stderr: expect.stringMatching(/Pass --identity-file/) });
    await expect(restoreBackup(source, { dataDir: data })).rejects.toThrow(/is encrypted: decrypt it first/);
  });

  test('does not make the command quote a key that was given in place of its file', async () => {
    const { stderr } = await verb('restore', folder, '--identity-file', identity);
    expect(stderr).toContain('takes the name of a file');
    expect(stderr).not.toContain(identity);
  });
});
