import { isIP } from 'node:net';
import { checkUrl } from '../membership/member-url.ts';
import type { Security } from '../tls/handshakes.ts';
import { isSecureUrl } from '../tls/policy.ts';

/** Address to listen at. */
export type ListenUrl =
  | { readonly kind: 'tcp'; readonly host: string; readonly port: number; readonly security: Security }
  | { readonly kind: 'unix'; readonly path: string; readonly security: Security };

/**
 * Parses a listen URL of etcd: `http://127.0.0.1:2379`, `https://[::1]:0`, `http://localhost:2379`, `unix:///run/etcd.sock`.
 *
 * @throws Error with etcd's text for an invalid URL
 */
export function parseListenUrl(text: string): ListenUrl {
  checkUrl(text);
  const security = isSecureUrl(text) ? 'tls' : 'plain';
  const address = text.replace(/^[a-z]+:(\/\/)?/, '');
  if (text.startsWith('unix')) return { kind: 'unix', path: address, security };
  const colon = address.lastIndexOf(':');
  const host = address.slice(0, colon).replace(/^\[(.*)\]$/, '$1');
  if (host !== 'localhost' && isIP(host) === 0) throw new Error(`expected IP in URL for binding (${text})`);
  return { kind: 'tcp', host, port: Number(address.slice(colon + 1)), security };
}

/** Replaces port 0 in the URL with the port in use. */
export function withBoundPort(text: string, port: number | undefined): string {
  return port === undefined ? text : text.replace(/:0$/, `:${port}`);
}
