/** Installed clients of Prometheus. Both packages have the part of the API that the SDK uses. */
export const libraries: readonly typeof import('prom-client')[];
