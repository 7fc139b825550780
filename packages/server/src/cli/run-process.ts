import { isatty } from 'node:tty';
import { isError, type Runtime } from '@conclave/wire';
import { type ConclaveServer, MemberRemovedError } from '../member/server.ts';
import { messageWithCauses } from '../message-with-causes.ts';
import { cureOf } from './disk-cure.ts';
import { exitCodeOf } from './exit-code.ts';

type Running = Pick<ConclaveServer, 'failed' | 'close'>;

/** Gives this process to a server: starts it, shuts it down at a signal, and exits when it fails. */
export async function runProcess(runtime: Runtime, start: () => Promise<Running>): Promise<void> {
  process.on('uncaughtException', (error) => die(runtime, error, 'uncaught exception'));
  process.on('unhandledRejection', (error) => die(runtime, error, 'unhandled rejection'));
  let server: Running | undefined;
  const hasTerminal = [0, 1, 2].some(isatty);
  if (hasTerminal) outliveTerminal();
  else ignoreHangUps(runtime);
  // Before the start, because a signal may follow the log line that says that the server is ready.
  stopOnSignals(runtime, hasTerminal ? ['SIGTERM', 'SIGINT', 'SIGHUP'] : ['SIGTERM', 'SIGINT'], () => server);
  try {
    const started = await start();
    server = started;
    started.failed.catch((error: unknown) => {
      if (error instanceof MemberRemovedError) void retire(started, runtime, error);
      else die(runtime, error, 'the member has failed');
    });
  } catch (error) {
    if (error instanceof MemberRemovedError) endRemoved(runtime, error);
    // Settings, files and addresses are nearly always the cause, and a stack would bury the message.
    runtime.log.debug({ stack: stackOf(error) }, 'the start has failed');
    runtime.log.error({ error: messageWithCauses(error), cure: cureOf(error) }, 'the server could not start');
    process.exit(exitCodeOf(error));
  }
}

function die(runtime: Runtime, error: unknown, message: string): never {
  runtime.log.error({ error: stackOf(error), cure: cureOf(error) }, message);
  process.exit(exitCodeOf(error));
}

function stackOf(error: unknown): string {
  return isError(error) ? (error.stack ?? error.message) : String(error);
}

/** Shuts down a member that the cluster removed. The exit code is 0: nothing failed. */
async function retire(server: Running, runtime: Runtime, removed: MemberRemovedError): Promise<void> {
  await server.close().catch((error: unknown) => runtime.log.warn({ error: String(error) }, 'shutting down failed'));
  endRemoved(runtime, removed);
}

function endRemoved(runtime: Runtime, { message }: MemberRemovedError): void {
  runtime.log.info({}, message);
  process.exit(0);
}

/** Keeps a server without a terminal running. There, SIGHUP asks for a reload, or comes from a shell that started `nohup`. */
function ignoreHangUps(runtime: Runtime): void {
  process.on('SIGHUP', (signal) => {
    runtime.log.warn({ signal }, 'ignored the signal: certificates are reloaded by themselves, and other settings need a restart');
  });
}

/** Ignores failed writes to a closed terminal. They can come before its SIGHUP, which then shuts the server down. */
function outliveTerminal(): void {
  for (const output of [process.stdout, process.stderr]) if (output.isTTY) output.on('error', ignore);
}

/**
 * Shuts down at the first signal, then raises it again, so that the parent process sees which signal ended this one. A second
 * signal, or one during the start, ends the process at once.
 */
function stopOnSignals(runtime: Runtime, signals: readonly NodeJS.Signals[], started: () => Running | undefined): void {
  for (const signal of signals) {
    const stop = (): void => {
      if (signal === 'SIGHUP') {
        // Both the shell and the kernel may send it, and a program that reads the output ends with the terminal.
        process.on(signal, ignore);
        for (const output of [process.stdout, process.stderr]) output.on('error', ignore);
      }
      process.off(signal, stop);
      runtime.log.info({ signal }, 'received signal; shutting down');
      (started()?.close() ?? Promise.resolve()).then(
        () => raise(signal),
        (error: unknown) => die(runtime, error, 'shutting down failed'),
      );
    };
    process.on(signal, stop);
  }
}

function ignore(): undefined {
  return undefined;
}

function raise(signal: NodeJS.Signals): void {
  // Process 1 of a container ignores signals without a handler.
  if (process.pid === 1) process.exit(0);
  process.removeAllListeners(signal);
  process.kill(process.pid, signal);
}
