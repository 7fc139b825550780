import type { Feed, FeedSink, Namespace } from '@conclave/sdk';

interface Run<T> {
  readonly sinks: Set<FeedSink<T>>;
  last?: T;
  subscription?: { unsubscribe(): void };
}

/**
 * Returns a function whose feeds share one subscription to the feed of `open`, for as long as any of them is followed. A late
 * subscriber begins with the latest answer. Subscribers cannot pause it, so they must keep up.
 */
export function sharedFeed<T extends object>(client: Namespace, open: () => Feed<T>): () => Feed<T> {
  let current: Run<T> | undefined;
  const end = (run: Run<T>): readonly FeedSink<T>[] => {
    if (current === run) current = undefined;
    run.subscription?.unsubscribe();
    return [...run.sinks];
  };
  const start = (sink: FeedSink<T>): Run<T> => {
    const feed = open();
    const run: Run<T> = { sinks: new Set([sink]) };
    current = run;
    run.subscription = feed.subscribe({
      next(value) {
        run.last = value;
        for (const one of [...run.sinks]) one.next(value);
      },
      error(error: unknown) {
        for (const one of end(run)) one.error(error);
      },
      complete() {
        for (const one of end(run)) one.complete();
      },
    });
    return run;
  };
  return () =>
    client.feed<T>((sink) => {
      const run = current ?? start(sink);
      const isLate = !run.sinks.has(sink);
      run.sinks.add(sink);
      if (isLate && run.last !== undefined) sink.next(run.last);
      const cancel = (): void => {
        run.sinks.delete(sink);
        if (run.sinks.size === 0) end(run);
      };
      return { cancel, pause: () => undefined, resume: () => undefined };
    });
}
