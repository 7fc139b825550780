import { spawnSync } from 'node:child_process';
import { existsSync, mkdirSync, readdirSync, readFileSync, renameSync, rmSync, statSync, symlinkSync, writeFileSync } from 'node:fs';
import { basename, join } from 'node:path';
import { PutRequest } from '@conclave/protocol';
import { VirtualRuntime } from '@conclave/testing';
import { eventually, ScratchDir, systemHas } from '@conclave/testkit';
import { Decrypter, generateIdentity, identityToRecipient } from 'age-encryption';
import { describe, expect, onTestFinished, test, vi } from 'vitest';
import { restoredRevisionOf } from '../../backup/restored-revision.ts';
import { startCluster } from '../../member/cluster.ts';
import { Listeners } from '../../member/listeners.ts';
import { verifyBackup } from '../../member/restore.ts';
import { runBackupCommand } from './backup-command.ts';
import { type BackupFolder, backupFolderAt, clustersOf, FullFolderError, surplusOf } from './backup-folder.ts';
import { Backups, type BackupsOptions } from './backups.ts';

const intervalMs = 4_000;
const hourMs = 3_600_000;
const hex = (id: bigint): string => id.toString(16).padStart(16, '0');
const stemOf = (clusterId: bigint, at: number): string => `conclave-${new Date(at).toISOString().replaceAll(':', '-')}-${hex(clusterId)}`;

const listBackups = async (path: string) => (await backupFolderAt(path).list()).backups;

function scratch(): string {
  const dir = new ScratchDir('backups');
  onTestFinished(() => dir[Symbol.dispose]());
  return dir.path;
}

function plant(folder: string, { clusterId = 7n, at = 0, revision = 0 }): string {
  const path = join(folder, `${stemOf(clusterId, at)}-r${revision}.db`);
  writeFileSync(path, '');
  return path;
}

/** Starts a cluster in virtual time, with a real backup folder. */
async function start(size = 1) {
  const folder = scratch();
  const runtime = new VirtualRuntime();
  const opened = vi.spyOn(Listeners, 'open');
  const cluster = await runtime.run(startCluster({ size, runtime }));
  const members = opened.mock.calls.map(([{ member }]) => member);
  opened.mockRestore();
  const member = members[0]!;
  const all: Backups[] = [];
  onTestFinished(async () => {
    await runtime.run(Promise.all(all.map((backups) => backups.stop())));
    await runtime.run(cluster.close());
  });
  const backUp = (options: Partial<BackupsOptions> = {}): Backups => {
    const backups = new Backups({ runtime, member, folder: backupFolderAt(folder), dataDir: folder, intervalMs, ...options });
    all.push(backups);
    return backups;
  };
  const put = () => runtime.run(member.replica.propose('put', PutRequest.encode({ key: Buffer.from('a') })));
  const gapsIn = async (path = folder): Promise<number[]> => {
    const times = (await listBackups(path)).map(({ at }) => at);
    return times.slice(1).map((at, index) => Math.round((at - times[index]!) / 100) * 100);
  };
  return { folder, runtime, cluster, members, member, backUp, put, gapsIn };
}

