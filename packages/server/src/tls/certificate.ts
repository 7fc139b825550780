// Also the entry `@conclave/server/internal/certificate`, for `conclave certs`. It is no API. Its libraries are slow to load.
import { createPublicKey, generateKeyPairSync, hash, type KeyObject, randomBytes, sign, X509Certificate } from 'node:crypto';
import { isIP } from 'node:net';
import { AsnConvert, OctetString } from '@peculiar/asn1-schema';
import * as x509 from '@peculiar/asn1-x509';

export interface Authority {
  readonly certificate: X509Certificate;
  readonly key: KeyObject;
}

export interface CertificateRequest {
  readonly commonName: string;
  /** Names and addresses of a server. Without any, the certificate is only for a client. */
  readonly hosts: readonly string[];
  /** Whether the certificate may sign others. Default: false. */
  readonly isAuthority?: boolean;
  /** The private key to certify. Default: a new P-256 key. */
  readonly key?: KeyObject;
  readonly notBefore: Date;
  readonly notAfter: Date;
  /** Undefined for a certificate that signs itself. */
  readonly authority: Authority | undefined;
}

/** Ways to sign, by the type of the CA's key. RSA has the parameter NULL (RFC 4055, section 5). */
const signatures: Readonly<Record<string, { readonly hash: string | null; readonly id: Partial<x509.AlgorithmIdentifier> }>> = {
  ec: { hash: 'sha256', id: { algorithm: '1.2.840.10045.4.3.2' } },
  rsa: { hash: 'sha256', id: { algorithm: '1.2.840.113549.1.1.11', parameters: null } },
  ed25519: { hash: null, id: { algorithm: '1.3.101.112' } },
};
const commonNameId = '2.5.4.3';

/** The last day that X.509 can express. */
export const latestDate: Date = new Date('9999-12-31');

/** Returns a certificate and its key, both as PEM. */
export function issueCertificate(request: CertificateRequest): { readonly cert: string; readonly key: string } {
  const { commonName, notBefore, notAfter, authority } = request;
  const privateKey = request.key ?? generateKeyPairSync('ec', { namedCurve: 'P-256' }).privateKey;
  const signer = authority?.key ?? privateKey;
  const signature = signatures[signer.asymmetricKeyType ?? ''];
  if (signature === undefined) throw new Error(`the key of the authority is of type ${signer.asymmetricKeyType}: use EC, RSA or Ed25519`);
  const algorithm = new x509.AlgorithmIdentifier(signature.id);
  const value = new x509.AttributeValue({ utf8String: commonName });
  const subject = new x509.Name([new x509.RelativeDistinguishedName([new x509.AttributeTypeAndValue({ type: commonNameId, value })])]);
  const issuer = authority && AsnConvert.parse(authority.certificate.raw, x509.Certificate).tbsCertificate;
  const publicKey = createPublicKey(privateKey).export({ type: 'spki', format: 'der' });
  const tbsCertificate = new x509.TBSCertificate({
    version: x509.Version.v3,
    serialNumber: new Uint8Array([1, ...randomBytes(15)]).buffer,
    signature: algorithm,
    issuer: issuer?.subject ?? subject,
    subject,
    validity: new x509.Validity({ notBefore: wholeSecondOf(notBefore), notAfter: wholeSecondOf(notAfter) }),
    subjectPublicKeyInfo: AsnConvert.parse(publicKey, x509.SubjectPublicKeyInfo),
    extensions: new x509.Extensions([
      extension(x509.id_ce_subjectKeyIdentifier, new x509.SubjectKeyIdentifier(hash('sha256', publicKey, 'buffer').subarray(0, 20))),
      ...(request.isAuthority === true ? authorityExtensions() : leafExtensions(request)),
      ...issuerExtensions(issuer),
    ]),
  });
  const signatureValue = new Uint8Array(sign(signature.hash, encode(tbsCertificate), signer)).buffer;
  const signed = encode(new x509.Certificate({ tbsCertificate, signatureAlgorithm: algorithm, signatureValue }));
  return { cert: new X509Certificate(signed).toString(), key: privateKey.export({ type: 'pkcs8', format: 'pem' }).toString() };
}

/** RFC 5280 forbids fractions of a second. */
function wholeSecondOf(date: Date): Date {
  return new Date(Math.floor(date.getTime() / 1_000) * 1_000);
}

function authorityExtensions(): x509.Extension[] {
  return [
    extension(x509.id_ce_basicConstraints, new x509.BasicConstraints({ cA: true }), true),
    extension(x509.id_ce_keyUsage, new x509.KeyUsage(x509.KeyUsageFlags.keyCertSign | x509.KeyUsageFlags.cRLSign), true),
  ];
}

/** A member also uses its certificate as a client, when it dials another. */
function leafExtensions({ hosts, authority }: CertificateRequest): x509.Extension[] {
  const names = hosts.map((host) => new x509.GeneralName(isIP(host) === 0 ? { dNSName: host } : { iPAddress: plainAddressOf(host) }));
  const usages = hosts.length === 0 ? [x509.id_kp_clientAuth] : [x509.id_kp_serverAuth, x509.id_kp_clientAuth];
  const extensions = [
    extension(x509.id_ce_basicConstraints, new x509.BasicConstraints({ cA: false }), true),
    extension(x509.id_ce_extKeyUsage, new x509.ExtendedKeyUsage(usages)),
  ];
  // A key usage without the signing of certificates would deny that a self-signed certificate is its own issuer.
  if (authority !== undefined)
    extensions.push(extension(x509.id_ce_keyUsage, new x509.KeyUsage(x509.KeyUsageFlags.digitalSignature), true));
  if (names.length > 0) extensions.push(extension(x509.id_ce_subjectAltName, new x509.SubjectAlternativeName(names)));
  return extensions;
}

/** Tells two CAs of one name apart, while one replaces the other. */
function issuerExtensions(issuer: x509.TBSCertificate | undefined): x509.Extension[] {
  const issuerId = issuer?.extensions?.find(({ extnID }) => extnID === x509.id_ce_subjectKeyIdentifier)?.extnValue;
  if (issuerId === undefined) return [];
  const keyIdentifier = AsnConvert.parse(issuerId.buffer, x509.KeyIdentifier);
  return [extension(x509.id_ce_authorityKeyIdentifier, new x509.AuthorityKeyIdentifier({ keyIdentifier }))];
}

/** Drops the zone of an IPv6 address, and writes one such as `64:ff9b::10.0.0.1` in hex alone, because the encoder misreads the decimals. */
function plainAddressOf(address: string): string {
  return isIP(address) === 6 ? new URL(`http://[${address.replace(/%.*/, '')}]`).hostname.slice(1, -1) : address;
}

function extension(id: string, value: object, critical = false): x509.Extension {
  return new x509.Extension({ extnID: id, critical, extnValue: new OctetString(AsnConvert.serialize(value)) });
}

function encode(value: object): Buffer {
  return Buffer.from(AsnConvert.serialize(value));
}
