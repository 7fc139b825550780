/** Runs the units, the image, the Compose file and the chart in a virtual machine: `npm run guest [-- STAGE…]`. See test/README.md. */
import { execFileSync, spawnSync } from 'node:child_process';
import { existsSync } from 'node:fs';
import { systemHas } from '@conclave/testkit';
import { baseImage, buildImage, runCompose } from './containers.ts';
import { Guest } from './guest.ts';
import { prepareNode, runChart } from './kubernetes.ts';
import { guide, step } from './steps.ts';
import { runUnits } from './units.ts';

const nodeVersion = /\d+/.exec(baseImage)![0];
const dir = `.cache/guest/node-${nodeVersion}`;
const host = (file: string, ...args: string[]): void => void execFileSync(file, args, { stdio: 'inherit' });

/** Boots a copy of the disk that the stage `from` has left. Only a success leaves a disk for further stages. */
async function inGuest(name: string, from: string, body: (guest: Guest) => Promise<unknown>): Promise<void> {
  if (!existsSync(`${dir}/${from}.img`)) throw new Error(`run the stage "${from}" first`);
  const disk = `${dir}/${name}`;
  host('rm', '-f', `${disk}.img`);
  host('cp', '--sparse=always', `${dir}/${from}.img`, `${disk}.run`);
  await using guest = new Guest(`${dir}/system`, `${disk}.run`);
  await step(`${name}: boots, with its journal in ${disk}.run.log`, () => guest.untilBooted());
  await body(guest);
  await guest.run('sync');
  host('mv', `${disk}.run`, `${disk}.img`);
}

const stages: Record<string, () => void | Promise<void>> = {
  disk() {
    host('mkdir', '-p', dir);
    host('bash', 'test/release/guest/system.sh', dir, nodeVersion);
    host('bash', 'test/release/guest/disk.sh', dir, guide('production').below('Install'));
  },
  units: () => inGuest('units', 'disk', runUnits),
  image: () => inGuest('image', 'disk', buildImage),
  compose: () => inGuest('compose', 'image', runCompose),
  node: () => inGuest('node', 'image', prepareNode),
  chart: () => inGuest('chart', 'node', runChart),
};

const names = process.argv.length > 2 ? process.argv.slice(2) : Object.keys(stages);
if (!names.every((name) => Object.hasOwn(stages, name))) throw new Error(`the stages are ${Object.keys(stages).join(', ')}`);
const hasTools = spawnSync('bash', ['-c', 'hash qemu-system-x86_64 debootstrap dpkg-scanpackages mkfs.ext4 micromamba']).status === 0;
if (!systemHas('root') || process.arch !== 'x64' || !hasTools)
  throw new Error('the guest needs root on Debian for x86-64, with qemu-system-x86, debootstrap, dpkg-dev, e2fsprogs and micromamba');
for (const name of names) await stages[name]!();
