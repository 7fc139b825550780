import { hash } from 'node:crypto';
import { promisify } from 'node:util';
import { gzip } from 'node:zlib';
import { type Operations, withoutSecrets } from '@conclave/recipes/operations';
import type { Need } from './access.ts';
import { calls, type Lasting } from './calls.ts';
import type { Hub, Session } from './hub.ts';
import { loggedOut } from './login/logins.ts';
import { badRequest, Refusal } from './refusal.ts';
import { metricsOf } from './sampling/metrics.ts';
import type { Sampler } from './sampling/sampler.ts';
import type { StoreLabelOptions } from './store-label.ts';
import type { UserContext } from './user-context.ts';

interface Exchange {
  readonly request: Request;
  readonly session: Session;
  readonly ops: Operations;
  readonly hub: Hub;
  readonly sampler: Sampler;
  readonly keep: UserContext['keep'];
  /** Aborts when the session of a person who has logged in ends. */
  readonly ended: AbortSignal | undefined;
  readonly hasLogin: boolean;
  readonly tokenInLink: 'encoded' | 'raw' | undefined;
  readonly namespace: string;
  readonly label: StoreLabelOptions;
}

interface Route {
  readonly method: 'GET' | 'POST';
  readonly need: Need;
  answer(exchange: Exchange): Promise<Response>;
}

interface PageFile {
  readonly text: string;
  readonly compressed: Uint8Array;
  readonly digest: string;
}

/** Largest body of a request. A value of the store has at most 1.5 MiB by default, and JSON adds to that. */
const bodyBytesMax = 8 * 1_024 * 1_024;
const icon =
  "data:image/svg+xml,%3Csvg xmlns='http://www.w3.org/2000/svg' viewBox='0 0 24 24' fill='%234f5bd5'%3E%3Ccircle cx='12' cy='6' r='4'/%3E%3Ccircle cx='5' cy='18' r='4'/%3E%3Ccircle cx='19' cy='18' r='4'/%3E%3C/svg%3E";

/** All routes, by the parameter `route` of the query. The handler therefore works wherever it is mounted. */
export const routes: ReadonlyMap<string, Route> = new Map<string, Route>([
  ['page', { method: 'GET', need: 'page', answer: page }],
  ['script', { method: 'GET', need: 'file', answer: ({ request }) => file(request, 'script', 'text/javascript') }],
  ['style', { method: 'GET', need: 'file', answer: ({ request }) => file(request, 'style', 'text/css') }],
  ['watch', { method: 'POST', need: 'read', answer: watch }],
  ['metrics', { method: 'GET', need: 'read', answer: metrics }],
  ...Object.entries(calls).map(([name, { need, isLasting, run }]): [string, Route] => [
    name,
    {
      method: 'POST',
      need,
      answer: async ({ request, session, ops, keep, ended }) => {
        const body = await bodyOf(request, { ended });
        const options = {
          by: session.name,
          reason: (body['reason'] as string | undefined) || undefined,
        };
        const result = isLasting
          ? await keep((signal) => run(ops, body as never, { ...options, signal }) as Promise<Lasting<unknown>>)
          : await run(ops, body as never, need === 'read' ? { signal: request.signal } : options);
        return Response.json({ result: name.endsWith('.reveal') ? result : withoutSecrets(result) });
      },
    },
  ]),
]);

/** Scrapers ask for `/metrics` by default. A browser gets the page there, because an application may have mounted it at that path. */
export function routeNameOf({ url, headers }: Request): string {
  const { pathname, searchParams } = new URL(url);
  const isScrape = pathname.endsWith('/metrics') && headers.get('accept')?.includes('text/html') !== true;
  return searchParams.get('route') ?? (isScrape ? 'metrics' : 'page');
}

let files: Promise<Record<'script' | 'style', PageFile>> | undefined;

