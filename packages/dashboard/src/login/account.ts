import { type Client, ConclaveError, isConclaveError, type PasswordCredentials, type Permission } from '@conclave/sdk';
import { UserContext } from '../user-context.ts';

/**
 * Connects a new client to the whole store, with this login and no other: no token, no secret and no certificate. Without
 * credentials, it connects as nobody.
 *
 * @hidden
 */
export type ConnectAs = (credentials: PasswordCredentials | undefined) => Promise<Client>;

/** Client whose password the store has just accepted. */
export interface Verified {
  readonly client: Client;
  /** Text that changes with the roles and permissions of the user. */
  readonly rights: string;
  readonly mayWrite: boolean;
}

interface AccountOptions {
  readonly credentials: PasswordCredentials;
  readonly connectAs: ConnectAs;
  readonly namespace: string | undefined;
  /** Called when the store no longer accepts the login. */
  onRefused(): void;
  /** Called once it is retired, and has no trial left. */
  onEnded?(): void;
}

/** Pause between two checks of a login. With the time that a check may take, it stays below a minute. */
const checkMs = 20_000;
const drainMs = 5_000;

/** Client and `UserContext` of one name and password, which the sessions of that person share. */
export class Account {
  readonly #options: AccountOptions;
  #verified: Verified;
  #userContext: UserContext;
  /** Earlier contexts whose trials still run. */
  readonly #retired = new Set<UserContext>();
  #timer: { cancel(): void } | undefined;
  #isChecking = false;
  #isRetired = false;

  constructor(verified: Verified, options: AccountOptions) {
    this.#options = options;
    this.#verified = verified;
    this.#userContext = this.#open();
    this.#checkLater();
  }

  get userContext(): UserContext {
    return this.#userContext;
  }

  get mayWrite(): boolean {
    return this.#verified.mayWrite;
  }

  /** Switches to a newer login's client if the permissions have changed, because etcd does not check open watches again. */
  renew(verified: Verified): void {
    if (this.#isRetired || verified.rights === this.#verified.rights) {
      void verified.client.close();
      return;
    }
    void this.#release();
    this.#verified = verified;
    this.#userContext = this.#open();
  }

  /** Drops all that it has read. Its trials go on, and so do the checks of its login. */
  retire(): void {
    if (this.#isRetired) return;
    this.#isRetired = true;
    void this.#release();
  }

  /** Also aborts its trials. */
  close(): void {
    this.retire();
    for (const userContext of this.#retired) userContext.close();
  }

  get #hasEnded(): boolean {
    return this.#isRetired && this.#retired.size === 0;
  }

  #open(): UserContext {
    const { client } = this.#verified;
    client.status().subscribe(({ state }) => {
      // The client may have been refused, which ends the sessions before the next check is due.
      if (state === 'failed') void this.#check();
    });
    return new UserContext(client, this.#options.namespace);
  }

  async #release(): Promise<void> {
    const { client } = this.#verified;
    const userContext = this.#userContext;
    this.#retired.add(userContext);
    await userContext.retire();
    userContext.close();
    this.#retired.delete(userContext);
    if (this.#hasEnded) {
      this.#timer?.cancel();
      this.#options.onEnded?.();
    }
    // An aborted trial records its end. If the drain fails, the trial ends with its lease.
    await client.drain({ timeoutMs: drainMs }).catch(() => undefined);
    await client.close();
  }

  #checkLater(): void {
    if (!this.#hasEnded) this.#timer = this.#verified.client.runtime.timer(checkMs, () => void this.#check(), { background: true });
  }

  /** Logs in again, because a token may outlast its password. */
  async #check(): Promise<void> {
    if (this.#isChecking || this.#hasEnded) return;
    this.#isChecking = true;
    this.#timer?.cancel();
    try {
      this.renew(await verify(this.#options.connectAs, this.#options.credentials));
    } catch (error) {
      // A store that is away cannot judge a login, and people need the page most during an outage, which it shows.
      const isOff = isConclaveError(error, 'authentication-not-enabled');
      if (isOff || isWrongLogin(error)) {
        this.#options.onRefused();
        this.close();
      }
    }
    this.#isChecking = false;
    this.#checkLater();
  }
}

/** Logs in, and reads the rights of the user. @throws ConclaveError `authentication-failed`, `authentication-not-enabled`, … */
export async function verify(connectAs: ConnectAs, credentials: PasswordCredentials): Promise<Verified> {
  const client = await connectAs(credentials);
  try {
    // Without authentication, the SDK connects with any password.
    await assertAuthentication(connectAs);
    const { roles } = await client.users.get(credentials.username);
    if (roles.includes('root')) return { client, rights: 'root', mayWrite: true };
    const permissions: Permission[] = [];
    for (const role of roles) permissions.push(...(await client.roles.get(role)).permissions);
    return { client, rights: JSON.stringify(permissions), mayWrite: permissions.some(({ type }) => type !== 'read') };
  } catch (error) {
    await client.close();
    throw error;
  }
}

/** Reads as nobody, because etcd 3.4 has no call that tells whether authentication is on. */
export async function assertAuthentication(connectAs: ConnectAs): Promise<void> {
  const stranger = await connectAs(undefined);
  try {
    await stranger.get('conclave/');
  } catch (error) {
    if (isConclaveError(error, 'user-empty') || isConclaveError(error, 'permission-denied')) return;
    throw error;
  } finally {
    await stranger.close();
  }
  const message = 'the store has no authentication, so it would accept any name and password: turn it on with "conclave auth enable"';
  throw new ConclaveError({ code: 'authentication-not-enabled', message, outcome: 'not-applied' });
}

export function isWrongLogin(error: unknown): boolean {
  return isConclaveError(error, 'authentication-failed') || isConclaveError(error, 'no-password-user');
}
