import type { Namespace } from '@conclave/sdk';

/** Runs `work` in a span, if the client has the middleware `spans`. */
export function inSpan<T>(
  client: Namespace,
  span: string,
  attributes: Readonly<Record<string, string | number>>,
  work: () => Promise<T>,
): Promise<T> {
  const started = client.context?.startSpan?.(span, attributes);
  if (started === undefined) return work();
  const result = started.run(async () => await work());
  result.then(
    () => started.end(),
    (error: unknown) => started.end(error ?? 'failed'),
  );
  return result;
}
