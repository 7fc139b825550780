/** Client of Prometheus. Both packages have the part of the API that the SDK uses. */
export type Library = typeof import('prom-client');

/** Returns the installed clients. `onError` may return a replacement for one that cannot be required. */
export function requireClients(onError: (error: unknown, name: string) => Library | undefined): readonly Library[];
