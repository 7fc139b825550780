// Runs serve in a mount namespace with its own /etc/fstab, which needs root. test/release/guest has systemd and a real file server.
import { execFileSync, spawn, spawnSync } from 'node:child_process';
import { once } from 'node:events';
import { existsSync, readdirSync, readFileSync } from 'node:fs';
import { resolve } from 'node:path';
import { freePorts, ScratchDir } from '@conclave/testkit';
import { expect, onTestFinished, test, vi } from 'vitest';

const canMount = existsSync('/etc/fstab') && spawnSync('unshare', ['--mount', 'true']).status === 0;
const patiently = { timeout: 120_000, interval: 100 };

test('the unit neither requires nor touches the backup mount', () => {
  const unit = readFileSync('deploy/conclave-serve.service', 'utf8');
  expect(unit).not.toMatch(/^(Requi\w+|BindsTo|After|\w+Paths)=.*backups.conclave/m);
});

test.runIf(canMount)('serve founds only once its backup folder is mounted, and goes on when the mount is lost', async () => {
  const dir = new ScratchDir('backup-mount');
  const port = await freePorts(3);
  const script = `mkdir backups files
    echo "$PWD/files $PWD/backups none bind,nofail" > fstab
    mount --bind fstab /etc/fstab
    "$@" secret > secret
    exec "$@" serve --secret-file secret --data-dir data --backup-dir backups --backup-interval 1s --advertise 127.0.0.1:${port}`;
  const command = ['bash', '-ec', script, 'bash', process.execPath, resolve('packages/cli/bin/conclave.js')];
  const serve = spawn('unshare', ['--mount', ...command], { cwd: dir.path, stdio: 'ignore' });
  const ended = once(serve, 'exit');
  onTestFinished(async () => {
    serve.kill();
    await ended;
    dir[Symbol.dispose]();
  });
  const onFolder = (...words: string[]) => execFileSync('nsenter', ['--mount', `--target=${serve.pid}`, ...words, `${dir.path}/backups`]);
  const get = (path: string) => fetch(`http://127.0.0.1:${port + 2}${path}`);
  const untilSays = (text: RegExp) => vi.waitFor(async () => expect(await (await get('/serve')).text()).toMatch(text), patiently);

  await untilSays(/cannot tell whether there are backups: .* is not mounted/);
  onFolder('mount');
  await vi.waitFor(() => expect(readdirSync(`${dir.path}/files`)).toContainEqual(expect.stringMatching(/\.db$/)), patiently);
  await vi.waitFor(() => onFolder('umount'), patiently);
  await untilSays(/is not mounted/);
  expect((await get('/readyz')).status).toBe(200);
  expect(readdirSync(`${dir.path}/backups`)).toEqual([]);
});
