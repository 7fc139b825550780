/** OpenFeature's remote evaluation protocol (OFREP), with which browsers and apps get the flags of one user. */

import { hash } from 'node:crypto';
import type { IncomingMessage, ServerResponse } from 'node:http';
import { verdictOf } from '@conclave/sdk/internal';
import { invalidArgument } from './core/errors.ts';
import { isObject, parseJson } from './core/json-text.ts';
import { aFunction, OptionTable, rule } from './core/options.ts';
import type { FlagContext } from './flags/definition/flag-definition.ts';
import type { FlagDetails } from './flags/evaluation/flag-set.ts';
import type { Flags } from './flags/flags.ts';

/** `Incoming` is the request in the form in which the handler gets it. */
export interface OfrepOptions<Incoming = Request> {
  /**
   * Returns the context to evaluate, or undefined to answer 401. Callers can claim any context, so take from your own session what
   * they must not choose. Default: the context of the request.
   */
  readonly context?: ((given: FlagContext, request: Incoming) => FlagContext | undefined | Promise<FlagContext | undefined>) | undefined;
  /** Returns whether callers may see a flag. They get its name, value and metadata, but no rule. `() => true` serves all flags. */
  readonly include: (name: string) => boolean | Promise<boolean>;
  /** Origins of other sites whose pages may call, such as `https://shop.example`, or `*` for all. Default: none. */
  readonly origins?: readonly string[] | undefined;
}

interface Call<Incoming> {
  readonly request: Incoming;
  readonly method: string | undefined;
  readonly url: string;
  header(name: string): string | undefined;
  /** Chunks of the body, or the body that a middleware has read. */
  readonly body: unknown;
}

interface Answer {
  readonly status: number;
  readonly headers: Record<string, string>;
  readonly text: string | undefined;
}

const isOrigin = (origin: string): boolean => origin === '*' || /^[a-z][a-z\d+.-]*:\/\/[^/A-Z]+$/.test(origin);

