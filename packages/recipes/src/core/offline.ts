import { type ConnectOptions, connect, type Lease, type Namespace } from '@conclave/sdk';

const offlineClients = new WeakSet<Namespace>();

/**
 * Returns a client without a server, for recipes with fixed values. It provides clocks, random numbers and Observables, but sends
 * nothing.
 */
export async function offlineClient(): Promise<Namespace> {
  const connection = { address: 'nowhere', state: 'connecting', onState: () => () => undefined, connect() {}, close() {} };
  const transport = (() => connection) as unknown as NonNullable<ConnectOptions['transport']>;
  const client = await connect({ endpoints: 'nowhere', transport, lazy: true });
  await client.close();
  offlineClients.add(client);
  return client;
}

/** Returns the signal that aborts once a client has closed. An offline client has none, because it is closed from its start. */
export function closedSignalOf(client: Namespace): AbortSignal | undefined {
  return offlineClients.has(client) ? undefined : client.context.closed;
}

/** Returns a lease that is not in a store and is always held. */
export function fixedLease(): Lease {
  const controller = new AbortController();
  const lease: Pick<Lease, 'id' | 'state' | 'signal' | 'guards' | 'remaining' | 'revoke'> = {
    id: 0n,
    state: 'held',
    signal: controller.signal,
    guards: [],
    remaining: () => Number.POSITIVE_INFINITY,
    async revoke() {},
  };
  return lease as Lease;
}
