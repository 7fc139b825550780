/** Installs Helm, Kubernetes, Compose, rclone and SeaweedFS from conda-forge, and runs programs. */
import { execFile, spawnSync } from 'node:child_process';
import { existsSync } from 'node:fs';
import { resolve } from 'node:path';
import { promisify } from 'node:util';

const prefix = resolve('.cache', 'deploy-tools');
const packages = {
  helm: 'kubernetes-helm',
  'kube-apiserver': 'kubernetes-server',
  'kube-controller-manager': 'kubernetes-server',
  'kube-scheduler': 'kubernetes-server',
  kubectl: 'kubernetes-client',
  rclone: 'rclone',
  weed: 'seaweedfs',
  'docker-compose': 'docker-compose',
};

export const tool = (name: keyof typeof packages): string => `${prefix}/bin/${name}`;

/** Runs a program to its end, and returns its output. Rejects if it fails. */
export async function run(file: string, ...args: readonly string[]): Promise<string> {
  const { stdout } = await promisify(execFile)(file, args, { timeout: 600_000 });
  return stdout.trim();
}

export async function installTools(): Promise<void> {
  if (Object.keys(packages).every((name) => existsSync(`${prefix}/bin/${name}`))) return;
  if (spawnSync('micromamba', ['--version']).status !== 0)
    throw new Error(`install micromamba, or put ${Object.keys(packages).join(', ')} into ${prefix}/bin`);
  await run('micromamba', 'create', '--yes', '--prefix', prefix, '--channel', 'conda-forge', ...new Set(Object.values(packages)));
}
