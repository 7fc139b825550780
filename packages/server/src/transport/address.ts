import { connect, type Socket } from 'node:net';
import { hostNames, tcpKeepalive } from '@conclave/wire';
import type { Credentials } from '../tls/credentials.ts';
import type { Security } from '../tls/handshakes.ts';
import { isSecureUrl } from '../tls/policy.ts';

/** Host and port at which a member listens for the others. */
export interface PeerAddressParts {
  readonly host: string;
  readonly port: number;
  readonly security: Security;
}

/**
 * Parses a peer URL: `http://10.0.0.7:2380`, `http://[::1]:2380`, `https://cart-1.local:2380`.
 *
 * @throws TypeError for any other URL
 */
export function parsePeerUrl(url: string): PeerAddressParts {
  const match = /^https?:\/\/(\[[0-9a-fA-F:.]+\]|[^:/[\]]+):(\d{1,5})\/?$/.exec(url);
  const port = Number(match?.[2]);
  if (match?.[1] === undefined || port > 65_535) throw new TypeError(`a peer URL must have the form http(s)://host:port: ${url}`);
  return { host: match[1].replace(/^\[(.*)\]$/, '$1'), port, security: isSecureUrl(url) ? 'tls' : 'plain' };
}

/** Connects to a member, and calls `onReady` once it is reached and, with TLS, verified. The caller gives up after `withinMs`. */
export function dialPeer(
  { host, port, security, withinMs }: PeerAddressParts & { readonly withinMs: number },
  credentials: Credentials,
  onReady: () => void,
): Socket {
  // By default, Node gives up each address of a name after 250 ms, and so never reaches a distant member.
  const options = { host, port, autoSelectFamilyAttemptTimeout: Math.ceil(withinMs / 2) };
  return security === 'plain'
    ? connect({ ...options, lookup: hostNames.forSocket, noDelay: true, ...tcpKeepalive }, onReady)
    : credentials.dial(options).once('secureConnect', onReady);
}