const ofrepTable = new OptionTable<OfrepOptions<never>>('an OFREP handler', {
  context: aFunction,
  include: aFunction,
  origins: rule(
    "a list such as ['https://shop.example'], in lower case and without a path",
    (value) => Array.isArray(value) && value.every(isOrigin),
  ),
});
const bodyBytesMax = 256 * 1_024;
/** Matches the path of a URL, and never its query or fragment. */
const route = /^[^?#]*?\/ofrep\/v1\/evaluate\/flags(?:\/([^?#]+?))?\/?(?:[?#]|$)/;

/**
 * Returns a handler from `Request` to `Response`, for Hono, Next.js and other frameworks on the Fetch API. It answers paths that end
 * in `/ofrep/v1/evaluate/flags` and `/ofrep/v1/evaluate/flags/<name>`. A body may have up to 256 KiB.
 *
 * @example
 * ```ts
 * import { ofrepHandler } from '@conclave/recipes/ofrep';
 *
 * const handle = ofrepHandler(await flags(undefined, 'shop', { fixed: { color: 'blue' } }), { include: (name) => name === 'color' });
 * const response = await handle(new Request('http://127.0.0.1/ofrep/v1/evaluate/flags/color', { method: 'POST', body: '{}' }));
 * console.log(await response.text()); // {"key":"color","value":"blue",…
 * ```
 */
export function ofrepHandler(flags: Flags, options: OfrepOptions): (request: Request) => Promise<Response> {
  const checked = checkArguments(flags, options);
  return async (request) => {
    const { method, url, body } = request;
    const { status, headers, text } = await answer(flags, checked, {
      request,
      method,
      url,
      body,
      header: (name) => request.headers.get(name) ?? undefined,
    });
    return new Response(text ?? null, { status, headers });
  };
}

/**
 * Returns the same handler as {@link ofrepHandler}, for `node:http` and Express. As a middleware, it passes other paths on.
 *
 * @example
 * ```ts
 * import { createServer } from 'node:http';
 * import { ofrepListener } from '@conclave/recipes/ofrep';
 *
 * const server = createServer(ofrepListener(await flags(client, 'shop'), { include: (name) => name.startsWith('web-') }));
 * server.close();
 * ```
 */
export function ofrepListener<Incoming extends IncomingMessage = IncomingMessage>(
  flags: Flags,
  options: OfrepOptions<Incoming>,
): (request: Incoming, response: ServerResponse, next?: () => void) => void {
  const checked = checkArguments(flags, options);
  return (request, response, next) => {
    // Express shortens `url` by the path that the handler is mounted at.
    const { originalUrl, body } = request as { readonly originalUrl?: string; readonly body?: unknown };
    if (next !== undefined && !route.test(originalUrl ?? request.url ?? '')) return next();
    const header = (name: string): string | undefined => request.headers[name]?.toString();
    // An oversized body must not destroy the socket before the answer is sent.
    const chunks = request.readableEnded ? body : request.iterator({ destroyOnReturn: false });
    void answer(flags, checked, { request, method: request.method, url: originalUrl ?? request.url ?? '', header, body: chunks }).then(
      ({ status, headers, text }) => {
        request.resume();
        if (!response.headersSent) response.writeHead(status, headers).end(text);
      },
    );
  };
}

function checkArguments<Incoming>(flags: Flags, options: OfrepOptions<Incoming>): OfrepOptions<Incoming> {
  if (typeof flags?.evaluateAll !== 'function') throw invalidArgument('an OFREP handler needs the result of await flags(client, project)');
  const checked = ofrepTable.check(options) as OfrepOptions<Incoming>;
  if (checked.include !== undefined) return checked;
  throw invalidArgument(
    "an OFREP handler needs the option include, which selects the flags that browsers may see: pass (name) => name.startsWith('web-'), or () => true to serve all",
  );
}

async function answer<Incoming>(flags: Flags, options: OfrepOptions<Incoming>, call: Call<Incoming>): Promise<Answer> {
  const headers = corsHeaders(options.origins ?? [], call);
  const json = (status: number, content: object): Answer => ({
    status,
    headers: Object.assign({ 'content-type': 'application/json', 'cache-control': 'no-store' }, headers),
    text: JSON.stringify(content),
  });
  const found = route.exec(call.url);
  if (found === null)
    return json(404, { errorDetails: 'the path must end in /ofrep/v1/evaluate/flags, or in the name of a flag after that' });
  if (call.method === 'OPTIONS') return { status: 204, headers, text: undefined };
  if (call.method !== 'POST') {
    headers['allow'] = 'POST, OPTIONS';
    return json(405, { errorDetails: 'the method must be POST' });
  }
  const key = found[1] === undefined ? undefined : decoded(found[1]);
  let given: FlagContext;
  try {
    given = await contextIn(call.body);
  } catch (error) {
    return json((error as Error).name === 'RangeError' ? 413 : 400, {
      key,
      errorCode: 'INVALID_CONTEXT',
      errorDetails: (error as Error).message,
    });
  }
  try {
    const context = options.context === undefined ? given : await verdictOf(await options.context(given, call.request), () => []);
    if (!isObject(context)) return json(401, { errorDetails: 'the caller is not signed in' });
    // An empty list would switch every flag to its default value.
    if (!flags.isLoaded) return json(503, { key, errorCode: 'GENERAL', errorDetails: 'the flags are not loaded yet' });
    const wanted: string[] = [];
    for (const name of key === undefined ? flags.versions.keys() : [key]) {
      const verdict = options.include(name);
      // Waiting for a boolean would cost more than evaluating the flag.
      if (typeof verdict === 'boolean' ? verdict : await verdictOf(await verdict, () => [])) wanted.push(name);
    }
    const results = flags.evaluateAll(context, wanted.sort());
    if (key !== undefined) {
      const details = results[0]?.[1];
      if (details === undefined) return json(404, { key, errorCode: 'FLAG_NOT_FOUND', errorDetails: 'there is no such flag' });
      return json(details.errorCode === undefined ? 200 : 400, toResult(key, details));
    }
    const all = json(200, { flags: results.map(([name, details]) => toResult(name, details)) });
    const etag = `"${hash('sha256', all.text ?? '', 'base64url')}"`;
    // A proxy that compresses the answer may have made the tag weak.
    if (call.header('if-none-match')?.includes(etag)) return { status: 304, headers: Object.assign(headers, { etag }), text: undefined };
    all.headers['etag'] = etag;
    return all;
  } catch (err) {
    const message = `a request for the flags of ${flags.project} failed in the function context or include: handle its errors`;
    flags.client.runtime.log.warn({ code: 'CONCLAVE_OFREP_FAILED', err }, message);
    return json(500, { key, errorCode: 'GENERAL', errorDetails: 'the request failed on the server' });
  }
}

/** A result without a value makes the provider use the default value of its caller. Messages of errors may quote the rule. */
function toResult(key: string, { value, reason, variant, errorCode, flagMetadata: metadata }: FlagDetails<unknown>): object {
  // A provider may ignore the value of a disabled flag, and a killed boolean must be false.
  if (reason === 'DISABLED' && value === false) return { key, value, reason: 'STATIC', variant, metadata };
  if (errorCode === undefined) return { key, value, reason, variant, metadata };
  return { key, errorCode: errorCode === 'PARSE_ERROR' ? errorCode : 'GENERAL', errorDetails: 'the flag cannot be evaluated' };
}

function corsHeaders(origins: readonly string[], { method, header }: Call<unknown>): Record<string, string> {
  if (origins.length === 0) return {};
  const origin = header('origin') ?? '';
  const isNamed = origins.includes(origin);
  if (!isNamed && !origins.includes('*')) return { vary: 'origin' };
  const asked = header('access-control-request-headers') ?? 'content-type';
  return {
    vary: 'origin',
    'access-control-allow-origin': isNamed ? origin : '*',
    'access-control-expose-headers': 'etag',
    ...(isNamed && { 'access-control-allow-credentials': 'true' }),
    ...(method === 'OPTIONS' && {
      'access-control-allow-methods': 'POST',
      'access-control-allow-headers': asked,
      'access-control-max-age': '600',
    }),
  };
}

/** Some providers do not escape names, so a percent sign may stand for itself. */
function decoded(name: string): string {
  try {
    return decodeURIComponent(name);
  } catch {
    return name;
  }
}

/** @throws RangeError for a body that is too large, TypeError for any other fault */
async function contextIn(body: unknown): Promise<FlagContext> {
  let content = body;
  if (Symbol.asyncIterator in Object(body)) {
    const chunks: Uint8Array[] = [];
    let bytes = 0;
    for await (const chunk of body as AsyncIterable<Uint8Array>) {
      bytes += chunk.length;
      if (bytes > bodyBytesMax) throw new RangeError(`the body has more than ${bodyBytesMax} bytes: send a smaller context`);
      chunks.push(Buffer.from(chunk));
    }
    content = Buffer.concat(chunks);
  }
  try {
    if (typeof content === 'string' || Buffer.isBuffer(content)) content = parseJson(content.toString().trim() || '{}');
  } catch {
    throw new TypeError('the body must be JSON, such as {"context":{"targetingKey":"ada"}}');
  }
  const context = isObject(content ?? {}) ? ((content as { readonly context?: unknown } | undefined)?.context ?? {}) : undefined;
  if (!isObject(context)) throw new TypeError('the body must be an object whose context is an object');
  if (!['string', 'number'].includes(typeof (context['targetingKey'] ?? ''))) throw new TypeError('targetingKey must be text or a number');
  return context;
}
