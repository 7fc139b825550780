import { hash, X509Certificate } from 'node:crypto';
import type { DetailedPeerCertificate, TLSSocket } from 'node:tls';

/** Returns the pin of a certificate's key: the SHA-256 of its SubjectPublicKeyInfo, in base64url. */
export function pinOf({ publicKey }: X509Certificate): string {
  return hash('sha256', publicKey.export({ type: 'spki', format: 'der' }), 'base64url');
}

export function isPin(value: unknown): boolean {
  return typeof value === 'string' && /^[\w-]{43}$/.test(value);
}

/** Returns the server's certificate and its issuers. Node completes the chain from the trusted CAs, and checks no signature. */
export function chainOf(socket: TLSSocket): X509Certificate[] {
  const chain = new Set<DetailedPeerCertificate>();
  // A root names itself as its issuer.
  for (let next = socket.getPeerCertificate(true); next?.raw !== undefined && !chain.has(next); next = next.issuerCertificate)
    chain.add(next);
  return [...chain].map(({ raw }) => new X509Certificate(raw));
}
