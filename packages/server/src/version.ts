/** Release of these packages. Clients see the version of the etcd API instead: `etcdApiVersion` of `@conclave/protocol`. */
export const conclaveVersion = '0.4.0';
