import type { Client } from './client.ts';
import { invalidArgument } from './errors/conclave-error.ts';

/** All members of a client. Accessing one of them on the promise throws. */
const members: { readonly [Name in keyof Client]: true } = {
  auth: true,
  background: true,
  close: true,
  cluster: true,
  compact: true,
  consume: true,
  context: true,
  delete: true,
  drain: true,
  feed: true,
  get: true,
  lease: true,
  list: true,
  maintenance: true,
  namespace: true,
  put: true,
  roles: true,
  runtime: true,
  scan: true,
  session: true,
  space: true,
  state: true,
  status: true,
  stm: true,
  sync: true,
  txn: true,
  users: true,
  view: true,
  watch: true,
  [Symbol.asyncDispose]: true,
};

const descriptors: PropertyDescriptorMap = Object.fromEntries(
  Reflect.ownKeys(members).map((name) => [
    name,
    {
      get: (): never => {
        throw invalidArgument(`connect returns a promise, not a client: write "await connect(…)" before using ${String(name)}`);
      },
    },
  ]),
);

/** Makes the promise throw a helpful error when a program uses it as the client. */
export function notForgotten(connecting: Promise<Client>): Promise<Client> {
  return Object.defineProperties(connecting, descriptors);
}
