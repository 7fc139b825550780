import type { Socket } from 'node:net';
import { createSecureContext, type SecureContext, type SecureContextOptions, TLSSocket } from 'node:tls';
import { isError, type Runtime, type Timer } from '@conclave/wire';
import { quotedName, usageProblemOf } from '@conclave/wire/certificates';
import { commonNameOf, mayComeFrom } from './certificate-names.ts';
import type { Credentials } from './credentials.ts';

/** The connections that a port takes. */
export type Security = 'plain' | 'tls' | 'both';

/** Merges a plain address and the same address with TLS into one that takes both. */
export function sharingPorts<T extends { readonly security: Security }>(addresses: readonly T[], keyOf: (address: T) => string): T[] {
  const ports: T[] = [];
  for (const address of addresses) {
    const twin = ports.findIndex((port) => keyOf(port) === keyOf(address) && port.security !== address.security);
    if (twin < 0) ports.push(address);
    else ports[twin] = { ...address, security: 'both' };
  }
  return ports;
}

/** Takes over an admitted connection. `certificateName` is the user that its certificate logs in. */
type Admit = (socket: Socket, certificateName?: string) => void;

const handshakeMs = 10_000;
const warningsApartMs = 1_000;
/** First byte of every TLS connection. Neither HTTP nor the protocol between members begins with it. */
const handshakeRecord = 0x16;

export interface HandshakeOptions {
  /** Beyond this number of handshakes the oldest is ended, so that silent connections cannot keep others out. */
  readonly pendingMax: number;
  /** Milliseconds for a handshake. Default 10,000. */
  readonly timeoutMs?: number;
  /** Only for a port without gRPC: a proxy that offers both versions of HTTP sends its calls over the selected one. Default: false. */
  readonly prefersHttp1?: boolean | undefined;
}

/** Runs the TLS handshakes of accepted connections, limited in number and time, and checks the certificates of the other ends. */
export class Handshakes {
  readonly #runtime: Runtime;
  readonly #credentials: Credentials;
  readonly #pendingMax: number;
  readonly #timeoutMs: number;
  /** In order of preference. */
  readonly #protocols: readonly string[];
  /** Connections that are not admitted yet, oldest first. A closed socket no longer knows its remote address. */
  readonly #pending = new Map<Socket, { readonly remote: string; readonly deadline: Timer }>();
  #context: { readonly options: SecureContextOptions; readonly value: SecureContext } | undefined;
  readonly #watch: Timer | undefined;
  #warnedAt = Number.NEGATIVE_INFINITY;

  constructor(runtime: Runtime, credentials: Credentials, { pendingMax, prefersHttp1 = false, timeoutMs = handshakeMs }: HandshakeOptions) {
    this.#runtime = runtime;
    this.#credentials = credentials;
    this.#pendingMax = pendingMax;
    this.#timeoutMs = timeoutMs;
    this.#protocols = prefersHttp1 ? ['http/1.1', 'h2', 'http/1.0'] : ['h2', 'http/1.1', 'http/1.0'];
    this.#watch = credentials.watch();
  }

