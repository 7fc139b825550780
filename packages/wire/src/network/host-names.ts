import dns from 'node:dns';
import { isIP, type LookupFunction } from 'node:net';
import type { Runtime } from '../runtime/runtime.ts';
import { systemRuntime } from '../runtime/system-runtime.ts';

/** Time after which a lookup counts as slow, and its callers get the last answer. */
const slowMs = 250;

interface Name {
  /** Last answer. Dropped when DNS says that the name does not exist. */
  addresses?: readonly string[] | undefined;
  pending?: Promise<readonly string[]> | undefined;
  /** Set until a lookup ends in time again. */
  isSlow: boolean;
}

/** Returns the host of `host:port` or `[v6]:port`. */
export function hostOf(address: string): string {
  const [, v6, name] = /^(?:\[([^\]]+)\]|(.*?))(?::\d+)?$/.exec(address) ?? [];
  return v6 ?? name ?? address;
}

/**
 * Looks up host names, and keeps the last answer for times when the name server is silent.
 *
 * Node runs only two lookups at a time, and cannot cancel one. So each name has at most one, and the slow names take turns, which
 * leaves a thread to the other names and to the application.
 *
 * @hidden
 */
export class HostNames {
  readonly #runtime: Runtime;
  readonly #resolve: (host: string) => Promise<readonly string[]>;
  readonly #names = new Map<string, Name>();
  #slowLookups: Promise<unknown> = Promise.resolve();

  constructor(runtime: Runtime, resolve: (host: string) => Promise<readonly string[]>) {
    this.#runtime = runtime;
    this.#resolve = resolve;
  }

  /** Returns the IP addresses of a host. @throws the system's error, with its `code` */
  async lookUp(host: string): Promise<readonly string[]> {
    if (isIP(host) !== 0) return [host];
    const name = this.#names.getOrInsert(host, { isSlow: false });
    name.pending ??= this.#start(host, name);
    const { pending, addresses } = name;
    if (addresses === undefined) return await pending;
    if (name.isSlow) return addresses;
    return await new Promise((resolve, reject) => {
      const timer = this.#runtime.timer(slowMs, () => resolve(addresses), { background: true });
      void pending.then(resolve, reject).then(() => timer.cancel());
    });
  }

  /** The option `lookup` of a socket. */
  readonly forSocket: LookupFunction = (host, { all }, done) => {
    this.lookUp(host).then(
      (addresses) => {
        const found = addresses.map((address) => ({ address, family: isIP(address) }));
        if (all === true) done(null, found);
        else done(null, found[0]?.address ?? '', found[0]?.family);
      },
      (error: Error) => done(error, []),
    );
  };

  /** Returns a text to append to the reason of a failed connection. It is empty while DNS answers in time. */
  describeDelay(address: string): string {
    const host = hostOf(address);
    return this.#names.get(host)?.isSlow === true ? `; DNS is slow or silent for ${host}` : '';
  }

  #start(host: string, name: Name): Promise<readonly string[]> {
    const lookup = name.isSlow ? this.#slowLookups.then(() => this.#ask(host, name)) : this.#ask(host, name);
    const end = (): void => {
      name.pending = undefined;
    };
    const ended = lookup.then(end, end);
    if (name.isSlow) this.#slowLookups = ended;
    return lookup;
  }

  async #ask(host: string, name: Name): Promise<readonly string[]> {
    let isSlow = false;
    const markSlow = (): void => {
      isSlow = true;
      name.isSlow = true;
    };
    const timer = this.#runtime.timer(slowMs, markSlow, { background: true });
    try {
      name.addresses = await this.#resolve(host);
    } catch (error) {
      if ((error as NodeJS.ErrnoException).code === 'ENOTFOUND') name.addresses = undefined;
      if (name.addresses === undefined) throw error;
    } finally {
      timer.cancel();
      name.isSlow = isSlow;
    }
    return name.addresses;
  }
}

function askSystem(host: string): Promise<readonly string[]> {
  return new Promise((resolve, reject) => {
    dns.lookup(host, { all: true }, (error, found) => (error ? reject(error) : resolve(found.map(({ address }) => address))));
  });
}

/**
 * The lookups of this process. All clients and members share them, as they share Node's threads.
 *
 * @hidden
 */
export const hostNames: HostNames = new HostNames(systemRuntime(), askSystem);
