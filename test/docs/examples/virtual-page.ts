// Runs blocks of a page as printed, in virtual time, and disturbs one of their calls.
import { EventEmitter } from 'node:events';
import type { Client, Middleware } from '@conclave/sdk';
import { cluster, type TestCluster } from '@conclave/testing';
import { blocksOf } from '@conclave/testkit';
import { transformSync } from 'esbuild';
import { expect, vi } from 'vitest';
import { importPattern, importsOf } from './programs.ts';

/** Delay of a message. A call takes three: its headers, its request and its response. */
const delayMs = 5;
/** Longer than the deadline of a call, and for a long outage than a lease. */
const outagesMs = { 'short outage': 6_000, 'long outage': 45_000 };

export type Fault = keyof typeof outagesMs | 'lost request' | 'lost response' | 'caller gives up' | 'shutdown' | 'shutdown in an outage';

/** Fault, and the number of the call that it hits. Calls count from `arm`. */
export interface Disturbance {
  readonly fault: Fault;
  readonly at: number;
}

// biome-ignore lint/suspicious/noExplicitAny: the names of a page have no types here
type Names = Record<string, any>;

export interface RunOptions {
  /** Names that the block takes from earlier blocks. A line of the block that declares one of them is left out. */
  readonly given?: Names;
  /** Names of the block to return, as getters. */
  readonly takes?: readonly string[];
  /** Leaves out the rest of the block from the line that begins so, where it only demonstrates its code. */
  readonly until?: string;
}

/** Process that runs printed code, with a store and a client of another process. Replaces the global timers until it is disposed. */
export class VirtualPage {
  readonly c: TestCluster;
  client!: Client;
  /** Client that no fault hits. */
  other!: Client;
  /** Lines of `console.log`. */
  readonly printed: string[] = [];
  /** Arguments of `console.error`. */
  readonly errors: unknown[] = [];
  /** Aborts at the fault `caller gives up`. */
  readonly caller = new AbortController();
  /** Runs at a shutdown, unless the page handles SIGTERM. */
  shutDown = (): unknown => this.client.close();
  isDisturbed = false;
  isShutDown = false;
  readonly #disturbance: Disturbance | undefined;
  readonly #process = new EventEmitter();
  readonly #timers = new Set<object>();
  readonly #unhandled: unknown[] = [];
  readonly #onUnhandled = (error: unknown): void => void this.#unhandled.push(error);
  #calls: number | undefined;