describe('the schedule', () => {
  test('makes a private, valid backup at once, and no other after a restart', async () => {
    const { folder, runtime, member, backUp, put } = await start();
    await put();
    const first = backUp();
    await runtime.advance(100);
    await first.stop();
    const second = backUp();
    await runtime.advance(intervalMs / 2);
    const backups = await listBackups(folder);
    expect(backups).toMatchObject([{ clusterId: member.clusterId, revision: 2 }]);
    const { path, at } = backups[0]!;
    expect(await verifyBackup(path)).toMatchObject({ revision: 2 });
    if (systemHas('posix')) expect(statSync(path).mode & 0o077).toBe(0);
    expect(second.state).toEqual({ latestAt: at, intervalMs, isLate: false });
  });

  test('gives a shared folder one backup for each interval, also when their author stops', async () => {
    const { folder, runtime, members, backUp, gapsIn } = await start(3);
    const byRank = members.toSorted((a, b) => Number(a.memberId - b.memberId));
    const [author] = byRank.map((member) => backUp({ member }));
    await runtime.advance(1.5 * intervalMs);
    await author!.stop();
    await runtime.advance(2 * intervalMs);
    expect(await gapsIn(folder)).toEqual([intervalMs, intervalMs + 500, intervalMs]);
  });

  test('gives each separate folder one backup for each interval', async () => {
    const { runtime, members, backUp, gapsIn } = await start(3);
    const folders = members.map(scratch);
    for (const [at, member] of members.entries()) backUp({ member, folder: backupFolderAt(folders[at]!) });
    await runtime.advance(1.5 * intervalMs);
    for (const folder of folders) expect(await gapsIn(folder)).toEqual([intervalMs]);
  });

  test('makes no backup without a majority, and reports it as late', async () => {
    const { folder, runtime, cluster, members, backUp } = await start(2);
    const stopped = cluster.members.find(({ memberId }) => memberId !== members[0]!.memberId)!;
    await runtime.run(cluster.stop(stopped.name));
    const backups = backUp();
    expect(backups.state.isLate).toBe(false);
    await runtime.advance(2 * intervalMs);
    expect(readdirSync(folder)).toEqual([]);
    expect(backups.state).toEqual({ intervalMs, isLate: true });
  });

  test('goes on when the clock passes backups that were dated ahead', async () => {
    const { folder, runtime, member, backUp, put } = await start();
    await put();
    const { clusterId } = member;
    for (const step of [1, 2, 3, 4, 1_000]) plant(folder, { clusterId, at: runtime.wall() + step * 3_000, revision: 1 });
    backUp();
    await runtime.advance(2.5 * intervalMs);
    expect((await listBackups(folder)).map(({ revision }) => revision)).toEqual([1, 1, 1, 1, 1, 2, 2, 2]);
  });

  test('waits while another member writes, and removes leftovers of its own and of former members', async () => {
    const { folder, runtime, members, member, backUp } = await start(2);
    const partial = (id: bigint): string => `${stemOf(member.clusterId, runtime.wall())}-${hex(id)}.partial`;
    const ofOther = partial(members[1]!.memberId);
    for (const name of [ofOther, partial(member.memberId), partial(1n)]) writeFileSync(join(folder, name), '');
    backUp();
    await runtime.advance(intervalMs / 4);
    expect(await listBackups(folder)).toEqual([]);
    await runtime.advance(intervalMs / 2);
    expect(readdirSync(folder).sort()).toEqual([ofOther, expect.stringMatching(/\.db$/)]);
  });

  test('reports a folder that is gone, and recovers when it is back', async () => {
    const { folder, runtime, backUp } = await start();
    const logged = vi.spyOn(runtime.log, 'error');
    onTestFinished(() => logged.mockRestore());
    rmSync(folder, { recursive: true });
    const backups = backUp();
    await runtime.advance(100);
    expect(backups.state.failure).toContain(`${folder} is gone. Mount or create it again`);
    expect(logged).toHaveBeenCalledWith(expect.objectContaining({ code: 'CONCLAVE_BACKUP_FAILED' }), expect.any(String));
    mkdirSync(folder);
    await runtime.advance(intervalMs / 2);
    expect(backups.state).toEqual({ latestAt: expect.any(Number), intervalMs, isLate: false });
  });

  test('ends a failure to read the folder when it can be read again, and not with the next backup', async () => {
    const { folder, runtime, backUp } = await start();
    const real = backupFolderAt(folder);
    const list = vi.fn(real.list);
    const backups = backUp({ folder: { ...real, list }, intervalMs: hourMs });
    await runtime.advance(100);
    list.mockRejectedValueOnce(new Error('no answer'));
    await runtime.advance(30_000);
    expect(backups.state.failure).toBe('no answer');
    await runtime.advance(30_000);
    expect(backups.state.failure).toBeUndefined();
  });

  test('stops although the folder hangs', async () => {
    const { folder, runtime, backUp } = await start();
    vi.spyOn(runtime, 'holdTime').mockReturnValue();
    const reading = vi.fn(() => new Promise<never>(() => {}));
    const backups = backUp({ folder: { ...backupFolderAt(folder), list: reading } });
    await expect(runtime.run(backups.stop())).resolves.toBeUndefined();
    expect(reading).toHaveBeenCalled();
  });

  test('thins out only its own cluster, and keeps 24 backups after the clock has jumped by years', async () => {
    const { folder, runtime, member, backUp } = await start();
    const own = Array.from({ length: 30 }, (_, minute) => plant(folder, { clusterId: member.clusterId, at: minute * 60_000 }));
    const foreign = Array.from({ length: 30 }, (_, minute) => plant(folder, { at: minute * 60_000 }));
    writeFileSync(join(folder, 'by-hand.db'), '');
    backUp();
    await runtime.advance(intervalMs / 4);
    expect(own.filter(existsSync)).toEqual(own.slice(-23));
    expect(foreign.filter(existsSync)).toEqual(foreign);
    expect(readdirSync(folder)).toContain('by-hand.db');
  });
});

