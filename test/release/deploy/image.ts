/** Follows deploy/Containerfile in a folder. The programs and libraries of this machine stand in for the base image. */
import { copyFileSync, mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { run } from './tools.ts';

export interface Image {
  readonly root: string;
  readonly env: Readonly<Record<string, string>>;
}

const file = readFileSync('deploy/Containerfile', 'utf8');
const basePath = '/node:/usr/bin:/bin';

const instructions = (name: string): string[] => [...file.matchAll(new RegExp(`^${name} (.*)`, 'gm'))].map(([, rest = '']) => rest);

export async function buildImage(dir: string): Promise<Image> {
  const root = `${dir}/image`;
  for (const folder of ['etc', 'node', 'proc']) mkdirSync(`${root}/${folder}`, { recursive: true });
  copyFileSync(process.execPath, `${root}/node/node`);
  writeFileSync(`${root}/etc/hosts`, '');
  writeFileSync(`${root}/etc/nsswitch.conf`, 'hosts: files\n');
  writeFileSync(`${root}/etc/passwd`, 'node:x:1000:1000::/home/node:/bin/sh\n');

  await run('npm', 'pack', '--silent', '--pack-destination', dir);
  // apt-get would change this machine. test/release/guest builds the whole image.
  const commands = instructions('RUN').filter((command) => !command.includes('apt-get'));
  const steps = [`install -D ${instructions('COPY')}`, ...commands].join('\n').replaceAll(' /', ` ${root}/`);
  await run('bash', '-ec', `cd ${dir}\nexport npm_config_prefer_offline=true npm_config_audit=false\n${steps}`);
  const variables = instructions('ENV').map((line) => line.replace('$PATH', basePath).split('='));
  return { root, env: Object.fromEntries(variables) };
}
