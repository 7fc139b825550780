import type { Client, Feed } from '@conclave/sdk';
import type { Context } from '../context.ts';
import type { List } from '../output/follow.ts';

const pollMs = 1_000;

/** Waits for a time. Rejects after Ctrl-C. */
async function sleep(cli: Context, delayMs: number): Promise<void> {
  const [client, { pause }] = await Promise.all([cli.connect(), import('@conclave/sdk/internal')]);
  await pause(client, delayMs, cli.signal);
  cli.signal.throwIfAborted();
}

/** Repeats an attempt while `isTooEarly` holds for its error, and then passes the last error on. */
export async function patiently<T>(
  cli: Context,
  {
    waitMs,
    activity,
    isTooEarly,
  }: { readonly waitMs: number; readonly activity: string; isTooEarly(error: { readonly code?: string }): boolean },
  attempt: () => Promise<T>,
): Promise<T> {
  const { runtime } = await cli.connect();
  const due = runtime.monotonic() + waitMs;
  for (;;) {
    try {
      return await attempt();
    } catch (error) {
      if (!isTooEarly(Object(error)) || runtime.monotonic() >= due) throw error;
    }
    cli.terminal.progress(activity);
    await sleep(cli, 250);
  }
}

/** Shows the time that passes during a call that reports no progress. */
export async function whileShowing<T>(cli: Context, activity: string, work: Promise<T>): Promise<T> {
  const { runtime } = await cli.connect();
  const startedAt = runtime.monotonic();
  const tick = (): void => {
    cli.terminal.progress(`${activity} (${Math.floor((runtime.monotonic() - startedAt) / 1_000)}s)`);
    timer = runtime.timer(250, tick);
  };
  let timer = runtime.timer(0, tick);
  using cleanup = new DisposableStack();
  cleanup.defer(() => timer.cancel());
  return await work;
}

/** Shows a list that the store cannot watch. With `--watch` it is read once a second, and an outage does not end that. */
export async function showPolled<T extends object>(cli: Context, { read, view }: Omit<List<T>, 'watch'>): Promise<void> {
  const [client, { isRetryable }] = await Promise.all([cli.connect(), import('@conclave/sdk')]);
  await cli.list<T>({ read, view, watch: () => polled(client, read, (error) => cli.signal.aborted || isRetryable(error)) });
}

function polled<T extends object>(client: Client, read: () => Promise<T>, isPassing: (error: unknown) => boolean): Feed<T> {
  return client.feed<T>((sink) => {
    let isCancelled = false;
    let isPaused = false;
    let last: T | undefined;
    let timer: ReturnType<Client['runtime']['timer']> | undefined;
    const emit = (next: T): void => {
      if (!isCancelled && JSON.stringify(next) !== JSON.stringify(last)) sink.next(next);
      last = next;
    };
    const poll = async (): Promise<void> => {
      try {
        if (!isPaused) emit({ ...(await read()), isSynced: true });
      } catch (error) {
        if (last === undefined || !isPassing(error)) return sink.error(error);
        emit({ ...last, isSynced: false });
      }
      if (!isCancelled) timer = client.runtime.timer(pollMs, () => void poll());
    };
    void poll();
    return {
      cancel() {
        isCancelled = true;
        timer?.cancel();
      },
      pause() {
        isPaused = true;
      },
      resume() {
        isPaused = false;
      },
    };
  });
}
