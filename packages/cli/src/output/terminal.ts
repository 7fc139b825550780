import { stripVTControlCharacters } from 'node:util';
import { Failure, fileProblemOf, Interruption } from '../failure.ts';
import { line, linesOf, type Screen, type View, widthOf } from './layout.ts';
import { jsonText, tinted } from './text.ts';

export type Output = NodeJS.WritableStream & {
  readonly isTTY?: boolean;
  readonly columns?: number;
  readonly rows?: number;
  readonly errored?: Error | null;
};

/** Parts of `process` that the command uses, so that tests can run it within theirs. */
export interface Host {
  readonly stdin: NodeJS.ReadableStream & { readonly isTTY?: boolean };
  readonly stdout: Output;
  readonly stderr: Output;
  readonly env: NodeJS.ProcessEnv;
  /** Inherited descriptors besides the standard ones. Default: none. */
  readonly descriptors?: readonly number[];
  /** Descriptor of `stdout`, if it has one. */
  readonly stdoutDescriptor?: number;
  /** Set under `nohup`. */
  readonly ignoresHangUp?: boolean;
  on(name: NodeJS.Signals | 'warning', listener: (warning: Error) => void): void;
  removeAllListeners(name: 'warning'): void;
  /** Sends SIGINT to the process group, as a terminal does for Ctrl-C unless a prompt reads its keys. */
  interruptGroup?(): void;
  exit(code: number): void;
}

const progressIntervalMs = 100;
/** Interval of progress lines where they cannot be redrawn, such as in a log. */
const progressLineIntervalMs = 5_000;

/** The only writer of the standard streams. Data goes to stdout, talk to stderr. */
export class Terminal {
  readonly host: Host;
  /** Set if stdout failed for another reason than a reader that has gone. */
  outputError: Failure | undefined;
  /** Set with `--reveal`, and for a login that the user has asked for. */
  showsPasswords = false;
  /** Rows at the end of the screen that the next output replaces. */
  #live: { readonly stream: Output; readonly rows: number } | undefined;
  #progressAt: number | undefined;
  #lastOutput: Promise<void> | undefined;
  readonly #onOutputClosed: () => void;

  constructor(host: Host, onOutputClosed: () => void) {
    this.host = host;
    this.#onOutputClosed = onOutputClosed;
    // Each write to stdout handles its own failure. A failure of stderr cannot be reported anywhere.
    for (const stream of [host.stdout, host.stderr]) stream.on('error', () => {});
  }

  get canAsk(): boolean {
    return this.host.stdin.isTTY === true && this.host.stderr.isTTY === true;
  }

  canRedraw(stream: Output = this.host.stdout): boolean {
    return stream.isTTY === true && this.host.env['TERM'] !== 'dumb';
  }

  screenOf(stream: Output = this.host.stdout): Screen {
    const columns = stream.isTTY === true ? stream.columns || 80 : Number.POSITIVE_INFINITY;
    return { columns, hasColour: this.canRedraw(stream) && !this.host.env['NO_COLOR'], showsPasswords: this.showsPasswords };
  }

  /** Prints data for people. */
  print(...view: readonly View[]): void {
    this.#put(this.host.stdout, this.#textOf(view, this.host.stdout));
  }

  /** Prints data for scripts: indented, or as one line of a stream. */
  printJson(data: unknown, form: 'indented' | 'line' = 'indented'): void {
    this.#put(this.host.stdout, `${jsonText(data, form === 'line' ? 0 : 2)}\n`);
  }

  /** Writes to stdout without escaping, and resolves when the reader has taken it. */
  write(content: string | Uint8Array): Promise<void> {
    if (this.host.stdout.isTTY === true) this.#erase();
    return this.#output(content);
  }

  /** Resolves when all output is written, or `outputError` says why not. */
  async flush(): Promise<void> {
    await this.#lastOutput;
  }

  /** Tells the user something that is not the result. */
  say(...view: readonly View[]): void {
    this.#put(this.host.stderr, this.#textOf(view, this.host.stderr));
  }

  warn(message: string): void {
    this.say(line(tinted('warn', 'warning: '), message));
  }

