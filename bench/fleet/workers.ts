import { type ChildProcess, fork } from 'node:child_process';
import { join } from 'node:path';
import type { Sent } from './observed-transport.ts';
import { type Counts, count, type Order, type Report, type Share } from './orders.ts';

const live = new Set<ChildProcess>();

process.on('exit', () => {
  for (const child of live) child.kill('SIGKILL');
});

export interface WorkersOptions extends Share {
  readonly script: 'sdk-worker.ts' | 'light-worker.ts';
  readonly processes: number;
  readonly nodeFlags: readonly string[];
}

/** The processes that run the clients of a fleet. */
export class Workers implements AsyncDisposable {
  readonly #children: readonly ChildProcess[];

  private constructor(children: readonly ChildProcess[]) {
    this.#children = children;
  }

  /** Resolves when the processes have loaded their packages. The clients start on an order. */
  static async launch({ script, processes, nodeFlags, clients, atOnce, ...shared }: WorkersOptions): Promise<Workers> {
    // Runs the built packages, as users do, instead of the sources.
    const execArgv = [
      ...process.execArgv.filter((flag) => !/^--(conditions|enable-source-maps)/.test(flag)),
      '--max-old-space-size=4096',
      ...nodeFlags,
    ];
    const children = Array.from({ length: processes }, (_, at) => {
      const share: Share = {
        ...shared,
        clients: clients.filter((_number, place) => place % processes === at),
        atOnce: Math.ceil(atOnce / processes),
      };
      const child = fork(join(import.meta.dirname, script), [JSON.stringify(share)], { execArgv, serialization: 'advanced' });
      live.add(child);
      return child;
    });
    await Promise.all(children.map(nextMessage));
    return new Workers(children);
  }

  get pids(): readonly number[] {
    return this.#children.map(({ pid }) => pid ?? 0);
  }

  send(order: Order): void {
    for (const child of this.#children) if (child.connected) child.send(order);
  }

  /** Returns the sum of the workers' reports, with the arrivals of this value of the setting. */
  async report(setting = -1): Promise<Report> {
    const answers = this.#children.map(nextMessage);
    this.send({ kind: 'report', setting });
    const reports = (await Promise.all(answers)) as Report[];
    return {
      ready: reports.reduce((sum, { ready }) => sum + ready, 0),
      runs: reports.reduce((sum, { runs }) => sum + runs, 0),
      failedStarts: merge(reports.map(({ failedStarts }) => failedStarts)),
      warnings: merge(reports.map(({ warnings }) => warnings)),
      requests: merge(reports.map(({ requests }) => requests)),
      arrivals: reports.flatMap(({ arrivals }) => arrivals),
    };
  }

  /** Closes the real clients, and returns what each has sent. */
  async handOver(): Promise<readonly (readonly Sent[])[]> {
    const answers = this.#children.map(nextMessage);
    this.send({ kind: 'hand over' });
    return ((await Promise.all(answers)) as Sent[][][]).flat();
  }

  /** Lets the processes exit by themselves, so that they write their profiles. */
  async [Symbol.asyncDispose](): Promise<void> {
    const end = async (child: ChildProcess): Promise<void> => {
      const exited = new Promise((resolve) => child.once('exit', resolve));
      const timer = setTimeout(() => child.kill('SIGKILL'), 20_000);
      child.disconnect();
      await exited;
      clearTimeout(timer);
    };
    await Promise.all(this.#children.filter(({ connected }) => connected).map(end));
  }
}

function nextMessage(child: ChildProcess): Promise<unknown> {
  return new Promise((resolve, reject) => {
    const fail = (): void => reject(new Error('a process of the clients has ended'));
    if (!child.connected) return fail();
    child.once('disconnect', fail);
    child.once('message', (message) => {
      child.off('disconnect', fail);
      resolve(message);
    });
  });
}

function merge(tables: readonly Counts[]): Counts {
  const sum: Counts = {};
  for (const table of tables) for (const [name, amount] of Object.entries(table)) count(sum, name, amount);
  return sum;
}
