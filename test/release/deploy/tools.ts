/** Installs Helm, Kubernetes, Compose, rclone, SeaweedFS, Traefik and actionlint from conda-forge, and runs programs. */
import { execFile, spawnSync } from 'node:child_process';
import { existsSync } from 'node:fs';
import { resolve } from 'node:path';
import { promisify } from 'node:util';

const prefix = resolve('.cache', 'deploy-tools');
const packages = {
  actionlint: 'actionlint',
  helm: 'kubernetes-helm',
  'kube-apiserver': 'kubernetes-server',
  'kube-controller-manager': 'kubernetes-server',
  'kube-scheduler': 'kubernetes-server',
  kubectl: 'kubernetes-client',
  rclone: 'rclone',
  traefik: 'traefik',
  weed: 'seaweedfs',
  'docker-compose': 'docker-compose',
};

type Tool = keyof typeof packages;

export const tool = (name: Tool): string => `${prefix}/bin/${name}`;

/** Runs a program to its end, and returns its output. Rejects if it fails. */
export async function run(file: string, ...args: readonly string[]): Promise<string> {
  const { stdout } = await promisify(execFile)(file, args, { timeout: 600_000 });
  return stdout.trim();
}

export async function installTools(names: readonly Tool[] = Object.keys(packages) as Tool[]): Promise<void> {
  const missing = names.filter((name) => !existsSync(tool(name)));
  if (missing.length === 0) return;
  if (spawnSync('micromamba', ['--version']).status !== 0)
    throw new Error(`install micromamba, or put ${missing.join(', ')} into ${prefix}/bin`);
  const verb = existsSync(`${prefix}/conda-meta`) ? 'install' : 'create';
  await run('micromamba', verb, '--yes', '--prefix', prefix, '--channel', 'conda-forge', ...new Set(missing.map((name) => packages[name])));
}