function pageFiles(): NonNullable<typeof files> {
  const fileOf = async (text: string): Promise<PageFile> => ({
    text,
    compressed: await promisify(gzip)(text, { level: 9 }),
    digest: hash('sha256', text, 'hex').slice(0, 12),
  });
  // scripts/build.mjs writes this module after the types are checked. Unlike a folder of files, applications can bundle it.
  files ??= import('#page' as string).then(async ({ script, style }: Record<'script' | 'style', string>) => ({
    script: await fileOf(script),
    style: await fileOf(style),
  }));
  return files;
}

async function page({ tokenInLink, hasLogin }: Exchange): Promise<Response> {
  const { script, style } = await pageFiles();
  const html = `<!doctype html>
<html lang="en"${hasLogin ? ' data-has-login' : tokenInLink ? ` data-has-token="${tokenInLink}"` : ''}>
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<title>Conclave</title>
<link rel="icon" href="${icon}">
<link rel="stylesheet" href="?route=style&amp;v=${style.digest}">
<script type="module" src="?route=script&amp;v=${script.digest}"></script>
<body><noscript>The dashboard needs JavaScript. The command conclave shows the same in a terminal.</noscript></body>
</html>
`;
  return new Response(html, { headers: { 'content-type': 'text/html; charset=utf-8' } });
}

async function file({ headers, url }: Request, name: 'script' | 'style', type: string): Promise<Response> {
  const { text, compressed, digest } = (await pageFiles())[name];
  const isCompressed = /\bgzip\b(?!;\s*q=0(\.0*)?(,|$))/.test(headers.get('accept-encoding') ?? '');
  return new Response(isCompressed ? compressed : text, {
    headers: {
      'content-type': `${type}; charset=utf-8`,
      // During a deploy, another release may answer for the page.
      'cache-control': new URL(url).searchParams.get('v') === digest ? 'private, max-age=31536000, immutable' : 'no-store',
      vary: 'accept-encoding',
      ...(isCompressed && { 'content-encoding': 'gzip' }),
    },
  });
}

async function watch({ request, session, hub, namespace, label, ended }: Exchange): Promise<Response> {
  const stream = hub.stream((await bodyOf(request, { ended }))['feeds'], { ...session, namespace }, { ...label, ended });
  return new Response(stream, { headers: { 'content-type': 'application/x-ndjson', 'x-accel-buffering': 'no' } });
}

async function metrics({ sampler }: Exchange): Promise<Response> {
  return new Response(metricsOf(await sampler.current()), { headers: { 'content-type': 'text/plain; version=0.0.4; charset=utf-8' } });
}

export async function bodyOf(
  { headers, body, bodyUsed }: Request,
  { ended, bytesMax = bodyBytesMax }: { readonly ended?: AbortSignal | undefined; readonly bytesMax?: number },
): Promise<Record<string, unknown>> {
  // A form of another site cannot send this type, also in a browser that names no origin.
  if (!/^application\/json\b/i.test(headers.get('content-type') ?? ''))
    throw new Refusal(415, 'wrong-type', 'the body must be application/json');
  if (bodyUsed) throw new TypeError('other middleware has read the body of the request: mount the dashboard before it');
  const chunks: Uint8Array[] = [];
  let bytes = 0;
  let json: unknown;
  try {
    for await (const chunk of (body ?? []) as AsyncIterable<Uint8Array>) {
      bytes += chunk.length;
      // The rest is read and dropped, because a browser shows no answer to a request that it could not send.
      if (bytes <= bytesMax) chunks.push(chunk);
      else if (bytes > 8 * bytesMax) break;
    }
    json = JSON.parse(Buffer.concat(chunks).toString());
  } catch {
    // The body was cut short, or is not JSON. Both are refused below.
  }
  // A body may arrive long after its request was admitted.
  if (ended?.aborted === true) throw loggedOut();
  if (bytes > bodyBytesMax) throw new Refusal(413, 'too-large', 'a request to the dashboard has at most 8 MiB: use the command conclave');
  if (typeof json !== 'object' || json === null || Array.isArray(json)) throw badRequest('the body must be an object in JSON');
  return json as Record<string, unknown>;
}
