/**
 * Stands in for a container runtime. Each host is a network namespace with its own /etc/hosts. The bridge between the hosts is in
 * a namespace too, so no packet reaches this machine or another one.
 */
import { type ChildProcess, spawn } from 'node:child_process';
import { once } from 'node:events';
import { existsSync, mkdirSync, readFileSync, rmSync, statSync, writeFileSync } from 'node:fs';
import { dirname } from 'node:path';
import { within } from '@conclave/testkit';
import { shellWord } from '../../../packages/cli/src/output/text.ts';
import type { Image } from './image.ts';
import { run } from './tools.ts';

export interface Container {
  /** Name under which the other hosts reach it. */
  readonly host: string;
  readonly command: readonly string[];
  readonly env: Readonly<Record<string, string>>;
  /** As `uid:gid`. */
  readonly user: string;
  readonly isReadOnly: boolean;
  readonly mounts: readonly { readonly source: string; readonly target: string; readonly isReadOnly: boolean }[];
}

const systemFolders = ['/bin', '/dev', '/lib', '/lib64', '/usr'].filter(existsSync);
const prefix = `conclave-${process.pid}`;

export class Network implements AsyncDisposable {
  readonly #image: Image;
  readonly #hosts: string[] = [];
  readonly #running = new Map<string, ChildProcess>();
  readonly #logs = new Map<string, string>();
  #subnet = 1;

  constructor(image: Image) {
    this.#image = image;
  }

  async addHost(host: string): Promise<void> {
    if (this.#hosts.length === 0) {
      await run('ip', 'netns', 'add', prefix);
      await run('ip', '-n', prefix, 'link', 'add', 'name', 'switch', 'up', 'type', 'bridge');
      await run('ip', '-n', prefix, 'address', 'add', '10.77.0.1/16', 'dev', 'switch');
    }
    const port = `port${this.#hosts.push(host)}`;
    const namespace = this.#namespaceOf(host);
    await run('ip', 'netns', 'add', namespace);
    await run('ip', '-n', prefix, 'link', 'add', port, 'up', 'master', 'switch', 'type', 'veth', 'peer', 'eth0', 'netns', namespace);
    for (const device of ['lo', 'eth0']) await run('ip', '-n', namespace, 'link', 'set', device, 'up');
    await this.#assignAddress(host);
    this.#publishNames();
  }

  /** Gives every host another address. */
  async renumber(): Promise<void> {
    this.#subnet++;
    for (const host of this.#hosts) await this.#assignAddress(host);
    this.#publishNames();
  }

  start(container: Container): void {
    const child = spawn('ip', this.#argumentsOf(container), { stdio: ['ignore', 'pipe', 'pipe'] });
    for (const stream of [child.stdout, child.stderr])
      stream.on('data', (chunk) => this.#logs.set(container.host, `${this.logOf(container.host)}${chunk}`));
    this.#running.set(container.host, child);
    child.once('exit', () => this.#running.delete(container.host));
  }

  /** Signals process 1 of the container, and waits for its end. */
  async stop(host: string, signal: NodeJS.Signals = 'SIGTERM'): Promise<void> {
    const child = this.#running.get(host);
    if (child === undefined) throw new Error(`${host} is not running:\n${this.logOf(host)}`);
    const ended = once(child, 'close');
    process.kill(Number.parseInt(readFileSync(`/proc/${child.pid}/task/${child.pid}/children`, 'utf8'), 10), signal);
    await within(`${host} ends`, ended);
  }

  /** Runs another command with the network, files and variables of a container, and returns its output. */
  exec(container: Container, ...command: readonly string[]): Promise<string> {
    return run('ip', ...this.#argumentsOf({ ...container, command }));
  }

  /** Requests a page from outside the hosts, as a probe or a published port does. Rejects unless the status is a success. */
  get(host: string, port: number, path: string, ...curlOptions: readonly string[]): Promise<string> {
    const url = `http://${this.#addressOf(host)}:${port}${path}`;
    const options = ['--fail-with-body', '--silent', '--noproxy', '*', '--max-time', '20', ...curlOptions];
    return run('ip', 'netns', 'exec', prefix, 'curl', ...options, url);
  }

  logOf(host: string): string {
    return this.#logs.get(host) ?? '';
  }

  get logs(): string {
    return [...this.#logs].map(([host, log]) => `--- ${host}\n${log.slice(-3_000)}`).join('\n');
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await Promise.all([...this.#running.keys()].map((host) => this.stop(host, 'SIGKILL')));
    for (const namespace of [...this.#hosts.map((host) => this.#namespaceOf(host)), prefix]) {
      rmSync(`/etc/netns/${namespace}`, { recursive: true, force: true });
      await run('ip', 'netns', 'delete', namespace);
    }
  }

  #namespaceOf(host: string): string {
    return `${prefix}-${this.#hosts.indexOf(host)}`;
  }

  #addressOf(host: string): string {
    return `10.77.${this.#subnet}.${this.#hosts.indexOf(host) + 1}`;
  }

  async #assignAddress(host: string): Promise<void> {
    await run('ip', '-n', this.#namespaceOf(host), 'address', 'flush', 'dev', 'eth0');
    await run('ip', '-n', this.#namespaceOf(host), 'address', 'add', `${this.#addressOf(host)}/16`, 'dev', 'eth0');
  }

  #publishNames(): void {
    const lines = ['127.0.0.1 localhost', ...this.#hosts.map((host) => `${this.#addressOf(host)} ${host}`)];
    for (const host of this.#hosts) {
      mkdirSync(`/etc/netns/${this.#namespaceOf(host)}`, { recursive: true });
      writeFileSync(`/etc/netns/${this.#namespaceOf(host)}/hosts`, `${lines.join('\n')}\n`);
    }
  }

  /** The mounts exist only for this one process. */
  #argumentsOf({ host, command, env, user, isReadOnly, mounts }: Container): string[] {
    const { root } = this.#image;
    const ofSystem = [...systemFolders, '/etc/hosts'].map((path) => ({ source: path, target: path, isReadOnly: true }));
    const steps = [
      ['hostname', host.replace(/\..*/, '')],
      ['mount', '--bind', ...(isReadOnly ? ['--read-only'] : []), root, root],
      ['mount', '--types', 'proc', 'proc', `${root}/proc`],
    ];
    for (const mount of [...ofSystem, ...mounts]) {
      const target = root + mount.target;
      const isFolder = statSync(mount.source).isDirectory();
      mkdirSync(isFolder ? target : dirname(target), { recursive: true });
      if (!isFolder) writeFileSync(target, '', { flag: 'a' });
      steps.push(['mount', '--bind', ...(mount.isReadOnly ? ['--read-only'] : []), mount.source, target]);
    }
    const variables = Object.entries({ ...this.#image.env, ...env }).map((pair) => pair.join('='));
    steps.push(['exec', 'chroot', `--userspec=${user}`, root, 'env', '-i', ...variables, ...command]);
    const script = steps.map((words) => words.map(shellWord).join(' ')).join('\n');
    return ['netns', 'exec', this.#namespaceOf(host), 'unshare', '--mount', '--uts', '--pid', '--fork', 'sh', '-ec', script];
  }
}
