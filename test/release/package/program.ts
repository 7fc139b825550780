import { type ChildProcess, spawn } from 'node:child_process';
import { eventually } from '@conclave/testkit';

/** Deadline against hanging. Packing and installing take minutes on a busy machine. */
const deadlineSeconds = 900;

/** Runs a command, and returns its output. @throws if the command fails or times out, with its output */
export async function run(command: string, args: readonly string[], { cwd }: { readonly cwd?: string } = {}): Promise<string> {
  const program = new Program([command, ...args], cwd);
  let isLate = false;
  const timer = setTimeout(() => {
    isLate = true;
    program.abandon();
  }, deadlineSeconds * 1000);
  const code = await program.exited;
  clearTimeout(timer);
  if (code === 0 && !isLate) return program.output;
  const failure = isLate ? `did not end within ${deadlineSeconds} s` : `exited with code ${code}`;
  throw new Error(`${[command, ...args].join(' ')} ${failure}:\n${program.output}`);
}

/** Process with its combined output. */
export class Program {
  output = '';
  /** Exit code; undefined if a signal ended the process. */
  readonly exited: Promise<number | undefined>;
  readonly #child: ChildProcess;
  readonly #isGroup: boolean;

  /** @param isGroup - gives the process a group, which `end` signals as a terminal would. npx passes no signal on */
  constructor([command = '', ...args]: readonly string[], cwd?: string, isGroup = false) {
    this.#isGroup = isGroup;
    const isShell = process.platform === 'win32' && !command.includes('\\');
    this.#child = spawn(command, args, {
      stdio: ['ignore', 'pipe', 'pipe'],
      shell: isShell,
      detached: isGroup,
      ...(cwd === undefined ? {} : { cwd }),
    });
    for (const stream of [this.#child.stdout, this.#child.stderr]) {
      stream?.setEncoding('utf8').on('data', (text: string) => {
        this.output += text;
      });
    }
    this.exited = new Promise((resolve, reject) => {
      this.#child.on('error', reject);
      this.#child.on('close', (code) => resolve(code ?? undefined));
    });
  }

  /** Waits until the output after the first `from` characters matches. */
  async says(what: RegExp, from = 0, withinMs = 60_000): Promise<void> {
    let isOver = false;
    void this.exited.then(() => {
      isOver = true;
    });
    const isSaid = (): boolean => what.test(this.output.slice(from));
    await eventually(String(what), () => isSaid() || isOver, withinMs).catch((cause: unknown) => {
      throw new Error(`the output does not match ${what}:\n${this.output}`, { cause });
    });
    if (!isSaid()) throw new Error(`the process ended, and its output does not match ${what}:\n${this.output}`);
  }

  /** Sends SIGTERM, as a service manager would. */
  terminate(): void {
    this.#child.kill('SIGTERM');
  }

  /** Kills the process, and closes its pipes. A hung child of a shell would keep them open, and so `exited` pending. */
  abandon(): void {
    this.#child.kill('SIGKILL');
    for (const stream of [this.#child.stdout, this.#child.stderr]) stream?.destroy();
  }

  async end(): Promise<void> {
    const { pid, exitCode, signalCode } = this.#child;
    if (this.#isGroup && pid !== undefined && exitCode === null && signalCode === null) process.kill(-pid, 'SIGINT');
    else this.terminate();
    await this.exited;
  }
}

/**
 * Returns the arguments of Node that install a module hook.
 *
 * @param hook - text of a module that exports `resolve` or `load`, which must not be async
 */
export function withModuleHook(hook: string): string[] {
  const urlOf = (text: string): string => `data:text/javascript,${encodeURIComponent(text)}`;
  const url = JSON.stringify(urlOf(hook));
  const install = `import { registerHooks } from 'node:module'; registerHooks(await import(${url}));`;
  return ['--import', urlOf(install)];
}
