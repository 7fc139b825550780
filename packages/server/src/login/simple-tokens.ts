import { hash, randomBytes } from 'node:crypto';
import type { Runtime } from '@conclave/wire';
import type { AuthTable, Identity } from '../auth/auth-table.ts';
import { dropOldTokens, type Tokens } from './tokens.ts';

interface Login extends Identity {
  /** Instant on `runtime.monotonic()`. */
  expiresAt: number;
  /** Value of `expiresAt` when the token last moved to the end of the map. */
  queuedAt: number;
}

/** Milliseconds between moves of a token in use to the end of the map. A move at each use would slow down a large map. */
const requeueMs = 1_000;

/**
 * Random tokens. Every member learns their SHA-256 digests from the log, so neither the log nor the time of a lookup reveals a
 * token. As in etcd, a member forgets a token when it restarts, or when the token was not used there for its time to live.
 */
export class SimpleTokens implements Tokens {
  readonly #runtime: Runtime;
  readonly #table: AuthTable;
  readonly #ttlMs: number;
  /** By digest, the least recently used first. */
  readonly #logins = new Map<string, Login>();

  constructor(runtime: Runtime, table: AuthTable, ttlMs: number) {
    this.#runtime = runtime;
    this.#table = table;
    this.#ttlMs = ttlMs;
    table.listen({
      loggedIn: (identity, digest) => {
        const now = runtime.monotonic();
        dropOldTokens(this.#logins, now);
        this.#logins.set(Buffer.from(digest).toString('base64'), { ...identity, expiresAt: now + ttlMs, queuedAt: now + ttlMs });
      },
      changed: () => {
        if (!table.isEnabled) this.#logins.clear();
      },
    });
  }

  async issue(_identity: Identity, announce: (digest: Uint8Array) => Promise<unknown>): Promise<string> {
    const token = randomBytes(16).toString('hex');
    await announce(hash('sha256', token, 'buffer'));
    return token;
  }

  identify(token: string): Identity | undefined {
    const digest = hash('sha256', token, 'base64');
    const login = this.#logins.get(digest);
    const now = this.#runtime.monotonic();
    if (login === undefined || login.expiresAt <= now || !this.#table.isCurrent(login)) return undefined;
    login.expiresAt = now + this.#ttlMs;
    if (login.expiresAt - login.queuedAt >= requeueMs) {
      login.queuedAt = login.expiresAt;
      this.#logins.delete(digest);
      this.#logins.set(digest, login);
    }
    return { user: login.user, authRevision: this.#table.revision };
  }
}
