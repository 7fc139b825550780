import type { Timer } from '@conclave/wire';
import type { RequestOptions } from '../call/procedure.ts';
import type { Engine } from '../connection/engine.ts';
import { waitUntil } from '../timing/wait-until.ts';

interface ShutdownHook {
  readonly onShutdown: () => void;
  readonly name: string;
  /** Set if the hook's owner only waits for another process. Cancels that wait. */
  readonly cancel: (() => void) | undefined;
  /** Whether that wait ends by itself. */
  readonly hasTimeout: boolean;
  /** Sequence number, in the order of adding. */
  readonly number: number;
  /** Position in the list; -1 once the hook was removed. */
  at: number;
}

interface Write extends Pick<ShutdownHook, 'name' | 'at'> {
  readonly key: unknown;
}

/** Time after which waits without a timeout are cancelled, if nothing but waits is left. */
const waitGraceMs = 3_000;

/** Work that a client asks to end, and then waits for: holders of locks when it closes, running jobs when it drains. */
export class ShutdownHooks {
  readonly #engine: Engine;
  /** An array, because V8 chains the outgrown tables of a busy Set, which keeps removed entries alive through minor collections. */
  readonly #hooks: ShutdownHook[] = [];
  /** Writes under way. An array for the same reason. */
  readonly #writes: Write[] = [];
  readonly #waiters = new Set<() => void>();
  #added = 0;
  #isShuttingDown = false;

  constructor(engine: Engine) {
    this.#engine = engine;
  }

  get isEmpty(): boolean {
    return this.#hooks.length === 0;
  }

  /** Adds a hook. Returns the function to call when its work has ended. */
  add(onShutdown: () => void, name = '', cancel?: () => void, hasTimeout = false): () => void {
    const hooks = this.#hooks;
    const hook: ShutdownHook = { onShutdown, name, cancel, hasTimeout, number: this.#added++, at: hooks.length };
    hooks.push(hook);
    // Deferred, because the caller has not received the returned function yet.
    if (this.#isShuttingDown) this.#engine.runtime.endOfTurn(onShutdown);
    if (this.#isShuttingDown) for (const review of this.#waiters) review();
    return () => this.#remove(hooks, hook);
  }

  /** Adds a write. One that begins after all hooks are removed is not waited for, because a stream of writes might never pause. */
  addWrite(name: string, key?: unknown): () => void {
    const write = { name, key, at: this.#writes.length };
    this.#writes.push(write);
    return () => this.#remove(this.#writes, write);
  }

  /**
   * Calls each hook once, also those that are added later, and waits until all are removed. Hooks that only wait are cancelled at the
   * deadline. Those without a timeout of their own are cancelled earlier, once only waiting hooks have been left for 3 s.
   *
   * @param giveUp - called with the names of the remaining hooks at the deadline, or when the signal aborts
   */
  shutDown(options: RequestOptions, giveUp: (names: readonly string[], signal: AbortSignal | undefined) => void): Promise<void> {
    const inOrder = (): readonly ShutdownHook[] => this.#hooks.toSorted((one, other) => one.number - other.number);
    return waitUntil<void>(
      this.#engine,
      options,
      (resolve) => {
        const uncalled = this.#isShuttingDown ? [] : inOrder();
        this.#isShuttingDown = true;
        for (const { onShutdown } of uncalled) onShutdown();
        let timer: Timer | undefined;
        const cancelEndlessWaits = (): void => {
          timer = undefined;
          for (const { cancel, hasTimeout } of [...this.#hooks]) if (!hasTimeout) cancel?.();
        };
        /** Writes that were under way when the last hook was removed. */
        let awaited: Write[] | undefined;
        const review = (): void => {
          awaited = this.isEmpty ? (awaited ?? [...this.#writes]) : undefined;
          while (awaited?.at(-1)?.at === -1) awaited.pop();
          if (awaited?.length === 0) resolve();
          else if (!this.isEmpty && this.#areAllWaiting) timer ??= this.#engine.runtime.timer(waitGraceMs, cancelEndlessWaits);
          else {
            timer?.cancel();
            timer = undefined;
          }
        };
        review();
        this.#waiters.add(review);
        return () => {
          timer?.cancel();
          this.#waiters.delete(review);
        };
      },
      (signal) => {
        if (signal === undefined && this.#areAllWaiting) {
          this.#cancelWaits();
          if (this.#writes.length === 0) return;
        }
        // A write that consists of others is counted with them, often under the same name.
        const writes = new Set(this.#writes.map(({ name, key }) => (typeof key === 'string' ? `${name} of "${key}"` : name)));
        giveUp([...inOrder().map(({ name }) => name), ...writes], signal);
      },
    );
  }

  #remove<Entry extends { at: number }>(list: Entry[], entry: Entry): void {
    if (entry.at < 0) return;
    const last = list.pop() as Entry;
    if (last !== entry) list[entry.at] = last;
    last.at = entry.at;
    entry.at = -1;
    if (this.#isShuttingDown) for (const review of this.#waiters) review();
  }

  get #areAllWaiting(): boolean {
    return this.#hooks.every(({ cancel }) => cancel !== undefined);
  }

  #cancelWaits(): void {
    for (const { cancel } of [...this.#hooks]) cancel?.();
  }
}
