import { mkdirSync, realpathSync, symlinkSync, writeFileSync } from 'node:fs';
import { constants } from 'node:os';
import { ScratchDir, systemHas } from '@conclave/testkit';
import { describe, expect, test } from 'vitest';
import { checkMounts, isUnreachable } from './mounts.ts';

const fstab = 'files:/backups ~/mnt nfs nofail 0 0';
const mounted = '2 1 0:50 / ~/mnt rw shared:2 - nfs4 files:/backups rw';
const automount = '3 1 0:40 / ~/mnt rw - autofs systemd-1 rw';
const btrfs = '4 1 0:30 /@ ~ rw - btrfs /dev/vdc rw,subvolid=256,subvol=/@';
const below = { folder: 'mnt/a/b', fstab: `${fstab}\nfiles:/a ~/mnt/a nfs` };

/** Checks a folder on a machine with these tables. `~` stands for a scratch folder. */
async function check(machine: { folder?: string; fstab?: string; unit?: string; mounts?: string }): Promise<void> {
  using dir = new ScratchDir('mounts');
  const root = realpathSync(dir.path);
  const write = (file: string, text = ''): void =>
    writeFileSync(`${root}/${file}`, text.replaceAll('~', file.endsWith('.mount') ? root : root.replaceAll(' ', '\\040')));
  for (const folder of ['etc/systemd/system', 'proc/self']) mkdirSync(`${root}/${folder}`, { recursive: true });
  write('etc/fstab', `/dev/vda / ext4 defaults\n/dev/vdb none swap\n\n${machine.fstab ?? ''}`);
  write('etc/systemd/system/mnt.mount', machine.unit);
  write('proc/self/mountinfo', `1 0 8:1 / / rw - ext4 /dev/vda rw\n${machine.mounts ?? ''}`);
  symlinkSync('mnt', `${root}/link`);
  symlinkSync('loop', `${root}/loop`);
  await checkMounts(`${root}/${machine.folder ?? 'mnt'}`, root);
}

describe.runIf(systemHas('linux'))('the check of mounts', () => {
  test.each([
    ['a missing mount of fstab', { fstab }],
    ['a missing mount of a unit', { unit: '[Mount]\nWhat=files:/backups\nWhere = ~/mnt\n' }],
    ['a folder below a missing mount', { fstab, folder: 'mnt/a/b' }],
    ['a link into a missing mount', { fstab, folder: 'link/a' }],
    ['a missing mount with a space and a final slash', { fstab: 'files:/a\t~/my\\040mnt/ nfs', folder: 'my mnt' }],
    ['an automount that has failed', { fstab, mounts: automount }],
    ['a mount point that a sandbox has bound onto itself', { fstab, mounts: '2 1 8:1 ~/mnt ~/mnt rw - ext4 /dev/vda rw' }],
    ['such a mount point on btrfs', { fstab, mounts: `${btrfs}\n5 4 0:30 /@/mnt ~/mnt rw - btrfs /dev/vdc rw,subvolid=256,subvol=/@/mnt` }],
    ['such a folder below a missing mount', { fstab, folder: 'mnt/a', mounts: '2 1 8:1 ~/mnt/a ~/mnt/a rw - ext4 /dev/vda rw' }],
    ['a missing mount below a mounted one', { ...below, mounts: mounted }],
  ])('refuses %s', async (_, machine) => {
    await expect(check(machine)).rejects.toThrow('is not mounted. Mount ');
  });

  test.each([
    ['a plain folder', {}],
    ['a mounted folder', { fstab, mounts: mounted }],
    ['an automount that has worked', { fstab, mounts: `${automount}\n${mounted}` }],
    ['a mount point that is a link', { fstab: 'files:/backups ~/link nfs', folder: 'link', mounts: mounted }],
    ['a bind mount from the same disk', { fstab: '/srv ~/mnt none bind', mounts: '2 1 8:1 /srv ~/mnt rw - ext4 /dev/vda rw' }],
    ['a folder that fstab binds onto itself', { fstab: '~/mnt ~/mnt none bind,noexec' }],
    ['a mount below a missing one', { ...below, mounts: mounted.replace('~/mnt', '~/mnt/a') }],
    ['a mount by hand below a missing one', { fstab, folder: 'mnt/a', mounts: mounted.replace('~/mnt', '~/mnt/a') }],
    [
      'a subvolume of btrfs at its own path',
      { fstab: '/dev/vdc ~/mnt btrfs', mounts: `${btrfs}\n5 4 0:30 /@/mnt ~/mnt rw - btrfs /dev/vdc rw,subvolid=257,subvol=/@/mnt` },
    ],
    ['a folder beside a missing mount', { fstab, folder: 'mnt2' }],
    ['a mount in a comment', { fstab: ` #${fstab}` }],
    ['a loop of links, which the folder reports itself', { fstab, folder: 'loop' }],
  ])('accepts %s', async (_, machine) => {
    await expect(check(machine)).resolves.toBeUndefined();
  });

  test.each([
    [{ code: 'EIO' }, true],
    [{ errno: -constants.errno.ESTALE }, true],
    [{ code: 'EACCES' }, false],
    [undefined, false],
  ])('takes the cause %j for a dead mount: %s', (cause, expected) => {
    expect(isUnreachable(new Error('failed', { cause }))).toBe(expected);
  });
});
