/**
 * Notes the redirects that this process receives. An HTTP client follows one by itself, so its error of connection may concern the second
 * request, after the instance has carried out the first.
 */

import { subscribe } from 'node:diagnostics_channel';
import type { ClientRequest, IncomingMessage } from 'node:http';
import { hostAndPortOf } from './address.ts';

const redirectCodes: readonly unknown[] = [301, 302, 303, 307, 308];
const keptMax = 1_024;

/** Origins of the latest redirects, at the remainder of their number. */
const origins: string[] = [];
let count: number | undefined;

/** Returns the number of redirects so far. The first call begins to note them. */
export function redirectCount(): number {
  if (count !== undefined) return count;
  count = 0;
  subscribe('undici:request:headers', (message) => {
    const { request, response } = message as { readonly request: { readonly origin: unknown }; readonly response: IncomingMessage };
    if (redirectCodes.includes(response.statusCode)) note(String(request.origin));
  });
  subscribe('http.client.response.finish', (message) => {
    const { request, response } = message as { readonly request: ClientRequest; readonly response: IncomingMessage };
    if (redirectCodes.includes(response.statusCode)) note(`${request.host}:${response.socket.remotePort}`);
  });
  return count;
}

/** Returns whether an address may have answered with a redirect since {@link redirectCount} returned `since`. */
export function hasRedirected(address: string, since: number): boolean {
  const now = redirectCount();
  if (now - since > keptMax) return true;
  const instance = placeOf(address);
  for (let at = since; at < now; at++) {
    const { host, port } = placeOf(origins[at % keptMax] ?? '');
    if (host === instance.host && port === (instance.port ?? port)) return true;
  }
  return false;
}

/** Returns the host in one spelling, and the port, which a URL may leave out. */
export function placeOf(address: string): { readonly host: string; readonly port: string | undefined } {
  const { host, port = { http: '80', https: '443' }[address.split('://', 1)[0] ?? ''] } = hostAndPortOf(address);
  return { host: host.replaceAll(/[[\]]/g, '').toLowerCase(), port };
}

function note(origin: string): void {
  const at = redirectCount();
  origins[at % keptMax] = origin;
  count = at + 1;
}
