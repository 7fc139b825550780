import { once, schedule } from '@conclave/recipes';
import { queue } from '@conclave/recipes/kit';
import { spans } from '@conclave/sdk/opentelemetry';
import { cluster } from '@conclave/testing';
import { context } from '@opentelemetry/api';
import { AsyncLocalStorageContextManager } from '@opentelemetry/context-async-hooks';
import { InMemorySpanExporter, SimpleSpanProcessor, TracerProvider } from '@opentelemetry/sdk-trace';
import { expect, onTestFinished, test } from 'vitest';

test('runs of a schedule and items of a queue have their own traces with a link, and once() stays in that of its caller', async () => {
  context.setGlobalContextManager(new AsyncLocalStorageContextManager().enable());
  onTestFinished(() => context.disable());
  const exporter = new InMemorySpanExporter();
  const tracer = new TracerProvider({ spanProcessors: [new SimpleSpanProcessor({ exporter })] }).getTracer('test');
  await using c = await cluster({ size: 1 });
  const client = await c.client({ middleware: [spans({ tracer })] });
  const mails = await c.run(queue(client, 'mails'));
  const start = await c.run(
    tracer.startActiveSpan('start', async (span) => {
      await once(client, 'migration', { keepSeconds: 86_400 }, () => undefined);
      await schedule(client, 'report', '* * * * * *', () => undefined);
      await mails.consume({}, () => undefined);
      return span.spanContext();
    }),
  );
  const named = (name: string) => exporter.getFinishedSpans().filter((span) => span.name === name);
  expect(named('job run')[0]?.spanContext().traceId).toBe(start.traceId);
  await c.advance(1_000);
  exporter.reset();
  await c.run(Promise.all([mails.add(1), mails.add(2)]));
  await c.advance(3_000);
  const runs = [...named('job run').slice(0, 2), ...named('queue item')];
  expect(new Set(runs.map((span) => span.spanContext().traceId)).size).toBe(4);
  expect(runs.map(({ links }) => links)).toMatchObject(Array(4).fill([{ context: start }]));
  expect(exporter.getFinishedSpans().flatMap((span) => (span.spanContext().traceId === start.traceId ? span.name : []))).toEqual([]);
});