describe('the warnings', () => {
  test('stay empty beside copies and checksums of backups', async () => {
    const { folder, runtime, member, backUp } = await start();
    writeFileSync(`${plant(folder, { clusterId: member.clusterId, revision: 1 })}.gz`, '');
    writeFileSync(join(folder, `${stemOf(member.clusterId, 1)}-r12.db.sha256`), '');
    plant(folder, { revision: 99 });
    const backups = backUp();
    await runtime.advance(intervalMs);
    expect(backups.warnings).toEqual([]);
  });

  test('name renamed backups until they are moved away, and none is deleted', async () => {
    const { folder, runtime, member, backUp } = await start();
    const paths = Array.from({ length: 30 }, (_, at) => plant(folder, { clusterId: member.clusterId, at }));
    for (const path of paths) renameSync(path, `${path}.gz`);
    using warn = vi.spyOn(runtime.log, 'warn');
    const backups = backUp();
    await runtime.advance(intervalMs);
    expect(backups.warnings).toMatchObject([{ code: 'backups-renamed' }]);
    expect(warn).toHaveBeenCalledExactlyOnceWith({ code: 'CONCLAVE_BACKUPS_RENAMED' }, expect.any(String));
    for (const path of paths) rmSync(`${path}.gz`);
    await runtime.advance(intervalMs);
    expect(backups.warnings).toEqual([]);
  });

  test('name backups that are ahead of the cluster, whose new ones are kept beside them', async () => {
    const { folder, runtime, member, backUp } = await start();
    for (let at = 0; at < 24; at++) plant(folder, { clusterId: member.clusterId, at, revision: 99 });
    const backups = backUp();
    await runtime.advance(2.5 * intervalMs);
    expect(backups.warnings).toMatchObject([{ code: 'behind-backups' }]);
    expect(await listBackups(folder)).toHaveLength(24 + 3);
  });

  const restoredAt = Date.UTC(2026, 0);
  const restored = restoredRevisionOf(0, restoredAt);
  test.each([
    { other: 'an earlier one that was higher', own: restored, at: restoredAt - 60_000, revision: restored + 1e9, warnings: 1 },
    { other: 'an earlier one that was lower', own: restored, at: restoredAt - 60_000, revision: restored - 1, warnings: 0 },
    { other: 'a later drill', own: restored, at: restoredAt + 60_000, revision: restored + 1e9, warnings: 0 },
    { other: 'a restored one beside a new one', own: 1, at: restoredAt, revision: restored, warnings: 0 },
  ])('count $warnings for the backup of another cluster: $other', async ({ own, at, revision, warnings }) => {
    const { folder, runtime, member, backUp } = await start();
    plant(folder, { at, revision });
    using _revision = vi.spyOn(member.mvcc, 'revision', 'get').mockReturnValue(own);
    const backups = backUp();
    await runtime.advance(100);
    expect(backups.warnings.filter(({ code }) => code === 'behind-earlier-cluster')).toHaveLength(warnings);
  });

  test.each(['disk', 'quota'])('name a %s with room for three backups, where new ones replace the oldest', async (limit) => {
    const { folder, runtime, member, backUp } = await start();
    const planted = [0, 1, 2].map((at) => plant(folder, { clusterId: member.clusterId, at }));
    const real = backupFolderAt(folder);
    let places = 3;
    const free = (): number => places - readdirSync(folder).length;
    const sizes = new Map(planted.map((path) => [path, 1e6]));
    const small: BackupFolder = {
      ...real,
      room: async () => (limit === 'disk' ? { freeBytes: free() * 1e6, totalBytes: 3e6, hasData: false, sizes } : undefined),
      store: (backup) => (limit === 'disk' || free() > 0 ? real.store(backup) : Promise.reject(new FullFolderError('full'))),
    };
    const backups = backUp({ folder: small });
    await runtime.advance(0.75 * intervalMs);
    expect(planted.filter(existsSync)).toEqual(planted.slice(1));
    expect(await listBackups(folder)).toHaveLength(3);
    expect(backups.warnings).toMatchObject([{ code: 'backups-thinned' }]);
    places = 100;
    await runtime.advance(2 * intervalMs);
    expect(backups.warnings).toEqual([]);
  });
});

