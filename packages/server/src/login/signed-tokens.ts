import { createPrivateKey, createPublicKey, createSecretKey, hash, type KeyObject } from 'node:crypto';
import { readFileSync } from 'node:fs';
import { getSystemErrorMap } from 'node:util';
import { StatusCode } from '@conclave/protocol';
import { isError, type Runtime, StatusError } from '@conclave/wire';
import { decodeText } from '@conclave/wire/internal/text';
import { SignJWT } from 'jose/jwt/sign';
import { jwtVerify } from 'jose/jwt/verify';
import type { Identity } from '../auth/auth-table.ts';
import type { JwtOptions } from './token-options.ts';
import { dropOldTokens, type TokenKeys, type Tokens } from './tokens.ts';

/** Milliseconds after which a known token makes the member ask for its keys again. Asking may cost a system call. */
const keysFreshMs = 1_000;

/** JWTs with etcd's claims: `username`, `revision` and `exp`. The format ties their expiry to the wall clock. */
export class SignedTokens implements Tokens {
  readonly #runtime: Runtime;
  readonly #options: JwtOptions;
  readonly #source: () => TokenKeys;
  #keys: TokenKeys | undefined;
  /** Instant on `runtime.monotonic()`. */
  #keysAskedAt = Number.NEGATIVE_INFINITY;
  /** By digest. A signature costs more than a put, so each is verified once. */
  readonly #verified = new Map<string, Identity & { readonly expiresAt: number }>();

  /**
   * @param keys - yields keys that may change, in place of the files of the options
   * @throws TypeError for keys that cannot be read, or do not fit the method or each other
   */
  constructor(runtime: Runtime, options: JwtOptions, keys?: () => TokenKeys) {
    this.#runtime = runtime;
    this.#options = options;
    this.#source = keys ?? fixedKeys(options);
    if (options.unknown.length > 0)
      runtime.log.warn({ code: 'CONCLAVE_SETTING_IGNORED', options: options.unknown }, 'ignoring unknown options of --auth-token');
  }

