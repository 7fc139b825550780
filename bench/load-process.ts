import { type ChildProcess, fork } from 'node:child_process';
import { once } from 'node:events';
import { join } from 'node:path';
import type { SubjectName } from './subjects.ts';
import type { Load, Order, Outcome } from './workload.ts';

/** Client in a separate process, so that its CPU time can be measured. */
export class LoadProcess implements Load {
  readonly #child: ChildProcess;

  private constructor(child: ChildProcess) {
    this.#child = child;
  }

  static async start(subject: SubjectName, address: string): Promise<LoadProcess> {
    // Runs the built packages, as users do, instead of the sources.
    const execArgv = process.execArgv.filter((flag) => !flag.startsWith('--conditions'));
    const child = fork(join(import.meta.dirname, 'load.ts'), [subject, address], { execArgv });
    const [message] = (await once(child, 'message')) as [{ ready?: boolean }];
    if (message.ready !== true) throw new Error(`the process of client ${subject} did not start`);
    return new LoadProcess(child);
  }

  get pid(): number {
    return this.#child.pid ?? 0;
  }

  async perform(order: Order): Promise<Outcome> {
    const answer = once(this.#child, 'message') as Promise<[{ outcome?: Outcome; error?: string }]>;
    this.#child.send(order);
    const [{ outcome, error }] = await answer;
    if (outcome === undefined) throw new Error(`${order.workload}: ${error}`);
    return outcome;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    const gone = once(this.#child, 'exit');
    this.#child.disconnect();
    await gone;
  }
}