describe('the folder', () => {
  test.each(['%.db.gz', '%.db.zst.age', '%.zip', 'm1-%.db'])('proves that a cluster existed with a backup named %s', async (name) => {
    const folder = scratch();
    writeFileSync(join(folder, name.replace('%', `${stemOf(7n, 0)}-r12`)), '');
    const contents = await backupFolderAt(folder).list();
    expect(contents).toMatchObject({ backups: [], renamed: [{ revision: 12 }] });
    expect(clustersOf(contents)).toEqual(['7']);
  });

  test('keeps the latest 24 backups, 7 daily and 4 weekly ones', () => {
    let backups: { path: string; clusterId: bigint; at: number; revision: number }[] = [];
    for (let at = Date.parse('2026-01-01T00:00Z'); at <= Date.parse('2026-02-13T23:00Z'); at += hourMs) {
      backups.push({ path: new Date(at).toISOString().slice(5, 13), clusterId: 7n, at, revision: at });
      const surplus = surplusOf(backups);
      backups = backups.filter((backup) => !surplus.includes(backup));
    }
    const days = ['01-25', '02-01', '02-07', '02-08', '02-09', '02-10', '02-11', '02-12'];
    expect(backups.slice(0, -24).map(({ path }) => path)).toEqual(days.map((day) => `${day}T23`));
  });

  test('is listed by time, and within a cluster by revision', async () => {
    const folder = scratch();
    const other = plant(folder, { clusterId: 2n ** 64n - 1n, at: 1, revision: 99 });
    const datedAhead = plant(folder, { at: 9, revision: 1 });
    const latest = plant(folder, { at: 5, revision: 2 });
    writeFileSync(join(folder, basename(latest).replace('1970-01', '1970-13')), '');
    expect((await listBackups(folder)).map(({ path }) => path)).toEqual([other, datedAhead, latest]);
    expect(await listBackups(join(folder, 'missing'))).toEqual([]);
  });

  test.runIf(systemHas('posix'))('does not count as empty if it cannot be read', async () => {
    const folder = scratch();
    symlinkSync('loop', join(folder, 'loop'));
    await expect(listBackups(join(folder, 'loop'))).rejects.toThrow('cannot be used (ELOOP');
  });

  test('is created for its owner alone, and must not be a file', async () => {
    const folder = join(scratch(), 'a', 'b');
    await backupFolderAt(folder).check();
    if (systemHas('posix')) expect(statSync(folder).mode & 0o077).toBe(0);
    expect(readdirSync(folder)).toEqual([]);
    await expect(backupFolderAt(plant(folder, {})).check()).rejects.toThrow(/is a file.*choose another --backup-dir/);
  });

  test.for([
    ['that fails its check', undefined, 'is not a backup'],
    ['on a full disk', 'ENOSPC', 'is full. Free some space'],
    ['on a read-only disk', 'EROFS', 'is read-only'],
  ] as const)('keeps nothing of a backup %s', async ([, code, message]) => {
    const folder = scratch();
    async function* blobs() {
      yield Buffer.alloc(544, 1);
      if (code !== undefined) throw Object.assign(new Error(code), { code });
    }
    const slicer = { isSpent: () => false, nextSlice: () => Promise.resolve() };
    const backup = { clusterId: 7n, memberId: 1n, at: 0, blobs: blobs(), slicer, isPending: true };
    await expect(backupFolderAt(folder).store(backup)).rejects.toThrow(message);
    expect(readdirSync(folder)).toEqual([]);
  });
});