  async issue({ user, authRevision }: Identity): Promise<string> {
    const { signing } = this.#currentKeys();
    if (signing === undefined) throw new StatusError(StatusCode.UNKNOWN, 'auth: token signing attempted with verify-only key');
    const exp = Math.floor((this.#runtime.wall() + this.#options.ttlMs) / 1000);
    const header = { alg: this.#options.signMethod, typ: 'JWT' };
    return await new SignJWT({ exp, revision: authRevision, username: user }).setProtectedHeader(header).sign(signing);
  }

  identify(token: string): Identity | undefined {
    if (this.#runtime.monotonic() - this.#keysAskedAt >= keysFreshMs) this.#currentKeys();
    const claims = this.#verified.get(hash('sha256', token));
    return claims !== undefined && this.#runtime.wall() < claims.expiresAt ? claims : undefined;
  }

  async verify(token: string): Promise<boolean> {
    const now = this.#runtime.wall();
    const keys = this.#currentKeys();
    const options = { algorithms: [this.#options.signMethod], currentDate: new Date(now) };
    const attempts = keys.verifying.map(async (key) => ({ key, payload: (await jwtVerify(token, key, options)).payload }));
    const verified = await Promise.any(attempts).catch(({ errors }: AggregateError) => {
      this.#runtime.log.debug({ error: errors.join('; ') }, 'refused a JWT');
    });
    // The key may have been dropped during the verification.
    if (verified === undefined || !verifiesWith(this.#currentKeys(), verified.key)) return false;
    const { username, revision, exp = Number.POSITIVE_INFINITY } = verified.payload;
    if (typeof username !== 'string' || username === '' || typeof revision !== 'number' || revision < 0) return false;
    // Other issuers do not know the revision, and write a very large number.
    const authRevision = Math.min(Math.floor(revision), Number.MAX_SAFE_INTEGER);
    dropOldTokens(this.#verified, now);
    this.#verified.set(hash('sha256', token), { user: username, authRevision, expiresAt: exp * 1000 });
    return true;
  }

  /** Asks for the keys, and forgets the verified tokens if one was dropped. */
  #currentKeys(): TokenKeys {
    const keys = this.#source();
    if (this.#keys?.verifying.some((key) => !verifiesWith(keys, key))) this.#verified.clear();
    this.#keys = keys;
    this.#keysAskedAt = this.#runtime.monotonic();
    return keys;
  }
}

function verifiesWith({ verifying }: TokenKeys, key: KeyObject): boolean {
  return verifying.some((other) => isSameKey(other, key));
}

/** Compares the types first. In Node 26.0, `equals` across types leaves an OpenSSL error behind, which fails the next import of a key. */
function isSameKey(one: KeyObject, other: KeyObject): boolean {
  return one.asymmetricKeyType === other.asymmetricKeyType && one.equals(other);
}

function fixedKeys(options: JwtOptions): () => TokenKeys {
  const keys = readKeys(options);
  return () => keys;
}

function readKeys({ signMethod, privateKeyFile, publicKeyFile }: JwtOptions): TokenKeys {
  if (signMethod.startsWith('HS')) {
    // Every byte of the file is part of the secret, as in etcd.
    const secret = readKey('priv-key', privateKeyFile, 'a secret', createSecretKey);
    return { signing: secret, verifying: [secret] };
  }
  const readPublic = (file: string): KeyObject =>
    readKey(file === publicKeyFile ? 'pub-key' : 'priv-key', file, 'a public key in PEM', (bytes) => createPublicKey(decodeText(bytes)));
  const signing =
    privateKeyFile === ''
      ? undefined
      : readKey('priv-key', privateKeyFile, 'an unencrypted private key in PEM', (bytes) => createPrivateKey(decodeText(bytes)));
  const verifying = readPublic(publicKeyFile || privateKeyFile);
  checkFit(verifying, signMethod);
  if (signing !== undefined && !isSameKey(readPublic(privateKeyFile), verifying)) {
    throw new TypeError(`--auth-token: ${publicKeyFile} is not the public key of ${privateKeyFile}`);
  }
  return { signing, verifying: [verifying] };
}

function readFileOf(option: string, file: string): Buffer {
  try {
    return readFileSync(file);
  } catch (error) {
    // The error is not passed on: it quotes the path, which may be the secret itself.
    const { errno = 0, code } = error as NodeJS.ErrnoException;
    const reason = getSystemErrorMap().get(errno)?.[1] ?? code;
    throw new TypeError(`--auth-token: cannot read the file of ${option} (${reason}): give the path of a readable file, not its contents`);
  }
}

function readKey(option: string, file: string, content: string, parse: (bytes: Buffer) => KeyObject): KeyObject {
  const bytes = readFileOf(option, file);
  try {
    if (bytes.length === 0) throw new Error('the file is empty');
    return parse(bytes);
  } catch (cause) {
    throw new TypeError(`--auth-token: cannot read ${content} from ${file}: ${isError(cause) ? cause.message : String(cause)}`, { cause });
  }
}

const curves: Readonly<Record<string, string>> = { ES256: 'prime256v1', ES384: 'secp384r1', ES512: 'secp521r1', EdDSA: 'ed25519' };

/** Refuses a key at the start that would otherwise fail each login. */
function checkFit({ asymmetricKeyType: type, asymmetricKeyDetails: details }: KeyObject, signMethod: string): void {
  const curve = curves[signMethod];
  const fits = curve === undefined ? type === 'rsa' && (details?.modulusLength ?? 0) >= 2048 : (details?.namedCurve ?? type) === curve;
  const needed = curve === undefined ? 'an RSA key of at least 2048 bits' : `a key on the curve ${curve}`;
  if (!fits) throw new TypeError(`--auth-token: ${signMethod} needs ${needed}`);
}
