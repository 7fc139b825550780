import type { IncomingMessage, ServerResponse } from 'node:http';
import { Readable } from 'node:stream';
import { pipeline } from 'node:stream/promises';

/** Handler for `node:http` and Express, and for Fastify, whose request and reply have those of Node as `raw`. */
export type NodeListener = (
  request: IncomingMessage | { readonly raw: IncomingMessage },
  response: ServerResponse | { readonly raw: ServerResponse; hijack(): unknown; getHeaders(): object },
) => void;

export function nodeListener(fetch: (request: Request, context: unknown) => Promise<Response>): NodeListener {
  return (given, reply) => {
    if ('hijack' in reply) reply.hijack();
    const incoming = 'hijack' in reply && 'raw' in given ? given.raw : (given as IncomingMessage);
    const outgoing = 'hijack' in reply ? reply.raw : reply;
    const left = new AbortController();
    outgoing.once('close', () => left.abort());
    const answer = async (): Promise<void> => {
      // Fastify keeps the headers of its hooks to itself.
      if ('hijack' in reply) for (const [name, value] of Object.entries(reply.getHeaders())) outgoing.setHeader(name, value);
      const response = await fetch(requestOf(incoming, (given as { readonly body?: unknown }).body, left.signal), given);
      // Cookies that the application has set stay.
      for (const [name, value] of response.headers) outgoing[name === 'set-cookie' ? 'appendHeader' : 'setHeader'](name, value);
      outgoing.statusCode = response.status;
      await pipeline(response.body === null ? Readable.from([]) : Readable.fromWeb(response.body, { highWaterMark: 1 }), outgoing);
    };
    answer().catch(() => {
      // The page has left, or the request has a method or an address that no browser sends.
      if (outgoing.headersSent || outgoing.destroyed) outgoing.destroy();
      else outgoing.writeHead(400).end();
    });
  };
}

/** @param parsed - body, if the framework has read it already */
function requestOf(incoming: IncomingMessage, parsed: unknown, signal: AbortSignal): Request {
  const { method = 'GET', url = '/', originalUrl = url } = incoming as IncomingMessage & { readonly originalUrl?: string };
  const headers = new Headers();
  for (const [name, value = []] of Object.entries(incoming.headers))
    for (const one of [value].flat())
      if (name === ':authority' || !name.startsWith(':')) headers.set(name === ':authority' ? 'host' : name, one);
  // A request that names no host must not count as one for loopback.
  if (!headers.has('host')) headers.set('host', '');
  const origin = `http://${headers.get('host')}`;
  const address = `${URL.canParse(origin) && headers.get('host') ? new URL(origin).origin : 'http://localhost'}/${originalUrl.replace(/^\//, '')}`;
  if (method !== 'POST') return new Request(address, { method, headers });
  const isRaw = typeof parsed === 'string' || ArrayBuffer.isView(parsed);
  const body = !incoming.readableEnded ? Readable.toWeb(incoming) : isRaw ? (parsed as string) : (JSON.stringify(parsed) ?? '');
  return new Request(address, { method, headers, body, signal, duplex: 'half' });
}
