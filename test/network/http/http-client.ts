import { once } from 'node:events';
import { type IncomingHttpHeaders, type IncomingMessage, request as plainRequest } from 'node:http';
import { type RequestOptions, request as secureRequest } from 'node:https';
import { createInterface } from 'node:readline';
import { text } from 'node:stream/consumers';

export interface HttpAnswer {
  readonly status: number;
  readonly headers: IncomingHttpHeaders;
  readonly body: string;
}

export const base64 = (value: string): string => Buffer.from(value).toString('base64');

/** Sends a POST, or without a body a GET. Resolves when the response begins. Unlike `fetch`, allows any header. */
export async function open(url: string, body?: object | string, options: RequestOptions = {}): Promise<IncomingMessage> {
  const request = (url.startsWith('https') ? secureRequest : plainRequest)(url, {
    method: body === undefined ? 'GET' : 'POST',
    ...options,
  });
  request.end(typeof body === 'object' && !Buffer.isBuffer(body) ? JSON.stringify(body) : body);
  const [response] = await once(request, 'response');
  // Later errors show in the response.
  request.on('error', () => undefined);
  return response;
}

export async function ask(url: string, body?: object | string, options: RequestOptions = {}): Promise<HttpAnswer> {
  const response = await open(url, body, options);
  return { status: response.statusCode ?? 0, headers: response.headers, body: await text(response) };
}

/** Returns a function that reads the next line of a stream. */
export function linesOf(response: IncomingMessage): () => Promise<string> {
  const lines = createInterface({ input: response })
    .on('error', () => undefined)
    [Symbol.asyncIterator]();
  return async () => String((await lines.next()).value);
}

export interface Sample {
  readonly name: string;
  readonly labels: Readonly<Record<string, string>>;
  readonly value: number;
}

/** The samples of one scrape. */
export class Scrape {
  readonly text: string;
  readonly samples: readonly Sample[];

  private constructor(page: string) {
    this.text = page;
    const lines = page.trimEnd().split('\n');
    this.samples = lines.filter((line) => !line.startsWith('#')).map(sampleOf);
  }

  static async of(url: string): Promise<Scrape> {
    return new Scrape((await ask(`${url}/metrics`)).body);
  }

  /** Returns the samples of a metric whose labels match these regular expressions. */
  select(name: string, labels: Sample['labels'] = {}): Sample[] {
    const matches = (sample: Sample): boolean =>
      Object.entries(labels).every(([label, pattern]) => new RegExp(`^(?:${pattern})$`).test(sample.labels[label] ?? ''));
    return this.samples.filter((sample) => sample.name === name && matches(sample));
  }

  /** Returns NaN if there is no such sample. */
  sum(name: string, labels: Sample['labels'] = {}): number {
    const samples = this.select(name, labels);
    return samples.reduce((sum, { value }) => sum + value, samples.length === 0 ? Number.NaN : 0);
  }
}

function sampleOf(line: string): Sample {
  const [, name, pairs = '', value = ''] = /^(\w+)(?:\{(.*)\})? ([-+.\de]+|\+Inf)$/.exec(line) ?? [];
  if (name === undefined) throw new Error(`not a sample: ${line}`);
  const labels = Object.fromEntries([...pairs.matchAll(/(\w+)="([^"]*)"/g)].map((pair) => pair.slice(1)));
  return { name, labels, value: Number(value.replace('Inf', 'Infinity')) };
}
