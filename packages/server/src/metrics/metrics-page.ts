import { metricHeader, metricSample } from '@conclave/wire';
import type { Histogram } from '../histogram.ts';

export type Labels = Readonly<Record<string, string>>;

/** Collects samples in any order, and writes them in the text format of Prometheus. */
export class MetricsPage {
  readonly #families = new Map<string, string[]>();

  counter(name: string, help: string): (value: number, labels?: Labels) => void {
    return (value, labels) => void this.#family(name, help, 'counter').push(metricSample(name, value, labels));
  }

  gauge(name: string, help: string): (value: number | boolean, labels?: Labels) => void {
    return (value, labels) => void this.#family(name, help, 'gauge').push(metricSample(name, Number(value), labels));
  }

  histogram(name: string, help: string): (value: Histogram, labels?: Labels) => void {
    return ({ bounds, counts, sumSeconds }, labels) => {
      const lines = this.#family(name, help, 'histogram');
      let total = 0;
      for (const [at, count] of counts.entries()) {
        total += count;
        lines.push(metricSample(`${name}_bucket`, total, { ...labels, le: String(bounds[at] ?? '+Inf') }));
      }
      lines.push(metricSample(`${name}_sum`, sumSeconds, labels), metricSample(`${name}_count`, total, labels));
    };
  }

  get text(): string {
    return [...this.#families.keys()]
      .sort()
      .map((name) => this.#families.get(name)?.join(''))
      .join('');
  }

  #family(name: string, help: string, type: string): string[] {
    return this.#families.getOrInsertComputed(name, () => [metricHeader(name, help, type)]);
  }
}
