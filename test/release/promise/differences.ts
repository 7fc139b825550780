// Lists the examples of the last release's manual that no longer work as printed. A release empties the list.
import type { Expectation } from '../../docs/examples/runner.ts';

/** A step of the changelog, carried out on a page of the last release. */
export interface Difference {
  /** Path of the page in that release. If its sections are tested apart, add the anchor, as in `docs/guides/kit.md#semaphores`. */
  readonly page: string;
  /** Words from the first section of CHANGELOG.md that tell users what to do. Line breaks count as spaces. */
  readonly step: string;
  /** Texts of the page, each with the text that replaces all its occurrences. */
  readonly edits?: Readonly<Record<string, string>>;
  /** Replaces fields of the release's expectations, such as `prints` or `warns`. */
  readonly expects?: Expectation;
}

export const differences: readonly Difference[] = [
  {
    page: 'docs/guides/observability.md',
    step: 'Import `TracerProvider` from `@opentelemetry/sdk-trace`',
    edits: {
      '@opentelemetry/sdk-trace-base': '@opentelemetry/sdk-trace',
      BasicTracerProvider: 'TracerProvider',
      'SimpleSpanProcessor(new ConsoleSpanExporter())': 'SimpleSpanProcessor({ exporter: new ConsoleSpanExporter() })',
    },
  },
];
