/** Runs the command `conclave` in tests: within this process, as a process, in a pseudo terminal, and from a guide. */
import { spawn } from 'node:child_process';
import { EventEmitter } from 'node:events';
import { existsSync, mkdirSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { delimiter, join, resolve } from 'node:path';
import { PassThrough, Readable } from 'node:stream';
import { eventually, ScratchDir, systemHas, within } from '@conclave/testkit';
import { onTestFinished } from 'vitest';
import { shellWord } from '../../../packages/cli/src/output/text.ts';
import { run } from '../../../packages/cli/src/run.ts';

const conclaveScript = resolve('packages/cli/bin/conclave.js');

/** Pseudo terminals come from `script` of util-linux. */
export const hasTerminal = systemHas('linux') && existsSync('/usr/bin/script');

export interface RunOptions {
  /** Address of the store, passed as CONCLAVE_URL. */
  readonly url?: string;
  readonly env?: Readonly<Record<string, string>>;
  /** Whole standard input. Default: none, and for `start` it stays open. */
  readonly stdin?: string | Uint8Array;
  /** Lets each write to stdout fail as if its reader had gone. Only for `inProcess`. */
  readonly isOutputClosed?: boolean;
  /** Working directory of a process. */
  readonly cwd?: string;
}

export interface Ended {
  readonly code: number | null;
  /** Signal of which a process has died. */
  readonly signal?: NodeJS.Signals;
  readonly stdout: string;
  readonly stderr: string;
  /** The bytes of stdout. */
  readonly bytes: Buffer;
}

/** Command that is still running. It is ended after the test. */
export interface Running {
  readonly stdout: string;
  readonly stderr: string;
  readonly ended: Promise<Ended>;
  /** Waits until stdout or stderr has the text. */
  until(text: string | RegExp): Promise<void>;
  type(text: string): void;
  signal(name: NodeJS.Signals): void;
}

/** Splits a line at its spaces, except those in the temporary folder, which on Windows has the name of the user. */
export function wordsOf(line: string): string[] {
  const words = line.replaceAll(tmpdir(), '\0').split(' ');
  return words.map((word) => word.replaceAll('\0', tmpdir));
}

/** Runs the sources within this process, which is a hundred times cheaper than a process. */
export function inProcess(words: readonly string[], options: RunOptions = {}): Running {
  const stdin = Readable.from([Buffer.from(options.stdin ?? '')]);
  const streams = { stdin, stdout: new PassThrough(), stderr: new PassThrough() };
  if (options.isOutputClosed === true)
    streams.stdout._write = (_chunk, _encoding, done) => done(Object.assign(new Error('EPIPE'), { code: 'EPIPE' }));
  const host = Object.assign(new EventEmitter(), streams, { env: variablesOf(options), exit() {} });
  const code = run(words, host).finally(() => new Promise((done) => setImmediate(done)));
  return running(host, code, { type() {}, signal: (name) => void host.emit(name) });
}

/** Runs the built command as a process to its end. */
export function conclave(words: readonly string[], options: RunOptions = {}): Promise<Ended> {
  return start(words, { stdin: '', ...options }).ended;
}

/** Starts the built command as a process. */
export function start(words: readonly string[], options: RunOptions = {}): Running & { readonly pid: number } {
  return launch(process.execPath, [conclaveScript, ...words], options);
}

type TerminalOptions = RunOptions & { readonly columns?: number };

/** Starts the built command in a pseudo terminal, where all output arrives as stdout. Type `\r` for Enter and `\x03` for Ctrl-C. */
export function inTerminal(words: readonly string[], options: TerminalOptions = {}): Running {
  return launchInTerminal([process.execPath, conclaveScript, ...words], options);
}

// Bash reads ~/.bashrc if its input is a socket, as that of a child of Node is.
const bashOptions = ['--norc', '-e', '-o', 'pipefail', '-c'];

/** Runs lines in bash with `conclave` on the path, and stops at the first that fails. `blocksOf(page, ['sh'])` reads them from a guide. */
export function shell(lines: string, options: RunOptions = {}): Promise<Ended> {
  return startShell(lines, options).ended;
}

/** Starts the same. The id of the shell is also that of its process group. */
export function startShell(lines: string, options: RunOptions = {}): Running & { readonly pid: number } {
  return launch('bash', [...bashOptions, lines], { stdin: '', ...withPath(options) });
}

/** Starts the same in a pseudo terminal. */
export function shellInTerminal(lines: string, options: TerminalOptions = {}): Running {
  return launchInTerminal(['bash', ...bashOptions, lines], withPath(options));
}

function launchInTerminal(words: readonly string[], options: TerminalOptions): Running {
  const command = `stty cols ${options.columns ?? 120} rows 40; exec ${words.map(shellWord).join(' ')}`;
  return launch('script', ['-qefc', command, '/dev/null'], { ...options, env: { TERM: 'xterm', SHELL: '/bin/sh', ...options.env } });
}

let bin: string | undefined;

function withPath<Options extends RunOptions>(options: Options): Options {
  if (bin === undefined) {
    bin = join(new ScratchDir('bin').path, 'bin');
    mkdirSync(bin);
    writeFileSync(join(bin, 'conclave'), `#!/usr/bin/env bash\nexec ${shellWord(process.execPath)} ${shellWord(conclaveScript)} "$@"\n`, {
      mode: 0o755,
    });
  }
  return { ...options, env: { PATH: `${bin}${delimiter}${process.env['PATH']}`, ...options.env } };
}

/** Without an address of the test, the command gets an invalid one, so that it never tries the default port of this machine. */
function variablesOf({ url, env = {} }: RunOptions): Record<string, string> {
  return { ETCDCTL_ENDPOINTS: 'none://', ...(url !== undefined && { CONCLAVE_URL: url }), ...env };
}

function launch(file: string, words: readonly string[], options: RunOptions): Running & { readonly pid: number } {
  const env = { PATH: process.env['PATH'], ...variablesOf(options) };
  // In a session of its own, the command behaves alike whether or not the tests run in a terminal.
  const child = spawn(file, words, { env, cwd: options.cwd, detached: true });
  // The command may end without reading its input.
  child.stdin.on('error', () => {});
  if (options.stdin !== undefined) child.stdin.end(options.stdin);
  const code = new Promise<number | null>((done, fail) => child.once('close', done).once('error', fail));
  const controls = { type: (text: string) => void child.stdin.write(text), signal: (name: NodeJS.Signals) => void child.kill(name) };
  return Object.assign(running(child, code, controls), { pid: child.pid ?? 0 });
}

function running(
  streams: { readonly stdout: Readable; readonly stderr: Readable; readonly signalCode?: NodeJS.Signals | null },
  code: Promise<number | null>,
  controls: Pick<Running, 'type' | 'signal'>,
): Running {
  const [out, err]: [Buffer[], Buffer[]] = [[], []];
  streams.stdout.on('data', (chunk: Buffer) => out.push(chunk));
  streams.stderr.on('data', (chunk: Buffer) => err.push(chunk));
  const text = (chunks: Buffer[]): string => Buffer.concat(chunks).toString();
  let isOver = false;
  const ended = code.then((code) => {
    isOver = true;
    return {
      code,
      ...(streams.signalCode && { signal: streams.signalCode }),
      stdout: text(out),
      stderr: text(err),
      bytes: Buffer.concat(out),
    };
  });
  onTestFinished(async () => {
    if (!isOver) controls.signal('SIGTERM');
    await within('the command ends', ended).finally(() => controls.signal('SIGKILL'));
  });
  return {
    ...controls,
    ended,
    get stdout() {
      return text(out);
    },
    get stderr() {
      return text(err);
    },
    async until(wanted) {
      const all = (): string => text(out) + text(err);
      const isThere = (): boolean => (typeof wanted === 'string' ? all().includes(wanted) : wanted.test(all()));
      // The error below says more than that of the deadline.
      await eventually('the output', () => isThere() || isOver).catch(() => {});
      if (!isThere()) throw new Error(`the command did not print ${wanted}, but:\n${all()}`);
    },
  };
}
