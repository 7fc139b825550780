import { existsSync } from 'node:fs';
import { access, constants, mkdir } from 'node:fs/promises';
import { join, resolve } from 'node:path';
import { connectionOf } from './connection.ts';
import type { Context } from './context.ts';
import { Failure, fileProblemOf } from './failure.ts';
import { writeWhole } from './files.ts';
import { shellWord } from './output/text.ts';
import { hasLoopbackHost, type Route, routeOf } from './service-route.ts';

interface Credentials {
  readonly username: string;
  readonly password: string;
}

/** Turns the credentials of a new user into a connection URL, and into files for other clients. */
export class ServiceLogin {
  readonly #cli: Context;
  readonly #route: Route;
  /** Paths of the variables, and of the CAs if there are any. Empty without `--files`. */
  readonly files: readonly string[];

  private constructor(cli: Context, route: Route, files: readonly string[]) {
    this.#cli = cli;
    this.#route = route;
    this.files = files;
  }

  /** Checks everything that could fail later, so that no user is added whose password cannot be handed over. */
  static async prepare(cli: Context, name: string, folder: string | undefined): Promise<ServiceLogin> {
    const route = await routeOf(cli);
    if (folder === '') throw new Failure('usage', '--files is empty: is a variable unset?');
    if (folder === undefined || cli.options.dryRun === true) return new ServiceLogin(cli, route, []);
    try {
      await mkdir(folder, { recursive: true, mode: 0o700 });
      await access(folder, constants.W_OK);
    } catch (error) {
      throw new Failure('failed', `cannot write to ${folder}: ${fileProblemOf(error)}`);
    }
    const start = join(resolve(folder), encodeURIComponent(name));
    const files = route.authorities.length === 0 ? [`${start}.env`] : [`${start}.env`, `${start}-ca.pem`];
    const existing = files.filter((file) => existsSync(file));
    if (existing.length > 0) await cli.confirm('Go ahead?', `This replaces ${existing.join(' and ')}.`);
    return new ServiceLogin(cli, route, files);
  }

  urlOf({ username, password }: Credentials): string {
    const { addresses, namespace, isSecure, servername, authorities, pin } = this.#route;
    const path = namespace === undefined ? '' : pathOf(namespace);
    const trusted = authorities.length === 1 ? authorities[0]!.raw : Buffer.from(authorities.join(''));
    const byAuthorities = authorities.length === 0 ? 'tls=true' : `ca=${trusted.toString('base64url')}`;
    const parameters = [
      ...(isSecure ? [pin === undefined ? byAuthorities : `pin=${pin}`] : []),
      ...(servername === undefined ? [] : [`servername=${encodeURIComponent(servername)}`]),
    ];
    const query = parameters.length === 0 ? '' : `?${parameters.join('&')}`;
    return `etcd://${encodeURIComponent(username)}:${password}@${addresses.join(',')}${path}${query}`;
  }

  async writeFiles(credentials: Credentials): Promise<void> {
    const [variablesPath, authoritiesPath] = this.files;
    if (variablesPath === undefined) return;
    const { addresses, namespace, isSecure, authorities } = this.#route;
    const variables = {
      ETCDCTL_ENDPOINTS: addresses.map((address) => `${isSecure ? 'https' : 'http'}://${address}`).join(','),
      ...(authoritiesPath !== undefined && { ETCDCTL_CACERT: authoritiesPath }),
      ETCDCTL_USER: credentials.username,
      ETCDCTL_PASSWORD: credentials.password,
    };
    if (authoritiesPath !== undefined) await writeWhole(authoritiesPath, authorities.map(String));
    await writeWhole(
      variablesPath,
      Object.entries(variables).map(([name, value]) => `${name}=${shellWord(value)}\n`),
    );
    this.#cli.terminal.say(`Wrote ${this.files.join(' and ')}.`);
    if (namespace !== undefined) this.#cli.terminal.say(`A client that uses these files must begin its keys with "${namespace}".`);
  }

  /** Connects as the service would, and warns if that fails or would depend on too few members. */
  async verify(credentials: Credentials): Promise<void> {
    const { terminal, request } = this.#cli;
    const { addresses, isSecure } = this.#route;
    const { connect } = await import('@conclave/sdk');
    const { deadlineMs } = connectionOf(this.#cli.options, terminal.host.env).options;
    try {
      const client = await connect(this.urlOf(credentials), { deadlineMs, log: false, ...request });
      await client.close();
    } catch (error) {
      if (request.signal.aborted) throw error;
      terminal.warn(`the URL does not work by itself: ${(error as Error).message}`);
    }
    const members = await (await this.#cli.connect()).cluster.members(request);
    if (addresses.length === 1 && members.length > 1)
      terminal.warn(
        `the URL names one of ${members.length} members: add the others with commas, unless ${addresses[0]} is a load balancer`,
      );
    if (!isSecure && !addresses.every(hasLoopbackHost))
      terminal.warn('the URL does not use TLS, so the password can be read on the network');
  }
}

/** Returns the path of a URL for a namespace. Leaves out the last slash, which `connect` adds again. */
function pathOf(namespace: string): string {
  const parts = namespace.replace(/(?<=[^/])\/$/, '').split('/');
  return `/${parts.map(encodeURIComponent).join('/').replaceAll("'", '%27')}`;
}
