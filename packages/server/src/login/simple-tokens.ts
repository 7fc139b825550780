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
  /** Instant at which the token expires on the members that do not use it, and in its row. */
  announcedUntil: number;
  /** Whether the login is from before the start of this member. */
  readonly isRestored: boolean;
}

/** Milliseconds between moves of a token in use to the end of the map. A move at each use would slow down a large map. */
const requeueMs = 1_000;
/** Part of the time to live after which a token in use is announced again. */
const lagPart = 1 / 2;
/** Time for which such tokens are gathered, as a part of the time to live, and its limit. */
const gatherPart = 1 / 100;
const gatherMsMax = 3_000;

/** Rows in the table `local`: `token/` and the digest in base64 → JSON of user, auth revision, and expiry by the wall clock. */
const rowsFrom = 'token/';
const rowsEnd = 'token0';

/** Sends the digest of a token to all members, through the log. */
export type Announce = (digest: Uint8Array, identity: Identity) => Promise<unknown>;

/** The parts of a member that simple tokens need. */
export interface TokenHost {
  readonly table: AuthTable;
  readonly store: Store;
  readonly announce: Announce;
}

/**
 * Random tokens. Every member learns their SHA-256 digests from the log, so neither the log nor the time of a lookup reveals a
 * token. A token expires when it was not used for its time to live. Unlike etcd, a member stores the digests, and announces those in
 * use again: after a restart, a fleet returns to any member, and could not log in again before its leases end.
 */
export class SimpleTokens implements Tokens {
  readonly #runtime: Runtime;
  readonly #table: AuthTable;
  readonly #store: Store;
  readonly #announce: Announce;
  readonly #ttlMs: number;
  /** By digest, the least recently used first. */
  readonly #logins = new Map<string, Login>();
  /** Digests to announce again. */
  readonly #due = new Set<string>();
  /** Auth revision at which authentication was last disabled. A member that lags may announce a token from before it. */
  #disabledAt = 0;
  #timer: Timer | undefined;
  #isStopped = false;

  constructor(runtime: Runtime, { table, store, announce }: TokenHost, ttlMs: number) {
    this.#runtime = runtime;
    this.#table = table;
    this.#store = store;
    this.#announce = announce;
    this.#ttlMs = ttlMs;
    this.#load();
    table.listen({
      loggedIn: (identity, bytes) => {
        if (identity.authRevision < this.#disabledAt) return;
        const now = runtime.monotonic();
        const digest = Buffer.from(bytes).toString('base64');
        this.#logins.delete(digest);
        for (const old of dropOldTokens(this.#logins, now)) store.delete('local', rowOf(old));
        this.#add(digest, identity, now + ttlMs);
        const row = [identity.user, identity.authRevision, Math.floor(runtime.wall() + ttlMs)];
        store.put('local', rowOf(digest), Buffer.from(JSON.stringify(row)));
      },
      changed: (hasSkipped) => {
        if (table.isEnabled && !hasSkipped) return;
        if (!table.isEnabled) this.#disabledAt = table.revision;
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
    }
    if (login.expiresAt - login.announcedUntil >= lagPart * this.#ttlMs) this.#announceLater(digest, login);
    return { user: login.user, authRevision: this.#table.revision };
  }

  stop(): void {
    this.#isStopped = true;
    this.#timer?.cancel();
  }

  #add(digest: string, { user, authRevision }: Identity, expiresAt: number, isRestored = false): void {
    this.#logins.set(digest, { user, authRevision, expiresAt, queuedAt: expiresAt, announcedUntil: expiresAt, isRestored });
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

  /** Gathers the tokens, so that a fleet at rest seldom makes its members write. */
  #announceLater(digest: string, login: Login): void {
    login.announcedUntil = login.expiresAt;
    this.#due.add(digest);
    if (this.#isStopped) return;
    this.#timer ??= this.#runtime.timer(Math.min(gatherPart * this.#ttlMs, gatherMsMax), () => this.#announceDue(), { background: true });
  }

  #announceDue(): void {
    this.#timer = undefined;
    for (const digest of this.#due) {
      const login = this.#logins.get(digest);
      if (login === undefined) continue;
      this.#announce(Buffer.from(digest, 'base64'), login).catch(() => {
        // The next use tries again.
        login.announcedUntil = 0;
      });
    }
    this.#due.clear();
  }
}

function rowOf(digest: string): Uint8Array {
  return Buffer.from(rowsFrom + digest);
}
