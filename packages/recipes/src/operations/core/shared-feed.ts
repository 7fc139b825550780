import type { Feed } from '@conclave/sdk';
import type { FeedHost, FeedSink } from '@conclave/sdk/internal';
import { LiveValue } from '@conclave/sdk/internal';

interface Run<T> {
  /** Latest notification of the source, as a function that passes it to a sink. */
  readonly latest: LiveValue<(sink: FeedSink<T>) => void>;
  subscription?: { unsubscribe(): void };
}

/**
 * Returns a function whose feeds share one subscription to the feed of `open`, for as long as any of them is followed. A late
 * subscriber begins with the latest answer. Subscribers cannot pause it, so they must keep up.
 *
 * RxJS has `share` for this, but only the SDK imports RxJS, and the operator would add a fifth to the CPU time of its start.
 */
export function sharedFeed<T>(client: FeedHost, open: () => Feed<T>): () => Feed<T> {
  let current: Run<T> | undefined;
  const end = (run: Run<T>, notify: (sink: FeedSink<T>) => void): void => {
    if (current === run) current = undefined;
    run.subscription?.unsubscribe();
    run.latest.set(notify);
  };
  return () =>
    client.feed<T>((sink) => {
      const source = current === undefined ? open() : undefined;
      const run: Run<T> = current ?? { latest: new LiveValue<(sink: FeedSink<T>) => void>(ignore) };
      current = run;
      const unsubscribe = run.latest.subscribe((notify) => notify(sink));
      if (source !== undefined)
        run.subscription = source.subscribe({
          next: (value) => run.latest.set((one) => one.next(value)),
          error: (error: unknown) => end(run, (one) => one.error(error)),
          complete: () => end(run, (one) => one.complete()),
        });
      const cancel = (): void => {
        unsubscribe();
        if (!run.latest.hasListeners) end(run, ignore);
      };
      return { cancel, pause: ignore, resume: ignore };
    });
}

function ignore(): void {}
