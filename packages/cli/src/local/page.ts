import { randomBytes } from 'node:crypto';
import { once } from 'node:events';
import { createServer } from 'node:http';
import { type AddressInfo, isIP } from 'node:net';
import { hostname, networkInterfaces } from 'node:os';
import { dashboard, type StoreLabelOptions } from '@conclave/dashboard';
import type { Client } from '@conclave/sdk';
import type { Context } from '../context.ts';
import { Failure } from '../failure.ts';
import { listenAt } from './ports.ts';

const defaultPort = 2390;
const tokenVariable = 'CONCLAVE_DASHBOARD_TOKEN';

export interface PageOptions extends StoreLabelOptions {
  readonly host?: string | undefined;
  readonly port?: number | undefined;
  readonly allowHost?: readonly string[] | undefined;
  readonly readOnly?: boolean | undefined;
}

export interface Page {
  /** Address to open. It has the token, unless that came from the variable. */
  readonly link: string;
  close(): void;
}

/** Serves the dashboard. */
export async function servePage(client: Client, options: PageOptions, cli: Context): Promise<Page> {
  const { host = '127.0.0.1', allowHost = [], readOnly, name, color } = options;
  const given = cli.terminal.host.env[tokenVariable] || undefined;
  if (given !== undefined && !/^[\w.~-]{16,}$/.test(given))
    throw new Failure(
      'usage',
      `${tokenVariable} must have at least 16 letters, digits or dashes`,
      'This prints one: node -p "crypto.randomUUID()"',
    );
  const token = given ?? randomBytes(16).toString('hex');
  const { shown, hosts } = namesOf(host);
  const board = dashboard(client, { token, by: cli.by, namespace: cli.namespace, readOnly, hosts: [...hosts, ...allowHost], name, color });
  const server = createServer(board.listener);
  const listen = (port: number): Promise<unknown> => once(server.listen(port, host), 'listening');
  await listenAt({ option: '--port', given: options.port, defaultPort, host }, listen).catch((error: unknown) => {
    board.close();
    throw error;
  });
  const { address, port } = server.address() as AddressInfo;
  // The first request loads and compresses the page. This one does that while the person is still reading the link.
  void board.fetch(new Request(`http://localhost/?token=${token}`));
  const exposure = exposureOf(address);
  if (exposure !== undefined) cli.terminal.warn(exposure);
  // Logs keep the output of a service, so a lasting token stays out of it.
  if (given !== undefined) cli.terminal.say(`Add the value of ${tokenVariable} to the link.`);
  // A browser keeps a fragment out of every request log. A script has no browser to read it, and gets the token in the query.
  const isForPerson = cli.terminal.host.stdout.isTTY === true && cli.options.json !== true;
  return {
    link: `http://${shown}:${port}/${isForPerson ? '#' : '?'}token=${given === undefined ? token : ''}`,
    close() {
      board.close();
      server.close();
      server.closeAllConnections();
    },
  };
}

/** Returns the host for the link, and the names under which browsers reach a server that listens at `host`. */
export function namesOf(host: string): { readonly shown: string; readonly hosts: readonly string[] } {
  if (host !== '0.0.0.0' && host !== '::') return { shown: isIP(host) === 6 ? `[${host}]` : host, hosts: [host] };
  const addresses = Object.values(networkInterfaces()).flatMap((all = []) => all.map(({ address }) => address));
  return { shown: '127.0.0.1', hosts: [hostname(), ...addresses] };
}

/** Returns a warning if other machines can reach an address. */
export function exposureOf(address: string): string | undefined {
  if (/^(::ffff:)?127\.|^::1$/.test(address)) return undefined;
  return `the dashboard listens at ${address} without TLS, so the network can read its token and its data. Put a proxy with TLS in front of it, or leave out --host and use "ssh -L"`;
}
