import type { Client } from './client.ts';
import type { ConnectOptions } from './connect-options.ts';
import { withCaller } from './errors/with-caller.ts';
import { notForgotten } from './forgotten-await.ts';

/**
 * Connects to an etcd cluster, or to any server that speaks the etcd v3 API. Takes endpoints, options, or one URL with all
 * settings: `etcd://user:password@a:2379,b:2379/shop?tls=true` names two members, uses TLS, and prefixes every key with `shop/`.
 *
 * In a URL, encode the characters `/ ? # @ : % ,` of user, password and namespace with `encodeURIComponent`. The parameters
 * `tls`, `ca`, `pin`, `cert`, `key`, `servername` and `deadlineMs` set the options of the same name. Pass further options as the
 * second argument; an option that the URL already sets is rejected. So is a URL that is undefined, such as an unset environment variable.
 *
 * @throws ConclaveError `unavailable` when no endpoint could be reached within `deadlineMs`, `authentication-failed` when the
 * server rejects the credentials, `invalid-argument`, `cancelled`
 * @example
 * ```ts
 * await using client = await connect('127.0.0.1:2379');
 * await client.put('greeting', 'hello');
 * ```
 * @example
 * ```ts
 * await using shop = await connect('etcd://127.0.0.1:2379/shop', { deadlineMs: 2_000 });
 * await shop.put('open', 'yes'); // writes shop/open
 * ```
 */
export function connect(options: ConnectOptions): Promise<Client>;
export function connect(url: string | undefined, options?: ConnectOptions): Promise<Client>;
export function connect(where: string | ConnectOptions | undefined, options?: ConnectOptions): Promise<Client> {
  return notForgotten(dial(where, options));
}

async function dial(where: string | ConnectOptions | undefined, options: ConnectOptions | undefined): Promise<Client> {
  try {
    const open = loaded ?? (await load());
    return await open(where, options);
  } catch (error) {
    throw withCaller(error);
  }
}

/**
 * Loads the client implementation and rxjs, which otherwise happens in the first {@link connect}. Importing this package loads
 * neither, so programs that import only its types or errors start faster. Call this before connecting in virtual time, which does
 * not wait for files to load.
 *
 * @example
 * ```ts
 * await preload(); // the first `connect` of this process now waits only for the server
 * ```
 */
export async function preload(): Promise<void> {
  await load();
}

type Open = (where: string | ConnectOptions | undefined, options: ConnectOptions | undefined) => Promise<Client>;

let loaded: Open | undefined;

async function load(): Promise<Open> {
  loaded = (await import('./open-client.ts')).openClient;
  return loaded;
}
