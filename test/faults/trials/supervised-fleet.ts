import { type ChildProcess, spawn } from 'node:child_process';
import { once } from 'node:events';
import { join } from 'node:path';
import { createInterface } from 'node:readline';
import { eventually } from '@conclave/testkit';

/** Process that runs or has run. */
export interface Supervised {
  readonly child: ChildProcess;
  /** Values of its setting `mode`, in order. */
  readonly seen: string[];
  isReady: boolean;
  errors: string;
}

const program = join(import.meta.dirname, 'process.mjs');
/** Time without a sign of life after which a process is killed. */
const silenceMs = 10_000;
const patienceMs = 120_000;

/** Real processes of one service, under a supervisor that restarts those that have crashed or are blocked. */
export class SupervisedFleet implements AsyncDisposable {
  readonly all: Supervised[] = [];
  readonly #args: readonly string[];
  readonly #size: number;
  readonly #children = new Set<ChildProcess>();
  #isClosed = false;

  constructor(address: string, service: string, size: number) {
    this.#args = [program, address, service];
    this.#size = size;
    for (let at = 0; at < size; at++) this.#startProcess();
  }

  get running(): readonly Supervised[] {
    return this.all.filter(({ child }) => this.#children.has(child));
  }

  /** Resolves once the whole fleet runs, reports, and has the value. */
  async allHave(value: string): Promise<void> {
    const count = (): number => this.running.filter(({ isReady, seen }) => isReady && seen.at(-1) === value).length;
    await eventually(`all processes have the value ${value}`, () => count() === this.#size, patienceMs).catch((cause: unknown) => {
      throw new Error(this.all.map(({ seen, errors }) => `${seen} ${errors}`).join('\n'), { cause });
    });
  }

  /** Starts a process that tries a value on half of the fleet, and soaks for minutes. It is not restarted. */
  startRunner(value: string): ChildProcess {
    const child = this.#spawn([...this.#args, value]);
    child.stdout?.resume();
    child.stderr?.pipe(process.stderr);
    return child;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#isClosed = true;
    await Promise.all([...this.#children].filter((child) => child.kill('SIGKILL')).map((child) => once(child, 'close')));
  }

  #spawn(args: readonly string[]): ChildProcess {
    const child = spawn(process.execPath, args);
    this.#children.add(child);
    child.on('close', () => this.#children.delete(child));
    return child;
  }

  #startProcess(): void {
    if (this.#isClosed) return;
    const child = this.#spawn(this.#args);
    const one: Supervised = { child, seen: [], isReady: false, errors: '' };
    this.all.push(one);
    const watchdog = setTimeout(() => one.isReady && child.kill('SIGKILL'), silenceMs);
    child.stderr?.on('data', (chunk: Buffer) => {
      one.errors += chunk;
    });
    createInterface(child.stdout as NodeJS.ReadableStream).on('line', (line) => {
      const [word, value = ''] = line.split(' ');
      watchdog.refresh();
      one.isReady ||= word === 'ready';
      if (word === 'value') one.seen.push(value);
    });
    child.on('close', () => {
      clearTimeout(watchdog);
      setTimeout(() => this.#startProcess(), 200);
    });
  }
}