  static async start(disturbance?: Disturbance): Promise<VirtualPage> {
    const page = new VirtualPage(await cluster({ delayMs: [delayMs, delayMs] }), disturbance);
    page.client = await page.c.client({ log: false, middleware: [page.#disturb] });
    page.other = await page.c.client({ log: false });
    page.#replaceTimers();
    process.on('unhandledRejection', page.#onUnhandled);
    return page;
  }

  private constructor(c: TestCluster, disturbance: Disturbance | undefined) {
    this.c = c;
    this.#disturbance = disturbance;
  }

  /** Begins to count calls. Earlier ones set the scene. */
  arm(): void {
    this.#calls = 0;
  }

  /** Spares all later calls. */
  disarm(): void {
    this.#calls = undefined;
  }

  /** Waits in virtual time, like `setTimeout` of `node:timers/promises`. */
  readonly sleep = (ms: number, _?: undefined, { signal }: { signal?: AbortSignal } = {}): Promise<void> =>
    new Promise((resolve, reject) => {
      const abort = (): void => {
        clearTimeout(timer);
        reject(Object.assign(new Error('The operation was aborted', { cause: signal?.reason }), { name: 'AbortError', code: 'ABORT_ERR' }));
      };
      const timer = setTimeout(() => {
        signal?.removeEventListener('abort', abort);
        resolve();
      }, ms);
      if (signal?.aborted === true) abort();
      else signal?.addEventListener('abort', abort);
    });

  /** Runs the one block of a page that contains `marker`. Resolves when the block has run to its end. */
  async run(page: string, marker: string, { given = {}, takes = [], until }: RunOptions = {}): Promise<Names> {
    const [block = '', ...others] = blocksOf(page, ['js', 'ts', 'ts worker']).filter((code) => code.includes(marker));
    expect([block !== '', others], `one block of ${page} has ${marker}`).toEqual([true, []]);
    const names: Names = {
      client: this.client,
      process: this.#process,
      console: { log: (...words: unknown[]) => this.printed.push(words.join(' ')), error: (error: unknown) => this.errors.push(error) },
      performance: { now: () => this.c.runtime.monotonic() },
      ...this.#importsOf(block),
      ...given,
    };
    const lines = block.replaceAll(importPattern, '').split('\n');
    const end = until === undefined ? lines.length : lines.findIndex((line) => line.startsWith(until));
    expect(end, `the block has ${until}`).toBeGreaterThan(0);
    const kept = lines.slice(0, end).filter((line) => !Object.hasOwn(names, /^const (\w+) = .*;/.exec(line)?.[1] ?? ''));
    const getters = takes.map((name) => `get ${name}() { return ${name}; }`);
    const { code } = transformSync(`async function block() {\n${kept.join('\n')}\nreturn { ${getters.join()} };\n}`, { loader: 'ts' });
    // oxlint-disable-next-line no-implied-eval
    return await new Function(...Object.keys(names), `${code}\nreturn block();`)(...Object.values(names));
  }

  /** Shuts the process down, unless a fault has done so. */
  stop(): void {
    if (this.isShutDown) return;
    this.isShutDown = true;
    if (!this.#process.emit('SIGTERM')) void this.shutDown();
  }

  /** Stops the process, and expects that it closes its client, and leaves no timer or unhandled rejection. */
  async expectCleanEnd(): Promise<void> {
    this.disarm();
    this.stop();
    await this.c.advance(120_000);
    expect(this.#unhandled, 'unhandled rejections').toEqual([]);
    expect(this.client.state.state).toBe('closed');
    expect(this.#timers.size, 'open timers').toBe(0);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.c.close().finally(() => {
      process.off('unhandledRejection', this.#onUnhandled);
      vi.unstubAllGlobals();
      vi.restoreAllMocks();
    });
  }

  #importsOf(block: string): Names {
    const names: Names = {};
    for (const statement of importsOf([block])) {
      const [, name = '', alias = name, from = ''] = /\{ (\w+)(?: as (\w+))? \} from '(.*)'/.exec(statement) ?? [];
      if (from !== '') names[alias] = from === 'node:timers/promises' ? this.sleep : modules[from]?.[name];
    }
    return names;
  }

  readonly #disturb: Middleware = async (_, next) => {
    if (this.#calls !== undefined && ++this.#calls === this.#disturbance?.at) {
      this.isDisturbed = true;
      const { c, client } = this;
      const { fault } = this.#disturbance;
      const after = (ms: number, action: () => void): void => void c.runtime.timer(ms, action);
      if (fault.endsWith('outage')) {
        c.isolate(client);
        c.disconnect(client);
        after(outagesMs[fault === 'short outage' ? fault : 'long outage'], () => c.heal());
      }
      // After a silence, a write would begin with a ping, and the fault would hit that.
      if (fault.startsWith('lost')) await client.get('warm');
      if (fault.startsWith('lost')) after(fault === 'lost request' ? 1 : 3 * delayMs - 1, () => c.disconnect(client));
      if (fault === 'caller gives up') after(1, () => this.caller.abort());
      if (fault.startsWith('shutdown')) after(1, () => this.stop());
    }
    next();
  };

  /** Puts the timers of RxJS and cockatiel into virtual time. Conclave has its own. */
  #replaceTimers(): void {
    const { runtime } = this.c;
    const timerOf =
      (isRepeated: boolean) =>
      (callback: () => void, ms = 0) => {
        const handle = { cancel() {}, unref: () => handle };
        const start = (): void => {
          const timer = runtime.timer(ms, () => {
            if (isRepeated) start();
            else this.#timers.delete(handle);
            callback();
          });
          handle.cancel = () => timer.cancel();
        };
        start();
        this.#timers.add(handle);
        return handle;
      };
    const clear = (handle: { cancel(): void }): void => {
      if (this.#timers.delete(handle)) handle.cancel();
    };
    const globals = { setTimeout: timerOf(false), setInterval: timerOf(true), clearTimeout: clear, clearInterval: clear };
    for (const [name, replacement] of Object.entries(globals)) vi.stubGlobal(name, replacement);
    vi.spyOn(Date, 'now').mockImplementation(() => runtime.wall());
  }
}

/** Loaded ahead, because virtual time does not wait for files. */
const modules: Readonly<Record<string, Names>> = {
  '@conclave/recipes': await import('@conclave/recipes'),
  '@conclave/recipes/kit': await import('@conclave/recipes/kit'),
  '@conclave/sdk': await import('@conclave/sdk'),
  cockatiel: await import('cockatiel'),
  'node:crypto': await import('node:crypto'),
  'node:events': await import('node:events'),
  'node:util': await import('node:util'),
  'node:os': await import('node:os'),
  rxjs: await import('rxjs'),
  zod: await import('zod'),
};
