import { describeError, isError, type Runtime } from '@conclave/wire';
import { retry } from '../call/retry.ts';
import type { Preferences } from '../connection/preference.ts';
import { ConclaveError, cancelled, invalidArgument, isConclaveError } from '../errors/conclave-error.ts';
import { waitUntil } from '../timing/wait-until.ts';

/** An SRV record, as `node:dns` returns it. */
export interface SrvRecord {
  readonly name: string;
  readonly port: number;
  readonly priority: number;
  readonly weight: number;
}

/** Finds the members of a cluster in DNS, as etcd's own tools do with `--discovery-srv`. */
export interface DiscoveryOptions {
  /** The domain: `example.com` selects `_etcd-client-ssl._tcp.example.com` and `_etcd-client._tcp.example.com`. */
  readonly srv: string;
  /**
   * Selects one of several clusters, as `--discovery-srv-name` does: `blue` means `_etcd-client-ssl-blue._tcp`, … Default: none.
   */
  readonly name?: string | undefined;
  /** Resolves SRV records. Default: `resolveSrv` of `node:dns/promises`. */
  readonly resolveSrv?: ((name: string) => Promise<readonly SrvRecord[]>) | undefined;
}

/** Endpoints found in DNS. */
export interface Discovered {
  readonly addresses: readonly string[];
  readonly preferences: Preferences;
}

/** Finds the endpoints of a cluster in DNS. */
export class SrvDiscovery {
  readonly #options: DiscoveryOptions;
  /** Whether to ignore hosts outside of the domain. */
  readonly #isStrict: boolean;
  #isSecure: boolean | undefined;

  /**
   * @param isSecure - undefined: use TLS if DNS has records for it
   * @param isAnyoneTrusted - any public certificate authority is trusted, so that a forged record could name a host with a valid
   * certificate
   */
  constructor(options: DiscoveryOptions, isSecure: boolean | undefined, isAnyoneTrusted: boolean) {
    for (const [what, label] of [
      ['srv', options.srv],
      ['name', options.name],
    ] as const) {
      if (label !== undefined && !/^[\w-]+(\.[\w-]+)*\.?$/.test(label))
        throw invalidArgument(`discovery.${what} is not a valid DNS name: ${label}`);
    }
    this.#options = options;
    this.#isSecure = isSecure;
    this.#isStrict = isAnyoneTrusted;
  }

  /** Whether to use TLS. Known after the first {@link lookUp}. */
  get isSecure(): boolean {
    return this.#isSecure ?? false;
  }

  /** Queries DNS once. @throws ConclaveError `unavailable` */
  async lookUp(): Promise<Discovered> {
    if (this.#isSecure !== undefined) return this.#ask(this.#isSecure);
    const secure = await this.#records(true);
    // Only a definite reply that there are none allows plain text: an attacker who makes the query fail must not disable TLS.
    this.#isSecure = secure.length > 0;
    return this.#isSecure ? this.#discovered(secure, true) : this.#ask(false);
  }

  /** Queries DNS until it succeeds or the time is up. @throws ConclaveError `unavailable`, `cancelled` */
  async lookUpWithin(runtime: Runtime, timeoutMs: number, signal: AbortSignal | undefined): Promise<Discovered> {
    let failure: ConclaveError | undefined;
    const lookUp = async (): Promise<Discovered> => {
      try {
        return await this.lookUp();
      } catch (error) {
        if (isConclaveError(error)) failure = error;
        throw error;
      }
    };
    return await retry({ runtime }, { deadlineMs: timeoutMs, signal }, (rest) =>
      // A DNS query may take longer than the time left.
      waitUntil<Discovered>(
        { runtime },
        rest,
        (resolve, reject) => void lookUp().then(resolve, reject),
        (aborted) => {
          if (aborted !== undefined) throw cancelled('connecting', aborted);
          throw failure ?? this.#failure('no reply in time');
        },
      ),
    );
  }

  async #ask(isSecure: boolean): Promise<Discovered> {
    return this.#discovered(await this.#records(isSecure), isSecure);
  }

  async #records(isSecure: boolean): Promise<readonly SrvRecord[]> {
    const resolveSrv = this.#options.resolveSrv ?? (await import('node:dns/promises')).resolveSrv;
    try {
      return await resolveSrv(this.#question(isSecure));
    } catch (error) {
      if (isNothing(error)) return [];
      throw this.#failure(describeError(error), error);
    }
  }

  #discovered(records: readonly SrvRecord[], isSecure: boolean): Discovered {
    const found = records.filter(({ name }) => !isSecure || !this.#isStrict || this.#isWithin(name));
    if (found.length === 0) throw this.#failure(records.length === 0 ? 'there are no records' : 'all records point outside the domain');
    const preferences = new Map(found.map(({ name, port, priority, weight }) => [`${bare(name)}:${port}`, { priority, weight }]));
    return { addresses: [...preferences.keys()], preferences };
  }

  #isWithin(host: string): boolean {
    const domain = bare(this.#options.srv).toLowerCase();
    const name = bare(host).toLowerCase();
    return name === domain || name.endsWith(`.${domain}`);
  }

  #question(isSecure: boolean): string {
    const { srv, name } = this.#options;
    return `_etcd-client${isSecure ? '-ssl' : ''}${name === undefined ? '' : `-${name}`}._tcp.${bare(srv)}`;
  }

  #failure(why: string, cause?: unknown): ConclaveError<'unavailable'> {
    const asked = this.#isSecure === undefined ? `${this.#question(true)} and ${this.#question(false)}` : this.#question(this.#isSecure);
    return new ConclaveError({ code: 'unavailable', message: `no endpoints from ${asked}: ${why}`, outcome: 'not-applied', cause });
  }
}

/** Whether DNS replied that there are no such records. Other errors leave that open. */
function isNothing(error: unknown): boolean {
  return isError(error) && 'code' in error && (error.code === 'ENOTFOUND' || error.code === 'ENODATA');
}

/** Removes the trailing dot of a DNS name. */
function bare(name: string): string {
  return name.replace(/\.$/, '');
}
