import { type ChildProcess, spawn } from 'node:child_process';
import { once } from 'node:events';
import { type EtcdLine, etcdBinary, eventually, within } from '@conclave/testkit';

export interface Finished {
  readonly stdout: string;
  readonly stderr: string;
  readonly code: number | null;
}

/** Runs etcdctl with the given endpoints. */
export class Etcdctl {
  readonly #binary: string;
  readonly #flags: readonly string[];

  /** @param flags precede the arguments of every command */
  constructor(line: EtcdLine, address: string, flags: readonly string[] = []) {
    const binary = etcdBinary(line, 'etcdctl');
    if (binary === undefined) throw new Error(`etcdctl ${line} is not installed`);
    this.#binary = binary;
    this.#flags = ['--endpoints', address, ...flags];
  }

  /** Runs a command until it exits. */
  async run(args: readonly string[], stdin = '', timeoutMs = 60_000): Promise<Finished> {
    const running = this.start(args);
    // The process may have exited without reading its input.
    if (stdin !== '') running.type(stdin);
    running.closeInput();
    const code = await within(`etcdctl ${args.join(' ')} ends`, running.exited, timeoutMs);
    return { stdout: running.stdout, stderr: running.stderr, code };
  }

  /** Starts a command that does not exit by itself. */
  start(args: readonly string[]): RunningEtcdctl {
    const env = Object.fromEntries(Object.entries(process.env).filter(([name]) => !name.startsWith('ETCDCTL_')));
    return new RunningEtcdctl(
      spawn(this.#binary, [...this.#flags, ...args], {
        stdio: ['pipe', 'pipe', 'pipe'],
        env: { ...env, ETCDCTL_API: '3' },
      }),
    );
  }
}

export class RunningEtcdctl implements AsyncDisposable {
  stdout = '';
  stderr = '';
  readonly exited: Promise<number | null>;
  readonly #child: ChildProcess;

  constructor(child: ChildProcess) {
    this.#child = child;
    child.stdout?.setEncoding('utf8').on('data', (text: string) => {
      this.stdout += text;
    });
    child.stderr?.setEncoding('utf8').on('data', (text: string) => {
      this.stderr += text;
    });
    // `close` follows the last output, unlike `exit`.
    this.exited = once(child, 'close').then(([code]) => code as number | null);
  }

  type(text: string): void {
    this.#child.stdin?.write(text);
  }

  closeInput(): void {
    this.#child.stdin?.end();
  }

  /** Waits until the output contains `text`. */
  async prints(text: string, timeoutMs?: number): Promise<void> {
    await eventually(
      `etcdctl prints ${JSON.stringify(text)}, so far ${JSON.stringify(this.stdout)}${this.stderr}`,
      () => this.stdout.includes(text),
      timeoutMs,
    );
  }

  /** Sends SIGINT, like Ctrl-C. Returns the exit code. */
  async interrupt(): Promise<number | null> {
    this.#child.kill('SIGINT');
    return within('etcdctl ends after SIGINT', this.exited);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#child.kill('SIGKILL');
    await this.exited;
  }
}
