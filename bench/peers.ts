// Shared by the benchmarks that compare recipes with libraries on Redis.
import { type ChildProcess, fork, spawnSync } from 'node:child_process';
import { once } from 'node:events';
import { dirname, join, resolve } from 'node:path';
import { createInterface } from 'node:readline';
import { freePort, launch, launchCluster, type RunningProcess } from '@conclave/testkit';

/** Starts a client process on the built packages, as users run them, and waits until it is ready. */
export async function forkLoad(script: string, args: readonly string[]): Promise<ChildProcess> {
  const execArgv = process.execArgv.filter((flag) => !flag.startsWith('--conditions'));
  const child = fork(resolve(import.meta.dirname, script), args, { execArgv });
  await answerOf(child);
  return child;
}

export function perform<Outcome>(child: ChildProcess, order: object): Promise<Outcome> {
  child.send(order);
  return answerOf(child) as Promise<Outcome>;
}

async function answerOf(child: ChildProcess): Promise<unknown> {
  const ended = new AbortController();
  const onExit = (): void => ended.abort(new Error('a client process has ended: see its error above'));
  child.once('exit', onExit);
  const [answer] = await once(child, 'message', { signal: ended.signal });
  child.off('exit', onExit);
  return answer;
}

/** Starts a Redis that flushes every write, as the other stores do. */
export function launchRedis(): Promise<RunningProcess> {
  const { stdout, error } = spawnSync('redis-server', ['--version'], { encoding: 'utf8' });
  if (error !== undefined) throw new Error('this benchmark needs Redis (on Debian: apt-get install redis-server)');
  const durable = ['--appendonly', 'yes', '--appendfsync', 'always', '--save', ''];
  return launch({
    name: 'redis',
    version: stdout,
    choosePort: freePort,
    command: (dataDir, port) => ['redis-server', '--bind', '127.0.0.1', '--port', `${port}`, '--dir', dirname(dataDir), ...durable],
    ready: ({ stdout: log }) =>
      new Promise((resolve) => log && createInterface(log).on('line', (line) => line.includes('Ready to accept') && resolve())),
  });
}

/** Starts one member of a built checkout. */
export async function launchServerOf(tree: string): Promise<Pick<RunningProcess, 'address' | 'pid'> & AsyncDisposable> {
  const script = (): string => join(tree, 'packages/server/bin/conclave-server.js');
  const cluster = await launchCluster({ kind: 'conclave', size: 1, member: () => ({ script }) });
  const { endpoint, pid } = cluster.members[0]!;
  return { address: endpoint, pid, [Symbol.asyncDispose]: () => cluster[Symbol.asyncDispose]() };
}