describe.runIf(systemHas('posix'))('the command', () => {
  test('is retried with the same file, which it may move away', async () => {
    const { folder, runtime, backUp } = await start();
    const target = join(scratch(), 'target');
    const logged = vi.spyOn(runtime.log, 'error');
    onTestFinished(() => logged.mockRestore());
    const backups = backUp({ command: `mv "$CONCLAVE_BACKUP_FILE" '${target}/'` });
    await runtime.advance(100);
    await eventually('the failure', () => backups.state.failure !== undefined);
    expect(backups.state.failure).toMatch(/^--backup-command exited with 1\. See its output in the log/);
    expect(backups.state.failure).not.toContain(target);
    expect(logged).toHaveBeenCalledWith(expect.objectContaining({ cause: expect.stringContaining(target) }), expect.any(String));
    const made = readdirSync(folder).filter((name) => name.endsWith('.db'));
    mkdirSync(target);
    await runtime.advance(intervalMs / 2);
    await eventually('the success', () => backups.state.failure === undefined);
    await runtime.advance(intervalMs / 4);
    expect(readdirSync(target)).toEqual(made);
    await eventually('the folder is empty', () => readdirSync(folder).length === 0);
  });

  test('is retried after a restart, and counts as failed until it succeeds', async () => {
    const { folder, runtime, backUp } = await start();
    const log = join(scratch(), 'log');
    const first = backUp({ command: 'exit 1' });
    await runtime.advance(100);
    await eventually('the failure', () => first.state.failure !== undefined);
    await runtime.run(first.stop());

    const second = backUp({ command: 'sleep 600' });
    await runtime.advance(100);
    expect(second.state.failure).toContain('--backup-command has not succeeded');
    await runtime.run(second.stop());

    const third = backUp({ command: `echo "$CONCLAVE_BACKUP_FILE" >> '${log}'` });
    await eventually('only the backup is left', () => readdirSync(folder).length === 1);
    expect(readFileSync(log, 'utf8')).toBe(`${(await listBackups(folder))[0]?.path}\n`);
    expect(third.state.failure).toBeUndefined();
    await runtime.run(third.stop());

    const fourth = backUp({ command: 'exit 1' });
    await runtime.advance(100);
    expect(fourth.state.failure).toBeUndefined();
  });

  test('is left to the member that made the backup', async () => {
    const { folder, runtime, members, member, backUp } = await start(2);
    const at = runtime.wall();
    plant(folder, { clusterId: member.clusterId, at });
    writeFileSync(join(folder, `${stemOf(member.clusterId, at)}-${hex(members[1]!.memberId)}.pending`), '');
    const backups = backUp({ command: 'exit 1' });
    await runtime.advance(100);
    expect(backups.state.failure).toBeUndefined();
    expect(readdirSync(folder)).toHaveLength(2);
  });

  test('gets the path as a variable, and not the secret file', async () => {
    vi.stubEnv('CONCLAVE_SECRET_FILE', 'cluster.secret');
    onTestFinished(() => void vi.unstubAllEnvs());
    const file = join(scratch(), `it's $HOME`);
    const options = { runtime: new VirtualRuntime(), file, timeLimitMs: 1, signal: new AbortController().signal };
    await runBackupCommand('echo "[$CONCLAVE_SECRET_FILE]" > "$CONCLAVE_BACKUP_FILE"', options);
    expect(readFileSync(file, 'utf8')).toBe('[]\n');
  });

  const run = (command: string): Promise<void> =>
    runBackupCommand(command, { runtime: new VirtualRuntime(), file: 'a.db', timeLimitMs: 1, signal: new AbortController().signal });

  test.each(['false | cat', 'true && false|cat|cat', 'true\nfalse | cat', 'copy="$(false | cat)"', `echo "it's" | false | echo "it's"`])(
    'fails if an early program of the pipe %j does',
    async (command) => {
      await expect(run(command)).rejects.toThrow('exited with 1');
    },
  );

  test.each(['echo copied | cat', '{ echo notice >&2; } | cat', 'false | cat || true'])('succeeds with %j', async (command) => {
    await expect(run(command)).resolves.toBeUndefined();
  });

  test('fails without a shell that can check its pipe, and needs none without a pipe', async ({ skip }) => {
    skip(spawnSync('/bin/sh', ['-c', 'set -o pipefail']).status === 0, 'sh has pipefail');
    vi.stubEnv('PATH', scratch());
    onTestFinished(() => void vi.unstubAllEnvs());
    await expect(run('echo copied | true')).rejects.toThrow('install bash');
    await expect(run(`false || echo 'a|b' "c|d" \\|`)).resolves.toBeUndefined();
  });

  test('is ended by its time limit, and by a stop', async () => {
    const runtime = new VirtualRuntime();
    const stopping = new AbortController();
    const options = { runtime, file: 'a.db', timeLimitMs: 60_000, signal: stopping.signal };
    await expect(runtime.run(runBackupCommand('sleep 600', options))).rejects.toThrow('did not end within 1m');
    const interrupted = runBackupCommand('sleep 600', options);
    stopping.abort();
    await expect(interrupted).rejects.toThrow('was interrupted');
  });
});

