import type { Namespace } from '@conclave/sdk';

/** Source of spans: the context of a client, or the result of {@link detachedSpans}. */
export type Spans = Pick<Namespace['context'], 'startSpan'>;

export interface DetachedSpans extends Spans {
  /** Calls `work` outside of any span. */
  run<T>(work: () => T): T;
}

/** Returns the spans of a recipe that outlives the active span. Each begins a trace, with a link to that span. */
export function detachedSpans(client: Namespace): DetachedSpans {
  const startSpan = client.context.startSpan;
  return startSpan?.detach?.() ?? { startSpan, run: (work) => work() };
}

/** Runs `work` in a span, if the client has the middleware `spans`. */
export function inSpan<T>(
  spans: Spans | undefined,
  span: string,
  attributes: Readonly<Record<string, string | number>>,
  work: () => Promise<T>,
): Promise<T> {
  const started = spans?.startSpan?.(span, attributes);
  if (started === undefined) return work();
  const result = started.run(async () => await work());
  result.then(
    () => started.end(),
    (error: unknown) => started.end(error ?? 'failed'),
  );
  return result;
}
