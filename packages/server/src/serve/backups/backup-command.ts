import { spawn, spawnSync } from 'node:child_process';
import type { Runtime } from '@conclave/wire';
import { checkingPipes } from '@conclave/wire/internal/shell';
import { shellWord } from '@conclave/wire/internal/text';
import { durationText } from '../../duration.ts';

interface CommandOptions {
  readonly runtime: Runtime;
  readonly file: string;
  readonly timeLimitMs: number;
  readonly signal: AbortSignal;
}

/** Characters at the end of the output that an error quotes. */
const quotedLength = 500;
/** Milliseconds to wait for the output of a command that has exited. A process that it left behind may keep the pipes open. */
const outputWaitMs = 1_000;
const hasGroups = process.platform !== 'win32';

/**
 * Runs `--backup-command` in the shell. Rejects unless it and each program of its pipes exit with 0. The time limit and the signal
 * also end its children.
 * The output may hold credentials, so only the log and the error's cause have it: the message is shown without a login.
 */
export async function runBackupCommand(command: string, { runtime, file, timeLimitMs, signal }: CommandOptions): Promise<void> {
  signal.throwIfAborted();
  const { CONCLAVE_SECRET_FILE: _, ...inherited } = process.env;
  const { line, shell } = checkingPipes(command, '--backup-command has failed');
  const child = spawn(line, {
    shell,
    detached: hasGroups,
    stdio: ['ignore', 'pipe', 'pipe'],
    env: { ...inherited, CONCLAVE_BACKUP_FILE: file },
  });
  let output = '';
  for (const pipe of [child.stdout, child.stderr]) {
    pipe?.setEncoding('utf8').on('data', (text: string) => {
      output = (output + text).slice(-quotedLength);
    });
  }
  await new Promise<void>((resolve, reject) => {
    const end = (problem?: string): void => {
      timer.cancel();
      signal.removeEventListener('abort', abort);
      child.removeAllListeners('close');
      child.stdout?.destroy();
      child.stderr?.destroy();
      const cure = `See its output in the log, or try it by hand with CONCLAVE_BACKUP_FILE=${shellWord(file)}`;
      const cause = new Error(output.trim() === '' ? 'it printed nothing' : `its output ends with: ${output.trim()}`);
      if (problem === undefined) resolve();
      else reject(new Error(`--backup-command ${problem}. ${cure}`, { cause }));
    };
    const kill = (problem: string): void => {
      child.removeAllListeners('exit');
      try {
        if (child.pid !== undefined) killWithChildren(child.pid);
      } catch {
        // The command has just ended by itself.
      }
      end(problem);
    };
    const abort = (): void => kill('was interrupted');
    let timer = runtime.timer(timeLimitMs, () => kill(`did not end within ${durationText(timeLimitMs)}`));
    signal.addEventListener('abort', abort);
    child.on('error', (error) => end(`could not start (${error.message})`));
    child.on('exit', (code, signalName) => {
      const problem = code === null ? `was ended by ${signalName}` : `exited with ${code}`;
      const finish = (): void => end(code === 0 ? undefined : problem);
      signal.removeEventListener('abort', abort);
      timer.cancel();
      timer = runtime.timer(outputWaitMs, finish);
      child.on('close', finish);
    });
  });
}

function killWithChildren(pid: number): void {
  if (hasGroups) process.kill(-pid, 'SIGKILL');
  else if (spawnSync('taskkill', ['/pid', `${pid}`, '/t', '/f'], { stdio: 'ignore' }).status !== 0) process.kill(pid, 'SIGKILL');
}
