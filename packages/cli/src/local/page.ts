import { randomBytes } from 'node:crypto';
import { once } from 'node:events';
import { createServer } from 'node:http';
import { type AddressInfo, isIP } from 'node:net';
import { hostname, networkInterfaces } from 'node:os';
import { type Dashboard, type DashboardOptions, dashboard, type StoreLabelOptions } from '@conclave/dashboard';
import { dashboardWithLogin } from '@conclave/dashboard/internal';
import { type Client, isConclaveError } from '@conclave/sdk';
import { isLoopback } from '@conclave/wire/internal/text';
import { connectionOf } from '../connection.ts';
import type { Context } from '../context.ts';
import { Failure } from '../failure.ts';
import { connectorOf } from './login.ts';
import { listenAt } from './ports.ts';

const defaultPort = 2390;
const tokenVariable = 'CONCLAVE_DASHBOARD_TOKEN';

export interface PageOptions extends StoreLabelOptions {
  readonly host?: string | undefined;
  readonly port?: number | undefined;
  readonly allowHost?: readonly string[] | undefined;
  readonly readOnly?: boolean | undefined;
  readonly login?: boolean | undefined;
  readonly tlsProxy?: boolean | undefined;
}

export interface Page {
  /** Address to open. It has the token, unless that came from the variable or people log in. */
  readonly link: string;
  close(): void;
}

/** Serves the dashboard. */
export async function servePage(client: Client, options: PageOptions, cli: Context): Promise<Page> {
  const { host = '127.0.0.1', allowHost = [], readOnly, name, color, login = false } = options;
  assertProxy(options);
  const given = cli.terminal.host.env[tokenVariable] || undefined;
  if (given !== undefined && !/^[\w.~-]{16,}$/.test(given))
    throw new Failure(
      'usage',
      `${tokenVariable} must have at least 16 letters, digits or dashes`,
      'This prints one: node -p "crypto.randomUUID()"',
    );
  const token = given ?? (login ? undefined : randomBytes(16).toString('hex'));
  const { shown, hosts } = namesOf(host);
  const shared = { token, by: cli.by, namespace: cli.namespace, readOnly, hosts: [...hosts, ...allowHost], name, color };
  const board = login ? await withLogin(client, shared, cli) : dashboard(client, shared);
  const server = createServer(board.listener);
  const listen = (port: number): Promise<unknown> => once(server.listen(port, host), 'listening');
  await listenAt({ option: '--port', given: options.port, defaultPort, host }, listen).catch((error: unknown) => {
    board.close();
    throw error;
  });
  const { address, port } = server.address() as AddressInfo;
  // The first request loads and compresses the page. This one does that while the person is still reading the link.
  void board.fetch(new Request(`http://localhost/?token=${token ?? ''}`));
  const exposure = login ? undefined : exposureOf(address);
  if (exposure !== undefined) cli.terminal.warn(exposure);
  // Logs keep the output of a service, so a lasting token stays out of it.
  if (given !== undefined)
    cli.terminal.say(login ? `${tokenVariable} opens only the metrics: people log in.` : `Add the value of ${tokenVariable} to the link.`);
  // A browser keeps a fragment out of every request log. A script has no browser to read it, and gets the token in the query.
  const isForPerson = cli.terminal.host.stdout.isTTY === true && cli.options.json !== true;
  const tokenPart = login ? '' : `${isForPerson ? '#' : '?'}token=${given === undefined ? token : ''}`;
  return {
    link: `http://${shown}:${port}/${tokenPart}`,
    close() {
      board.close();
      server.close();
      server.closeAllConnections();
    },
  };
}

/** Refuses logins from other machines, unless a proxy encrypts their passwords. */
function assertProxy({ host = '127.0.0.1', allowHost = [], login = false, tlsProxy = false }: PageOptions): void {
  if (tlsProxy && !login) throw new Failure('usage', '--tls-proxy belongs to --login: pass both, or neither');
  const exposed = [host, ...allowHost].find((one) => !isLoopback(one));
  if (login && !tlsProxy && exposed !== undefined)
    throw new Failure(
      'usage',
      `other machines could reach the dashboard at ${exposed}, and it has no TLS, so the network could read passwords`,
      'Put a proxy with TLS in front of it, and pass --tls-proxy. Or leave out --host and --allow-host, and use "ssh -L".',
    );
}

async function withLogin(client: Client, options: DashboardOptions, cli: Context): Promise<Dashboard> {
  try {
    return await dashboardWithLogin(client, options, await connectorOf(cli, client.runtime.log));
  } catch (error) {
    if (isConclaveError(error, 'authentication-not-enabled'))
      throw new Failure(
        'usage',
        `--login needs a store with authentication, and the one at ${cli.address} would accept any name and password`,
        'Leave out --login, or add users and run: conclave auth enable',
      );
    if (isConclaveError(error, 'unavailable') && connectionOf(cli.options, cli.terminal.host.env).options.tls?.cert !== undefined)
      throw new Failure(
        'unavailable',
        `people log in without the certificate of this command, and the store cannot be reached that way: ${error.message}`,
        'If the store requires client certificates, leave out --login.',
      );
    throw error;
  }
}

/** Returns the host for the link, and the names under which browsers reach a server that listens at `host`. */
export function namesOf(host: string): { readonly shown: string; readonly hosts: readonly string[] } {
  if (host !== '0.0.0.0' && host !== '::') return { shown: isIP(host) === 6 ? `[${host}]` : host, hosts: [host] };
  const addresses = Object.values(networkInterfaces()).flatMap((all = []) => all.map(({ address }) => address));
  return { shown: '127.0.0.1', hosts: [hostname(), ...addresses] };
}

/** Returns a warning if other machines can reach an address. */
export function exposureOf(address: string): string | undefined {
  if (isLoopback(address)) return undefined;
  return `the dashboard listens at ${address} without TLS, so the network can read its token and its data. Put a proxy with TLS in front of it, or leave out --host and use "ssh -L"`;
}
