import { hash, randomBytes } from 'node:crypto';
import { setMaxListeners } from 'node:events';
import type { Client, PasswordCredentials } from '@conclave/sdk';
import { badRequest, Refusal } from '../refusal.ts';
import { Account, type ConnectAs, type Verified, verify } from './account.ts';
import { LoginThrottle } from './login-throttle.ts';

/** Session of a person in one browser. */
export interface Login {
  readonly name: string;
  readonly account: Account;
  readonly ended: AbortSignal;
  end(): void;
}

const sessionMs = 8 * 3_600_000;
const sessionsMax = 100;
/** Maximum of sessions for one user, so that nobody can use up all sessions. A further login ends the user's oldest. */
const sessionsPerUserMax = 5;
const textCharactersMax = 1_024;

/** Sessions of the people who have logged in as users of the store. */
export class Logins {
  readonly #runtime: Client['runtime'];
  readonly #connectAs: ConnectAs;
  readonly #namespace: string | undefined;
  readonly #throttle: LoginThrottle;
  /** By the digest of their secret, oldest first. */
  readonly #sessions = new Map<string, Login>();
  /** By the digest of name and password, so that a session never uses a client that another password has opened. */
  readonly #accounts = new Map<string, Account>();
  /** Accounts without a session whose trials still run. */
  readonly #retired = new Set<Account>();
  #isClosed = false;

  constructor(runtime: Client['runtime'], connectAs: ConnectAs, namespace: string | undefined) {
    this.#runtime = runtime;
    this.#connectAs = connectAs;
    this.#namespace = namespace;
    this.#throttle = new LoginThrottle(runtime);
  }

  /** Returns the secret of a new session. @throws Refusal, or the error of the store */
  async logIn({ name, password }: Readonly<Record<string, unknown>>): Promise<string> {
    if (!isText(name) || !isText(password))
      throw badRequest(`a login needs a name and a password, each of 1 to ${textCharactersMax} characters`);
    const credentials = { username: name, password };
    const verified = await this.#throttle.attempt(name, () => verify(this.#connectAs, credentials));
    const own = [...this.#sessions.values()].filter((login) => login.name === name);
    const replaced = own.length >= sessionsPerUserMax ? own[0] : undefined;
    if (this.#isClosed || (replaced === undefined && this.#sessions.size >= sessionsMax)) {
      await verified.client.close();
      if (this.#isClosed) throw new Refusal(503, 'closed', 'the dashboard was closed');
      throw new Refusal(503, 'too-many-sessions', `the dashboard has ${sessionsMax} sessions already: ask somebody to log out`);
    }
    const secret = this.#begin(credentials, verified);
    replaced?.end();
    return secret;
  }

  /** Returns the session of a request. A header carries it, because browsers send a cookie to all ports of a host. @throws Refusal */
  of({ headers }: Request): Login {
    const login = this.#sessions.get(digestOf(headers.get('x-conclave-session') ?? ''));
    if (login === undefined) throw loggedOut();
    return login;
  }

  close(): void {
    this.#isClosed = true;
    for (const login of this.#sessions.values()) login.end();
    for (const account of this.#retired) account.close();
  }

  #begin(credentials: PasswordCredentials, verified: Verified): string {
    const accountId = digestOf(JSON.stringify(credentials));
    const sessionsOfAccount = (): Login[] => [...this.#sessions.values()].filter((login) => login.account === account);
    const onRefused = (): void => {
      for (const login of sessionsOfAccount()) login.end();
    };
    const onEnded = (): void => void this.#retired.delete(account);
    const known = this.#accounts.get(accountId);
    known?.renew(verified);
    const account: Account =
      known ?? new Account(verified, { credentials, connectAs: this.#connectAs, namespace: this.#namespace, onRefused, onEnded });
    this.#accounts.set(accountId, account);

    // A runtime's random numbers may be seeded.
    const secret = randomBytes(32).toString('base64url');
    const life = new AbortController();
    setMaxListeners(0, life.signal);
    const end = (): void => {
      if (!this.#sessions.delete(digestOf(secret))) return;
      expiry.cancel();
      life.abort();
      if (sessionsOfAccount().length > 0) return;
      this.#accounts.delete(accountId);
      this.#retired.add(account);
      account.retire();
    };
    const expiry = this.#runtime.timer(sessionMs, end, { background: true });
    this.#sessions.set(digestOf(secret), { name: credentials.username, account, ended: life.signal, end });
    return secret;
  }
}

export function loggedOut(): Refusal {
  return new Refusal(401, 'logged-out', 'you are not logged in, or your session has ended: log in on the page');
}

function isText(given: unknown): given is string {
  return typeof given === 'string' && given !== '' && given.length <= textCharactersMax && given.isWellFormed();
}

function digestOf(text: string): string {
  return hash('sha256', text, 'base64');
}
