import { spawn, spawnSync } from 'node:child_process';
import { randomUUID } from 'node:crypto';
import { once } from 'node:events';
import { accessSync, constants, statSync } from 'node:fs';
import { setTimeout as sleep } from 'node:timers/promises';
import { stripVTControlCharacters } from 'node:util';
import { checkingPipes, hasPipeInCondition } from '@conclave/wire/internal/shell';
import { Failure, fileProblemOf } from '../failure.ts';
import { shellPath } from './launch.ts';
import { machineTime, markVariable, ProcessTree } from './process-tree.ts';

/** Time between SIGTERM and SIGKILL. */
const graceMs = 1_000;
/** Time to wait for the end of the output, which a daemon that the check has started may keep open. */
const drainMs = 500;
const keptCharacters = 8_192;
const shownLinesMax = 5;
/** Exit code of a shell whose program has died of SIGPIPE. */
const brokenPipe = 141;
const hasShell = process.platform !== 'win32';

/** Line for a shell that decides whether a stage passes. It gets no input. */
export class Check {
  /** Called after each run with the last lines of its diagnostic output, without the line that became the error's message. */
  onOutput: ((lines: readonly string[], hasPassed: boolean) => void) | undefined;
  readonly #command: ReturnType<typeof checkingPipes>;
  readonly #env: NodeJS.ProcessEnv;
  #running: Promise<unknown> | undefined;

  /** @throws Failure if the line is invalid, or begins with a program that cannot be run */
  constructor(line: string, env: NodeJS.ProcessEnv) {
    this.#env = env;
    if (hasShell) assertRunnable(line, env);
    try {
      this.#command = checkingPipes(line, '--check cannot be run');
    } catch (error) {
      throw new Failure('usage', (error as Error).message);
    }
  }

  /** Rejects with the last line of the output unless the exit code is 0. The signal ends the check with all that it has started. */
  run(variables: Readonly<Record<string, string>>, signal: AbortSignal): Promise<void> {
    const running = this.#run(variables, signal);
    // The caller gets the failure.
    this.#running = running.catch(() => undefined);
    return running;
  }

  /** Resolves once no process of the latest run is left. */
  async ended(): Promise<void> {
    await this.#running;
  }

  async #run(variables: Readonly<Record<string, string>>, signal: AbortSignal): Promise<void> {
    const mark = randomUUID();
    const tree = new ProcessTree(mark, process.pid);
    // An outer `conclave lock` must still find its mark.
    const env = { ...this.#env, ...variables, [markVariable]: `${this.#env[markVariable] ?? ''} ${mark}`.trim() };
    // In its own session, the check does not fail of a Ctrl-C that is meant for the command.
    const child = spawn(this.#command.line, { shell: this.#command.shell, env, stdio: ['ignore', 'pipe', 'pipe'], detached: hasShell });
    tree.root = child.pid;
    const output = { stdout: '', stderr: '', both: '' };
    for (const name of ['stdout', 'stderr'] as const)
      child[name].setEncoding('utf8').on('data', (text: string) => {
        output[name] = (output[name] + text).slice(-keptCharacters);
        output.both = (output.both + text).slice(-keptCharacters);
      });
    const closed = new Promise((resolve) => child.once('close', resolve));
    try {
      await once(child, 'exit', { signal });
      tree.spared = 'daemons';
    } finally {
      await tree.end(machineTime() + graceMs);
      await Promise.race([closed, sleep(drainMs, undefined, { ref: false })]);
      child.stdout.destroy();
      child.stderr.destroy();
    }
    if (child.exitCode === 0) return this.onOutput?.(lastLines(output.stderr), true);
    const last =
      child.exitCode === brokenPipe
        ? 'a reader in its pipe, such as grep -q or head, has ended early: use one that reads everything, such as grep -c'
        : lastLines(output.both).at(-1);
    // Two pipes do not keep the order of lines that are written at the same moment, so the last line of each is shown.
    const others = [...lastLines(output.stderr), ...lastLines(output.stdout).slice(-1)].filter((line) => line !== last);
    this.onOutput?.(others, false);
    throw new Error(last || (child.signalCode === null ? `it exited with ${child.exitCode}` : `it died of ${child.signalCode}`));
  }
}

function lastLines(output: string): string[] {
  const lines = stripVTControlCharacters(output).split(/[\r\n]/);
  return lines.flatMap((line) => line.trim() || []).slice(-shownLinesMax);
}

function assertRunnable(line: string, env: NodeJS.ProcessEnv): void {
  const syntax = spawnSync(shellPath, ['-n', '-c', '--', line], { env, encoding: 'utf8' });
  if (syntax.error !== undefined) throw new Failure('no-program', `--check needs ${shellPath}: ${fileProblemOf(syntax.error)}`);
  if (syntax.status !== 0) throw new Failure('usage', `--check is not a valid line for a shell: ${syntax.stderr.trim()}`);
  if (hasPipeInCondition(line))
    throw new Failure(
      'usage',
      '--check has a pipe after !, in a condition, or before exit 1 or $?, so it could pass although a program of that pipe has failed',
      `Let the last program decide, as in: cat app.log | awk '/ERROR/ { found = 1 } END { exit found }'. Move a line that is safe into a script.`,
    );
  // Only the shell knows the meaning of any other first word, such as one with a variable.
  const [, plain, quoted] = /^\s*(?:([\w@%+:,./-]+)|'([^']+)')(?=$|[\s;|&])(?!\s*\()/.exec(line) ?? [];
  const file = plain ?? quoted;
  if (file === undefined) return;
  const missing = new Failure(
    'no-program',
    `--check: there is no program "${file}"`,
    'Check PATH, or write ./ before a file of this folder.',
  );
  if (!file.includes('/')) {
    if (spawnSync(shellPath, ['-c', 'command -v -- "$1"', 'conclave', file], { env }).status !== 0) throw missing;
    return;
  }
  let problem: string | undefined;
  try {
    accessSync(file, constants.X_OK);
    if (statSync(file).isDirectory()) problem = 'it is a folder';
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code === 'ENOENT') throw missing;
    problem = fileProblemOf(error);
  }
  if (problem !== undefined)
    throw new Failure(
      'not-executable',
      `--check: cannot run "${file}": ${problem}`,
      'Name a file that you may execute: "chmod +x" allows that.',
    );
}