  /** Passes the decrypted connection to `admit`, or closes it. With `both`, passes a plain connection on as it is. */
  accept(socket: Socket, security: Exclude<Security, 'plain'>, admit: Admit): void {
    const deadline = this.#runtime.timer(this.#timeoutMs, () => this.#refuse(socket, `no handshake within ${this.#timeoutMs} ms`), {
      background: true,
    });
    this.#pending.set(socket, { remote: socket.remoteAddress ?? 'unix', deadline });
    socket.on('error', (error) => this.#refuse(socket, error.message));
    socket.once('close', () => this.#settle(socket));
    socket.once('readable', () => {
      const first: Buffer | null = socket.read();
      if (first === null || socket.destroyed) {
        // A check whether the port is open deserves no warning.
        socket.destroy();
        return;
      }
      socket.unshift(first);
      if (first[0] === handshakeRecord) this.#secure(socket, admit).catch((error: unknown) => this.#refuse(socket, reasonOf(error)));
      else if (security === 'tls') this.#refuse(socket, 'the other end does not use TLS: it must connect with https://');
      else if (this.#settle(socket)) admit(socket);
    });
    const [oldest = socket] = this.#pending.keys();
    if (this.#pending.size > this.#pendingMax) this.#refuse(oldest, `more than ${this.#pendingMax} handshakes at once`);
  }

  /** Closes the connections that are not admitted yet. */
  close(): void {
    this.#watch?.cancel();
    for (const socket of this.#pending.keys()) {
      this.#settle(socket);
      socket.destroy();
    }
  }

  async #secure(socket: Socket, admit: Admit): Promise<void> {
    const { requiresCertificate } = this.#credentials.policy;
    const secured = new TLSSocket(socket, {
      isServer: true,
      secureContext: this.#currentContext(),
      requestCert: requiresCertificate,
      rejectUnauthorized: requiresCertificate,
      ALPNProtocols: [...this.#protocols],
    });
    await new Promise((resolve, reject) => {
      secured.once('secure', resolve);
      secured.once('end', () => this.#refuse(socket, 'the other end closed the connection during the handshake'));
      secured.on('error', reject);
      // Without a `tls.Server`, Node reports a damaged record only by this event, and leaves the connection open.
      secured.on('_tlsError', (error: Error) => {
        this.#refuse(socket, reasonOf(error));
        secured.destroy();
      });
    });
    // A `tls.Server` would clear this flag. Node's HTTP/2, which grpc-js uses, waits for it.
    Reflect.set(secured, 'secureConnecting', false);
    const name = requiresCertificate ? await this.#verify(secured) : undefined;
    if (!secured.destroyed && this.#settle(socket)) admit(secured, name);
  }

  /** Returns the user that the certificate logs in, if any. Rejects if the certificate is refused. */
  async #verify(secured: TLSSocket): Promise<string | undefined> {
    const { checksAddress, namesUser } = this.#credentials.policy;
    // Only a `tls.Server` sets `authorized`, from this same call, and it cannot trust an intermediate CA. If Node ever
    // drops the method, the call throws and the connection is refused.
    const untrusted = (secured as TLSSocket & { readonly ssl: { verifyError(): Error | null } }).ssl.verifyError();
    if (untrusted) throw new Error(refusalOf(untrusted, secured));
    const certificate = secured.getPeerCertificate(true);
    const problem = this.#credentials.problemOf(certificate, secured);
    if (problem !== undefined) throw new Error(problem);
    if (checksAddress && !(await mayComeFrom(certificate, secured.remoteAddress ?? ''))) {
      const remedy = 'add the address to it, or set --peer-skip-client-san-verification';
      throw new Error(`the certificate is valid for ${certificate.subjectaltname}, not for the address it comes from: ${remedy}`);
    }
    return namesUser ? commonNameOf(certificate) : undefined;
  }

  #currentContext(): SecureContext {
    const options = this.#credentials.serverOptions();
    if (this.#context === undefined || options.cert !== this.#context.options.cert || options.ca !== this.#context.options.ca) {
      this.#context = { options, value: createSecureContext({ ...options, honorCipherOrder: true, sessionIdContext: 'conclave' }) };
    }
    return this.#context.value;
  }

  /** Ends the limits of a handshake. Returns false if it has ended before. */
  #settle(socket: Socket): boolean {
    this.#pending.get(socket)?.deadline.cancel();
    return this.#pending.delete(socket);
  }

  /** Closes a pending connection. Warns at most once a second, so that strangers cannot fill the log. */
  #refuse(socket: Socket, error: string): void {
    const remote = this.#pending.get(socket)?.remote;
    if (!this.#settle(socket)) return;
    socket.destroy();
    const now = this.#runtime.monotonic();
    const mayWarn = now - this.#warnedAt >= warningsApartMs;
    if (mayWarn) this.#warnedAt = now;
    this.#runtime.log[mayWarn ? 'warn' : 'debug']({ remote, error }, `rejected connection on ${this.#credentials.policy.side} endpoint`);
  }
}

/** Names the certificate that OpenSSL has refused, and what it lacks. */
function refusalOf(error: NodeJS.ErrnoException, secured: TLSSocket): string {
  const certificate = secured.getPeerX509Certificate();
  if (certificate === undefined) return error.message;
  const named = `the certificate ${quotedName(certificate.subject)}, issued by ${quotedName(certificate.issuer)}`;
  if (error.code !== 'INVALID_PURPOSE') return `${error.message}: ${named}`;
  return `${error.message}: ${named}, ${usageProblemOf(certificate, 'client') ?? 'has an authority that may not issue certificates for clients'}`;
}

/** Prefers the `reason` of OpenSSL's errors, whose message is full of codes and source paths. */
function reasonOf(error: unknown): string {
  if (!isError(error)) return String(error);
  const reason = 'reason' in error ? String(error.reason) : error.message;
  return /alert (?:.*certificate|unknown ca)/.test(reason)
    ? `the other end does not accept the certificate of this member (${reason})`
    : reason;
}