describe('encryption', async () => {
  const identities = [await generateIdentity(), await generateIdentity()];
  const recipients = await Promise.all(identities.map(identityToRecipient));
  const slicer = { isSpent: () => false, nextSlice: () => Promise.resolve() };

  /** Plants 30 backups of one day, of which every second one is encrypted. */
  function plantMixed(folder: string, clusterId: bigint): string[] {
    return Array.from({ length: 30 }, (_, at) => {
      const path = plant(folder, { clusterId, at });
      if (at % 2 === 0) return path;
      renameSync(path, `${path}.age`);
      return `${path}.age`;
    });
  }

  test('makes a backup that each identity opens, at once although a plain one is recent', async () => {
    const { folder, runtime, member, backUp, put } = await start();
    const dataDir = scratch();
    plant(folder, { clusterId: member.clusterId, at: Math.floor(runtime.wall()) - 1, revision: 1 });
    await put();
    const backups = backUp({ recipients, dataDir });
    await runtime.advance(intervalMs / 2);
    const [, backup, ...further] = await listBackups(folder);
    expect(backup?.path).toMatch(/-r2\.db\.age$/);
    expect(further).toEqual([]);
    expect(backups.warnings).toEqual([]);
    expect(readdirSync(dataDir)).toEqual([]);
    for (const identity of identities) {
      const decrypter = new Decrypter();
      decrypter.addIdentity(identity);
      writeFileSync(join(dataDir, 'plain'), await decrypter.decrypt(readFileSync(backup!.path)));
      expect(await verifyBackup(join(dataDir, 'plain'))).toMatchObject({ revision: 2 });
    }
  });

  test('writes no byte to the folder before the backup is verified, and keeps none that is invalid', async () => {
    const folder = scratch();
    let sizes: number[] = [];
    async function* blobs(): AsyncGenerator<Uint8Array> {
      yield await Promise.resolve(Buffer.from('not a backup'));
      sizes = readdirSync(folder).map((name) => statSync(join(folder, name)).size);
    }
    const encryption = { recipients, dataDir: folder };
    const stored = backupFolderAt(folder).store({
      clusterId: 7n,
      memberId: 1n,
      at: 0,
      blobs: blobs(),
      slicer,
      isPending: true,
      encryption,
    });
    await expect(stored).rejects.toThrow(/^cannot verify the backup in .* is not a backup/);
    expect(sizes).toEqual([0]);
    expect(readdirSync(folder)).toEqual([]);
  });

  test('thins out plain and encrypted backups together', async () => {
    const { folder, runtime, member, backUp } = await start();
    const planted = plantMixed(folder, member.clusterId);
    backUp({ recipients });
    await runtime.advance(intervalMs / 2);
    expect(planted.filter(existsSync)).toEqual(planted.slice(-23));
  });

  test('that is off leaves the encrypted copies of a command alone, and warns', async () => {
    const { folder, runtime, member, backUp } = await start();
    const planted = plantMixed(folder, member.clusterId);
    const backups = backUp();
    await runtime.advance(intervalMs / 2);
    expect(planted.filter(existsSync)).toEqual(planted);
    expect(backups.warnings).toEqual([{ code: 'backups-renamed', message: expect.stringMatching(/--backup-recipient/) }]);
  });

  test('lists a backup once beside its decrypted copy, and alone as the proof of a cluster', async () => {
    const folder = scratch();
    const path = plant(folder, { revision: 9 });
    writeFileSync(`${path}.age`, '');
    expect(await listBackups(folder)).toMatchObject([{ path }]);
    rmSync(path);
    expect(await listBackups(folder)).toMatchObject([{ path: `${path}.age`, revision: 9 }]);
    expect(clustersOf(await backupFolderAt(folder).list())).toEqual(['7']);
  });
});
