import { createPublicKey, generateKeyPairSync, type KeyObject, randomBytes, sign, X509Certificate } from 'node:crypto';
import { writeFileSync } from 'node:fs';
import { isIPv4 } from 'node:net';
import { join } from 'node:path';

/** A certificate and its private key as PEM. */
export interface IssuedCertificate {
  readonly cert: string;
  readonly key: string;
}

/** Writes a new CA, and one certificate for servers and clients on 127.0.0.1, as `launchCluster` takes them. */
export function writeTlsFiles(folder: string): { readonly caFile: string; readonly certFile: string; readonly keyFile: string } {
  const authority = new CertificateAuthority('test authority');
  const { cert, key } = authority.issue('member', ['127.0.0.1']);
  const write = (name: string, content: string): string => {
    writeFileSync(join(folder, name), content);
    return join(folder, name);
  };
  return { caFile: write('ca.pem', authority.pem), certFile: write('cert.pem', cert), keyFile: write('key.pem', key) };
}

/**
 * Issues X.509 certificates for tests, so that the repository contains no keys and no certificates that expire. Uses
 * P-256 and SHA-256, and as much of RFC 5280 as Go and OpenSSL require.
 */
export class CertificateAuthority {
  /** Certificate of the CA as PEM. */
  readonly pem: string;
  readonly #name: string;
  readonly #key: KeyObject;

  /** @param parent makes this an intermediate CA. Default: it is a root. */
  constructor(name: string, parent?: CertificateAuthority) {
    this.#name = name;
    this.#key = newKey();
    const issuer = parent ?? this;
    this.pem = certificate({ issuer: issuer.#name, issuerKey: issuer.#key, subject: name, key: this.#key, extensions: [certifies] });
  }

  /**
   * @param hosts DNS names and IPv4 addresses of a server. Empty for a client certificate, which identifies the client by
   * `name`.
   */
  issue(name: string, hosts: readonly string[] = [], { isExpired = false, usage, onlyEnciphers }: Restrictions = {}): IssuedCertificate {
    const key = newKey();
    const extensions = hosts.length === 0 ? [] : [alternativeNames(hosts)];
    if (usage !== undefined) extensions.push(sequence(objectId('551d25'), octets(sequence(objectId(usages[usage])))));
    if (onlyEnciphers === true) extensions.push(sequence(objectId('551d0f'), octets(der(0x03, Buffer.from([4, 0x30])))));
    const cert = certificate({ issuer: this.#name, issuerKey: this.#key, subject: name, key, extensions, isExpired });
    return { cert, key: key.export({ type: 'pkcs8', format: 'pem' }).toString() };
  }

  /** Returns a certificate for the key of another CA, signed by this one. By default it has the name of the other. */
  certify(other: CertificateAuthority, { name = other.#name, isExpired = false }: { name?: string; isExpired?: boolean } = {}): string {
    return certificate({ issuer: this.#name, issuerKey: this.#key, subject: name, key: other.#key, extensions: [certifies], isExpired });
  }

  /** Returns a list that revokes these certificates, as DER. */
  revoke(...certs: readonly string[]): Buffer {
    const entries = certs.map((cert) => sequence(der(0x02, Buffer.from(new X509Certificate(cert).serialNumber, 'hex')), past));
    const revoked = entries.length === 0 ? [] : [sequence(...entries)];
    return signed(sequence(der(0x02, Buffer.from([1])), algorithm, distinguishedName(this.#name), past, future, ...revoked), this.#key);
  }
}

interface Restrictions {
  readonly isExpired?: boolean;
  /** The only end of a connection that may use the certificate. `any` is anyExtendedKeyUsage. Default: both. */
  readonly usage?: 'server' | 'client' | 'any';
  /** Sets the key usage to keyEncipherment and dataEncipherment. */
  readonly onlyEnciphers?: boolean;
}

const usages = { server: '2b06010505070301', client: '2b06010505070302', any: '551d2500' };
const algorithm = sequence(objectId('2a8648ce3d040302'));
const past = generalizedTime('20200101000000Z');
const future = generalizedTime('21200101000000Z');

interface Contents {
  readonly issuer: string;
  readonly issuerKey: KeyObject;
  readonly subject: string;
  readonly key: KeyObject;
  readonly extensions: readonly Buffer[];
  readonly isExpired?: boolean;
}

function newKey(): KeyObject {
  return generateKeyPairSync('ec', { namedCurve: 'P-256' }).privateKey;
}

function certificate({ issuer, issuerKey, subject, key, extensions, isExpired }: Contents): string {
  const body = sequence(
    der(0xa0, der(0x02, Buffer.from([2]))),
    der(0x02, Buffer.concat([Buffer.from([1]), randomBytes(8)])),
    algorithm,
    distinguishedName(issuer),
    sequence(past, isExpired ? past : future),
    distinguishedName(subject),
    createPublicKey(key).export({ type: 'spki', format: 'der' }),
    ...(extensions.length === 0 ? [] : [der(0xa3, sequence(...extensions))]),
  );
  // Avoids an empty last line, which OpenSSL rejects.
  const lines =
    signed(body, issuerKey)
      .toString('base64')
      .match(/.{1,64}/g) ?? [];
  return ['-----BEGIN CERTIFICATE-----', ...lines, '-----END CERTIFICATE-----', ''].join('\n');
}

function signed(body: Buffer, key: KeyObject): Buffer {
  return sequence(body, algorithm, bitString(sign('sha256', body, key)));
}

/** The critical extension "basic constraints", which marks a CA. */
const certifies = sequence(objectId('551d13'), der(0x01, Buffer.from([0xff])), octets(sequence(der(0x01, Buffer.from([0xff])))));

function alternativeNames(hosts: readonly string[]): Buffer {
  const names = hosts.map((host) => (isIPv4(host) ? der(0x87, Buffer.from(host.split('.').map(Number))) : der(0x82, Buffer.from(host))));
  return sequence(objectId('551d11'), octets(sequence(...names)));
}

function distinguishedName(name: string): Buffer {
  return sequence(der(0x31, sequence(objectId('550403'), der(0x0c, Buffer.from(name)))));
}

function sequence(...parts: readonly Buffer[]): Buffer {
  return der(0x30, Buffer.concat(parts));
}

function objectId(hex: string): Buffer {
  return der(0x06, Buffer.from(hex, 'hex'));
}

function octets(contents: Buffer): Buffer {
  return der(0x04, contents);
}

function bitString(contents: Buffer): Buffer {
  return der(0x03, Buffer.concat([Buffer.from([0]), contents]));
}

function generalizedTime(text: string): Buffer {
  return der(0x18, Buffer.from(text));
}

function der(tag: number, contents: Buffer): Buffer {
  const { length } = contents;
  const size = length < 0x80 ? [length] : length < 0x100 ? [0x81, length] : [0x82, length >> 8, length & 0xff];
  return Buffer.concat([Buffer.from([tag, ...size]), contents]);
}
