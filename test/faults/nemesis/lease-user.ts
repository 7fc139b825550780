import { Auth, type Init, KV, Lease, type MethodDescriptor } from '@conclave/protocol';
import { RawClient } from '@conclave/testkit';
import type { Connection, Transport } from '@conclave/wire';

const encoder = new TextEncoder();
const timeoutMs = 2000;

export interface Login {
  readonly username: string;
  readonly password: string;
}

/**
 * Grants leases, puts keys under them, and revokes them or lets them expire. Sends single requests without the SDK, which would
 * keep the leases alive.
 */
export class LeaseUser {
  readonly #connect: Transport;
  readonly #endpoints: () => readonly string[];
  readonly #connections = new Map<string, Connection>();
  readonly #login: Login | undefined;
  #token: string | undefined;
  #asked = 0;

  constructor(transport: Transport, endpoints: () => readonly string[], login: Login | undefined) {
    this.#connect = transport;
    this.#login = login;
    this.#endpoints = endpoints;
  }

  async run(stop: AbortSignal, restMs: number): Promise<void> {
    for (let n = 0; !stop.aborted; n++) {
      const id = await this.#use(n);
      if (id !== undefined && n % 3 !== 0) await this.#call(Lease.methods.leaseRevoke, { id });
      await new Promise((resolve) => setTimeout(resolve, restMs));
    }
    for (const connection of this.#connections.values()) connection.close();
  }

  async #use(n: number): Promise<bigint | undefined> {
    const granted = await this.#call(Lease.methods.leaseGrant, { ttl: 2 + (n % 3) });
    const id = granted?.id;
    if (id === undefined) return undefined;
    for (let at = 0; at <= n % 3; at++) {
      const request = { key: encoder.encode(`leased/${(n + at) % 7}`), value: encoder.encode(`${n}.${at}`), lease: id };
      await this.#call(KV.methods.put, request);
    }
    if (n % 5 === 0) await this.#call(Lease.methods.leaseTimeToLive, { id, keys: true });
    return id;
  }

  /** Returns undefined if the call fails. The next call then logs in again, because the token may be the cause. */
  async #call<I, O>(method: MethodDescriptor<I, O, false, false>, request: Init<I>): Promise<O | undefined> {
    const client = this.#next;
    if (this.#login !== undefined && this.#token === undefined) {
      const { username: name, password } = this.#login;
      this.#token = (await client.unary(Auth.methods.authenticate, { name, password }, { timeoutMs })).response?.token;
    }
    const token = this.#token;
    const { response } = await client.unary(method, request, { timeoutMs, ...(token !== undefined && { metadata: { token } }) });
    if (response === undefined) this.#token = undefined;
    return response;
  }

  /** Client of the next member in turn. */
  get #next(): RawClient {
    const endpoints = this.#endpoints();
    const endpoint = endpoints[this.#asked++ % endpoints.length] ?? '';
    const connection = this.#connections.get(endpoint) ?? this.#connect(endpoint);
    this.#connections.set(endpoint, connection);
    return new RawClient(connection);
  }
}