  /** Shows how far long work has come, with a bar if `share` (0 to 1) is known. Can be called for each item. The next output removes it. */
  progress(text: string, share?: number): void {
    const { stderr } = this.host;
    const now = performance.now();
    this.#progressAt ??= now;
    if (now - this.#progressAt < (this.canRedraw(stderr) ? progressIntervalMs : progressLineIntervalMs)) return;
    this.#progressAt = now;
    const filled = Math.round(Math.min(1, Math.max(0, share ?? 0)) * 20);
    const bar = share === undefined ? '' : `[${'#'.repeat(filled).padEnd(20, '-')}] ${Math.floor(Math.min(1, share) * 100)}% `;
    if (this.canRedraw(stderr)) this.redraw(bar + text, stderr);
    else this.say(bar + text);
  }

  /** Replaces the view that was drawn last. Rows that do not fit the screen are counted instead. */
  redraw(view: View, stream: Output = this.host.stdout): void {
    const screen = this.screenOf(stream);
    const all = linesOf(view, screen);
    const shown: string[] = [];
    let rows = 0;
    for (const { text } of all) {
      const height = Math.max(1, Math.ceil(widthOf(stripVTControlCharacters(text)) / screen.columns));
      const isFull = rows + height > (stream.rows || 24) - 2;
      shown.push(isFull ? `… ${all.length - shown.length} more lines` : text);
      rows += isFull ? 1 : height;
      if (isFull) break;
    }
    this.#put(stream, shown.map((text) => `${text}\n`).join(''));
    this.#live = rows === 0 ? undefined : { stream, rows };
  }

  /** Removes the progress, and lets the last view of `--watch` stay. */
  endLive(): void {
    if (this.#live?.stream === this.host.stderr) this.#erase();
    this.#live = undefined;
  }

  /** Reads a line from the terminal. Check `canAsk` first. */
  async ask(
    question: string,
    { signal, isHidden = false }: { readonly signal: AbortSignal; readonly isHidden?: boolean },
  ): Promise<string> {
    const { createInterface } = await import('node:readline');
    const { stdin, stderr } = this.host;
    const prompt = this.#textOf(question, stderr).slice(0, -1);
    this.#erase();
    // Without an output, readline turns the echo off and shows nothing.
    const reader = createInterface({ input: stdin, output: isHidden ? undefined : stderr, terminal: true, prompt, historySize: 0, signal });
    reader.once('SIGINT', () => {
      reader.close();
      this.host.interruptGroup?.();
    });
    if (isHidden) stderr.write(prompt);
    else reader.prompt();
    const answer = await new Promise<string | undefined>((resolve) => reader.once('line', resolve).once('close', () => resolve(undefined)));
    reader.close();
    if (isHidden || answer === undefined) stderr.write('\n');
    if (answer === undefined) throw new Interruption('nothing was changed');
    return answer;
  }

  #textOf(view: View, stream: Output): string {
    return linesOf(view, this.screenOf(stream))
      .map(({ text }) => `${text}\n`)
      .join('');
  }

  #put(stream: Output, text: string): void {
    const live = this.#live;
    // Writes both at once, so that the screen does not flicker.
    if (live?.stream === stream) this.#live = undefined;
    else this.#erase();
    const whole = live?.stream === stream ? `\r\x1b[${live.rows}A\x1b[J${text}` : text;
    if (stream === this.host.stdout) void this.#output(whole);
    else stream.write(whole);
  }

  #output(content: string | Uint8Array): Promise<void> {
    const { stdout } = this.host;
    this.#lastOutput = new Promise((resolve) => {
      stdout.write(content, (error) => {
        // After the first failure, a stream only says that it is destroyed.
        const cause = (error && (stdout.errored ?? error)) as NodeJS.ErrnoException | null | undefined;
        if (cause && cause.code !== 'EPIPE') this.outputError ??= new Failure('failed', `cannot write the output: ${fileProblemOf(cause)}`);
        if (cause) this.#onOutputClosed();
        resolve();
      });
    });
    return this.#lastOutput;
  }

  #erase(): void {
    if (this.#live !== undefined) this.#put(this.#live.stream, '');
  }
}
