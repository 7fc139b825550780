import { hash, randomBytes } from 'node:crypto';
import type { Runtime, Timer } from '@conclave/wire';
import type { AuthTable, Identity } from '../auth/auth-table.ts';
import type { Store } from '../storage/backend/store.ts';
import { dropOldTokens, type Tokens } from './tokens.ts';

interface Login extends Identity {
  /** Instant on `runtime.monotonic()`. */
  expiresAt: number;
  /** Value of `expiresAt` when the token last moved to the end of the map. */
  queuedAt: number;
  /** Value of `expiresAt` when the row of the token was last written. */
  storedAt: number;
  /** Whether the login is from before the start of this member. */
  readonly isRestored: boolean;
}

/** Milliseconds between moves of a token in use to the end of the map. A move at each use would slow down a large map. */
const requeueMs = 1_000;
/** Part of the time to live by which the row of a token may lag, and that passes between two updates of the rows. */
const lagPart = 1 / 4;

/** Rows in the table `local`: `token/` and the digest in base64 → JSON of user, auth revision, and expiry by the wall clock. */
const rowsFrom = 'token/';
const rowsEnd = 'token0';

/**
 * Random tokens. Every member learns their SHA-256 digests from the log, so neither the log nor the time of a lookup reveals a
 * token. As in etcd, a member forgets a token that was not used there for its time to live. Unlike etcd, it stores the digests:
 * after a restart, a fleet could not log in again before its leases end.
 */
export class SimpleTokens implements Tokens {
  readonly #runtime: Runtime;
  readonly #table: AuthTable;
  readonly #store: Store;
  readonly #ttlMs: number;
  /** By digest, the least recently used first. */
  readonly #logins = new Map<string, Login>();
  /** Digests whose rows lag. */
  readonly #unsaved = new Set<string>();
  #timer: Timer | undefined;
  #isStopped = false;

  constructor(runtime: Runtime, table: AuthTable, store: Store, ttlMs: number) {
    this.#runtime = runtime;
    this.#table = table;
    this.#store = store;
    this.#ttlMs = ttlMs;
    this.#load();
    table.listen({
      loggedIn: (identity, bytes) => {
        const now = runtime.monotonic();
        const digest = Buffer.from(bytes).toString('base64');
        for (const old of dropOldTokens(this.#logins, now)) store.delete('local', rowOf(old));
        this.#add(digest, identity, now + ttlMs);
        this.#save(digest);
      },
      changed: (hasSkipped) => {
        if (table.isEnabled && !hasSkipped) return;
        // Authentication may have been disabled while this member was down.
        for (const [digest, { isRestored }] of this.#logins) {
          if (table.isEnabled && !isRestored) continue;
          this.#logins.delete(digest);
          store.delete('local', rowOf(digest));
        }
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
      if (login.expiresAt - login.storedAt >= lagPart * this.#ttlMs) this.#saveLater(digest);
    }
    return { user: login.user, authRevision: this.#table.revision };
  }

  stop(): void {
    this.#isStopped = true;
    this.#timer?.cancel();
  }

  #add(digest: string, { user, authRevision }: Identity, expiresAt: number, isRestored = false): void {
    this.#logins.set(digest, { user, authRevision, expiresAt, queuedAt: expiresAt, storedAt: expiresAt, isRestored });
  }

  #load(): void {
    const rows = Array.from(this.#store.scan('local', Buffer.from(rowsFrom), Buffer.from(rowsEnd)), ({ key, value }) => {
      const [user, authRevision, endsAt] = JSON.parse(Buffer.from(value).toString()) as [string, number, number];
      return { digest: Buffer.from(key).toString().slice(rowsFrom.length), user, authRevision, leftMs: endsAt - this.#runtime.wall() };
    });
    for (const { digest, leftMs, ...identity } of rows.sort((one, other) => one.leftMs - other.leftMs)) {
      // More than the time to live is left only if that was shortened, or the clock was set back. The token may have expired then.
      if (leftMs <= 0 || leftMs > this.#ttlMs || !this.#table.isEnabled) this.#store.delete('local', rowOf(digest));
      else this.#add(digest, identity, this.#runtime.monotonic() + leftMs, true);
    }
  }

  #save(digest: string): void {
    const login = this.#logins.get(digest);
    if (login === undefined) return;
    login.storedAt = login.expiresAt;
    const endsAt = Math.floor(this.#runtime.wall() + login.expiresAt - this.#runtime.monotonic());
    this.#store.put('local', rowOf(digest), Buffer.from(JSON.stringify([login.user, login.authRevision, endsAt])));
  }

  /** Gathers the updates, so that a member at rest seldom writes to its disk. */
  #saveLater(digest: string): void {
    this.#unsaved.add(digest);
    if (this.#isStopped) return;
    const saveAll = (): void => {
      this.#timer = undefined;
      for (const unsaved of this.#unsaved) this.#save(unsaved);
      this.#unsaved.clear();
    };
    this.#timer ??= this.#runtime.timer(Math.min(lagPart * this.#ttlMs, 3_600_000), saveAll, { background: true });
  }
}

function rowOf(digest: string): Uint8Array {
  return Buffer.from(rowsFrom + digest);
}
